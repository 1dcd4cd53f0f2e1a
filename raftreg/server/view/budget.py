"""Limit of the work for streams, so that many changes cost delay, and never a lease."""

import math
from typing import Final

#: A budget that is used up allows the next turn after this time.
TURN_S: Final = 0.01
#: Most that a budget saves for one turn, while there is no work or the event loop is late.
SAVED_S_MAX: Final = 0.05
#: Each of these rates uses a whole budget, and between a fifth and half of a core.
WRITES_PER_S: Final = 8_000
SENT_BYTES_PER_S: Final = 100_000_000
PACKED_BYTES_PER_S: Final = 50_000_000


class Budget:
    """A token bucket whose unit is the second. Work subtracts its amount divided by its rate.

    Attributes:
        left_s: Work may begin while this is positive.
    """

    __slots__ = ("_filled_at_s", "left_s")

    def __init__(self) -> None:
        self.left_s = 0.0
        self._filled_at_s = -math.inf

    def fill(self, now_s: float) -> None:
        """Add the time since the last call."""
        self.left_s = min(self.left_s + now_s - self._filled_at_s, SAVED_S_MAX)
        self._filled_at_s = now_s

    @property
    def pause_s(self) -> float:
        """Seconds until the next turn, if work is left."""
        return TURN_S - min(self.left_s, 0.0)
