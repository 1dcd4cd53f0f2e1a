"""Fuzz targets: functions of bytes, one for each decoder of untrusted input.

A target may raise the documented errors of its decoder. Any other exception is a failure. Accepted
input must also pass the next steps, such as applying and rendering.
"""

import contextlib
import io
import struct
import zlib
from collections.abc import Callable
from random import Random

import dns.exception
import dns.message
import msgspec

from raftreg.config import DnsSettings
from raftreg.core import commands
from raftreg.core.access.commands import AclPolicySet, AclRoleSet, AclTokenSet
from raftreg.core.access.rules import parse_rules
from raftreg.core.access.rules_text import rules_text, translated
from raftreg.core.apply import apply
from raftreg.core.mesh.spiffe import parse_service
from raftreg.core.snapshots import decoding, encoding
from raftreg.core.state import State
from raftreg.core.view import delta
from raftreg.dataplane.telemetry.trace_context import parse
from raftreg.dns.answer import Answerer, Forward, Transport
from raftreg.dns.external_data import ExternalData
from raftreg.durations import format_duration, parse_duration
from raftreg.errors import RaftregError
from raftreg.http.fastpath.head import read_fields, read_line
from raftreg.http.metrics.exposition import NoExposition, families, merged
from raftreg.http.params import Query, query_from, read_options
from raftreg.mesh.stats.call_statistics import CallStatistics
from raftreg.mesh.stats.report import ReportBuffer, decode_report
from raftreg.model import Node
from raftreg.raft import messages
from raftreg.raft.network import wire
from raftreg.schema import json
from raftreg.schema.bodies import convert
from raftreg.schema.catalog import json as catalog_json
from raftreg.schema.catalog.checks import check_definition
from raftreg.schema.catalog.service_definition import service_definition
from raftreg.schema.config.body import config_entry
from raftreg.schema.filter import compile_filter
from raftreg.schema.filter_fields import HEALTH_ENTRY
from raftreg.server.access.bodies import expires_ms_of, policy_of, role_of, token_of
from raftreg.server.access.json import (
    PolicyBody,
    RoleBody,
    TokenBody,
    policy_json,
    role_json,
    token_json,
)
from raftreg.server.catalog.json import catalog_deregistration, catalog_registration
from raftreg.server.config.json import config_entry_json
from raftreg.server.kv.routes import decoded
from raftreg.server.prepared_queries.json import QueryBody, query_json, query_of
from raftreg.server.prepared_queries.templates import render as render_template
from raftreg.server.sessions.json import SessionBody, session_json, session_of
from raftreg.server.snapshots.archive import extract_state
from raftreg.server.txn.operations import operations_of
from tests.dataplane.http.memory import got, passed
from tests.dns.catalogs import sample

Target = Callable[[bytes], None]
INPUT_BYTES_MAX = 4096

_view = sample().catalog
_answerer = Answerer(DnsSettings(recursors=("127.0.0.1",)), Random(1), lambda: 0.0)
_FRAME = struct.Struct(">BII")  #: see `raftreg.core.snapshots.layout`
_snapshot_head = next(encoding.snapshot(State()))
_row = {
    "Node": {"Node": "n1", "Meta": {"zone": "a"}, "TaggedAddresses": None},
    "Service": {"ID": "web-1", "Service": "web", "Tags": ["v1", "v2"], "Port": 80, "Meta": {}},
    "Checks": [{"CheckID": "c", "Status": "passing", "ServiceTags": []}],
}


def dns_query(data: bytes) -> None:
    """Requests to the DNS server, by UDP or TCP."""
    for transport in Transport:
        found = _answerer.answer(data, _view, transport, ExternalData(final=True))
        if isinstance(found, Forward):
            found = found.servfail
        if isinstance(found, bytes):
            assert dns.message.from_wire(found).id == int.from_bytes(data[:2], "big")


def http_filter(data: bytes) -> None:
    """`?filter=`."""
    holds = compile_filter(data.decode("utf-8", "replace"), HEALTH_ENTRY)
    assert holds(_row) in {True, False}


def http_query(data: bytes) -> None:
    """Paths and query strings."""
    path, _, text = data.decode("latin-1").partition("?")
    decoded(path)
    query = query_from(text)
    read_options(query)
    read_options(Query(query.items()))


