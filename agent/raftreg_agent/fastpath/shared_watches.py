"""Blocking queries that wait at a server, sent once for all clients that want the same.

Queries are equal if they differ at most in `wait`. That includes the token, so a server decides
about the rights of each client.

The rule is that of `coalesced_reads`: a client gets only the response to a request that was sent
after its own had arrived. An earlier response may lack an acknowledged write, or the revocation of
the token. So for clients that join a query in flight, its response only decides when to read; they
then share one more read. So do clients whose wait ends first. With `?stale` any response will do.
"""

import asyncio
import math
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Iterable
from operator import attrgetter
from typing import Final, Protocol

import structlog

from raftreg.errors import RaftregError
from raftreg.http.error_responses import INTERNAL_ERROR_TEXT
from raftreg.http.fastpath.gate import Spawn
from raftreg.http.fastpath.reads import ReadContext, send_error
from raftreg.http.fastpath.router import Caller
from raftreg.http.request_origin import FORWARDED_HEADER
from raftreg.remote.forwarding.first_attempts import Headers
from raftreg.remote.forwarding.responses import ServerResponse
from raftreg.remote.forwarding.shared_reads import SharedRead, SharedResponse

#: A response without news after this part of its wait is a timeout: clocks differ in speed. An
#: earlier one means that the server will not wait for this index, as after a restore.
_TIMEOUT_SHARE: Final = 0.9
#: The rest of a wait is rounded up to this, since servers cache their routes by request line.
_WAIT_STEP_S: Final = 0.05

_log = structlog.get_logger(__name__)

Outcome = SharedResponse | RaftregError


class ServerReader(Protocol):
    """Sends reads to servers; see `raftreg.remote.forwarding.forwarder.Forwarder`."""

    def shared_headers(self, secret: str) -> Headers:
        """Return the headers for a `SentToken.forwarded`."""
        ...

    async def read(self, read: SharedRead, headers: Headers) -> ServerResponse:
        """Send a read to a server, and to the next one if it fails; return any status.

        Raises:
            RaftregError: No server could answer; the text is meant for clients.
        """
        ...

    async def watch(
        self, read: SharedRead, headers: Headers, index: int, wait_s: float
    ) -> ServerResponse:
        """Do the same for a blocking query.

        Raises:
            TooManyWatches: Too many blocking queries wait already.
        """
        ...


class SharedWatches:
    """The blocking queries that wait at servers. Each ends with its last client.

    Args:
        context: Clock and metrics. It spreads many responses over turns of the event loop.
        servers: Sends the requests.
        spawn: Runs a coroutine in the agent's task group.
    """

    def __init__(self, context: ReadContext, servers: ServerReader, spawn: Spawn) -> None:
        self.context = context
        self.servers = servers
        self.spawn = spawn
        self.open: dict[tuple[SharedRead, Headers, int], SharedWatch] = {}

    def find(self, read: SharedRead, headers: Headers, index: int) -> SharedWatch:
        """Return the query for a client. The server sees the address of only the first one."""
        key = (read, tuple(each for each in headers if each[0] != FORWARDED_HEADER), index)
        if (found := self.open.get(key)) is None:
            found = self.open[key] = SharedWatch(self, key, headers)
            self.spawn(found.run())
        return found

    async def response(
        self, read: SharedRead, headers: Headers, index: int, wait_s: float
    ) -> SharedResponse:
        """Wait as a client of the ordinary route; see `ServerReader.watch` for the errors."""
        watcher = _TaskWatcher(self.find(read, headers, index), wait_s)
        try:
            await watcher.ended.wait()
        finally:
            watcher.leave()
        if isinstance(watcher.outcome, RaftregError):
            raise watcher.outcome.with_traceback(None)  # or it would grow with each client
        return watcher.outcome


