"""Limits the time that one kind of work takes in a turn of the event loop (ADR 29)."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import Final

#: Time for one kind of work. Elections begin after 400 ms, and a write needs several turns.
WINDOW_S: Final = 0.01


class TurnBudget:
    """Time for one kind of work: a window of `WINDOW_S`, and no new one before the loop has turned.

    An idle process gives this work all of its time. A busy one serves all else between two windows.

    Args:
        now: Returns monotonic seconds.

    Attributes:
        until_s: End of the window. Callers subtract the time of work that they leave for later.
    """

    __slots__ = ("_has_turned", "_now", "until_s")

    def __init__(self, now: Callable[[], float]) -> None:
        self.until_s = -math.inf
        self._now = now
        self._has_turned = True

    def has_time(self) -> bool:
        """Return whether work may begin now. After False, ask again by `loop.call_soon`."""
        now_s = self._now()
        if now_s < self.until_s:
            return True
        if not self._has_turned:
            return False
        self._has_turned, self.until_s = False, now_s + WINDOW_S
        asyncio.get_running_loop().call_soon(self._turned)
        return True

    def _turned(self) -> None:
        self._has_turned = True