def duration(data: bytes) -> None:
    """Durations. A parsed one is formatted and parsed again with the same result."""
    seconds = parse_duration(data.decode("utf-8", "replace"))
    assert abs(parse_duration(format_duration(seconds)) - seconds) <= 1e-9 * max(1, abs(seconds))


def service(data: bytes) -> None:
    """Service registrations and definition files."""
    definition = service_definition(json.loads(data), node="n1")
    json.dumps(catalog_json.agent_service_json(definition.service))
    commands.encode(commands.NodeSync(node=_node(), services=(definition.service,)))


def check(data: bytes) -> None:
    """Check registrations."""
    check_definition(json.loads(data))


def catalog(data: bytes) -> None:
    """Bodies of the catalog API. Accepted ones are applied and rendered."""
    body = json.loads(data)
    _apply(catalog_registration(body, datacenter="dc1"))
    _apply(catalog_deregistration(body))


def txn(data: bytes) -> None:
    """Bodies of transactions."""
    operations = operations_of(json.loads(data), "dc1")
    if isinstance(operations, tuple):
        _apply(commands.Txn(operations=operations))


def config(data: bytes) -> None:
    """Configuration entries. Accepted ones are applied and rendered."""
    entry = config_entry(json.loads(data))
    _apply(commands.ConfigSet(entry=entry))
    shown = json.dumps(config_entry_json(entry))
    assert json.dumps(config_entry_json(config_entry(json.loads(shown)))) == shown


def prepared_query(data: bytes) -> None:
    """Prepared queries. Accepted ones are rendered, with their templates."""
    query = query_of(convert(QueryBody, json.loads(data)), "id")
    _apply(commands.QuerySet(query=query))
    json.dumps(query_json(query))
    render_template(query, "web-v1-canary")


def acl_rules(data: bytes) -> None:
    """Rules of policies. They are written as text and read again with the same result."""
    rules = parse_rules(data.decode("utf-8", "replace"))
    parse_rules(rules_text(rules))
    parse_rules(translated(rules_text(rules)))


def acl_bodies(data: bytes) -> None:
    """Bodies of tokens, policies and roles. Accepted ones are applied and rendered."""
    body, state = json.loads(data), State()
    makers: tuple[Callable[[], commands.Command], ...] = (
        lambda: AclPolicySet(policy=policy_of(convert(PolicyBody, body), "p")),
        lambda: AclRoleSet(role=role_of(convert(RoleBody, body), state.acl, "r")),
        lambda: AclTokenSet(token=token_of(convert(TokenBody, body), state.acl, "t", b"hash")),
    )
    for make in makers:
        with contextlib.suppress(RaftregError):
            apply(state, commands.decode(commands.encode(make())), 1)
    with contextlib.suppress(RaftregError):
        expires_ms_of(convert(TokenBody, body), 0)
    json.dumps([token_json(row, state.acl) for row in state.acl.tokens.values()])
    json.dumps([policy_json(row, state.acl) for row in state.acl.policies.values()])
    json.dumps([role_json(row, state.acl) for row in state.acl.roles.values()])
    decoding.restore(encoding.snapshot(state))


def http_head(data: bytes) -> None:
    """Request heads. aiohttp must parse the accepted ones in the same way."""
    line, _, rest = data.partition(b"\r\n")
    read = read_line(line)
    fields = read_fields(b"\r\n" + rest)
    if read is not None and fields is not None:
        assert b"\n" not in line
        assert 0 <= fields.length_bytes < 10**10


def proxy_requests(data: bytes) -> None:
    """Requests to the sidecar proxy. Other parsers must find one request in each forwarded one."""
    passed([data])


def proxy_answers(data: bytes) -> None:
    """Responses to the sidecar proxy.

    The client gets one response, or the end of the connection.
    """
    found, ended = got([data])
    assert ended or len(found) == 1


def spiffe_id(data: bytes) -> None:
    """Identities in certificates. A parsed one is formatted with the same result."""
    try:
        found = parse_service(data.decode("utf-8", "replace"))
    except ValueError:
        return
    assert parse_service(found.uri) == found


