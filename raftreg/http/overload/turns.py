"""Limits the time that one kind of work takes in a turn of the event loop (ADR 29)."""

from __future__ import annotations

import asyncio
import math
import types
from collections import deque
from collections.abc import Awaitable, Callable, Generator
from typing import Any, Final, TypeVar

_T = TypeVar("_T")

#: Time for one kind of work. Elections begin after 400 ms, and a write needs several turns.
WINDOW_S: Final = 0.01
_WOKEN_PER_TURN_MAX: Final = 128
_NOT_STARTED: Final = object()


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


class StepQueue(TurnBudget):
    """Tasks that wait for time to go on, such as many requests that have woken together.

    `len` returns their number.
    """

    __slots__ = ("_count", "_is_waking", "_waiting")

    def __init__(self, now: Callable[[], float]) -> None:
        super().__init__(now)
        self._waiting: deque[asyncio.Future[None]] = deque()
        self._count = 0  # includes the tasks that were woken, and may find no time
        self._is_waking = False

    def __len__(self) -> int:
        return self._count

    async def wait(self) -> None:
        """Wait until there is time, behind the tasks that wait already."""
        loop = asyncio.get_running_loop()
        put = self._waiting.append
        self._count += 1
        try:
            while True:
                put(woken := loop.create_future())
                if not self._is_waking:
                    self._is_waking = True
                    loop.call_soon(self._wake)
                await woken
                if self.has_time():
                    return
                put = self._waiting.appendleft
        finally:
            self._count -= 1

    @types.coroutine
    def paced(self, work: Awaitable[_T]) -> Generator[Any, None, _T]:
        """Await work that waits for time at its start, and after each of its own waits.

        The work can't tell this from a late event loop. Errors and cancellation reach it at once.
        """
        steps = work.__await__()
        error: BaseException | None = None
        awaited = _NOT_STARTED
        while True:
            try:
                if awaited is not _NOT_STARTED:
                    yield awaited
                if not self.has_time():
                    yield from self.wait().__await__()
            except BaseException as thrown:  # noqa: BLE001 - raised in the work
                error = thrown
            try:
                awaited = steps.send(None) if error is None else steps.throw(error)
            except StopIteration as end:
                result: _T = end.value
                return result
            finally:
                error = None

    def _wake(self) -> None:
        """Wake the first tasks. They run in the next turn, and so does the next call."""
        for _ in range(min(len(self._waiting), _WOKEN_PER_TURN_MAX)):
            if not (woken := self._waiting.popleft()).done():
                woken.set_result(None)
        self._is_waking = bool(self._waiting)
        if self._is_waking:
            asyncio.get_running_loop().call_soon(self._wake)
