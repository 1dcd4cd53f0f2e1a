"""Limits the time that one kind of work takes in a turn of the event loop (ADR 29)."""

import asyncio
import math
import types
from collections import Counter, OrderedDict, deque
from collections.abc import Awaitable, Callable, Generator, Hashable
from typing import Any, Final

#: Time for one kind of work. Elections begin after 400 ms, and a write needs several turns.
WINDOW_S: Final = 0.01
#: An event loop that is this late, or a connection that waits this long, is a sign of overload.
LATE_S: Final = 0.25
_WOKEN_PER_TURN_MAX: Final = 128
#: For this time after its start, work goes before other work of its kind: its timeouts run.
_YOUNG_S: Final = 1.0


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

    Kinds of tasks take turns. `len` returns the number of tasks, `in` whether a kind has any.
    """

    __slots__ = ("_counts", "_waiting")

    def __init__(self, now: Callable[[], float]) -> None:
        super().__init__(now)
        self._waiting: OrderedDict[Hashable, deque[asyncio.Future[bool]]] = OrderedDict()
        #: Includes the tasks that were woken, and may find no time.
        self._counts: Counter[Hashable] = Counter()

    def __len__(self) -> int:
        return sum(self._counts.values())

    def __bool__(self) -> bool:
        return bool(self._counts)

    def __contains__(self, kind: Hashable) -> bool:
        return kind in self._counts

    async def wait(self, kind: Hashable = None, *, is_first: bool = False) -> None:
        """Wait until there is time: behind the tasks of this kind, or before them."""
        loop = asyncio.get_running_loop()
        self._counts[kind] += 1
        try:
            while True:
                if not self._waiting:
                    loop.call_soon(self._wake)
                if (queue := self._waiting.get(kind)) is None:
                    queue = self._waiting[kind] = deque()
                (queue.appendleft if is_first else queue.append)(woken := loop.create_future())
                is_due = await woken
                if self.has_time() or is_due:
                    return
                is_first = True
        finally:
            self._counts[kind] -= 1
            if not self._counts[kind]:
                del self._counts[kind]

    @types.coroutine
    def paced[T](self, work: Awaitable[T], kind: Hashable = None) -> Generator[Any, None, T]:
        """Await work that waits for time at its start, and after each of its own waits.

        The work can't tell this from a late event loop. Errors and cancellation wait too: all
        connections of a program end at once.
        """
        steps = work.__await__()
        error: BaseException | None = None
        young_until_s = None
        while True:
            # After others, such as `GeneratorExit`, the loop may have no further turn.
            may_wait = error is None or isinstance(error, Exception | asyncio.CancelledError)
            if may_wait and (kind in self._counts or not self.has_time()):
                is_young = young_until_s is not None and self._now() < young_until_s
                error = yield from self._delay(error, kind, is_first=is_young)
            if young_until_s is None:
                young_until_s = self._now() + _YOUNG_S
            try:
                awaited = steps.send(None) if error is None else steps.throw(error)
            except StopIteration as end:
                result: T = end.value
                return result
            finally:
                error = None
            try:
                yield awaited
            except BaseException as thrown:  # noqa: BLE001 - raised in the work
                error = thrown
            del awaited  # its error would refer to this frame

    def _delay(
        self, error: BaseException | None, kind: Hashable, *, is_first: bool
    ) -> Generator[Any, None, BaseException | None]:
        """Wait for time, even if cancelled. Return the error to raise in the work."""
        while True:
            try:
                yield from self.wait(kind, is_first=is_first).__await__()
                return error
            except asyncio.CancelledError as cancelled:
                error, is_first = cancelled, True
            except BaseException as closed:  # noqa: BLE001 - raised in the work
                return closed

    def _wake(self) -> None:
        """Wake the first tasks. They run in the next turn, and so does the next call.

        The first task of each kind runs even without time, which one step of another may use up.
        """
        waiting = self._waiting
        kinds = len(waiting)
        for number in range(_WOKEN_PER_TURN_MAX):
            kind, queue = waiting.popitem(last=False)
            if not (woken := queue.popleft()).done():
                woken.set_result(number < kinds)
            if queue:
                waiting[kind] = queue
            elif not waiting:
                return
        asyncio.get_running_loop().call_soon(self._wake)
