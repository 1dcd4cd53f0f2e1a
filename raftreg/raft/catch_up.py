"""Whether a server's state keeps up with the leader's commits. No I/O.

Under steady writes a follower is always some entries behind, and their number says little. So the
lag is measured as a time: one commit index of the leader after the other is noted as a target.
"""

from __future__ import annotations

import math
from typing import Final

#: A server has caught up if it has applied what the leader had committed this long ago.
LAG_S_MAX: Final = 3.0


class CatchUp:
    """Measures how old the newest commit is that a server is known to have applied."""

    def __init__(self) -> None:
        self._target: tuple[int, float] | None = None  # commit index, and when it was heard of
        self._current_at_s = -math.inf

    def committed(self, index: int, now_s: float) -> None:
        """Note the leader's commit index. It is ignored while an earlier one is not applied."""
        if self._target is None:
            self._target = (index, now_s)

    def applied(self, index: int) -> None:
        """Note the applied index of this server."""
        if self._target is not None and index >= self._target[0]:
            self._current_at_s, self._target = self._target[1], None

    def is_caught_up(self, now_s: float) -> bool:
        """Return whether the lag is small; False from the start until a target is applied."""
        return now_s - self._current_at_s <= LAG_S_MAX
