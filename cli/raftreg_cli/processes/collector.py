"""Keeps the pauses of the garbage collector short, in servers and agents (ADR 54).

A full collection reads all objects. With the connections of 10,000 agents it would take longer than
the election timeout. So full collections come early, and the survivors of one that took
`FREEZE_AFTER_S` are *frozen* (`gc.freeze`): later collections skip them.

Frozen objects are still freed with their last reference, but not if they are part of a cycle. So a
*thaw* reads all objects again. About every hour, a process decides by the pause that it expects:

| pause | role | it thaws |
|---|---|---|
| short | any | now |
| long | follower, agent | after a day, or if the frozen objects have grown by `GROWTH` |
| long | leader | if both hold, or above `LEADER_GROWTH_MAX`. It first transfers its leadership |
"""

import asyncio
import gc
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from random import Random
from typing import TYPE_CHECKING, Final

import structlog

from raftreg.errors import RaftregError

if TYPE_CHECKING:  # an agent does not load Raft
    from raftreg.raft.api import ReplicaAPI, Role

#: At most 30,000 new objects in the second generation, and 70,000 in a full collection.
THRESHOLDS: Final = (10_000, 1, 1)
FREEZE_AFTER_S: Final = 0.02
REVIEW_EVERY_S: Final = 3600.0
LONG_THAW_EVERY_S: Final = 24 * 3600.0
GROWTH: Final = 1.25
#: 10,000 agents need about a million objects.
LEADER_GROWTH_MAX: Final = 3_000_000
#: A pause is short up to this share of the election timeout.
_SHORT_SHARE: Final = 0.4
#: An agent has no elections. Its pauses are judged as those of a server with this timeout.
_AGENT_TIMEOUT_S: Final = 0.4
#: Time for each object of a thaw, until it was measured.
_OBJECT_S: Final = 0.6e-6
#: Time for the agents to move to a new leader, before the former one pauses.
_SETTLE_S: Final = 60.0
_OLDEST: Final = 2

_log = structlog.get_logger(__name__)


class ShortCollections:
    """Freezes the survivors of slow collections, and thaws them when that is due.

    Args:
        replica: Tells the role of this server, and transfers its leadership; None for an agent.
        election_timeout_s: The shortest one.
        now: Returns monotonic seconds.
        cpu_s: Returns the CPU time of the present thread.
    """

    def __init__(
        self,
        replica: ReplicaAPI | None,
        election_timeout_s: float,
        now: Callable[[], float],
        cpu_s: Callable[[], float] = time.thread_time,
    ) -> None:
        self._replica = replica
        self._short_s = election_timeout_s * _SHORT_SHARE
        self._now = now
        self._cpu_s = cpu_s
        self._began_s = 0.0
        self._thawed_s = now()
        self._object_s = _OBJECT_S
        self._leads = False
        #: Frozen objects at the first review since the last thaw or change of role; 0 before it.
        self._usual = 0
        if replica is not None:
            replica.on_role_change(self._role_changed)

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

    async def run(self, rng: Random) -> None:
        """Review until cancelled. The times are random, so that servers do not pause together."""
        while True:
            await asyncio.sleep(REVIEW_EVERY_S * rng.uniform(0.5, 1.0))
            await self.review()

    async def review(self) -> None:
        """Thaw if that is due."""
        frozen = gc.get_freeze_count()
        self._usual = self._usual or frozen
        is_short = frozen * self._object_s <= self._short_s
        if is_short or (self._is_long_thaw_due(frozen) and await self._prepare_pause()):
            began_s = self._cpu_s()
            gc.unfreeze()
            gc.collect()
            gc.freeze()
            self._object_s = (self._cpu_s() - began_s) / max(frozen, 1)
            self._usual, self._thawed_s = 0, self._now()

    def _is_long_thaw_due(self, frozen: int) -> bool:
        is_old = self._now() - self._thawed_s >= LONG_THAW_EVERY_S
        has_grown = frozen > self._usual * GROWTH
        if self._leads:
            return (is_old and has_grown) or frozen > self._usual + LEADER_GROWTH_MAX
        return is_old or has_grown

    async def _prepare_pause(self) -> bool:
        """Give up the leadership; return False if a long pause could still cause an election."""
        if self._leads and self._replica is not None:
            try:
                await self._replica.transfer_leadership()
            except RaftregError as error:
                _log.info("leadership_not_transferred", reason=error.message)
                return len(self._replica.status().servers) == 1
            _log.info("leadership_transferred_for_collection")
            await asyncio.sleep(_SETTLE_S)
        return not self._leads

    def _role_changed(self, role: Role, _: int) -> None:
        self._leads, self._usual = role.value == "leader", 0

    def _observe(self, phase: str, info: dict[str, int]) -> None:
        if info["generation"] != _OLDEST:
            return
        if phase == "start":
            self._began_s = self._cpu_s()
        elif self._cpu_s() - self._began_s >= FREEZE_AFTER_S:
            gc.freeze()


async def with_short_collections(agent: Awaitable[None]) -> None:
    """Control the collector of this process while its agent runs."""
    loop = asyncio.get_running_loop()
    collections = ShortCollections(None, _AGENT_TIMEOUT_S, loop.time)
    # No TaskGroup, which would wrap the agent's errors.
    reviews = loop.create_task(collections.run(Random()))
    try:
        with collections.installed():
            await agent
    finally:
        reviews.cancel()
