"""Long responses are made in slices, from the state at their start."""

import asyncio
import json

import pytest

from raftreg.core.apply import apply
from raftreg.core.commands import ConfigSet, Deregister, KVOp, KVVerb, Register
from raftreg.http import reply
from raftreg.model import Check, ConfigEntry, Node, ServiceInstance, Status
from raftreg.runtime import slices
from raftreg.server.kv import json as kv_rows
from tests.server.access_rig import MANAGEMENT, by, token, turn_on

NARROW = """
key_prefix "" { policy = "read" } key_prefix "k/1" { policy = "deny" }
node_prefix "" { policy = "read" } node "n1" { policy = "deny" }
service_prefix "" { policy = "read" }
"""
PATHS = [
    "kv/?recurse",
    "kv/?recurse&pretty",
    "kv/?keys",
    "kv/k/?keys&separator=/",
    "catalog/nodes",
    "catalog/services?filter=ServicePort==80",
    "catalog/service/web",
    "catalog/node/n2",
    "catalog/node-services/n2",
    "health/service/web",
    "health/service/web?filter=Service.Port==80&pretty",
    "health/state/any",
    "health/services?instances",
    "internal/ui/nodes",
    "internal/ui/services",
    "internal/ui/catalog-overview",
    "internal/ui/service-topology/web?kind=",
    "catalog/gateway-services/gate",
    "internal/ui/gateway-services-nodes/gate",
    "mesh/findings",
]


def fill(state):
    gate = ConfigEntry(kind="terminating-gateway", name="gate", body={"Services": [{"Name": "*"}]})
    assert apply(state, ConfigSet(entry=gate), 0).result is True
    for number in range(6):
        node = Node(name=f"n{number}", id=f"N{number}", address="10.0.0.1")
        proxy = {"DestinationServiceName": "web", "Upstreams": [{"DestinationName": "Db"}]}
        for name, more in {
            "web": {},
            "Db": {},
            "p": {"kind": "connect-proxy", "proxy": proxy},
        }.items():
            row = ServiceInstance(node=node.name, id=name, name=name, port=80, tags=("a",), **more)
            checks = tuple(
                Check(node=node.name, check_id=name + end, status=Status.CRITICAL, service_id=name)
                for end in "12"
            )
            assert apply(state, Register(node=node, service=row, checks=checks), 0).result is True
        apply(state, KVOp(verb=KVVerb.SET, key=f"k/{number}/a", value=b"x" * 50), 0)


def empty(state):
    apply(state, KVOp(verb=KVVerb.DELETE_TREE, key=""), 0)
    for number in range(6):
        apply(state, Deregister(node=f"n{number}"), 0)


@pytest.fixture
def in_small_parts(monkeypatch):
    """Return a function after which each row is a slice, and most are a chunk."""

    def begin():
        monkeypatch.setattr(slices, "SLICE_S", 0)
        monkeypatch.setattr(reply, "CHUNK_BYTES", 8)
        monkeypatch.setattr(kv_rows, "GROUP_BYTES", 1)

    return begin


@pytest.mark.parametrize("path", PATHS)
@pytest.mark.parametrize("is_narrow", [False, True])
async def test_a_change_between_slices_is_not_seen(
    api, path, is_narrow, in_small_parts, monkeypatch
):
    await turn_on(api)
    caller = by(await token(api, NARROW) if is_narrow else MANAGEMENT)
    fill(api.machine.state)
    status, whole, first = await api.ask("GET", f"/v1/{path}", **caller)
    assert status == 200
    api.server.context.reads.rendered.clear()
    in_small_parts()
    take_turn, turns = slices._take_turn, []

    def change_and_go_on(loop, *more):
        if not turns:
            empty(api.machine.state)
        turns.append(loop)
        take_turn(loop, *more)

    monkeypatch.setattr(slices, "_take_turn", change_and_go_on)
    status, sliced, second = await api.ask("GET", f"/v1/{path}", **caller)
    assert (status, sliced) == (200, whole)
    assert turns
    for name in ("X-Consul-Index", "X-Consul-Results-Filtered-By-ACLs"):
        assert first.headers.get(name) == second.headers.get(name)


async def test_a_long_response_keeps_its_connection_usable(api, in_small_parts):
    """HEAD has no body, chunks end, and HTTP/1.0 gets a body that the connection ends."""
    fill(api.machine.state)
    in_small_parts()
    reader, writer = await asyncio.open_connection("127.0.0.1", api.server.port)
    for method, version in (("HEAD", "1.1"), ("GET", "1.1"), ("GET", "1.0")):
        writer.write(f"{method} /v1/kv/?keys HTTP/{version}\r\nHost: localhost\r\n\r\n".encode())
    _, head, chunked, plain = (await reader.read()).split(b"HTTP/1.1 200 OK\r\n")
    writer.close()
    assert head.endswith(b"Transfer-Encoding: chunked\r\n\r\n")
    assert chunked.endswith(b"]\r\n0\r\n\r\n")
    assert len(json.loads(plain.partition(b"\r\n\r\n")[2])) == 6


async def test_an_export_is_rendered_as_fast_as_its_client_reads(api, monkeypatch):
    for number in range(200):
        apply(api.machine.state, KVOp(verb=KVVerb.SET, key=f"{number}", value=bytes(500_000)), 0)
    rendered, render = [], kv_rows.kv_json
    monkeypatch.setattr(kv_rows, "kv_json", lambda entry: rendered.append(entry) or render(entry))
    plain = {"Accept-Encoding": "identity"}
    async with api.http.get(f"{api.url}/v1/kv/?recurse", headers=plain):
        for _ in range(200):
            await api.json("GET", "/v1/status/leader")
        assert len(rendered) < 100


async def test_a_stream_follows_changes_in_slices(api, in_small_parts):
    in_small_parts()
    await api.register("n1", "web")
    events = {"Accept": "text/event-stream"}
    async with api.http.get(f"{api.url}/v1/health/service/web", headers=events) as stream:
        await stream.content.readuntil(b'"More":false')
        for name in ("n2", "n3"):
            await api.register(name, "web")
        await stream.content.readuntil(b'"Node":"n3"')


async def test_a_filter_above_its_budget_is_refused_without_a_token(api):
    await turn_on(api)
    text = " or ".join(f"Node matches `\\pL{{40}}{number}`" for number in range(50))
    status, body, _ = await api.ask("GET", "/v1/catalog/nodes", params={"filter": text})
    assert (status, "too large" in body) == (400, True)


async def test_hidden_keys_are_not_looked_at(api, monkeypatch):
    await turn_on(api)
    for number in range(3_000):
        apply(api.machine.state, KVOp(verb=KVVerb.SET, key=f"k/{number}"), 0)
    rights = type(api.server.context.authorizer.principals.find("", 0).rights)
    asked, allows = [], rights.allows
    monkeypatch.setattr(rights, "allows", lambda *given: asked.append(given) or allows(*given))
    assert await api.json("GET", "/v1/kv/?keys") == []
    assert len(asked) < 10
