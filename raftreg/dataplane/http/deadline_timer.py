"""Timer whose deadline can be moved at almost no cost.

A busy connection moves its deadline with each request. Cancelling and creating a timer of the event
loop each time would be expensive, so the existing one stays: when it fires too early, it is set
again for the current deadline. The event loop sees about one timer per timeout period.
"""

import asyncio
import math
from collections.abc import Callable

#: Longest timer of the event loop: one day. A later deadline takes several timers.
_LONGEST_S = 86_400.0


class DeadlineTimer:
    """Calls a function once when a deadline passes.

    Args:
        loop: Event loop that runs the timer.
        now: Returns monotonic seconds.
        callback: Called at the deadline; it may set the next one.

    Attributes:
        due_s: The deadline in monotonic seconds; infinite when none is set.
    """

    __slots__ = ("_armed_s", "_callback", "_handle", "_loop", "_now", "due_s")

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        now: Callable[[], float],
        callback: Callable[[], None],
    ) -> None:
        self._loop = loop
        self._now = now
        self._callback = callback
        self._handle: asyncio.TimerHandle | None = None
        self._armed_s = math.inf
        self.due_s = math.inf

    def set(self, due_s: float) -> None:
        """Move the deadline.

        Args:
            due_s: The new deadline in monotonic seconds; infinite for none.
        """
        self.due_s = due_s
        if due_s < self._armed_s:
            self._arm(due_s)

    def stop(self) -> None:
        """Disable the timer for good: later calls of `set` have no effect."""
        self.due_s = math.inf
        self._armed_s = -math.inf
        self._callback = lambda: None  # the former one refers to the owner of this timer
        if self._handle is not None:
            self._handle.cancel()
            self._handle = None

    def _arm(self, due_s: float) -> None:
        if self._handle is not None:
            self._handle.cancel()
        self._armed_s = due_s
        wait_s = min(max(due_s - self._now(), 0.0), _LONGEST_S)
        self._handle = self._loop.call_later(wait_s, self._fire)

    def _fire(self) -> None:
        """Call the callback, or start the timer again if the deadline has moved."""
        self._handle = None
        self._armed_s = math.inf
        if self._now() >= self.due_s:
            self.due_s = math.inf
            self._callback()
        elif self.due_s < math.inf:
            self._arm(self.due_s)
