"""Streams of deltas as server-sent events, for reads with `Accept: text/event-stream`.

A stream begins with the whole result (`snapshot` events, the last with `"More": false`). A client
that reconnects with `Last-Event-ID` gets the changes that it missed instead. Then each change is a
`delta` event with `Added`, `Changed` (`Old` and `New`) and `Removed` rows. Every `BEAT_S` seconds a
comment confirms that the server still has the newest state (unless `?stale`). If it has not, the
stream ends, so that the client connects to another server. It also ends when the rights of the
caller change.

Changes within a short time are sent together. A slow client gets the sum of the changes that it
missed, or a snapshot if that is smaller; no events are queued for it.
https://html.spec.whatwg.org/multipage/server-sent-events.html
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Hashable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Final

import structlog
from aiohttp import web

from raftreg.caches import BY_CATALOG, KIB, MIB, Cache
from raftreg.core.changes import Topic
from raftreg.errors import RaftregError
from raftreg.http.access.authorizer import WaitingCaller
from raftreg.http.error_responses import TooManyWatches
from raftreg.http.middleware import BEGUN, UNTIMED
from raftreg.http.params import Consistency, ReadOptions
from raftreg.http.reads.deltas import DeltaFeed, DeltaQuery, Position
from raftreg.http.reads.watch import ALL, WatchHub
from raftreg.http.reply import CHUNK_BYTES
from raftreg.runtime.slices import pause, start

EVENT_STREAM: Final = "text/event-stream"
BEAT: Final = b": beat\n\n"
BEAT_S: Final = 5.0
#: Changes of a result within this time are sent together.
GATHER_S: Final = 0.05
#: A costly query pauses for so many times its own duration, so that it takes a tenth of a processor
#: at most, however often its result changes.
PAUSE_TIMES: Final = 9
PAUSE_S_MAX: Final = 5.0
#: Time after which the stream of a client that reads nothing is closed.
STALL_S: Final = 30.0
RETRY_MS: Final = 1_000
IDLE_BYTES_MAX: Final = BY_CATALOG.limit(256 * KIB, 64 * MIB)
IDLE_ROWS_MAX: Final = 2_000

_log = structlog.get_logger(__name__)


@dataclass(frozen=True, kw_only=True)
class Followed:
    """Source of the results: a server's state, or an agent's view.

    Attributes:
        hub: Notifies of changes.
        ready: Waits until the state is new enough for these options; raises NoLeader.
        epoch: Returns the id of the history that indexes belong to.
        newest: Returns the index of the state.
    """

    hub: WatchHub
    ready: Callable[[ReadOptions], Awaitable[None]]
    epoch: Callable[[], str]
    newest: Callable[[], int]


def wants_events(request: web.Request) -> bool:
    """Return whether a client asks for a stream of events."""
    return request.method == "GET" and EVENT_STREAM in request.headers.get("Accept", "").lower()


class _SharedFeed:
    """A feed with its streams, and their common waiter in the hub."""

    def __init__(self, feed: DeltaFeed, hub: WatchHub) -> None:
        self.feed = feed
        self.topics: tuple[Topic, ...] = (*feed.query.topics, (ALL, ""))
        self.streams = 0
        self.news: asyncio.Future[None] | None = None
        self.failed: BaseException | None = None
        self._hub = hub
        self._dirty = False
        self._next_look_s = float("-inf")
        self._timer: asyncio.TimerHandle | None = None
        self._looking: asyncio.Future[None] | None = None
        self._looks = 0  # that have ended

    def enter(self) -> None:
        """Add a stream."""
        if not self.streams:
            self._hub.join(self)
            self._dirty = True  # there may have been changes without a stream
        self.streams += 1

    def leave(self) -> None:
        """Remove a stream."""
        self.streams -= 1
        if not self.streams:
            self._hub.leave(self)
            if self._timer is not None:
                self._timer.cancel()
            if self._looking is not None:
                self._looking.cancel()

    def wake(self) -> None:
        """Schedule a new run of the query, after the pause that follows the last one."""
        self._dirty = True
        if self._timer is None and self._looking is None:
            loop = asyncio.get_running_loop()
            self._timer = loop.call_at(max(self._next_look_s, loop.time()), self._look)

    def fail(self, reason: RaftregError) -> None:
        """End all streams: the process stops."""
        self.failed = reason
        self._tell()

    async def catch_up(self) -> None:
        """Wait until the result has all changes so far.

        Raises:
            RaftregError: The query has failed, or the process stops.
        """
        wanted = self._looks + (self._looking is not None) + self._dirty
        while self._looks < wanted:
            if self._looking is None:
                self._look()
            else:
                await self.wait(BEAT_S)
        if self.failed is not None:
            raise self.failed

    def _look(self) -> None:
        """Begin to run the query."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._dirty = None, False
        loop = asyncio.get_running_loop()
        ended = partial(self._ended, loop.time())
        try:
            self._looking = start(self.feed.refresh())
        except Exception as error:  # noqa: BLE001 - raised in the streams
            self.failed = error
        if self._looking is None:
            ended()
        else:
            self._looking.add_done_callback(ended)

    def _ended(self, began_s: float, look: asyncio.Future[None] | None = None) -> None:
        """Wake the streams after a run of the query, even without a change. An error ends them."""
        if look is not None and not look.cancelled():
            self.failed = self.failed or look.exception()
        ended_s = asyncio.get_running_loop().time()
        pause_s = min(max(GATHER_S, PAUSE_TIMES * (ended_s - began_s)), PAUSE_S_MAX)
        self._looking, self._next_look_s = None, ended_s + pause_s
        self._looks += 1
        if self._dirty and self.streams:
            self.wake()
        self._tell()

    def _tell(self) -> None:
        """Wake all streams that are in `wait`. The next call of `wait` makes a new future."""
        if self.news is not None and not self.news.done():
            self.news.set_result(None)
        self.news = None

    async def wait(self, timeout_s: float) -> bool:
        """Wait for the next run of the query. Return False after the timeout.

        Raises:
            RaftregError: The process stops.
        """
        if self.news is None:
            self.news = asyncio.get_running_loop().create_future()
        done, _ = await asyncio.wait((self.news,), timeout=timeout_s)
        if self.failed is not None:
            raise self.failed
        return bool(done)


