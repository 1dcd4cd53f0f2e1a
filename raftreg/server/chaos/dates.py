"""Dates the registry's index once a day, as the leader (`raftreg.core.dates`)."""

import asyncio
from typing import Final

import structlog

from raftreg.core.dates import next_date
from raftreg.errors import RaftregError
from raftreg.raft.api import ReplicaAPI
from raftreg.runtime.clock import Clock
from raftreg.server.history.actors import by_servers
from raftreg.server.machine import RegistryMachine
from raftreg.server.writes import propose_in_term

#: Also the time before the first date of a new registry.
CHECK_EVERY_S: Final = 3600.0

_log = structlog.get_logger(__name__)


class DateKeeper:
    """Writes a date when the last one is of another day.

    Args:
        replica: Takes proposals.
        machine: Holds the dates.
        clock: Source of time.
    """

    def __init__(self, replica: ReplicaAPI, machine: RegistryMachine, clock: Clock) -> None:
        self._replica = replica
        self._machine = machine
        self._clock = clock
        #: Kept across terms, so that frequent elections don't put the check off for ever.
        self._due_s = clock.monotonic() + CHECK_EVERY_S

    async def run(self, term: int) -> None:
        """Check every `CHECK_EVERY_S`, until cancelled."""
        while True:
            await asyncio.sleep(self._due_s - self._clock.monotonic())
            self._due_s = self._clock.monotonic() + CHECK_EVERY_S
            try:
                await self.write(term)
            except RaftregError as error:
                _log.info("index_dated_later", reason=error.message)

    async def write(self, term: int) -> None:
        """Write the date of today if it is missing.

        Raises:
            RaftregError: It was perhaps not written; repeating is safe.
        """
        command = next_date(self._machine.state, int(self._clock.wall() * 1000))
        if command is not None:
            await propose_in_term(self._replica, command, term, by_servers(self._clock, "upkeep"))