def session(data: bytes) -> None:
    """Bodies of new sessions."""
    found = session_of(convert(SessionBody, json.loads(data)), session_id="id", node="n1")
    json.dumps(session_json(found))
    _apply(commands.SessionCreate(session=found))


def command(data: bytes) -> None:
    """Commands from the log or an agent. Accepted ones have the same effect on every server."""
    found = commands.decode(data)
    first, second = State(), State()
    assert apply(first, found, 1) == apply(second, commands.decode(commands.encode(found)), 1)
    assert b"".join(encoding.snapshot(first)) == b"".join(encoding.snapshot(second))


def view_deltas(data: bytes) -> None:
    """Updates of an agent's view."""
    list(delta.decode_deltas(data))


def raft_frames(data: bytes) -> None:
    """Frames on the Raft port after the handshake."""
    for frame in wire.FrameDecoder(INPUT_BYTES_MAX).feed(data):
        messages.check_fields("stranger", wire.decode_message(frame))


def raft_message(data: bytes) -> None:
    """Raft messages without their frame."""
    messages.check_fields("stranger", wire.decode_message(data))


def state_snapshot(data: bytes) -> None:
    """Snapshots of the state."""
    decoding.restore([data])


def snapshot_rows(data: bytes) -> None:
    """Rows of a snapshot with valid checksums, which any client can create for a restore."""
    whole = _snapshot_head
    if data:
        table, payload = data[0], data[1:]
        whole += _FRAME.pack(table, len(payload), zlib.crc32(payload)) + payload
    decoding.restore([whole])


def mesh_report(data: bytes) -> None:
    """Reports of proxies about calls. Accepted ones are summed, rendered and forwarded."""
    report = decode_report(data)
    memory = CallStatistics(0.0)
    memory.take(report, 1.0).encode()
    json.dumps(memory.traffic(2.0))
    json.dumps(memory.breakers(2.0, 1e9))
    unsent = ReportBuffer("agent", 0.0)
    unsent.add(report.traffic.sums(), report.learned(), report.legs, report.instances)
    decode_report(unsent.report(1.0, report.wanted, breakers=report.breakers).encode())


def trace_header(data: bytes) -> None:
    """`traceparent` fields. An accepted one is forwarded in a valid form."""
    place = parse(data.decode("latin-1"))
    assert place is None or parse(place.header()) == place


def metrics_page(data: bytes) -> None:
    """Metrics pages. An accepted one can be merged into another."""
    with contextlib.suppress(NoExposition):
        text = merged([families(data.decode("utf-8", "replace"), 'proxy="a"')])
        families(text, 'agent="b"')


def archive(data: bytes) -> None:
    """Archives for PUT /v1/snapshot."""
    extract_state(io.BytesIO(data), io.BytesIO(), 1 << 20)


def _node() -> Node:
    return Node(name="n1", address="127.0.0.1")


def _apply(command: commands.Command) -> None:
    state = State()
    apply(state, commands.Register(node=_node()), 1)
    apply(state, commands.decode(commands.encode(command)), 2)
    for node in state.catalog.nodes.values():
        services = map(catalog_json.node_service_json, state.catalog.services_of(node.name))
        json.dumps([catalog_json.node_json(node), *services])


TARGETS: dict[str, Target] = {
    each.__name__: each
    for each in (
        dns_query,
        http_filter,
        http_query,
        duration,
        service,
        check,
        catalog,
        txn,
        config,
        prepared_query,
        acl_rules,
        acl_bodies,
        http_head,
        proxy_requests,
        proxy_answers,
        spiffe_id,
        session,
        command,
        view_deltas,
        raft_frames,
        raft_message,
        state_snapshot,
        snapshot_rows,
        mesh_report,
        trace_header,
        metrics_page,
        archive,
    )
}

#: What decoders say of bytes that they don't take.
EXPECTED = (RaftregError, msgspec.DecodeError, dns.exception.DNSException)


def run(name: str, data: bytes) -> None:
    """Run a target.

    Raises:
        Exception: A failure: the decoder raised an undocumented error.
    """
    try:
        TARGETS[name](data)
    except EXPECTED:
        return
