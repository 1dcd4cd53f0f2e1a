"""Finds two live agents with one node name and id, as after a host was cloned with its data.

Only their addresses differ. The agent at the registered address keeps the name while it renews the
lease. An agent at another address may be that host after a move, so it gets the name once the
registered address has been silent for a lease's term.
"""

import math
from typing import Final

import msgspec

#: Seconds for which the holder of a name is told of a clone that has stopped renewing.
TOLD_FOR_S: Final = 60.0


class Clones(msgspec.Struct, frozen=True):
    """Two addresses that renew one lease.

    Attributes:
        holder: The address that keeps the name.
        other: The address that does not get it now.
        certain: Both have renewed side by side for longer than a lease's term.
    """

    holder: str
    other: str
    certain: bool


class _Contest(msgspec.Struct):
    """The renewals of a node from other addresses than the registered one."""

    other: str
    since_s: float
    last_s: float
    certain: bool = False


class CloneWatch:
    """Follows the addresses in renewals during one term of a leader.

    Args:
        now_s: Start of the term. Every registered address counts as heard then.
    """

    def __init__(self, now_s: float) -> None:
        self._began_s = now_s
        #: By node: its registered address, and the time of the last renewal from there.
        self._heard: dict[str, tuple[str, float]] = {}
        self._contests: dict[str, _Contest] = {}

    def observe(
        self, node: str, registered: str, address: str, ttl_s: float, now_s: float
    ) -> Clones | None:
        """Record a renewal, and return what its sender has to be told; None: nothing.

        Args:
            node: Name of the node.
            registered: Its address in the catalog.
            address: Address in the renewal; "" counts as the registered one.
            ttl_s: Term of the lease.
            now_s: Monotonic seconds.
        """
        contest = self._contests.get(node)
        if address in (registered, ""):
            self._heard[node] = (registered, now_s)
            if contest and contest.certain and now_s - contest.last_s < TOLD_FOR_S:
                return Clones(registered, contest.other, certain=True)
            return None
        heard, heard_s = self._heard.get(node, (registered, self._began_s))
        if now_s - (heard_s if heard == registered else -math.inf) >= ttl_s:
            self._contests.pop(node, None)
            return None
        if contest is None or now_s - contest.last_s >= ttl_s:
            contest = self._contests[node] = _Contest(address, now_s, now_s)
        contest.other, contest.last_s = address, now_s
        # Not at once: the last renewal of a process that has ended may arrive late.
        contest.certain = heard_s - contest.since_s > ttl_s
        return Clones(registered, address, contest.certain)

    def forget(self, node: str) -> None:
        """Drop what is known of a node that was removed."""
        self._heard.pop(node, None)
        self._contests.pop(node, None)
