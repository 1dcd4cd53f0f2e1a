"""Blocking queries: clients that wait for a change.

A query waits for topics (see `raftreg.core.reads`), and a change publishes topics. Waiting takes
one future and one timer, no task and no polling. The topic `("kv-prefix", p)` exists only for
waiters: it is notified of each change of a key under `p`.
"""

import asyncio
from collections import Counter, deque
from collections.abc import Callable, Iterable
from itertools import chain, islice
from typing import Protocol

from raftreg.core.changes import Topic
from raftreg.errors import RaftregError
from raftreg.http.error_responses import TooManyWatches
from raftreg.problems.thresholds import LimitUse

WATCHERS_MAX = 100_000
#: Calls of `WatchHub.wait` that return in one turn of the event loop. Each may take 0.3 ms to
#: respond, and a new root certificate wakes a query of every host.
WAKES_PER_TURN_MAX = 128
KV, KV_TREE, KV_PREFIX, ALL = "kv", "kv-tree", "kv-prefix", "all"
#: Topic of the queries that may wait only while their source is current (`source_age`).
NEEDS_CURRENT: Topic = ("needs-current", "")


class Waiter(Protocol):
    """A blocking query.

    Attributes:
        topics: Topics that it waits for; at least one. `ALL` wakes every waiter.
    """

    topics: tuple[Topic, ...]

    def wake(self) -> None:
        """Called when one of the topics is published, while the change is being applied.

        Must not read the state yet.
        """
        ...

    def fail(self, reason: RaftregError) -> None:
        """Called when the hub is closed or the source is lost. The waiter may leave the hub now."""
        ...


class _Waiter:
    """A blocking query that awaits a future."""

    __slots__ = ("_changed", "_turns", "topics", "woken")

    def __init__(
        self, topics: tuple[Topic, ...], woken: asyncio.Future[bool], turns: _Turns
    ) -> None:
        self.topics = topics
        self.woken = woken
        self._turns = turns
        self._changed = False

    def wake(self) -> None:
        if not self._changed:
            self._changed = True
            self._turns.end(self)

    def end(self) -> None:
        if not self.woken.done():
            self.woken.set_result(self._changed)

    def fail(self, reason: RaftregError) -> None:
        if not self.woken.done():
            self.woken.set_exception(reason)


class _Turns:
    """Ends waits, at most `WAKES_PER_TURN_MAX` in a turn of the event loop."""

    def __init__(self) -> None:
        self._ended = 0  # in this turn
        self._later: deque[_Waiter] = deque()

    def end(self, waiter: _Waiter) -> None:
        if self._ended >= WAKES_PER_TURN_MAX:
            self._later.append(waiter)
            return
        if not self._ended:
            waiter.woken.get_loop().call_soon(self._next_turn)
        self._ended += 1
        waiter.end()

    def _next_turn(self) -> None:
        self._ended = 0
        for _ in range(min(len(self._later), WAKES_PER_TURN_MAX)):
            self.end(self._later.popleft())


