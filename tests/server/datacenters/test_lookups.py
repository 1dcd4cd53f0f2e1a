"""Reads and prepared queries over the copy of another datacenter."""

import asyncio

import pytest

from raftreg.core.snapshots import encoding
from tests.server.access_rig import by, token
from tests.server.datacenters.conftest import ADMIN
from tests.support.waiting import eventually

API = "/v1/health/service/api?dc=east"
CONSISTENCY = "X-Consul-Effective-Consistency"


async def test_a_default_read_has_every_earlier_write_with_its_wan_address(pair):
    west, east = pair
    for number in range(2, 12):
        await east.add(f"n{number}", "api", TaggedAddresses={"wan": "192.0.2.1"})
        _, rows, response = await west.ask("GET", API, **ADMIN)
        assert (len(rows), response.headers[CONSISTENCY]) == (number, "leader")
    assert (rows[-1]["Node"]["Datacenter"], rows[-1]["Node"]["Address"]) == ("east", "192.0.2.1")
    assert int(response.headers["X-Consul-Index"]) == rows[2]["Service"]["ModifyIndex"]


async def test_a_blocking_query_has_remote_indexes_and_local_rights(pair):
    west, east = pair
    for number in range(30):
        await west.admin("PUT", f"/v1/kv/{number}")
    reader = by(await token(west, 'service "api" {policy="read"}\nnode_prefix "" {policy="read"}'))
    assert await west.json("GET", API) == []
    accessor = (await west.json("GET", "/v1/acl/token/self", **reader))["AccessorID"]
    changes = east.add("n2", "api"), west.admin("DELETE", f"/v1/acl/token/{accessor}")
    for change, status in zip(changes, (200, 403), strict=True):
        index = (await west.ask("GET", API, **reader))[2].headers["X-Consul-Index"]
        async with asyncio.TaskGroup() as tasks:
            waiting = tasks.create_task(west.ask("GET", f"{API}&stale&index={index}", **reader))
            await eventually(lambda: west.of(east).copy.hub.count)
            await change
        assert waiting.result()[0] == status


async def test_lookups_go_on_during_a_cut_and_state_their_age(pair):
    west, east = pair
    west.lose(east)
    await east.add("n2", "api")
    _, rows, response = await west.ask("GET", API, **ADMIN)
    assert (len(rows), response.headers[CONSISTENCY]) == (1, "stale")
    assert int(response.headers["X-Consul-LastContact"]) >= 20_000
    for strict in ("consistent", "cached&max_age=5s"):
        assert (await west.ask("GET", f"{API}&{strict}", **ADMIN))[0] == 500
    assert (
        west.server.parts.registry.get_sample_value("raftreg_datacenter_up", {"remote": "east"})
        == 0
    )
    east.relay.mend()
    await eventually(lambda: west.of(east).copy.is_current)
    assert len(await west.admin("GET", API)) == 2
    assert west.of(east).copy.resets_total == 1


async def test_after_a_restart_the_saved_copy_answers_and_no_copy_is_an_error(site, tmp_path):
    west, east = await site("west", copies_dir=tmp_path), await site("east")
    await east.add("n1", "api")
    await west.join(east)
    west.lose(east)
    await west.server.stop()
    again, empty = await site("west", copies_dir=tmp_path), await site("west")
    for each in (again, empty):
        each.machine.restore(encoding.snapshot(west.machine.state))
    await eventually(lambda: again.of(east).copy.age_s)
    _, rows, response = await again.ask("GET", API)
    assert (len(rows), int(response.headers["X-Consul-LastContact"]) >= 20_000) == (1, True)
    assert again.of(east).copy.catalog.size_bytes == west.of(east).copy.catalog.size_bytes
    query = {"Name": "q", "Service": {"Service": "api", "Failover": {"NearestN": 1}}}
    await empty.admin("POST", "/v1/query", query)
    for path in (API, "/v1/query/q/execute"):
        assert "has no copy yet" in (await empty.ask("GET", path))[1]