class SharedWatch:
    """One blocking query with its clients; see `SharedWatches.find`.

    Attributes:
        stretch: Factor for all waits. Clients that come together then share their last read.
    """

    def __init__(
        self, owner: SharedWatches, key: tuple[SharedRead, Headers, int], headers: Headers
    ) -> None:
        self.context = owner.context
        self.stretch = 1 + owner.context.jitter() / 16
        self._owner = owner
        self._key = key
        self._read, _, self._index = key
        self._headers = headers
        #: Clients that came before the query in flight was sent, and those that came later.
        self._early: dict[_Watcher, None] = {}
        self._late: dict[_Watcher, None] = {}
        #: Clients that get the response of the next read.
        self._due: list[_Watcher] = []
        self._is_reading = False
        #: Index of the query's response. After a change of rights a read has a lower one.
        self._index_min = 0
        self._task: asyncio.Task[None] | None = None

    def serve(self, caller: Caller, label: str, wait_s: float) -> None:
        """Answer a client of the fast path. `label` is the route, for metrics."""
        watcher = _FastWatcher(self, wait_s, caller, label)
        if not caller.wait(watcher.gone):
            watcher.gone()

    def add(self, watcher: _Watcher) -> None:
        """Let a client wait."""
        self._late[watcher] = None

    def remove(self, watcher: _Watcher) -> None:
        """End the wait of a client, and the query after that of the last one."""
        self._early.pop(watcher, None)
        self._late.pop(watcher, None)
        if self._task is not None and not self._early and not self._late:
            self._task.cancel()
            self._close()

    def time_out(self, watcher: _Watcher) -> None:
        """Answer a client that still waits with the present data."""
        if watcher in self._early or watcher in self._late:
            self.remove(watcher)
            self._read_for([watcher])

    async def run(self) -> None:
        """Send one query after the other while clients wait."""
        self._task = asyncio.current_task()
        while self._late:
            await self._query()
        self._close()

    def _close(self) -> None:
        if self._task is not None:
            self._task = None
            del self._owner.open[self._key]

    async def _query(self) -> None:
        """Send the query with the longest wait of its clients. Later ones outlast its timeout."""
        self._early, self._late = self._late, {}
        last, sent_s = max(self._early, key=attrgetter("until_s")), self.context.now()
        last.timer.cancel()  # so a single client needs a single request
        steps = max(1, math.ceil((last.until_s - sent_s) / _WAIT_STEP_S))
        wait_s = min(last.wait_s, steps * _WAIT_STEP_S)
        sent = self._owner.servers.watch(self._read, self._headers, self._index, wait_s)
        outcome = await _outcome(sent)
        index = 0 if isinstance(outcome, RaftregError) else outcome.index
        has_waited = self.context.now() - sent_s >= wait_s * _TIMEOUT_SHARE
        answered, self._early = self._early, {}
        if self._late and not (has_waited and 0 < index <= self._index):
            late, self._late = self._late, {}
            if isinstance(outcome, RaftregError) or self._read.is_stale:
                answered |= late
            else:
                self._index_min = index
                self._read_for(late)
        self._answer(answered, outcome)

    def _read_for(self, watchers: Iterable[_Watcher]) -> None:
        self._due += watchers
        if not self._is_reading:
            self._is_reading = True
            self._owner.spawn(self._send_reads())

    async def _send_reads(self) -> None:
        while self._due:
            batch, self._due = self._due, []
            sent = self._owner.servers.read(self._read, self._headers)
            self._answer(batch, await _outcome(sent, self._index_min))
        self._is_reading = False

    def _answer(self, watchers: Iterable[_Watcher], outcome: Outcome) -> None:
        for watcher in watchers:
            watcher.outcome = outcome
            self.context.wake(watcher)


async def _outcome(sent: Awaitable[ServerResponse], index_min: int = 0) -> Outcome:
    try:
        return SharedResponse(await sent, index_min)
    except RaftregError as error:
        return error
    except Exception:  # noqa: BLE001 - the clients must get a response; it is logged in full
        _log.exception("request_failed", method="GET")
        return RaftregError(INTERNAL_ERROR_TEXT)


class _Watcher(ABC):
    """A client of a shared query, which it joins at once."""

    __slots__ = ("_watch", "outcome", "timer", "until_s", "wait_s")
    outcome: Outcome

    def __init__(self, watch: SharedWatch, wait_s: float) -> None:
        self._watch = watch
        self.wait_s = wait_s
        self.until_s = watch.context.now() + wait_s
        loop = asyncio.get_running_loop()
        self.timer = loop.call_later(wait_s * watch.stretch, watch.time_out, self)
        watch.add(self)

    @abstractmethod
    def look(self) -> None:
        """Respond with `outcome`; see `Woken.look`."""

    def leave(self) -> None:
        """Stop waiting."""
        self.timer.cancel()
        self._watch.remove(self)


class _FastWatcher(_Watcher):
    __slots__ = ("_caller", "_label")

    def __init__(self, watch: SharedWatch, wait_s: float, caller: Caller, label: str) -> None:
        super().__init__(watch, wait_s)
        self._caller: Caller | None = caller
        self._label = label

    def look(self) -> None:
        context, caller, outcome = self._watch.context, self._caller, self.outcome
        if caller is None:
            return
        self.timer.cancel()
        if isinstance(outcome, RaftregError):
            send_error(context, self._label, caller, outcome, timed=False)
            return
        answer = outcome.prepared(gzip=caller.gzip)
        date = outcome.date_line or context.dates.at(context.now())
        caller.reply(answer.at(date, outcome.index or None), answer.tail)
        context.meter.observe(self._label, "GET", answer.status, 0.0)

    def gone(self) -> None:
        self._caller = None
        self.leave()
        self._watch.context.meter.observe(self._label, "GET", 499, 0.0)


class _TaskWatcher(_Watcher):
    __slots__ = ("ended",)

    def __init__(self, watch: SharedWatch, wait_s: float) -> None:
        super().__init__(watch, wait_s)
        self.ended = asyncio.Event()

    def look(self) -> None:
        self.ended.set()
