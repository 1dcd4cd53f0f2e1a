"""A grant counts in the datacenter whose data is read. All callers are in west."""

import asyncio
from contextlib import suppress

import pytest
from aiohttp import ClientPayloadError

from raftreg.schema.remote_rows import ROWS_PATH
from tests.agent.datacenters.conftest import READS
from tests.server.access_rig import by
from tests.support.waiting import LIMIT_S, eventually, until

ROUTES = (
    "health/service/api",
    "health/service/api?stale",
    "health/connect/api",
    "health/node/n1",
    "health/state/any",
    "catalog/service/api",
    "catalog/services",
    "catalog/nodes",
    "catalog/node/n1",
    "internal/ui/nodes",
    "query/plain/execute",
)
API = {"Service": "api", "Port": 80, "Connect": {"Native": True}}


async def policy(west, datacenters, rules=READS):
    body = {"Name": f"n{west.machine.state.index}", "Rules": rules, "Datacenters": datacenters}
    return {"Policies": [{"ID": (await west.admin("PUT", "/v1/acl/policy", body))["ID"]}]}


async def role(west, datacenters):
    body = {"Name": f"n{west.machine.state.index}", **await policy(west, datacenters)}
    return {"Roles": [{"ID": (await west.admin("PUT", "/v1/acl/role", body))["ID"]}]}


async def identity(_, datacenters):
    return {"ServiceIdentities": [{"ServiceName": "web", "Datacenters": datacenters}]}


async def template(_, datacenters):
    return {"TemplatedPolicies": [{"TemplateName": "builtin/dns", "Datacenters": datacenters}]}


async def token(west, *grants):
    body = {
        name: [it for each in grants for it in each.get(name, ())] for g in grants for name in g
    }
    return (await west.admin("PUT", "/v1/acl/token", body))["SecretID"]


async def move(west, name, datacenters):
    """Make a policy valid only in these datacenters."""
    row = await west.admin("GET", f"/v1/acl/policy/name/{name}")
    await west.admin("PUT", f"/v1/acl/policy/{row['ID']}", row | {"Datacenters": datacenters})


def in_(datacenter, route):
    return f"/v1/{route}{'&' if '?' in route else '?'}dc={datacenter}"


@pytest.mark.parametrize("grant", [policy, role, identity, template])
async def test_each_route_shows_only_the_named_datacenter(pair, grant):
    west, east = pair
    for each in pair:
        await each.add("n1", "", Service=API, Check={"Name": "c", "Status": "passing"})
        await each.admin("POST", "/v1/query", {"Name": "plain", "Service": {"Service": "api"}})
    failover = {"Service": "far", "Failover": {"Datacenters": ["east"]}}
    await west.admin("POST", "/v1/query", {"Name": "far", "Service": failover})
    await east.add("n1", "far")
    for valid in ("west", "east"):
        caller = by(await token(west, await grant(west, [valid])))
        for read in ("west", "east"):
            for route in ROUTES:
                shown = str(await west.json("GET", in_(read, route), **caller))
                assert ("'n1'" in shown or "'api': " in shown) is (read == valid), (read, route)
        found = await west.json("GET", "/v1/query/far/execute", **caller)
        assert bool(found["Nodes"]) is (valid == "east")


async def test_the_history_is_read_by_the_rights_in_its_datacenter(site, tmp_path):
    west = await site("west", enforce=True)
    east = await site("east", enforce=True, history_dir=tmp_path)
    await west.join(east)
    await east.add("n1", "api")
    path = f"/v1/health/service/api?dc=east&at={east.machine.state.index}"
    for valid in ("west", "east"):
        found = await west.json("GET", path, **by(await token(west, await policy(west, [valid]))))
        assert bool(found) is (valid == "east")


async def test_a_deny_for_one_datacenter_holds_there(pair):
    west, _ = pair
    await west.add("n1", "api")
    deny = await policy(west, ["east"], 'service "api" { policy = "deny" }')
    caller = by(await token(west, await policy(west, []), deny))
    assert await west.json("GET", in_("west", ROUTES[0]), **caller)
    assert not await west.json("GET", in_("east", ROUTES[0]), **caller)


async def test_a_waiting_query_and_a_stream_follow_the_datacenters_of_a_policy(pair):
    west, east = pair
    made = await west.admin("PUT", "/v1/acl/policy", {"Name": "p", "Rules": READS})
    caller = by(await token(west, {"Policies": [{"ID": made["ID"]}]}))
    path = in_("east", ROUTES[0])
    index = (await west.ask("GET", path, **caller))[2].headers["X-Consul-Index"]
    events = {"Accept": "text/event-stream", **caller["headers"]}
    async with asyncio.timeout(LIMIT_S), asyncio.TaskGroup() as tasks:
        waiting = tasks.create_task(west.json("GET", f"{path}&index={index}", **caller))
        await eventually(lambda: west.of(east).copy.hub.count)
        async with west.http.get(west.url + path, headers=events) as stream:
            await stream.content.readuntil(b"n1")
            await move(west, "p", ["west"])
            await east.add("secret", "api")
            assert b"secret" not in await stream.content.read()
    assert waiting.result() == []


