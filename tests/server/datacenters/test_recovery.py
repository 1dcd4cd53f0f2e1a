"""A recovered cluster becomes its datacenter only by a command, and never beside the original."""

import pytest
from msgspec.structs import replace

from raftreg.core.snapshots import decoding, encoding
from raftreg.core.snapshots.recovery import make_successor
from tests.server.datacenters.conftest import ADMIN
from tests.support.waiting import eventually

RESUME = "/v1/datacenters/resume"


@pytest.fixture
async def recover(site):
    """Return a function that starts a cluster from the backup of a site, at a new address."""

    async def start(lost):
        state = decoding.restore(encoding.snapshot(lost.machine.state))
        make_successor(state, {}, recovery_id=f"new {lost.name}", now_ms=10**12)
        new = await site(lost.name)
        for name, row in state.datacenters.items():
            terms = replace(row.terms, addresses=(new.relay.address,))
            state.datacenters[name] = replace(row, terms=terms)
        new.machine.restore(encoding.snapshot(state))
        return new

    return start


async def listed(site):
    return (await site.admin("GET", "/v1/datacenters"))["Datacenters"][0]


def followed(site, name):
    return site.machine.state.datacenters[name].profile.lineage


async def test_a_recovered_cluster_waits_for_a_command(pair, recover):
    west, east = pair
    await west.grant(east, 'key_prefix "" { policy = "write" }')
    new, before = await recover(east), followed(west, "east")
    west.lose(east)
    await eventually(lambda: "datacenter resume" in new.of(west).reason)
    status, text, _ = await new.ask("PUT", "/v1/kv/a?dc=west", **ADMIN)
    assert (status, "datacenter resume" in text) == (500, True)
    assert (await listed(new))["Paused"] is True
    assert (followed(west, "east"), west.of(new).announced) == (before, ())

    await new.admin("PUT", RESUME)
    await eventually(lambda: west.of(new).copy.is_current and new.of(west).copy.is_current)
    assert followed(west, "east") == "new east"
    await new.admin("PUT", "/v1/kv/a?dc=west")
    await eventually(lambda: east.of(west).is_ignored)
    assert (await east.ask("PUT", "/v1/kv/b?dc=west", **ADMIN))[0] == 403


async def test_a_paused_cluster_answers_no_other_datacenter(pair, recover):
    west, east = pair
    new = await recover(east)
    path = "/v1/status/leader?dc=east&from-dc=west"
    secret = {"X-Consul-Token": west.of(east).row.secret.value}
    assert "datacenter resume" in (await new.ask("GET", path, headers=secret))[1]


async def test_a_resumed_drill_is_ignored_while_the_original_answers(pair, recover):
    west, east = pair
    for here, there in ((west, east), (east, west)):
        await here.grant(there, 'key_prefix "" { policy = "write" }')
    drill, before = await recover(east), followed(west, "east")
    await drill.admin("PUT", RESUME)
    for _ in range(3):  # west considers each announcement
        await eventually(lambda: west.of(east).announced)
        await eventually(lambda: not west.of(east).announced)
    await west.admin("PUT", "/v1/kv/a?dc=east")
    assert (followed(west, "east"), "a" in east.machine.state.kv.rows) == (before, True)
    assert (await drill.ask("PUT", "/v1/kv/b?dc=west", **ADMIN))[0] == 403
    assert (await listed(drill))["Ignored"] is True


async def test_two_recovered_datacenters_find_each_other(pair, recover):
    west, east = pair
    new_west, new_east = await recover(west), await recover(east)
    east.relay.cut()
    west.relay.cut()
    row = new_east.machine.state.datacenters["west"]  # west is back at a known address
    profile = replace(row.profile, addresses=(new_west.relay.address,))
    new_east.machine.state.datacenters["west"] = replace(row, profile=profile)
    new_east.of(west).use(new_east.machine.state.datacenters["west"])
    for each in (new_west, new_east):
        each.clock.skipped_s += 20
        await each.admin("PUT", RESUME)
    await eventually(
        lambda: new_west.of(east).copy.is_current and new_east.of(west).copy.is_current
    )
