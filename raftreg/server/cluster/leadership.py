"""The term in which this server leads, and the duties that run during it."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Final

import structlog

from raftreg.core import levels
from raftreg.errors import RaftregError
from raftreg.raft.api import ReplicaAPI, ReplicaStatus, Role
from raftreg.server.machine import RegistryMachine

#: Work of the leader. It gets the term, and is cancelled when that term ends.
type Duty = Callable[[int], Coroutine[object, object, None]]

#: While a majority has answered a leader within this time, no other server can have been elected:
#: followers wait 0.4 s or longer (`raftreg.raft.node.Timing`), and answers may be delayed.
ANSWERED_S: Final = 0.15
#: A leader looks at the answers again after this time.
_LOOK_EVERY_S: Final = 0.02

_log = structlog.get_logger(__name__)


class Leadership:
    """Leadership of this server. A leader that was cut off does not know at once that it has ended.

    Args:
        replica: Reports the role of this server, and which servers answer it.
        machine: Reports the feature level.
        now: Returns monotonic seconds.

    Attributes:
        term: The term in which this server leads; None if it does not. It is set only when the
            state has all entries of earlier terms, and a feature level at which servers write.
    """

    def __init__(
        self, replica: ReplicaAPI, machine: RegistryMachine, now: Callable[[], float]
    ) -> None:
        self.term: int | None = None
        self._replica = replica
        self._machine = machine
        self._now = now
        self._elected_in: int | None = None
        self._certain_until_s = float("-inf")
        self._listeners: list[Callable[[], None]] = []
        self._duties: list[Duty] = []
        self._running: list[asyncio.Task[None]] = []
        self._changed = asyncio.Event()
        replica.on_role_change(self._role_changed)
        machine.on_level = self._level_raised

    def while_leading(self, duty: Duty) -> None:
        """Run a duty in each term of this server. Its error ends `run`."""
        self._duties.append(duty)

    def on_change(self, listener: Callable[[], None]) -> None:
        """Call a listener as soon as a term of this server begins or ends.

        It resets the memory of a leader that requests use, too, before any of them can run.
        """
        self._listeners.append(listener)

    def is_certain(self) -> bool:
        """Return whether this server leads, and no other server can."""
        if self.term is None:
            return False
        now_s = self._now()
        if now_s >= self._certain_until_s and is_followed(self._replica.status()):
            self._certain_until_s = now_s + _LOOK_EVERY_S
        return now_s < self._certain_until_s

    async def run(self) -> None:
        """Run the duties until cancelled. Those of a term have ended before the next ones begin."""
        while True:
            self._changed.clear()
            async with asyncio.TaskGroup() as tasks:
                if (term := self.term) is not None:
                    self._running = [tasks.create_task(duty(term)) for duty in self._duties]
                await self._changed.wait()

    def _role_changed(self, role: Role, term: int) -> None:
        self._elected_in = term if role is Role.LEADER else None
        self._update()

    def _level_raised(self) -> None:
        if self.term is None:
            self._update()

    def _update(self) -> None:
        """End the present term, if there is one, and begin the next, if there is one."""
        term = self._elected_in if self._machine.state.level >= levels.OLDEST else None
        if term is None and self.term is None:
            return
        self.term, self._certain_until_s = term, float("-inf")
        while self._running:
            self._running.pop().cancel()
        self._changed.set()
        for listener in self._listeners:
            listener()


async def repeat(period_s: float, step: Callable[[], Awaitable[None]], event: str) -> None:
    """Run the step of a duty after each period, until cancelled.

    A `RaftregError`, as of a proposal that was perhaps not applied, is logged as `event`. The next
    step decides again.
    """
    while True:
        await asyncio.sleep(period_s)
        try:
            await step()
        except RaftregError as error:
            _log.info(event, reason=error.message)


def is_followed(status: ReplicaStatus) -> bool:
    """Return whether a majority, which includes the leader, has answered within `ANSWERED_S`."""
    voters = [server.id for server in status.servers if server.voter]
    ages = (status.peers[voter].contact_age_s for voter in voters if voter in status.peers)
    answered = sum(age is not None and age < ANSWERED_S for age in ages)
    return 2 * (answered + (status.id in voters)) > len(voters)
