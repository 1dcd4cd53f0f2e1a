"""The age of a server's state: how long ago it was last known to be complete. No I/O.

Under steady writes a follower is always some entries behind, and their number says little. So the
lag is measured as a time: each commit index of a leader is noted with the time at which it held.
The age grows whatever keeps entries away: a cut, a queue on a slow line, a hung disk.
"""

import math
from collections import deque
from typing import Final

#: A server is current if it has applied what the leader had committed this long ago.
LAG_S_MAX: Final = 3.0
_TARGETS_MAX: Final = 10_000


class CatchUp:
    """Measures how old the newest commit is that a server is known to have applied."""

    def __init__(self) -> None:
        self._targets: deque[tuple[int, int, float]] = deque(maxlen=_TARGETS_MAX)
        self._current_at_s = -math.inf

    def committed(self, index: int, term: int, at_s: float) -> None:
        """Note the commit index that the leader of a term had at a time."""
        self._targets.append((index, term, at_s))

    def applied(self, index: int, term: int) -> None:
        """Note the last entry that this server has applied.

        A new leader's commit index may lag, so it counts only together with an entry of its term.
        """
        targets = self._targets
        while targets and index >= targets[0][0] and term >= targets[0][1]:
            self.confirmed(targets.popleft()[2])

    def confirmed(self, at_s: float) -> None:
        """Note that the state contains all that was committed at a time."""
        self._current_at_s = max(self._current_at_s, at_s)

    def age_s(self, now_s: float) -> float:
        """Return the age in seconds; infinite from the start until a target is applied."""
        return now_s - self._current_at_s
