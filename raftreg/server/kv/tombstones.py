"""Deletes the tombstones of keys that are older than any blocking query."""

import asyncio
from collections import deque
from typing import Final

from raftreg.core.changes import ALL, Topic
from raftreg.core.commands import ReapTombstones
from raftreg.runtime.clock import Clock
from raftreg.server.machine import RegistryMachine
from raftreg.server.upkeep import Upkeep

TOMBSTONE_AGE_S: Final = 15 * 60.0  #: longer than any blocking query
MARK_EVERY_S: Final = 60.0


class Tombstones:
    """Notes the age of indexes on every server, so that an election delays no deletion.

    Args:
        upkeep: Takes proposals.
        machine: Holds the tombstones.
        clock: Source of time.
    """

    def __init__(self, upkeep: Upkeep, machine: RegistryMachine, clock: Clock) -> None:
        self._upkeep = upkeep
        self._machine = machine
        self._clock = clock
        #: (time, registry index at that time), the oldest first.
        self._marks: deque[tuple[float, int]] = deque()
        #: Tombstones up to the first index are old; those up to the second were deleted.
        self._old_index = self._reaped_index = 0
        machine.on_change(self._changed, ignores_keys=True)

    async def run(self) -> None:
        """Note the index every `MARK_EVERY_S`, until cancelled."""
        while True:
            self._mark()
            await asyncio.sleep(MARK_EVERY_S)

    async def reap(self, term: int) -> None:
        """Propose to delete the old tombstones, if there may be any."""
        self._mark()
        up_to = self._old_index
        if up_to > self._reaped_index and self._machine.state.kv.tombstones:
            self._reaped_index = up_to
            await self._upkeep.propose(ReapTombstones(up_to_index=up_to), term)

    def _mark(self) -> None:
        now = self._clock.monotonic()
        if not self._marks or now - self._marks[-1][0] >= MARK_EVERY_S:
            self._marks.append((now, self._machine.state.index))
        while self._marks and self._marks[0][0] <= now - TOMBSTONE_AGE_S:
            self._old_index = self._marks.popleft()[1]

    def _changed(self, topics: tuple[Topic, ...], *_: object) -> None:
        if ALL in topics:  # a restored snapshot has other tombstones
            self._reaped_index = 0
