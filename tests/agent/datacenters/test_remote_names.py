"""`RemoteNames` with a real server, and the route behind it."""

import asyncio

import msgspec
import pytest

from raftreg.http.reply import AGENT_HEADER
from raftreg.runtime import slices
from raftreg.schema.remote_rows import ROWS_PATH, Known, RowsQuery, RowsReply
from raftreg.server.datacenters import packed_names
from raftreg_agent.datacenters import remote_names
from tests.agent.datacenters.conftest import READS
from tests.server.access_rig import MANAGEMENT, put_policy, token
from tests.support.waiting import eventually

API = ("east", "service", "api")


async def test_kept_names_follow_a_cut_and_a_replacement(pair, site, host):
    west, east = pair
    remote, seen = host.remote, []
    remote.on_change(lambda dc, name: seen.append(remote.find(dc, "service", name)))
    remote.keep([("East", "API"), ("north", "api")])
    await eventually(lambda: seen and seen[-1].catalog.instances("api"))
    west.lose(east)
    await eventually(lambda: seen[-1].is_down)
    assert seen[-1].catalog.instances("api")
    assert seen[-1].version != seen[0].version
    east.relay.mend()
    await eventually(lambda: not seen[-1].is_down)
    rebuilt = await site("east", enforce=True)
    await rebuilt.add("new", "api")
    await west.join(rebuilt, Replace=True)
    await eventually(lambda: seen[-1] and list(seen[-1].catalog.nodes) == ["new"])
    await west.admin("DELETE", "/v1/datacenter/east")
    await eventually(lambda: seen[-1] is None and not host.app.local.background._tasks)


async def test_a_flood_of_names_neither_evicts_nor_starves(pair, host):
    remote, numbers = host.remote, iter(range(10**9))
    first = await remote.fetch(*API)

    def flood():
        for _ in range(20):
            remote.find("east", "service", f"junk-{next(numbers)}")
        assert len(remote._followed["east"].names) <= 2 * remote_names.NAMES_MAX
        return True

    junk = await remote.fetch("east", "service", "junk")
    await eventually(lambda: flood() and not junk.usage.is_current)
    assert first.usage.is_current
    await pair[1].add("n2", "api")
    await eventually(lambda: flood() and len(remote.find(*API).catalog.nodes) == 2)


@pytest.mark.parametrize("limit", ["UNUSED_S", "NAMES_MAX", "BYTES_MAX"])
async def test_limits_spare_kept_names(pair, host, monkeypatch, limit):
    host.remote.keep([("east", "api")])
    node = await host.remote.fetch("east", "node", "n1")
    monkeypatch.setattr(remote_names, limit, 0)
    await pair[1].add("n2", "api")
    await eventually(lambda: not node.usage.is_current)
    assert host.remote.find(*API)


async def test_a_large_service_is_cut_between_instances(pair, host, monkeypatch):
    west, east = pair
    monkeypatch.setattr(slices, "SLICE_S", 0)
    for name, value in {"ROWS_BYTES_MAX": 8000, "PAGE_BYTES": 500, "_AT_ONCE_MAX": 4}.items():
        monkeypatch.setattr(packed_names, name, value)
    for number in range(30):
        await east.add(f"b{number}", "big", Check={"Name": "c", "ServiceID": "big"})
    await eventually(lambda: len(west.of(east).copy.catalog.instances("big")) == 30)
    catalog = (await host.remote.fetch("east", "service", "big")).catalog
    assert 4 < len(catalog.instances("big")) < 30
    assert all(map(catalog.health_checks, catalog.instances("big")))


async def ask(west, query, secret=MANAGEMENT):
    """Return the reply to a query, or the status of its error."""
    headers = {"X-Consul-Token": secret, AGENT_HEADER: "h1"}
    url, data = west.url + ROWS_PATH + "east", msgspec.msgpack.encode(query)
    async with west.http.post(url, data=data, headers=headers) as response:
        body = await response.read()
    return msgspec.msgpack.decode(body, type=RowsReply) if response.ok else response.status


async def test_a_server_sends_no_older_rows(pair):
    west, east = pair
    join = west.of(east).row.id
    for index, age_s, count in ((0, 0, 1), (10**9, 0, 0), (10**9, 3600, 1)):
        query = RowsQuery(join, (Known(API[1:], b"other", index, age_s),))
        assert len((await ask(west, query)).changed) == count
    assert await ask(west, RowsQuery("another join")) == 500
    assert await ask(west, ["malformed"]) == 400


async def test_rows_need_the_permissions_of_a_view_all_the_time(pair):
    west, east = pair
    query, own = RowsQuery(west.of(east).row.id, wait_s=60), 'node "h1" { policy = "write" }'
    for rules in (READS, own):
        assert await ask(west, query, await token(west, rules)) == 403
    async with asyncio.TaskGroup() as tasks:
        waiting = tasks.create_task(ask(west, query, await token(west, READS + own)))
        await eventually(lambda: west.of(east).copy.hub.count)
        await put_policy(west, own)
    assert waiting.result() == 403
