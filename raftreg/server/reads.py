"""Reads with Consul's consistency modes: stale, default and consistent.

`default` and `consistent` are both linearizable here: a majority confirms a read index, then this
server's own state answers (Raft dissertation, section 6.4). `stale` answers from this server's
state at once, if it has any. Other reads wait only while the state is current (ADR 7).
"""

import asyncio
import math
from collections.abc import Awaitable, Callable
from random import Random

from msgspec.structs import replace

from raftreg.core.access.records import row_topic
from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import ALL, Topic
from raftreg.core.identity import identity_of
from raftreg.core.state import State
from raftreg.errors import NoLeader
from raftreg.http.params import Consistency, ReadOptions
from raftreg.http.reads.discovery import LAST_CONTACT_NEVER_MS, ReadHead, source_topics
from raftreg.http.reads.rendered import RenderedCache
from raftreg.http.reads.source_age import LOST_S, LossDetector, Wait, next_look_s
from raftreg.http.reads.watch import NEEDS_CURRENT, Indexed, WatchHub, block
from raftreg.raft.api import ReplicaAPI
from raftreg.runtime.clock import Clock
from raftreg.server.machine import RegistryMachine

_CONFIRMED_HEADS = {
    Consistency.DEFAULT: ReadHead(effective="leader"),
    Consistency.CONSISTENT: ReadHead(effective="consistent"),
}
STALE_HEAD_S = 0.005
#: A smaller age is the time between heartbeats. Confirmed reads report it as 0, as in Consul.
USUAL_AGE_S = 0.5
#: A server without data waits this long for it, before it refuses a stale read.
FIRST_DATA_S = 0.2
#: Waiting queries that fail in one turn of the event loop, which an election needs too.
FAILS_PER_TURN_MAX = 128
#: Topic of the settings of access control.
ACCESS_SETTINGS = row_topic("settings", "")