class WatchHub:
    """Registry of blocking queries by topic.

    Args:
        watchers_max: Limit for waiters. More are refused.
    """

    def __init__(self, watchers_max: int = WATCHERS_MAX) -> None:
        self._watchers_max = watchers_max
        self._waiters: dict[Topic, dict[Waiter, None]] = {}  # in the order of their arrival
        # Number of watched prefixes by length. A changed key is looked up once for each length.
        self._prefix_lengths: Counter[int] = Counter()
        self._count = 0
        self._turns = _Turns()
        self._closed: RaftregError | None = None

    @property
    def count(self) -> int:
        """Number of waiters."""
        return self._count

    def usage(self, streams: int = 0) -> LimitUse:
        """Return the use of the limit, which waiters share with some streams."""
        remedy = "Find the client that leaks them, or raise http.watchers_max."
        return LimitUse("blocking queries", self._count + streams, self._watchers_max, remedy)

    async def wait(self, topics: Iterable[Topic], timeout_s: float) -> bool:
        """Wait until one of the topics is published.

        The caller must compare the index directly before the call, without an await in between.
        Then no change is missed, since the waiter is registered before the first suspension.

        Args:
            topics: Topics that the query depends on.
            timeout_s: Longest wait, in seconds.

        Returns:
            True when a topic was published, False after the timeout.

        Raises:
            TooManyWatches: The limit is reached.
            RaftregError: The hub was closed; this is the error given to `close`.
        """
        loop = asyncio.get_running_loop()
        waiter = _Waiter((*topics, (ALL, "")), loop.create_future(), self._turns)
        self.join(waiter)
        timer = loop.call_later(max(timeout_s, 0.0), waiter.end)
        try:
            return await waiter.woken
        finally:
            timer.cancel()
            self.leave(waiter)

    def join(self, waiter: Waiter) -> None:
        """Register a waiter until it leaves.

        Raises:
            TooManyWatches: The limit is reached.
            RaftregError: The hub was closed; this is the error given to `close`.
        """
        if self._closed is not None:
            raise self._closed
        if self._count >= self._watchers_max:
            raise TooManyWatches(
                f"{self._count} blocking queries wait already; retry later, or without ?index"
            )
        self._add(waiter)

    def leave(self, waiter: Waiter) -> None:
        """Remove a waiter. Call it exactly once for each `join`."""
        self._remove(waiter)

    def publish(self, topics: Iterable[Topic]) -> None:
        """Wake the waiters of these topics."""
        if not self._count:
            return
        trees = []
        for topic in topics:
            kind, name = topic
            if kind == ALL:
                self._wake_all()
            elif kind == KV:
                self._wake(topic)
                self._wake_prefixes_of(name)
            elif kind == KV_TREE:
                trees.append(name)
                self._wake_prefixes_of(name)
            else:
                self._wake(topic)
        if trees:
            self._wake_below(tuple(trees))

    def waiters(self, topic: Topic, count_max: int) -> list[Waiter]:
        """Return some of the waiters of a topic."""
        return list(islice(self._waiters.get(topic, ()), count_max))

    def close(self, reason: RaftregError) -> None:
        """End all waits with an error, and refuse new ones: the server stops."""
        self._closed = reason
        for waiter in dict.fromkeys(chain.from_iterable(self._waiters.values())):
            waiter.fail(reason)

    def _add(self, waiter: Waiter) -> None:
        self._count += 1
        for topic in waiter.topics:
            waiters = self._waiters.get(topic)
            if waiters is None:
                waiters = self._waiters[topic] = {}
                if topic[0] == KV_PREFIX:
                    self._prefix_lengths[len(topic[1])] += 1
            waiters[waiter] = None

    def _remove(self, waiter: Waiter) -> None:
        """Remove a waiter from its topics. A topic without waiters is dropped."""
        self._count -= 1
        for topic in waiter.topics:
            waiters = self._waiters.get(topic)
            if waiters is None:
                continue
            waiters.pop(waiter, None)
            if not waiters:
                del self._waiters[topic]
                if topic[0] == KV_PREFIX:
                    self._forget_prefix_length(len(topic[1]))

    def _forget_prefix_length(self, length: int) -> None:
        self._prefix_lengths[length] -= 1
        if not self._prefix_lengths[length]:
            del self._prefix_lengths[length]

    def _wake(self, topic: Topic) -> None:
        for waiter in self._waiters.get(topic, ()):
            waiter.wake()

    def _wake_prefixes_of(self, key: str) -> None:
        """Wake the waiters of all prefixes of a changed key."""
        lengths = self._prefix_lengths
        for length in lengths if len(lengths) <= len(key) else range(len(key) + 1):
            if length <= len(key):
                self._wake((KV_PREFIX, key[:length]))

    def _wake_below(self, prefixes: tuple[str, ...]) -> None:
        """Wake the waiters of keys and prefixes in deleted trees."""
        for topic in self._waiters:
            if topic[0] in {KV, KV_PREFIX} and topic[1].startswith(prefixes):
                self._wake(topic)

    def _wake_all(self) -> None:
        for topic in self._waiters:
            self._wake(topic)


class Indexed(Protocol):
    """A result with an index (`raftreg.core.reads.Found`)."""

    @property
    def index(self) -> int:
        """Index of the last change of the data that the result covers."""
        ...


async def block[Found: Indexed](
    hub: WatchHub,
    find: Callable[[], Found],
    topics: Iterable[Topic],
    *,
    index: int,
    wait_s: float,
    now: Callable[[], float],
) -> Found:
    """Run a query until its index is greater than `index`, or the time is over.

    Args:
        hub: Notifies of changes.
        find: The query. It runs again after each change.
        topics: Topics that the query depends on.
        index: The client's index. 0 returns at once.
        wait_s: Longest time to block, with jitter, in seconds.
        now: Returns monotonic seconds.
    """
    found = find()
    if index == 0 or found.index > index:
        return found
    topics = tuple(topics)
    until = now() + wait_s
    while await hub.wait(topics, until - now()):
        found = find()
        if found.index > index:
            return found
    return find()
