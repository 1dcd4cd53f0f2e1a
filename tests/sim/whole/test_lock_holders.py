"""A holder has stopped before the next one starts, whatever its options and its fault."""

import asyncio
import signal
from contextlib import suppress

import pytest

from raftreg.client import LockLost, LockOptions
from raftreg.model import SEMAPHORE_FLAGS

pytestmark = pytest.mark.parametrize("make_world", [0], indirect=True)


def contend(world, host, running, options, limit=1):
    """Start a contender, which is in `running` until it has used 5 s to stop after a loss."""

    async def hold():
        async with world.client(host) as client:
            lock = (
                client.lock("job", options)
                if limit == 1
                else client.semaphore("job", limit, options)
            )
            with suppress(LockLost):
                async with lock:
                    running.append(lock)
                    await asyncio.Future()
            await asyncio.sleep(5)
            running.remove(lock)

    world.spawn(hold)
    world.run(1)


@pytest.mark.parametrize(
    ("fault", "limit", "options"),
    [
        ("kill", 1, {"ttl_s": 60}),
        ("kill", 2, {}),
        ("cut", 1, {"lock_delay_s": 0}),
        ("leave", 2, {"ttl_s": 10, "lock_delay_s": 0, "checks": ()}),
        ("kill", 1, {"ttl_s": 10, "lock_delay_s": 0, "checks": ()}),
    ],
    ids=str,
)
def test_the_next_holder_starts_after_the_lost_one_has_stopped(world, fault, limit, options):
    agent, other = world.agents.values()
    running = []
    for host in (agent, *[other] * limit):
        contend(world, host, running, LockOptions(**options), limit)
    before = set(running)
    assert len(before) == limit
    {"kill": agent.kill, "leave": agent.terminate, "cut": lambda: world.network.cut_off("a1")}[
        fault
    ]()
    world.run_while(lambda: set(running) <= before, "the next holder", 66)
    assert len(running) == limit


def test_planned_restarts_and_an_election_lose_no_lock(world):
    agent, leader, running = world.agents["a1"], world.leader(), []
    for host in (agent, leader):
        contend(world, host, running, LockOptions(lock_delay_s=0), 2)
    for host in (agent, leader):
        assert host.terminate(signal.SIGUSR2)
    world.run(8)
    world.settle()
    while world.leader() is leader:
        world.json(leader, "POST", "operator/raft/transfer-leader")
    world.leader().kill()
    world.run(16)
    assert [lock.lost for lock in running] == [False, False]


def test_a_client_that_retries_a_delayed_permit_at_once_is_paced(world):
    agent, running = world.agents["a1"], []
    contend(world, agent, running, LockOptions(), 2)
    world.json(agent, "PUT", f"session/destroy/{running[0].session}")
    index, began = world.request(agent, "GET", "kv/job/.lock").index, world.timeline.now
    permits = {"Limit": 2, "Holders": {"x": True, "y": True}}
    assert not world.json(
        agent, "PUT", "kv/job/.lock", permits, cas=str(index), flags=str(SEMAPHORE_FLAGS)
    )
    assert world.timeline.now - began > 0.9
