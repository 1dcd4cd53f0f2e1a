"""Timers for the work that each simulated agent has every second. Those of the loop cost more."""

import asyncio
from collections.abc import Callable
from typing import Final

from raftreg.runtime.clock import SystemClock

#: Longer steps would let renewals arrive in bursts, which cost a server less.
_STEP_S: Final = 0.002


class Timers:
    """Calls functions at a time, with one timer of the loop for each `_STEP_S`."""

    def __init__(self) -> None:
        self._due: dict[int, list[Callable[[], None]]] = {}

    def call_at(self, at_s: float, callback: Callable[[], None]) -> None:
        """Call a function at a monotonic time, give or take a step."""
        step = round(at_s / _STEP_S)
        if step in self._due:
            self._due[step].append(callback)
        else:
            self._due[step] = [callback]
            left_s = step * _STEP_S - SystemClock.monotonic()
            asyncio.get_running_loop().call_later(max(left_s, _STEP_S), self._call, step)

    def _call(self, step: int) -> None:
        for callback in self._due.pop(step):
            callback()


#: A process runs its agents on one loop.
TIMERS: Final = Timers()
