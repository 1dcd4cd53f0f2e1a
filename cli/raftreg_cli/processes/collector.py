"""Keeps the pauses of a server's garbage collector short.

A full collection reads all objects. With the connections of 10,000 agents it would take longer than
the election timeout. So full collections come early, and the survivors of one that took
`FREEZE_AFTER_S` are *frozen* (`gc.freeze`): later collections skip them.

Frozen objects are still freed with their last reference, but not if they are part of a cycle. So
one collection reads all objects again when their number has grown. A leader puts that off.
"""

from __future__ import annotations

import gc
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

#: At most 30,000 new objects in the second generation, and 70,000 in a full collection.
THRESHOLDS: Final = (10_000, 1, 1)
FREEZE_AFTER_S: Final = 0.02
#: A follower reads all objects when their number has doubled, at most once in this time.
THAW_EVERY_S: Final = 600.0
#: A leader does so when their number has grown by this. 10,000 agents need about a million.
LEADER_GROWTH_MAX: Final = 3_000_000
_OLDEST: Final = 2


class ShortCollections:
    """Freezes the survivors of slow collections, and thaws them when that is due.

    Args:
        now: Returns monotonic seconds.
        cpu_s: Returns the CPU time of the present thread.

    Attributes:
        leads: True while a long pause would cause an election.
    """

    def __init__(
        self, now: Callable[[], float], cpu_s: Callable[[], float] = time.thread_time
    ) -> None:
        self.leads = False
        self._now = now
        self._cpu_s = cpu_s
        self._began_s = 0.0
        self._thawed_s = now()
        #: Frozen objects after the last collection of all objects; None until it has run.
        self._alive: int | None = gc.get_freeze_count()

    @contextmanager
    def installed(self) -> Iterator[None]:
        """Control the collector of this process during a block."""
        before = gc.get_threshold()
        gc.set_threshold(*THRESHOLDS)
        gc.callbacks.append(self._observe)
        try:
            yield
        finally:
            gc.callbacks.remove(self._observe)
            gc.set_threshold(*before)

    def _observe(self, phase: str, info: dict[str, int]) -> None:
        if info["generation"] != _OLDEST:
            return
        if phase == "start":
            self._began_s = self._cpu_s()
        elif self._alive is None:
            gc.freeze()
            self._alive = gc.get_freeze_count()
        elif self._cpu_s() - self._began_s >= FREEZE_AFTER_S:
            gc.freeze()
            if self._is_thaw_due(self._alive):
                gc.unfreeze()  # the next full collection reads them
                self._alive, self._thawed_s = None, self._now()

    def _is_thaw_due(self, alive: int) -> bool:
        if self._now() - self._thawed_s < THAW_EVERY_S:
            return False
        growth = gc.get_freeze_count() - alive
        return growth > (max(alive, LEADER_GROWTH_MAX) if self.leads else alive)
