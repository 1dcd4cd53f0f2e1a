"""When a server or an agent is current, and when its waiting queries fail (ADR 7)."""

import asyncio
import math
from collections.abc import Callable
from types import TracebackType
from typing import Any, Final, Self

from raftreg.runtime.tracebacks import without_frames

#: A source is current up to this age. It equals `raftreg.raft.reads.catch_up.LAG_S_MAX`.
CURRENT_S: Final = 3.0
#: A source is lost above this age: well after an election, and well before a lock delay ends.
LOST_S: Final = 5.0
#: Above this age a source is looked at every `_LOOK_S`.
AGING_S: Final = 2.0
_LOOK_S: Final = 0.1
#: Time for a read while the source is lost. Lock clients repeat a read before they give up.
LAST_CHANCE_S: Final = 0.2


class Wait:
    """A block of code that another task can end with an error.

    Args:
        group: Contains the wait while the block runs.
    """

    def __init__(self, group: dict[Any, None]) -> None:
        self._began_s = asyncio.get_running_loop().time()
        self._group = group
        self._scope = asyncio.timeout(None)
        self._error: Exception | None = None

    @property
    def waited_s(self) -> float:
        """Seconds since the block began."""
        return asyncio.get_running_loop().time() - self._began_s

    def end(self, error: Exception) -> None:
        """Cancel the block, which then raises the error. Only the first call counts."""
        if self._error is None:
            self._error = error
            self._scope.reschedule(0)

    async def __aenter__(self) -> Self:
        await self._scope.__aenter__()
        self._group[self] = None
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        del self._group[self]
        try:
            await self._scope.__aexit__(kind, error, traceback)
        except TimeoutError as timeout:
            assert self._error is not None
            without_frames(timeout)
            raise self._error from None


class LossDetector:
    """Decides whether a source is lost. Pure.

    A high age is not enough: a process that has just started, or was paused, first gets the time
    to hear from the others.

    Args:
        now: Returns monotonic seconds.
        read_timeout_s: The setting. Reads keep the part of it that is above `LOST_S`.

    Attributes:
        grace_s: While the source is lost, a read fails after this time.
        is_lost: The last result of `observe`.
    """

    def __init__(self, now: Callable[[], float], read_timeout_s: float) -> None:
        self.grace_s = max(LAST_CHANCE_S, read_timeout_s - LOST_S)
        self.is_lost = False
        self._now = now
        self._started_s = self._old_since_s = math.inf

    def observe(self, age_s: float) -> bool:
        """Record the present age of the source; return whether it is lost."""
        now_s = self._now()
        self._started_s = min(self._started_s, now_s)
        age_s = min(age_s, now_s - self._started_s)
        self._old_since_s = math.inf if age_s <= CURRENT_S else min(self._old_since_s, now_s)
        self.is_lost = age_s > LOST_S and now_s - self._old_since_s >= LOST_S - CURRENT_S
        return self.is_lost


def next_look_s(age_s: float) -> float:
    """Return the seconds after which a source of this age is observed again."""
    return _LOOK_S if age_s > AGING_S else CURRENT_S - AGING_S
