"""Runs the rare writes that keep the registry in order, as the leader. Subjects add the steps."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

import structlog

from raftreg.core.changes import ALL, Topic
from raftreg.core.commands import Command
from raftreg.core.results import Outcome
from raftreg.errors import RaftregError
from raftreg.raft.api import ReplicaAPI
from raftreg.runtime.background import logged_errors
from raftreg.runtime.clock import Clock
from raftreg.server.history.actors import by_servers
from raftreg.server.machine import RegistryMachine
from raftreg.server.writes import propose_in_term

PERIOD_S = 60.0
RETRY_S = 1.0

#: Proposes what is due, in a term. After a `RaftregError` it is called again.
type Step = Callable[[int], Awaitable[None]]

_log = structlog.get_logger(__name__)


class Upkeep:
    """Runs its steps in order: after an election, after a restore, and every `PERIOD_S`.

    Args:
        replica: Takes proposals.
        machine: Reports restores.
        clock: Dates the commands.
    """

    def __init__(self, replica: ReplicaAPI, machine: RegistryMachine, clock: Clock) -> None:
        self._replica = replica
        self._clock = clock
        self._steps: dict[str, Step] = {}
        self._wake = asyncio.Event()
        machine.on_change(self._changed, ignores_keys=True)

    def add(self, name: str, step: Step) -> None:
        """Add a step behind the present ones. A bug in it stops no other step."""
        self._steps[name] = step

    def wake(self) -> None:
        """Run the steps soon, since a change has left work to do."""
        self._wake.set()

    async def run(self, term: int) -> None:
        """Work until cancelled."""
        while True:
            self._wake.clear()
            try:
                await self.run_steps(term)
                wait_s = PERIOD_S
            except RaftregError as error:
                _log.info("upkeep_later", reason=error.message)
                wait_s = RETRY_S
            with suppress(TimeoutError):
                async with asyncio.timeout(wait_s):
                    await self._wake.wait()

    async def run_steps(self, term: int) -> None:
        """Run each step once, but none after a `RaftregError`."""
        for name, step in self._steps.items():
            with logged_errors(name, RaftregError):
                await step(term)

    async def propose(self, command: Command, term: int) -> Outcome:
        """Propose a command with the cause "upkeep"; see `propose_in_term`."""
        return await propose_in_term(
            self._replica, command, term, by_servers(self._clock, "upkeep")
        )

    def _changed(self, topics: tuple[Topic, ...], *_: object) -> None:
        if ALL in topics:
            self.wake()
