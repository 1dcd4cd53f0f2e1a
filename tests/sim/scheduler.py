"""Simulated time, and the error for a broken invariant."""

import heapq
from collections.abc import Callable, Iterator


class Violation(AssertionError):
    """An invariant or guarantee was broken."""


class Scheduler:
    """Simulated time with a heap of calls."""

    def __init__(self) -> None:
        self.now = 100.0
        self._heap: list[tuple[float, int, Callable[[], None]]] = []
        self._count = 0

    def clock(self) -> float:
        """Return simulated monotonic seconds."""
        return self.now

    def call_later(self, delay_s: float, fn: Callable[[], None]) -> None:
        """Run a call after a simulated delay."""
        self._count += 1
        heapq.heappush(self._heap, (self.now + max(delay_s, 0.0), self._count, fn))

    def violate(self, text: str) -> None:
        """Raise a `Violation`."""
        raise Violation(text)

    def run_until(self, time_s: float) -> None:
        """Run all calls that are due up to a time."""
        while self._heap and self._heap[0][0] <= time_s:
            at, _, fn = heapq.heappop(self._heap)
            self.now = max(self.now, at)
            fn()
        self.now = time_s


#: A fault of several steps. It yields the seconds between them.
Script = Iterator[float]


def play(scheduler: Scheduler, script: Script, goes_on: Callable[[], bool]) -> None:
    """Run the steps of a script in simulated time, as long as a condition holds."""
    if goes_on() and (wait_s := next(script, None)) is not None:
        scheduler.call_later(wait_s, lambda: play(scheduler, script, goes_on))


def until(condition: Callable[[], object], limit_s: float = 2.0) -> Script:
    """Wait in a script for a condition, or until the time is over."""
    for _ in range(int(limit_s / 0.002)):
        if condition():
            return
        yield 0.002
