"""A leader is certain of its role only while a majority answers it."""

import asyncio
from contextlib import asynccontextmanager

import msgspec
import pytest

from raftreg.core import levels
from raftreg.raft.api import PeerStatus, ReplicaStatus, Role, Server
from raftreg.runtime.clock import ManualClock
from raftreg.server.cluster.leadership import ANSWERED_S, Leadership, is_followed
from raftreg.server.machine import RegistryMachine
from tests.support.waiting import eventually


def status(ages, voters=3):
    """State of the leader n1, whose peers answered so many seconds ago."""
    servers = tuple(
        Server(id=f"n{i}", name=f"n{i}", address="", voter=i <= voters)
        for i in range(1, len(ages) + 2)
    )
    return ReplicaStatus(
        id="n1",
        role=Role.LEADER,
        term=1,
        leader_id="n1",
        commit_index=1,
        applied_index=1,
        last_log_index=1,
        first_log_index=1,
        last_snapshot_index=0,
        servers=servers,
        leader_contact_age_s=0.0,
        peers={
            f"n{i}": PeerStatus(connected=True, contact_age_s=age) for i, age in enumerate(ages, 2)
        },
    )


@pytest.mark.parametrize(
    ("ages", "voters", "followed"),
    [
        ([], 1, True),
        ([0.0, None], 3, True),
        ([ANSWERED_S, None], 3, False),
        ([0.0, 1.0, 1.0, 1.0], 5, False),
        ([0.0, 0.1, 1.0, 1.0], 5, True),
        ([1.0, 1.0, 0.0], 3, False),  # the answer is that of a non-voter
    ],
)
def test_a_majority_of_the_voters_must_have_answered(ages, voters, followed):
    assert is_followed(status(ages, voters)) is followed


class Replica:
    """A replica with a role and peers that the test sets."""

    def __init__(self):
        self.state = status([0.0, 0.0])

    def on_role_change(self, changed):
        """See `ReplicaAPI`."""
        self.change = changed

    def status(self):
        """See `ReplicaAPI`."""
        return self.state


def machine_at(level):
    machine = RegistryMachine()
    machine.raise_level(level)
    return machine


@asynccontextmanager
async def duty_log(replica, machine):
    """Run a leadership with one duty, and yield the list of its begins and ends."""
    leadership, events = Leadership(replica, machine, ManualClock().monotonic), []

    async def duty(term):
        events.append(("begins", term))
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0)  # a slow end
            events.append(("ends", term))

    leadership.while_leading(duty)
    async with asyncio.TaskGroup() as tasks:
        running = tasks.create_task(leadership.run())
        yield leadership, events
        running.cancel()


async def test_a_duty_ends_with_its_term_and_before_that_of_the_next_term_begins():
    replica = Replica()
    async with duty_log(replica, machine_at(levels.NEWEST)) as (_, events):
        replica.change(Role.LEADER, 1)
        await eventually(lambda: events)
        for role, term in ((Role.FOLLOWER, 2), (Role.LEADER, 3), (Role.FOLLOWER, 4)):
            replica.change(role, term)
        replica.change(Role.LEADER, 5)
        await eventually(lambda: len(events) == 3)
        replica.change(Role.FOLLOWER, 6)
        await eventually(lambda: len(events) == 4)
    assert events == [("begins", 1), ("ends", 1), ("begins", 5), ("ends", 5)]


async def test_duties_wait_for_the_oldest_level_at_which_servers_write():
    replica, machine = Replica(), machine_at(levels.OLDEST - 1)
    async with duty_log(replica, machine) as (leadership, events):
        replica.change(Role.LEADER, 1)
        assert leadership.term is None
        machine.raise_level(levels.OLDEST)
        await eventually(lambda: events)
        machine.raise_level(levels.NEWEST)  # this restarts nothing
        assert leadership.term == 1
    assert events == [("begins", 1), ("ends", 1)]


def test_a_leader_that_was_cut_off_is_not_certain():
    replica, clock = Replica(), ManualClock()
    leadership = Leadership(replica, machine_at(levels.NEWEST), clock.monotonic)
    assert not leadership.is_certain()
    replica.change(Role.LEADER, 1)
    assert leadership.is_certain()
    replica.state = msgspec.structs.replace(replica.state, peers=status([0.5, 0.5]).peers)
    clock.advance(0.1)
    assert not leadership.is_certain()
    replica.state = status([0.0, 0.0])
    assert leadership.is_certain()
    replica.change(Role.FOLLOWER, 2)
    assert not leadership.is_certain()
