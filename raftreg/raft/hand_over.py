"""When a leader with a slow disk hands over. No I/O.

Each write waits for the leader's disk, but only for the faster half of the followers. So a slow
server harms only while it leads.
"""

from collections.abc import Iterable, Mapping
from typing import Final

#: A leader whose syncs are shorter stays: an election would cost more than it saves.
SLOW_SYNC_S: Final = 0.3
_FASTER_BY: Final = 4
#: After this time without a commit, the state no longer counts as current.
SHARED_STALL_S_MAX: Final = 15.0


def successors(sync_s: float, followers: Mapping[str, float], majority: int) -> list[str]:
    """Return the followers that should lead instead, the fastest first.

    The list is empty unless they form a majority: otherwise writes would stay as slow.

    Args:
        sync_s: Duration of the leader's syncs.
        followers: Time that each voter needs to acknowledge an entry, by id.
        majority: Number of voters that form a majority.
    """
    fast = [peer for peer, needs_s in followers.items() if needs_s * _FASTER_BY < sync_s]
    return sorted(fast, key=followers.__getitem__) if len(fast) >= majority else []


def is_stall_shared(sync_s: float, voters_sync_s: Iterable[float], majority: int) -> bool:
    """Return whether a leader should outlast a stalled disk, as no majority is much faster.

    Shared storage stalls everywhere at once. The leader then still serves reads and renewals.
    """
    return (
        sync_s < SHARED_STALL_S_MAX and sum(2 * each < sync_s for each in voters_sync_s) < majority
    )
