"""The bytes that each cache counts are near the bytes that it holds.

A case fills some caches through the code that uses them, with entries of each `Shape`. Then each
cache is emptied, and the memory that this frees is compared with its count.
"""

import ast
import ctypes
import gc
import json
import re
import socket
import sys
import tracemalloc
from collections import Counter
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from random import Random
from types import SimpleNamespace

import aiohttp
import certifi
import dns.asyncquery
import dns.message
import dns.name
import pytest
from yarl import URL

from raftreg import caches, digests
from raftreg.caches import KIB, Pool
from raftreg.config import AccessSettings, DnsSettings, ServerSettings
from raftreg.config.certificate_ends import last_end_s
from raftreg.config.url_secrets import shown_url
from raftreg.core import patterns
from raftreg.core.access.principals import Principals
from raftreg.core.access.records import AclPolicy
from raftreg.core.access.rights import Level, Rights
from raftreg.core.access.rules import parse_rules
from raftreg.core.access.table import AclTable
from raftreg.core.changes import Changes
from raftreg.core.config.entries.mesh_settings import LastGoodSettings
from raftreg.core.datacenters import rights as remote_rights
from raftreg.dataplane.client.request import upstream_of
from raftreg.dataplane.http import listener_policy, outgoing
from raftreg.dataplane.http.fields import head_memo
from raftreg.dataplane.http.proxy import HttpProxy
from raftreg.dataplane.http.response_head import read_response_head
from raftreg.dataplane.http.sampled_memo import SAMPLE_PERIOD
from raftreg.dataplane.outside_tls import outside_context
from raftreg.dns import datagram, missed_names
from raftreg.dns.collect import Collector
from raftreg.http.cache_control import read_cache_control
from raftreg.http.reads.discovery import ReadHead, source_lines
from raftreg.mesh.outside import OutsideTls
from raftreg.mesh.resilience.fallback import Answer, LastGood
from raftreg.mesh.types import Call
from raftreg.model import Node, ServiceInstance
from raftreg.raft import engine
from raftreg.runtime.clock import SystemClock, new_id
from raftreg.schema import fields
from raftreg.schema.filter import required_value
from raftreg.server.datacenters.agent_routes import _denies_no_service
from raftreg.server.datacenters.catalog_copy import CatalogCopy
from raftreg.server.datacenters.packed_names import PackedNames
from raftreg.server.login.binding import _selector
from raftreg_agent.registration.state import _times
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running
from tests.core.access.test_principals import add_token
from tests.support.tools import unable
from tests.support.waiting import eventually

ROOT = Path(__file__).parents[1]
#: The greatest ratio of what a cache holds to what it counts.
HELD_MAX = 1.5
#: The least one, for the caches of a case together: each counts the values that they share.
HELD_MIN = 0.15
#: Memory that an empty cache frees or takes anyway.
NOISE_BYTES = KIB
ENTRIES = 8


@dataclass(frozen=True)
class Shape:
    """Entries have `count` parts, such as tags or header fields, of `width` characters each."""

    count: int
    width: int

    def text(self, number, width_max=10_000):
        """Return one part, within a limit of the product."""
        return f"n{number}".ljust(min(self.width, width_max), "x")

    def texts(self, number, count_max=10_000, width_max=10_000):
        """Return all parts, likewise."""
        return [
            self.text(f"{number}e{each}", width_max) for each in range(min(self.count, count_max))
        ]


SHAPES = {
    "small": Shape(1, 1),
    "usual": Shape(4, 16),
    "long": Shape(2, 4000),
    "many": Shape(250, 1),
}
CASES = {}


def case(*sites):
    """Declare the caches that a context manager fills, each as "file name"; see `sites`.

    It gets a shape, and calls `start` before it fills them. It stays open for the measurement.
    """

    def declare(fill):
        CASES[asynccontextmanager(fill)] = sites
        return fill

    return declare


def sites():
    """Yield the file and the name of each cache that the product's source creates."""
    for path in (it for top in ("raftreg", "agent", "cli") for it in (ROOT / top).rglob("*.py")):
        text = path.read_text()
        if imported := re.search(r"from raftreg.caches import (\([^)]*|.*)", text):
            kinds = {"Cache", "Pool", "memo"} & set(re.findall(r"\w+", imported[1]))
            for node in ast.walk(ast.parse(text)):
                if isinstance(node, ast.Call):
                    called = node.func.value if isinstance(node.func, ast.Subscript) else node.func
                    if ast.unparse(called) in kinds:
                        yield f"{path.parent.name}/{path.stem} {node.args[0].value}"