class DeltaStreams:
    """The streams of a process, with their shared feeds.

    Args:
        source: Source of the results.
        streams_max: Limit for open streams, including blocking queries. More are refused.
    """

    def __init__(self, source: Followed, streams_max: int) -> None:
        self._source = source
        self._streams_max = streams_max
        self._shared: dict[Hashable, _SharedFeed] = {}
        #: Feeds without a stream. A client that reconnects soon needs them.
        self._idle: Cache[Hashable, DeltaFeed] = Cache("idle_streams", IDLE_BYTES_MAX)
        self.count = 0

    async def stream(
        self,
        request: web.Request,
        options: ReadOptions,
        query: DeltaQuery,
        head: Callable[[int], Mapping[str, str]],
    ) -> web.StreamResponse:
        """Respond with a stream, until the client disconnects or the process stops.

        Args:
            request: The request.
            options: Its options.
            query: The query that the client follows.
            head: Returns further header fields for the index of the result.

        Raises:
            NoLeader: The state is not new enough.
            TooManyWatches: The limit is reached.
        """
        caller = WaitingCaller(request)
        await self._source.ready(options)
        request[UNTIMED] = True
        since, newest = _position(request), self._source.newest()
        with self._feed_of(query) as shared:
            await shared.catch_up()
            if since is not None and since.index > max(newest, shared.feed.position.index):
                since = None  # from a server that is ahead of this one
            response = _response(head(shared.feed.position.index))
            writer = await response.prepare(request)
            assert writer is not None
            request[BEGUN] = response
            try:
                await self._send(response, shared, options, since, caller)
                await response.write_eof()
            except (RaftregError, TimeoutError) as reason:
                _log.debug("stream_ended", path=request.path, reason=str(reason))
                await _end(response, request)
            return response

    async def _send(
        self,
        response: web.StreamResponse,
        shared: _SharedFeed,
        options: ReadOptions,
        since: Position | None,
        caller: WaitingCaller,
    ) -> None:
        """Send all changes. Returns only by an exception."""
        await _write(response, b"retry: %d\n\n" % RETRY_MS)
        while True:
            caller.check_stream()
            position, events = shared.feed.missed(since)
            for event in events:
                if event is None:
                    await pause()
                    continue
                await _write(response, event)
                # A write that fits the buffer does not yield to other tasks. With this, clients
                # that connect at the same time read a snapshot together, and share its rendering.
                await (pause() if len(event) > CHUNK_BYTES else asyncio.sleep(0))
            if position != since:
                since = position
                continue  # there may be new changes since the client began to read
            if not await shared.wait(BEAT_S):
                if options.consistency is not Consistency.STALE:
                    await self._source.ready(options)
                await _write(response, BEAT)

    @contextmanager
    def _feed_of(self, query: DeltaQuery) -> Iterator[_SharedFeed]:
        """Return the feed of a query, shared by all its streams."""
        hub = self._source.hub
        if self.count + hub.count >= self._streams_max:
            raise TooManyWatches(f"{self.count} streams are open already; retry later")
        shared = self._shared.get(query.key)
        if shared is None:
            feed = self._idle.pop(query.key)
            if feed is None:
                feed = DeltaFeed(query, self._source.epoch)
            shared = _SharedFeed(feed, hub)
        shared.enter()
        self._shared[query.key] = shared
        self.count += 1
        try:
            yield shared
        finally:
            self.count -= 1
            shared.leave()
            if not shared.streams:
                del self._shared[query.key]
                self._keep_idle(query.key, shared.feed)

    def _keep_idle(self, key: Hashable, feed: DeltaFeed) -> None:
        """Keep a feed without streams, if it is small."""
        if len(feed) <= IDLE_ROWS_MAX:
            self._idle.put(key, feed, feed.size_bytes + len(str(key)))


