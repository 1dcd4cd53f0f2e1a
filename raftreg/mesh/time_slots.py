"""Sums of the last time slots. The oldest slot is dropped as a whole."""

import math
from collections import deque
from collections.abc import Callable


class TimeSlots[T]:
    """One object with sums for each of the last time slots.

    Args:
        slot_s: Length of a slot in seconds.
        slots: Number of slots.
        make: Creates the object of a slot.

    Attributes:
        span_min_s: More slots are kept if they are needed to cover this time.
    """

    __slots__ = ("_make", "_slot_s", "_slots", "_slots_max", "span_min_s")

    def __init__(self, slot_s: float, slots: int, make: Callable[[], T]) -> None:
        self._slot_s = slot_s
        self._slots_max = slots
        self._make = make
        self.span_min_s = 0.0
        self._slots: deque[tuple[int, T]] = deque()

    def present(self, now_s: float) -> T:
        """Return the object of the present slot; create it if needed."""
        number = self._forget(now_s)
        # An earlier time counts as the present.
        if not self._slots or self._slots[-1][0] < number:
            self._slots.append((number, self._make()))
        return self._slots[-1][1]

    def all(self, now_s: float) -> list[T]:
        """Return the objects of all slots, the oldest first."""
        self._forget(now_s)
        return [sums for _, sums in self._slots]

    def span_s(self, now_s: float) -> float:
        """Return the seconds since the start of the oldest slot, at least one slot."""
        if not self._slots:
            return self._slot_s
        return max(now_s - self._slots[0][0] * self._slot_s, self._slot_s)

    def _forget(self, now_s: float) -> int:
        """Drop the slots that are too old, and return the number of the present one."""
        number = math.floor(now_s / self._slot_s)
        kept = max(self._slots_max, math.floor(self.span_min_s / self._slot_s) + 1)
        while self._slots and self._slots[0][0] <= number - kept:
            self._slots.popleft()
        return number