def test_each_cache_has_a_case():
    declared = [site for each in CASES.values() for site in each]
    assert sorted(sites()) == sorted([*declared, *OF_LIBRARIES])


def policy_text(shape, number, kind="key"):
    return "\n".join(f'{kind} "{each}" {{ policy = "read" }}' for each in shape.texts(number))


@case("access/principals policies", *["access/principals tokens"] * 2, "access/rights key_ranges")
async def tokens(shape, start):
    table = AclTable()
    principals = Principals(lambda: table, "dc1")
    names = list(map(str, range(ENTRIES)))
    start()
    for name in names:
        text = policy_text(shape, name) + policy_text(shape, name, "service")
        table.put_policy(AclPolicy(id=name, name=name, rules=text))
        add_token(table, name, policies=[name], services=shape.texts(name, width_max=128))
        add_token(table, f"{name} grant", services=[name], parent=name)
        assert principals.find(name, 0).in_datacenter("dc2").rights.readable_keys
        assert principals.find(f"{name} grant", 0)
    for name in names:
        table.remove_policy(name)
    yield


@case(*["datacenters/rights remote_rights"] * 4, "datacenters/agent_routes remote_rights")
async def rights_of_other_datacenters(shape, start):
    policies = [frozenset(parse_rules(policy_text(shape, n, "service"))) for n in range(ENTRIES)]
    callers = [Rights(rules, Level.DENY) for rules in policies]
    start()
    for number, caller in enumerate(callers):
        rules = frozenset(parse_rules(policy_text(shape, number, "service")))
        header = remote_rights.packed(caller, only_lookups=False)
        remote_rights.within(remote_rights.granted((rules,)), header)
        remote_rights.granted_lookups((frozenset(parse_rules(policy_text(shape, number, "node"))),))
        _denies_no_service(caller)
    del rules, header
    yield


@case("datacenters/packed_names remote_rows")
async def rows_of_other_datacenters(shape, start):
    copy = CatalogCopy("dc2", None, dict, ServerSettings(node="s"), SystemClock(), Random(1))
    copy.catalog.put_node(Node(name="n", address="10.0.0.1"), 1, Changes())
    for number in range(ENTRIES):
        name, tags = shape.text(number, 200), tuple(shape.texts(number))
        copy.catalog.put_service(
            ServiceInstance(node="n", id=name, name=name, tags=tags), 1, Changes()
        )
    names = PackedNames()
    start()
    for number in range(ENTRIES):
        await eventually(lambda n=number: names.get(copy, "j", ("service", shape.text(n, 200))))
    yield


