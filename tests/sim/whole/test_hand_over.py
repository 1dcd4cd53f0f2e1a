"""Holders on a drained host hand their locks over, without an overlap and without a lock delay."""

import asyncio

import pytest

from raftreg.client import LockOptions
from raftreg.errors import Conflict
from tests.sim.whole.drained import drain, end_drain

pytestmark = pytest.mark.parametrize("make_world", [0], indirect=True)


def lead(world, host, running, stop_s=1.0, **options):
    """Start a leader's loop, whose host is in `running` until it has used `stop_s` to stop."""

    async def work(_):
        running.append(host.name)
        assert running == [host.name]
        try:
            await asyncio.Future()
        finally:
            await asyncio.sleep(stop_s)
            running.remove(host.name)

    async def loop():
        async with world.client(host) as client:
            await client.lead("job", work, LockOptions(**options))

    world.spawn(loop)
    world.run(1)


def locked_at(world, host):
    state = world.leader().registry.state
    held = (entry for entry in state.kv.under("") if entry.session)
    return [entry.key for entry in held if state.sessions.get(entry.session).node == host.name]


@pytest.mark.parametrize(("stop_s", "ttl_s"), [(1, 15), (1, 3600), (90, 10)])
def test_the_successor_starts_as_soon_as_the_work_has_ended(world, stop_s, ttl_s):
    first, second = world.agents.values()
    running = []
    for host in (first, first, second):
        lead(world, host, running, stop_s, ttl_s=ttl_s)
    drain(world, first)
    world.run_while(lambda: running == ["a1"], "the end of the work", 10 + stop_s)
    world.run_while(lambda: not running, "the successor", 0.5)
    assert (running, locked_at(world, first)) == (["a2"], [])


@pytest.mark.parametrize("at_server", [False, True])
def test_the_only_candidate_pauses_until_the_end_of_the_drain(world, caplog, at_server):
    host, running = world.followers()[0] if at_server else world.agents["a1"], []
    lead(world, host, running)
    drain(world, host)
    world.run(10)
    entry = world.json(host, "GET", "kv/job")
    world.run(60)
    assert (running, world.json(host, "GET", "kv/job")) == ([], entry)
    assert caplog.text.count("waits until the maintenance") == 1
    end_drain(world, host)
    world.run_while(lambda: not running, "the next term", 6)


def test_a_leader_stays_by_its_option_and_in_the_maintenance_of_consul(world):
    host, running = world.agents["a1"], []
    lead(world, host, running)
    world.request(host, "PUT", "agent/maintenance", enable="true")
    world.run(12)
    assert running == ["a1"]
    lead(world, world.agents["a2"], running, hand_over=False)
    for each in world.agents.values():
        drain(world, each)
    world.run(30)
    assert running == ["a2"]


def test_a_plain_block_begins_on_a_drained_host_and_sees_the_request(world):
    host = world.agents["a1"]
    drain(world, host)

    async def section():
        async with world.client(host) as client:
            with pytest.raises(Conflict, match="maintenance"):
                await client.lock("job", LockOptions(hand_over=True, wait_s=0)).__aenter__()
            async with client.lock("job") as lock:
                await asyncio.sleep(30)
            return lock.draining, lock.lost

    result = world.spawn(section)
    world.run(31)
    assert result == [(True, False)]


def test_a_contender_for_a_permit_withdraws_and_returns(world):
    first, second = world.agents.values()
    running = []

    async def hold(host):
        async with (
            world.client(host) as client,
            client.semaphore("jobs", 1, LockOptions(hand_over=True)),
        ):
            running.append(host.name)
            await asyncio.sleep(20)

    for host in (second, first):
        world.spawn(lambda host=host: hold(host))
        world.run(1)
    assert locked_at(world, first)
    drain(world, first)
    world.run(6)
    assert locked_at(world, first) == []
    world.run(30)
    assert running == ["a2"]
    end_drain(world, first)
    world.run_while(lambda: running != ["a2", "a1"], "the permit", 7)
