"""Dates the registry's index once a day, as the leader (`raftreg.core.dates`)."""

import asyncio
from typing import Final

import structlog

from raftreg.core.dates import next_date
from raftreg.errors import RaftregError
from raftreg.raft.api import ReplicaAPI, Role
from raftreg.runtime.clock import Clock
from raftreg.server.history.actors import by_servers
from raftreg.server.machine import RegistryMachine
from raftreg.server.writes import propose_in_term

#: Also the time before the first date of a new registry.
CHECK_EVERY_S: Final = 3600.0

_log = structlog.get_logger(__name__)


class DateKeeper:
    """Writes a date when the last one is of another day. On other servers it does nothing.

    Args:
        replica: Reports the role, takes proposals.
        machine: Holds the dates.
        clock: Source of time.
    """

    def __init__(self, replica: ReplicaAPI, machine: RegistryMachine, clock: Clock) -> None:
        self._replica = replica
        self._machine = machine
        self._clock = clock
        self._term: int | None = None
        replica.on_role_change(self._role_changed)

    def _role_changed(self, role: Role, term: int) -> None:
        self._term = term if role is Role.LEADER else None

    async def run(self) -> None:
        """Check every `CHECK_EVERY_S`, until cancelled."""
        while True:
            await asyncio.sleep(CHECK_EVERY_S)
            try:
                await self.write()
            except RaftregError as error:
                _log.info("index_dated_later", reason=error.message)

    async def write(self) -> None:
        """Write the date of today if it is missing.

        Raises:
            RaftregError: It was perhaps not written; repeating is safe.
        """
        command = next_date(self._machine.state, int(self._clock.wall() * 1000))
        if self._term is not None and command is not None:
            await propose_in_term(
                self._replica, command, self._term, by_servers(self._clock, "upkeep")
            )
