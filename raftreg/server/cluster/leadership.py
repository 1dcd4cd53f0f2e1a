"""Tells whether this server certainly leads, so that its state has every acknowledged change."""

from collections.abc import Callable
from typing import Final

from raftreg.raft.api import ReplicaAPI, ReplicaStatus, Role

#: While a majority has answered a leader within this time, no other server can have been elected:
#: followers wait 0.4 s or longer (`raftreg.raft.node.Timing`), and answers may be delayed.
ANSWERED_S: Final = 0.15
#: A leader looks at the answers again after this time.
_LOOK_EVERY_S: Final = 0.02


class Leadership:
    """Leadership of this server. A leader that was cut off does not know at once that it has ended.

    Args:
        replica: Tells the role of this server, and who answers it.
        now: Returns monotonic seconds.
    """

    def __init__(self, replica: ReplicaAPI, now: Callable[[], float]) -> None:
        self._replica = replica
        self._now = now
        self._leads = False
        self._certain_until_s = float("-inf")
        replica.on_role_change(self._role_changed)

    def is_certain(self) -> bool:
        """Return whether this server leads, and no other server can."""
        if not self._leads:
            return False
        now_s = self._now()
        if now_s >= self._certain_until_s and is_followed(self._replica.status()):
            self._certain_until_s = now_s + _LOOK_EVERY_S
        return now_s < self._certain_until_s

    def _role_changed(self, role: Role, _term: int) -> None:
        self._leads = role is Role.LEADER
        self._certain_until_s = float("-inf")


def is_followed(status: ReplicaStatus) -> bool:
    """Return whether a majority, which includes the leader, has answered within `ANSWERED_S`."""
    voters = [server.id for server in status.servers if server.voter]
    ages = (status.peers[voter].contact_age_s for voter in voters if voter in status.peers)
    answered = sum(age is not None and age < ANSWERED_S for age in ages)
    return 2 * (answered + (status.id in voters)) > len(voters)