async def test_dns_and_its_cache(pair, host):
    west, _ = pair
    await west.add("n1", "api", Address="10.9.9.9")
    for datacenters, here, there in (
        ([], "10.9.9.9", "10.0.0.1"),
        (["west"], "10.9.9.9", "NXDOMAIN"),
        (["east"], "NXDOMAIN", "10.0.0.1"),
        (["north"], "NXDOMAIN", "NXDOMAIN"),
    ):
        await move(west, "dns", datacenters)
        for name in ("api.service", "n1.node"):
            await host.sees(f"{name}.east", there)
            await host.sees(name, here)


async def test_the_endpoints_of_a_proxy(pair, host):
    west, east = pair
    await east.add("n1", "", Service=API | {"Address": "10.7.7.7"})
    await east.admin("PUT", "/v1/datacenter/west", {"Services": ["api"]})
    resolver = {"Kind": "service-resolver", "Name": "api", "Redirect": {"Datacenter": "east"}}
    await west.admin("PUT", "/v1/config", resolver)
    asked = {"Service": "web", "Upstreams": [{"Name": "api"}], "Datacenters": True}

    async def endpoints(secret):
        async with host.http.post("/v1/agent/mesh/config", json=asked, **by(secret)) as response:
            assert response.status == 200, await response.text()
            return "10.7.7.7" in await response.text()

    everywhere = await token(west, await identity(west, []))
    await until("the rows of east", lambda: endpoints(everywhere))
    assert not await endpoints(await token(west, await identity(west, ["west"])))


async def test_the_servers_among_the_members(pair, host):
    west, east = pair
    check = {"CheckID": "serfHealth", "Name": "a", "Status": "passing"}
    await east.add("far", "", Service={"Service": "consul", "Port": 8300}, Check=check)
    for valid in ("west", "east"):
        caller = by(await token(west, await policy(west, [valid])))
        await until("the servers", lambda: _has_far(host, {}))
        assert await _has_far(host, caller) is (valid == "east")


async def _has_far(host, caller):
    async with host.http.get("/v1/agent/members?wan=1", **caller) as response:
        return "far.east" in await response.text()


async def test_the_rows_for_agents(pair):
    west, _ = pair
    node = {"NodeIdentities": [{"NodeName": "h1", "Datacenter": "dc1"}]}
    own = await policy(west, [], 'node "h1" { policy = "write" }')
    for grants, is_allowed in (
        ((own, await policy(west, ["west"])), False),
        ((own, await policy(west, ["east"])), True),
        ((node,), True),
        ((node, await policy(west, ["east"], 'service "api" { policy = "deny" }')), False),
    ):
        headers = {"X-Consul-Token": await token(west, *grants), "X-Raftreg-Agent": "h1"}
        status, said, _ = await west.ask("POST", f"{ROWS_PATH}east", headers=headers)
        assert status == (400 if is_allowed else 403), said  # 400: it has no body


async def test_dns_forgets_the_last_result_of_a_query_with_the_rights(pair, host):
    west, east = pair
    await east.admin("POST", "/v1/query", {"Name": "q", "Service": {"Service": "api"}})
    await host.sees("q.query.east", "10.0.0.1")
    west.lose(east)
    assert await host.dig("q.query.east") == "10.0.0.1"
    await move(west, "dns", ["west"])
    await host.sees("q.query.east", "SERVFAIL")


@pytest.mark.parametrize("end", ["token", "policy", "grant", "here", "there"])
@pytest.mark.parametrize("path", ["kv/app/?recurse", "health/service/api?"])
async def test_open_requests_to_another_datacenter_end_with_the_trust(pair, end, path):
    west, east = pair
    rules = READS + 'key_prefix "" { policy = "read" }'
    await east.grant(west, rules)
    await east.admin("PUT", "/v1/kv/app/n1")
    grants = await policy(west, [], rules)
    caller, path = by(await token(west, grants)), f"/v1/{path}&dc=east"
    accessor = (await west.json("GET", "/v1/acl/token/self", **caller))["AccessorID"]
    index = (await west.ask("GET", path, **caller))[2].headers["X-Consul-Index"]
    events = {"Accept": "text/event-stream", **caller["headers"]}
    ends = {
        "token": lambda: west.admin("DELETE", f"/v1/acl/token/{accessor}"),
        "policy": lambda: west.admin("DELETE", f"/v1/acl/policy/{grants['Policies'][0]['ID']}"),
        "grant": lambda: east.grant(west, 'service "api" { policy = "deny" }'),
        "here": lambda: west.admin("DELETE", "/v1/datacenter/east"),
        "there": lambda: east.admin("DELETE", "/v1/datacenter/west"),
    }
    remote = west.of(east)
    async with asyncio.timeout(LIMIT_S), asyncio.TaskGroup() as tasks:
        waiting = tasks.create_task(west.ask("GET", f"{path}&index={index}&wait=1s", **caller))
        await eventually(lambda: remote.copy.hub.count or remote.waits or waiting.done())
        async with west.http.get(west.url + path, headers=events) as stream:
            await stream.content.readuntil(b"n1")
            await ends[end]()
            await east.add("secret", "api")
            await east.admin("PUT", "/v1/kv/app/secret")
            if end == "there":  # west can't tell this from a cut
                await eventually(lambda: "has removed" in remote.reason)
                await ends["here"]()
            elif end == "grant":  # the stream of a copy goes on with the rest
                await eventually(lambda: not remote.copy.catalog.instances("api"))
                await ends["token"]()
            with suppress(ClientPayloadError):  # a removal aborts the connection
                async for line in stream.content:
                    assert b"secret" not in line
    assert "secret" not in str(waiting.result()[1])
