"""A leader is certain of its role only while a majority answers it."""

import msgspec
import pytest

from raftreg.raft.api import PeerStatus, ReplicaStatus, Role, Server
from raftreg.runtime.clock import ManualClock
from raftreg.server.cluster.leadership import ANSWERED_S, Leadership, is_followed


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


def test_a_leader_that_was_cut_off_is_not_certain():
    replica, clock = Replica(), ManualClock()
    leadership = Leadership(replica, clock.monotonic)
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