def _position(request: web.Request) -> Position | None:
    return Position.read(request.headers.get("Last-Event-ID", ""))


def _response(head: Mapping[str, str]) -> web.StreamResponse:
    """Return the response of a stream, whose head is not sent yet."""
    # X-Accel-Buffering keeps nginx from buffering events.
    fixed = {"Cache-Control": "no-store", "X-Accel-Buffering": "no"}
    response = web.StreamResponse(headers={**head, **fixed})
    response.content_type = EVENT_STREAM
    return response


async def _write(response: web.StreamResponse, data: bytes) -> None:
    """Write data. Wait for a slow client, but not longer than `STALL_S`."""
    async with asyncio.timeout(STALL_S):
        await response.write(data)


async def _end(response: web.StreamResponse, request: web.Request) -> None:
    """End a stream normally, or close the connection if the client does not read."""
    try:
        async with asyncio.timeout(1.0):
            await response.write_eof()
    except TimeoutError, ConnectionError:
        if request.transport is not None:
            request.transport.abort()


async def relay(
    request: web.Request, head: Mapping[str, str], chunks: AsyncIterator[bytes]
) -> web.StreamResponse:
    """Forward a stream of another process.

    Args:
        request: The client's request.
        head: Header fields of the other process's response.
        chunks: Its body.
    """
    request[UNTIMED] = True
    response = _response(head)
    await response.prepare(request)
    request[BEGUN] = response
    try:
        async for chunk in chunks:
            await _write(response, chunk)
        await response.write_eof()
    except (RaftregError, TimeoutError) as reason:
        _log.debug("stream_ended", path=request.path, reason=str(reason))
        await _end(response, request)
    return response
