"""HTTP requests for other datacenters at an agent."""

import asyncio

import pytest

from raftreg.client import ANY_STATUS
from raftreg.config import AgentSettings, HttpLimits
from raftreg.errors import ConfigurationError, ConnectionLost, NotProposed, Rejected, UnknownOutcome
from raftreg.http.error_responses import NoPathToDatacenter
from raftreg.http.overload.signs import Overloaded
from raftreg.remote.forwarding.other_datacenters import DatacenterClient
from raftreg.server.datacenters.forwarding import Forwarding
from raftreg_agent.cluster.joining import check_server
from raftreg_agent.cluster.server_tls import server_tls
from tests.agent.servers_rig import running
from tests.support.waiting import LIMIT_S, eventually

EVENTS = {"Accept": "text/event-stream"}


async def test_reads_are_for_the_named_datacenter(pair, host):
    for mode in ("", "&stale", "&cached"):
        (entry,) = await host.get(f"/v1/health/service/api?dc=east{mode}")
        assert entry["Node"]["Datacenter"] == "east"
        assert await host.get(f"/v1/health/service/api?dc=west{mode}") == []
        assert await host.get(f"/v1/catalog/datacenters?dc=east{mode}") == ["dc1", "east"]
        async with host.http.get(f"/v1/health/service/api?dc=north{mode}") as response:
            assert await response.text() == 'No path to datacenter "north": joined are east'
    async with host.http.get("/v1/internal/view?dc=east") as response:
        assert response.status == 404
    for number, path in enumerate(("service/api", "services")):
        async with host.http.get(f"/v1/health/{path}?dc=east", headers=EVENTS) as response:
            await pair[1].add(f"added{number}", f"api{number or ''}")
            await response.content.readuntil(b"api1" if number else b"added0")


@pytest.mark.parametrize("error", [Overloaded("x"), UnknownOutcome("x"), NoPathToDatacenter()])
async def test_errors_of_the_other_side_are_passed_on_once(host, monkeypatch, error):
    calls = []

    async def fail(*_):
        calls.append(1)
        raise error

    monkeypatch.setattr(Forwarding, "handle", fail)
    for method, path, more in (
        ("PUT", "kv/a?dc=east", {}),
        ("GET", "kv/a?dc=east&index=5", {}),
        ("GET", "kv/a?dc=east&recurse", {"headers": EVENTS}),
        ("PUT", "catalog/deregister", {"json": {"Node": "n1", "Datacenter": "east"}}),
    ):
        async with host.http.request(method, f"/v1/{path}", **more) as response:
            assert response.status == error.http_status
            assert response.headers["X-Raftreg-Error"] == error.code
    assert len(calls) == 4


async def test_a_refused_retry_does_not_hide_a_lost_write(host, monkeypatch):
    errors = [ConnectionLost("no response"), NotProposed("stopping"), Overloaded("x")]

    async def fail(*_):
        raise errors.pop(0)

    monkeypatch.setattr(Forwarding, "handle", fail)
    async with host.http.put("/v1/kv/a?dc=east") as response:
        assert response.headers["X-Raftreg-Error"] == "unknown_outcome"


async def test_a_server_without_a_copy_is_not_the_last_word(pair, site):
    (west, _), empty = pair, await site("west")
    async with DatacenterClient(HttpLimits(), addresses=[west.url, empty.url]) as client:
        client.prefer(empty.url)
        found = await client.request(
            "GET", "/v1/catalog/nodes", params={"dc": "east"}, accept=ANY_STATUS
        )
    assert (found.status, found.address) == (200, west.url)


async def test_an_http_lookup_alone_makes_the_agent_watch_the_copy(pair, host):
    await host.get("/v1/catalog/nodes?dc=west")
    assert not host.remote._followed
    await host.get("/v1/catalog/nodes?dc=EAST")
    pair[0].lose(pair[1])
    await eventually(lambda: host.remote._followed["east"].is_down)


async def test_remote_watches_have_their_own_limit(pair, host):
    host.app.forwarder._watches_max = host.app.router.elsewhere._watches_max = 1
    path = f"/v1/catalog/nodes?index={pair[0].of(pair[1]).copy.catalog.index}&dc=east"
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(host.get(path))
        await eventually(lambda: host.app.router.elsewhere.watches)
        async with host.http.get(path) as response:
            assert response.status == 429
        await host.get("/v1/catalog/nodes?index=999999&wait=1ms")
        await pair[1].add("n2", "api")


async def test_wan_members_are_the_servers_of_all_datacenters(pair, host):
    west, east = pair
    lease = {"CheckID": "serfHealth", "Name": "lease", "Status": "passing"}
    for each in pair:
        await each.add("s9", "", Service={"Service": "consul", "Port": 8300}, Check=lease)

    async def has(status):
        members = await host.get("/v1/agent/members?wan=1")
        return {m["Name"]: m["Status"] for m in members} == {"s9.dc1": 1, "s9.east": status}

    await eventually(lambda: has(1))
    west.lose(east)
    await eventually(lambda: has(4))


async def test_an_agent_does_not_belong_to_a_joined_datacenter(pair):
    address = pair[0].relay.address
    settings = AgentSettings(
        node="h2", datacenter="east", http_port=0, dns_port=-1, join=(address,)
    )
    with pytest.raises(Rejected, match=r"its datacenter is 'dc1'$"):
        await check_server(address, "east", server_tls(settings))
    with pytest.raises(ExceptionGroup) as ended:
        async with running(settings):
            await asyncio.sleep(LIMIT_S)
    assert ended.group_contains(ConfigurationError, match="servers are of 'dc1':")


async def test_a_session_is_not_bound_to_a_namesake_of_this_host(pair, host):
    west, east = pair
    await east.grant(west, 'session_prefix "" { policy = "write" }')
    await east.add("h1", "api")
    body = {"Checks": [], "TTL": "1h"}
    for query, more in (("?dc=east", {}), ("", {"Datacenter": "east"})):
        async with host.http.put(f"/v1/session/create{query}", json=body | more) as response:
            assert (response.status, "needs Node" in await response.text()) == (400, True)
    async with host.http.put("/v1/session/create?dc=east", json=body | {"Node": "h1"}) as response:
        assert list(east.machine.state.sessions) == [(await response.json())["ID"]]


async def test_a_cached_watch_needs_no_current_server(pair, host):
    index = pair[0].of(pair[1]).copy.catalog.index
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(host.get(f"/v1/catalog/nodes?dc=east&cached&index={index}"))
        await eventually(lambda: host.app.connections.current.reads)
        assert not any(read.needs_current for read in host.app.connections.current.reads)
        await pair[1].add("n2", "api")