@case(
    "config/certificate_ends certificate_ends",
    "config/url_secrets parameter_names",
    *["core/patterns patterns"] * 2,
    "client/request upstream_names",
    "raftreg/digests digests",
    "dns/collect dns_names",
    "dns/datagram dns_sources",
    "dns/missed_names dns_names",
    "http/cache_control headers",
    "reads/discovery header_lines",
    "http/listener_policy header_lines",
    "http/outgoing header_lines",
    "raft/engine peers",
    "registration/state check_times",
    "schema/fields field_names",
    "schema/filter filters",
    "login/binding filters",
)
async def functions(shape, start):
    collector = Collector(DnsSettings(), Random(1), float, "dc1")

    def call(number):
        text = shape.text(number)
        last_end_s(shape.text(number))
        shown_url(f"http://host/?{text}=1")
        patterns.check_pattern(shape.text(number, 1000))
        patterns.steps_per_char(shape.text(number, 1000))
        patterns.compile_pattern.cache.clear()
        upstream_of(URL(f"http://{shape.text(number, 63)}/"))
        digests._cached(text[:128].encode(), 16)
        collector._zone_in(dns.name.from_text("consul"), shape.text(number, 60), "", "dc1")
        datagram._source((socket.IPPROTO_IP, 8, number.to_bytes(12)))
        labels = ".".join(shape.texts(number, 2 if shape.width > 1 else 25, 60))
        missed_names._read(dns.name.from_text(f"{labels}.service.consul").to_wire(), ("consul.",))
        read_cache_control(f"max-age={number},{text}")
        source_lines(ReadHead(known_leader=True, last_contact_ms=1000 + number, cache_age_s=1.5))
        listener_policy._caller_lines(shape.text(number, 256), f"dc{number}", f"10.0.0.{number}")
        outgoing._deadline_lines(1000 + number, number % 2 == 0)
        _times(number + 1.5, number + 0.5)
        engine._peer(shape.text(number, 64))
        fields.fold(f"{text}É")
        required_value(
            " or ".join(
                f"a=={each}"
                for each in shape.texts(number, 35, 200)[: 400 // (min(shape.width, 200) + 12) + 1]
            ),
            "a",
        )
        _selector(" or ".join(f'value.a=="{each}"' for each in shape.texts(number, 60)))

    call(ENTRIES * 3)
    start()
    for number in range(ENTRIES * 3):
        call(number)
    yield


@case(*["http/fields headers"] * 3, "http/proxy routes")
async def heads_at_a_sidecar(shape, start):
    proxy = HttpProxy(SimpleNamespace(now_s=0, unix_s=0, long_connections=None), None)
    responses = head_memo(lambda head: read_response_head(head, 100))
    start()
    for number in range(ENTRIES):
        texts = shape.texts(number, 90)
        line = f"GET /{texts[0]}%E2%82%AC?{'&'.join(f'{each}=ab' for each in texts)} HTTP/1.1"
        lines = "".join(f"X-{each[:100]}: é{each}\r\n" for each in texts)
        lines += f"Connection: {','.join(each[:100] for each in texts)}\r\n"
        for _ in range(SAMPLE_PERIOD):
            assert proxy.request_lines[line.encode()].query.get(texts[0])
            assert proxy.request_fields[f"\r\nHost: api\r\n{lines}\r\n".encode()]
        assert responses[f"HTTP/1.1 200 OK\r\n{lines}\r\n".encode()]
    yield


class Api:
    """Requests to the HTTP API of a process."""

    def __init__(self, session, address):
        self.session, self.address = session, address

    async def __call__(self, method, path, **options):
        """Send a request."""
        async with self.session.request(
            method, f"http://{self.address}/v1/{path}", **options
        ) as it:
            assert it.status in (200, 404), (path, await it.text())
            return await it.read()

    async def register(self, shape, number):
        """Register two instances of a service; return its name."""
        name = shape.text(number, 60)
        meta = {each[:100]: each for each in shape.texts(number, 60, 500)}
        for node in "ab":
            service = {
                "Service": name,
                "Port": 80,
                "Tags": shape.texts(number, 250, 250),
                "Meta": meta,
            }
            check = {
                "Name": "c",
                "ServiceID": name,
                "Status": "passing",
                "Output": shape.text(number),
            }
            body = {"Node": node, "Address": "10.0.0.1", "Service": service, "Check": check}
            await self("PUT", "catalog/register", json=body)
        return name

    async def look_up(self, shape, number, name, **headers):
        """Read a service in several ways."""
        tags = "&".join(f"tag={each}" for each in shape.texts(number, 36, 150))
        headers |= {"Host": shape.text(number, 200), "User-Agent": shape.text(number, 1400)}
        await self("GET", f"health/service/{name}", headers=headers)
        await self("GET", f"health/service/{name}?stale&{tags}", headers=headers)
        await self(
            "GET", f"health/service/{name}?stale&index=1&wait={number + 1}ms", headers=headers
        )
        query = "&".join([f"n{number}", *"abcdefghijklm"[: shape.count]])
        await self("GET", f"catalog/service/{name}?{query}", headers=headers)


@case(
    "fastpath/router headers",
    *["fastpath/router routes"] * 2,
    "http/edge headers",
    "http/params queries",
    "reads/rendered responses",
    "history/actors actors",
)
async def a_server(shape, start):
    acl = AccessSettings(enabled=True, enforce=False)
    async with registry(acl=acl) as found, aiohttp.ClientSession() as session:
        api, rng = Api(session, found.address), Random(1)
        await api("PUT", "acl/bootstrap", json={"BootstrapSecret": (root := new_id(rng))})
        session.headers["X-Consul-Token"] = root
        names = [await api.register(shape, number) for number in range(ENTRIES)]
        start()
        for number, name in enumerate(names):
            headers = {"X-Consul-Token": new_id(rng)}
            token = {
                "SecretID": headers["X-Consul-Token"],
                "Description": shape.text(number, 250),
                "ServiceIdentities": [{"ServiceName": name}],
                "Policies": [{"Name": "global-management"}],
            }
            await api("PUT", "acl/token", json=token)
            await api.look_up(shape, number, name, **headers)
            await api("PUT", f"kv/{name}", data=shape.text(number, 512), headers=headers)
            for query in ("", "?stale", "?consistent", "?dc=", "?stale&dc="):
                await api("GET", f"kv/{name}{query}", headers=headers)
        yield


@case(
    "catalog/dns_backends last_queries",
    "fastpath/coalesced_reads shared_reads",
    "forwarding/first_attempts header_lines",
    "mesh/ca_routes last_intentions",
    "mesh/certificates last_certificates",
    "mesh/compile proxy_parts",
    "mesh/reports reporters",
    "stats/traffic_view reporters",
    "view/packed_table rows",
    "fastpath/packets dns_queries",
    "fastpath/packets dns_answers",
    "reads/delta_streams idle_streams",
)
async def an_agent(shape, start):
    async with (
        registry() as found,
        running(agent_of(found, dns_port=0)) as app,
        aiohttp.ClientSession() as session,
    ):
        server, api = Api(session, found.address), Api(session, app.http_address)
        names = [await server.register(shape, number) for number in range(ENTRIES // 2)]
        for number, name in enumerate(names):
            await server("POST", "query", json={"Name": name, "Service": {"Service": name}})
            sources = [{"Name": each, "Action": "deny"} for each in shape.texts(number, 50, 100)]
            entry = {"Kind": "service-intentions", "Name": name, "Sources": sources}
            await server("PUT", "config", json=entry)
        await eventually(lambda: app.view.catalog.index >= found.machine.state.index)

        async def use(number, name):
            await api.look_up(shape, number, name)
            await api("GET", f"kv/{name}", headers={"X-Consul-Token": shape.text(number, 1000)})
            await api("GET", f"agent/connect/ca/leaf/{name}")
            domain = json.loads(await api("GET", "agent/connect/ca/roots"))["TrustDomain"]
            caller = f"spiffe://{domain}/ns/default/dc/dc1/svc/a"
            await api(
                "POST", "agent/connect/authorize", json={"Target": name, "ClientCertURI": caller}
            )
            body = {"Service": name, "Upstreams": [{"Name": name}]}
            await api("POST", "agent/mesh/config", json=body)
            report = {"Reporter": shape.text(number, 64), "Traffic": [1, 1, 1.0, []]}
            await api("POST", "agent/mesh/report", json=report)
            await server("PUT", "internal/mesh/report", json=report)
            stream = f"http://{app.http_address}/v1/health/service/{name}"
            async with session.get(stream, headers={"Accept": "text/event-stream"}) as response:
                await response.content.readuntil(b"event: snapshot")
            for kind, type_ in (("service", "A"), ("service", "SRV"), ("query", "SRV")):
                query = dns.message.make_query(f"{name}.{kind}.dc1.consul.", type_)
                await dns.asyncquery.tcp(query, "127.0.0.1", 30, app.dns_port)

        start()
        for number, name in enumerate(names):
            await use(number, name)
        await eventually(lambda: caches.sizes_bytes()["idle_streams"])
        yield


@pytest.fixture(autouse=True)
def _other_threads_wait():
    """Let other threads run only while the test blocks, which it never does in a measurement.

    Memory is counted for the whole process, and a thread of xdist moves long lists of tests.
    """
    before_s = sys.getswitchinterval()
    sys.setswitchinterval(60)
    yield
    sys.setswitchinterval(before_s)


@pytest.fixture
def start():
    """Yield a function that empties all caches and starts to trace memory."""

    def start():
        gc.collect()
        for cache in caches.all_caches():
            cache.clear()
        gc.freeze()
        gc.collect()  # empties the free lists, whose blocks are not traced anew
        tracemalloc.start()

    yield start
    tracemalloc.stop()
    gc.unfreeze()


def freed_bytes(release):
    """Return by how much a call lowers the traced memory, and the count of all caches."""
    gc.collect()
    held, counted = tracemalloc.get_traced_memory()[0], caches.sizes_bytes().total()
    release()
    gc.collect()
    return held - tracemalloc.get_traced_memory()[0], counted - caches.sizes_bytes().total()


def is_near(held, counted):
    return HELD_MIN * counted - NOISE_BYTES < held < HELD_MAX * counted + NOISE_BYTES


@pytest.mark.parametrize("shape", SHAPES)
@pytest.mark.parametrize("fill", CASES, ids=lambda each: each.__name__)
async def test_a_cache_counts_what_it_holds(fill, shape, start):
    async with fill(SHAPES[shape], start):
        filled = [cache for cache in caches.all_caches() if cache.held_bytes]
        filled.sort(key=lambda cache: isinstance(cache, Pool))  # others keep their values
        found = [(cache.name, *freed_bytes(cache.clear)) for cache in filled]
    missing = Counter(site.split()[1] for site in CASES[fill]) - Counter(it[0] for it in found)
    assert not missing
    assert [it for it in found if it[1] > HELD_MAX * it[2] + NOISE_BYTES] == []
    assert is_near(sum(it[1] for it in found), sum(it[2] for it in found))


@pytest.mark.parametrize("shape", SHAPES.values(), ids=SHAPES)
def test_the_last_good_responses_count_what_they_hold(shape, start):
    cache = LastGood(LastGoodSettings())
    start()
    for number in range(ENTRIES):
        headers = tuple((f"x-{each}", each) for each in shape.texts(number, 100))
        answer = Answer(headers=headers, body=shape.text(number).encode())
        cache.keep(Call(method="GET"), f"/{shape.text(number)}", answer, 0.0)
    assert is_near(freed_bytes(cache._kept.clear)[0], cache.size_bytes)


# -- memory of C libraries, which tracemalloc does not see ---------------------------------------

OF_LIBRARIES = ["core/patterns patterns", "dataplane/outside_tls outside_contexts"]


class MallocInfo(ctypes.Structure):
    """`struct mallinfo2` of glibc."""

    _fields_ = (("sizes", ctypes.c_size_t * 10),)


def held_by_malloc(fill):
    """Return the memory that C has allocated for the caches that a call fills, and their count."""
    library = ctypes.PyDLL(None)  # its calls keep the GIL
    mallinfo = getattr(library, "mallinfo2", None) or unable("this C library has no mallinfo2")
    mallinfo.restype = MallocInfo

    def empty():
        gc.collect()
        sizes, counted = mallinfo().sizes, caches.sizes_bytes().total()
        for cache in caches.all_caches():
            cache.clear()
        gc.collect()
        left = mallinfo().sizes
        return sizes[4] + sizes[7] - left[4] - left[7], counted - caches.sizes_bytes().total()

    empty()
    fill()
    return empty()


@pytest.mark.parametrize("pattern", ["a", r"^/api/v\d+/[a-z]+$", r"\pL{4}", "ab" * 2000])
@pytest.mark.parametrize("is_selector", [False, True])
def test_patterns_count_what_they_hold(pattern, is_selector):
    def fill():
        for number in range(ENTRIES):
            if is_selector:
                _selector(f"value.a matches `{pattern}|{number}`").matches(
                    {"value": {"a": "/api/v1/web"}}
                )
                patterns.compile_pattern.cache.clear()
            else:
                patterns.search(f"{pattern}|{number}", "/api/v1/web")

    held, counted = held_by_malloc(fill)
    # No lower factor: the count has room for later matches, and malloc misses Python's objects.
    assert 0 < held < HELD_MAX * counted + NOISE_BYTES


@pytest.mark.parametrize("count", [1, 30, 150])
def test_tls_contexts_count_what_they_hold(tmp_path, count):
    end = "-----END CERTIFICATE-----\n"
    roots = Path(certifi.where()).read_text().split(end)[:-1][:count]
    (tmp_path / "ca").write_text(end.join([*roots, ""]), errors="ignore")
    tls = OutsideTls(name="a", ca_file=str(tmp_path / "ca"))
    held, counted = held_by_malloc(lambda: [outside_context(tls, http2=it) for it in (False, True)])
    assert is_near(held, counted)
