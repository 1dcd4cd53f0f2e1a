"""Repeats a step at a steady pace, and deletes the things that older steps have made."""

import asyncio
import itertools
import time
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Final

#: Deletions of the things that a step makes. The last runs first, and each may be repeated.
type Undo = list[Callable[[], Awaitable[object]]]
_STEP_S_MAX: Final = 120.0
#: Late steps are made up for this long, so that a stall does not lower the rate.
_BACKLOG_S_MAX: Final = 30.0


class Churn:
    """One kind of churn.

    Args:
        step: Makes and uses things whose names have the given number. It appends their deletions.
        every_s: Time between two steps.
        live: Number of earlier steps whose things still exist during a step.

    Attributes:
        done, failed: Numbers of steps.
    """

    def __init__(
        self, step: Callable[[int, Undo], Awaitable[None]], every_s: float, live: int = 0
    ) -> None:
        self.name = step.__name__
        self.done = self.failed = 0
        self._step, self._every_s, self._live = step, every_s, live
        self._made: deque[Undo] = deque()

    async def run(self) -> None:
        """Take steps until cancelled."""
        now = asyncio.get_running_loop().time
        due_s = now()
        for number in itertools.count():
            await self.take_step(number)
            due_s = max(due_s + self._every_s, now() - _BACKLOG_S_MAX)
            await asyncio.sleep(due_s - now())

    async def take_step(self, number: int) -> None:
        """Take one step; count and print a failure. The next step retries a failed deletion."""
        try:
            async with asyncio.timeout(_STEP_S_MAX):
                while len(self._made) > self._live:
                    oldest = self._made[0]
                    while oldest:
                        await oldest[-1]()
                        oldest.pop()
                    self._made.popleft()
                self._made.append([])
                await self._step(number, self._made[-1])
        except Exception as error:  # noqa: BLE001  # the verdict counts failures
            self.failed += 1
            print(f"{time.strftime('%X')} {self.name} {number} failed: {error!r:.300}", flush=True)
        else:
            self.done += 1