class Reads:
    """Reads of this server's state; a `CatalogSource` for the shared endpoints.

    Args:
        replica: Confirms that the state is up to date.
        machine: Holds the state.
        hub: Wakes blocking queries.
        clock: Source of time.
        rng: Adds jitter to the waits of blocking queries.
        datacenter: This datacenter.
        timeout_s: Longest wait for a read index, in seconds.
    """

    def __init__(
        self,
        replica: ReplicaAPI,
        machine: RegistryMachine,
        hub: WatchHub,
        clock: Clock,
        rng: Random,
        *,
        datacenter: str,
        timeout_s: float,
    ) -> None:
        self.datacenter = datacenter
        self.hub = hub
        self.rendered = RenderedCache()
        self.now = clock.monotonic
        self.jitter = rng.random
        self._replica = replica
        self._machine = machine
        self._timeout_s = timeout_s
        self._stale: tuple[float, ReadHead] = (float("-inf"), ReadHead())
        self._cached_head = ReadHead()  # the same for `?cached`, made together with `_stale`
        self._loss = LossDetector(clock.monotonic, timeout_s)
        self._confirming: dict[Wait, None] = {}
        self._has_data = False
        machine.on_change(self._changed)

    def start(self) -> None:
        """Note whether the state from the disk may be served. Call it before peers are heard.

        A server gets its vote when it has caught up, so the state of a voter was once complete.
        """
        status = self._replica.status()
        votes = any(server.voter and server.id == status.id for server in status.servers)
        self._has_data = votes and bool(identity_of(self.state))

    def has_data(self) -> bool:
        """Return whether this server has caught up once, if only before its restart."""
        if not self._has_data:
            self._has_data = self._replica.state_age_s() < math.inf
        return self._has_data

    async def run(self) -> None:
        """End the waiting reads, except stale ones, whenever the state is too old."""
        while True:
            age_s = self._replica.state_age_s()
            has_more = self._loss.observe(age_s) and self._end_waits()
            await asyncio.sleep(0 if has_more else next_look_s(age_s))

    def _end_waits(self) -> bool:
        """End a part of the waiting reads; return whether there may be more."""
        reason = self._why_lost()
        for wait in self._confirming:
            if wait.waited_s >= self._loss.grace_s:
                wait.end(NoLeader(reason))
        waiters = self.hub.waiters(NEEDS_CURRENT, FAILS_PER_TURN_MAX)
        for waiter in waiters:
            waiter.fail(NoLeader(reason))
        return len(waiters) == FAILS_PER_TURN_MAX

    def _why_lost(self) -> str:
        status = self._replica.status()
        if status.leader_id is None:
            return status.why_no_leader
        return f"this server is more than {LOST_S:g} s behind the cluster"

    @property
    def state(self) -> State:
        """Return the current state."""
        return self._machine.state

    def catalog(self) -> Catalog:
        """Return the current catalog."""
        return self._machine.state.catalog

    async def ready(self, options: ReadOptions) -> None:
        """Wait until the state is new enough. With `?cached`, any age up to `max-age` is.

        Raises:
            NoLeader: No majority confirmed the state in time, this server has no data yet, or the
                cluster has removed it.
        """
        if options.cached and not self.has_data():
            await self._await_data()
        if not self._accepts_cached(options):
            await self._confirm(options)

    async def _confirm(self, options: ReadOptions) -> None:
        """Wait for a read index, unless the read is stale and there is data."""
        if options.consistency is not Consistency.STALE:
            await self.read_index()
        elif not self.has_data():
            await self._await_data()

    async def _await_data(self) -> None:
        try:
            await self._replica.read_index(FIRST_DATA_S)
        except NoLeader:
            reason = self._replica.status().why_no_leader
            raise NoLeader(f"this server has no data yet{reason and f'; {reason}'}") from None

    def read_index(self) -> Awaitable[int]:
        """Confirm the state as `ReplicaAPI.read_index` does, but fail once it is too old."""
        if self._replica.state_age_s() <= USUAL_AGE_S:  # the timeout comes soon enough
            return self._replica.read_index(self._timeout_s)
        return self._read_index_unless_lost()

    async def _read_index_unless_lost(self) -> int:
        async with Wait(self._confirming):
            return await self._replica.read_index(self._timeout_s)

    def _accepts_cached(self, options: ReadOptions) -> bool:
        """Report whether the client accepts an answer as old as this server's state may be."""
        if not options.cached:
            return False
        age_s = self._stale_head().last_contact_ms / 1000
        return options.max_age_s is None or age_s <= options.max_age_s

    def head(self, options: ReadOptions) -> ReadHead:
        """Return the consistency headers of a response that is made now.

        Raises:
            NoLeader: The read is stale or cached, and the cluster has removed this server. Or it
                is neither, and the state became too old while it waited.
        """
        if options.cached and self._accepts_cached(options):
            return self._cached_head
        head = _CONFIRMED_HEADS.get(options.consistency)
        if head is None:
            return self._stale_head()
        if not options.index or (age_s := self._replica.state_age_s()) <= USUAL_AGE_S:
            return head
        if age_s > LOST_S:
            raise NoLeader(self._why_lost())
        return replace(self._stale_head(), effective=head.effective)

    async def find[Found: Indexed](
        self,
        options: ReadOptions,
        topics: tuple[Topic, ...],
        query: Callable[[State], Found],
    ) -> Found:
        """Run a query over the state, as a blocking query if the options ask for it.

        Raises:
            NoLeader: No majority confirmed the state in time, or it became too old meanwhile.
            TooManyWatches: Too many blocking queries wait.
        """
        await self._confirm(options)
        if not options.index:
            return query(self._machine.state)
        index = options.index
        if index > self.state.index and options.consistency is not Consistency.STALE:
            index = 0  # from another history: answer at once with the current index
        return await block(
            self.hub,
            lambda: query(self._machine.state),
            (*topics, *source_topics(options)),
            index=index,
            wait_s=options.wait_s * (1 + self.jitter() / 16),
            now=self.now,
        )

    def _stale_head(self) -> ReadHead:
        """Return the headers of a stale read. They are cached for `STALE_HEAD_S`.

        Raises:
            NoLeader: The cluster has removed this server.
        """
        now_s = self.now()
        made_at_s, head = self._stale
        if now_s - made_at_s < STALE_HEAD_S:
            return head
        status = self._replica.status()
        if status.removed:
            raise NoLeader("the cluster has removed this server; its data is out of date")
        age_s = status.leader_contact_age_s
        head = ReadHead(
            known_leader=status.leader_id is not None,
            last_contact_ms=LAST_CONTACT_NEVER_MS if age_s is None else round(age_s * 1000),
            effective="stale",
        )
        self._stale = (now_s, head)
        self._cached_head = replace(head, effective="", cache_age_s=head.last_contact_ms / 1000)
        return head

    def _changed(self, topics: tuple[Topic, ...], *_: object) -> None:
        """Wake the blocking queries that wait for these topics.

        `ALL` also drops the cached responses.
        """
        if ALL in topics:
            self.rendered.clear()
        self.hub.publish(topics)
        if ACCESS_SETTINGS in topics:
            self.hub.publish((ALL,))  # waiting requests may need other rights from now on