async def test_above_its_limit_the_last_copy_stays_and_is_not_called_current(site):
    west, east = await site("west", datacenter_copy_bytes_max=20_000), await site("east")
    await east.add("n1", "api")
    await west.join(east)
    await east.add("n2", "api", Check={"Name": "c", "Output": "x" * 4000, "Notes": "x" * 30_000})
    await eventually(lambda: "datacenter_copy_bytes_max" in west.of(east).reason)
    assert not await west.of(east).confirm(0.3)
    assert len(await west.json("GET", f"{API}&stale")) == 1
    await east.admin("PUT", "/v1/catalog/deregister", {"Node": "n2", "CheckID": "c"})
    await eventually(lambda: west.of(east).copy.catalog.instance_count == 2)


async def test_the_feed_has_only_the_catalog(pair):
    west, east = pair
    headers = {"X-Consul-Token": west.of(east).row.secret.value}
    url = f"{east.url}/v1/internal/datacenter/feed?from-dc=west"
    async with east.http.get(url, headers=headers) as response:
        data = await response.content.readuntil(b"beat")
        await token(east, 'key "a" {policy="read"}')
        await east.admin("PUT", "/v1/config", {"Kind": "service-defaults", "Name": "api"})
        await east.add("the-last", "api")
        data += await response.content.readuntil(b"the-last")
    assert b"entries" not in data
    assert (await east.ask("GET", url.removeprefix(east.url), **ADMIN))[0] == 403


@pytest.mark.parametrize(
    "failover",
    [
        {"NearestN": 2},
        {"Datacenters": ["west", "north", "East", "south"]},
        {"Targets": [{"Datacenter": "east"}, {"Datacenter": "south"}]},
    ],
)
async def test_a_prepared_query_fails_over_and_tries_a_lost_datacenter_last(pair, site, failover):
    (west, east), south = pair, await site("south")
    await west.join(south)
    query = {"Name": "q", "Service": {"Service": "api", "Failover": failover}}
    await west.admin("POST", "/v1/query", query)

    async def served_by():
        found = await west.admin("GET", "/v1/query/q/execute")
        return [row["Node"]["Datacenter"] for row in found["Nodes"]], found["Datacenter"]

    west.lose(east)
    assert await served_by() == (["east"], "east")
    assert (await west.json("GET", "/v1/query/q/execute"))["Nodes"] == []
    await south.add("n1", "api")
    await eventually(lambda: west.of(south).confirm(1))
    assert await served_by() == (["south"], "south")
    assert (await south.json("GET", "/v1/query/q/execute?dc=west"))["Nodes"] == []
    await west.add("n1", "api")
    assert await served_by() == (["dc1"], "dc1")


async def test_a_failover_query_has_every_earlier_write(pair):
    west, east = pair
    query = {"Name": "q", "Service": {"Service": "db", "Failover": {"NearestN": 1}}}
    await west.admin("POST", "/v1/query", query)
    for number in range(1, 6):
        await east.add(f"n{number}", "db")
        _, found, response = await west.ask("GET", "/v1/query/q/execute?consistent", **ADMIN)
        assert (len(found["Nodes"]), response.headers[CONSISTENCY]) == (number, "consistent")


@pytest.mark.parametrize("path", [API, "/v1/session/list?dc=east"])
async def test_a_follower_confirms_the_rights_of_a_default_read(pair, path):
    west, _ = pair
    caller = by(await token(west, ""))
    accessor = (await west.json("GET", "/v1/acl/token/self", **caller))["AccessorID"]

    async def catch_up(_):
        del west.replica.read_index
        await west.admin("DELETE", f"/v1/acl/token/{accessor}")

    west.server.context.authorizer.lags, west.replica.read_index = lambda: True, catch_up
    assert (await west.ask("GET", path, **caller))[0] == 403
