"""Reads on the fast path: answered at once, after a confirmation, or after a change."""

import asyncio
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

import structlog

from raftreg.core.changes import Topic
from raftreg.errors import RaftregError
from raftreg.http.access.authorizer import TOKEN_FROM_HEADER, index_min
from raftreg.http.access.permissions import UNCHECKED, AclNotFound, Authorization, PermissionDenied
from raftreg.http.date_line import DateLine
from raftreg.http.fastpath.access import FastAuthorizer
from raftreg.http.fastpath.gate import ReadGate
from raftreg.http.fastpath.responses import PreparedResponse, prepared_error
from raftreg.http.fastpath.router import Caller
from raftreg.http.middleware import RequestMeter
from raftreg.http.params import Consistency, ReadOptions
from raftreg.http.reads.discovery import blocking_index, source_topics
from raftreg.http.reads.watch import WatchHub
from raftreg.http.reply import JSON, head_bytes, header
from raftreg.listening.turns import TurnBudget

_log = structlog.get_logger(__name__)

#: Woken queries that are checked in one turn of the event loop.
WOKEN_PER_TURN_MAX: Final = 2000
_JSON_HEAD: Final = head_bytes(200, JSON, b"")
#: A response, or the future of a long one.
Answer = PreparedResponse | asyncio.Future[PreparedResponse]


class Woken(Protocol):
    """A blocking query whose topics have changed."""

    def look(self) -> None:
        """Check whether the query has a new answer.

        Called after the whole change has been applied.
        """
        ...


class ReadContext:
    """Objects that all fast reads of a process share.

    Args:
        hub: Wakes blocking queries.
        meter: Counts responses.
        now: Returns monotonic seconds.
        jitter: Returns a random number in [0, 1), which spreads the ends of waits.
        authorizer: Finds the rights of callers.
        gate: Confirms that the state is new enough. None for an agent's view, whose answers state
            their age instead.
    """

    def __init__(
        self,
        hub: WatchHub,
        meter: RequestMeter,
        now: Callable[[], float],
        jitter: Callable[[], float],
        authorizer: FastAuthorizer,
        gate: ReadGate | None = None,
    ) -> None:
        self.hub = hub
        self.meter = meter
        self.now = now
        self.jitter = jitter
        self.authorizer = authorizer
        self.gate = gate
        self.dates = DateLine()
        self._woken: deque[Woken] = deque()
        self._budget = TurnBudget(now)

    def wake(self, woken: Woken) -> None:
        """Schedule a check of a blocked query.

        All queries woken by one change are checked together.
        """
        if not self._woken:
            asyncio.get_running_loop().call_soon(self._look)
        self._woken.append(woken)

    def _look(self) -> None:
        """Check the queries that were woken, but not all in one turn of the event loop."""
        woken = self._woken
        for _ in range(min(len(woken), WOKEN_PER_TURN_MAX)):
            if not self._budget.has_time():
                break
            try:
                woken[0].look()
            except Exception:  # noqa: BLE001 - the other queries still get their answers
                _log.exception("fast_path_failed")
            woken.popleft()  # only now, so that `wake` schedules no second call
        if woken:
            asyncio.get_running_loop().call_soon(self._look)


class ReadRoute(ABC):
    """Base class for the read that a request line asks for.

    Args:
        reads: Objects shared with the other routes.
        label: Path pattern, for metrics.
        options: Options of the request.
        topics: Topics that the answer depends on; at least one.
    """

    __slots__ = ("_gate", "_label", "_options", "_reads", "topics")

    def __init__(
        self, reads: ReadContext, label: str, options: ReadOptions, topics: tuple[Topic, ...]
    ) -> None:
        self._reads = reads
        self._label = label
        self._options = options
        may_be_old = options.cached or options.consistency is Consistency.STALE
        self._gate = None if may_be_old else reads.gate
        self.topics = (*topics, *source_topics(options))

    @abstractmethod
    def require(self, access: Authorization) -> None:
        """Check the permission that the route needs besides those for rows of the response.

        Raises:
            PermissionDenied: The caller does not have it.
        """

    @abstractmethod
    def index(self, access: Authorization) -> int:
        """Return the current index of the data that the caller sees in the answer."""

    @abstractmethod
    def newest(self) -> int:
        """Return the current index of the whole state."""

    @abstractmethod
    def answer(self, access: Authorization, *, gzip: bool) -> tuple[Answer, int]:
        """Return the current answer for a caller, and the result of `index`."""

    def serve(self, caller: Caller) -> bool:
        """Answer now or later. Return False to leave the request to aiohttp."""
        authorizer, token = self._reads.authorizer, caller.token
        if token.version != authorizer.version and authorizer.find(token) is None:
            return False
        if self._options.cached and caller.fields.is_of_agent:
            return False  # see `options_of`
        if self._gate is None:
            self.confirmed(caller, None)
        else:
            self._gate.join(self, caller)
        return True

    def confirmed(self, caller: Caller, error: RaftregError | None) -> None:
        """Answer the client, or let it wait for a change; see `Confirmed.confirmed`."""
        if error is not None:
            self.send_error(caller, error)
            return
        access = caller.token.access
        try:
            if access is None or caller.token.looked_up != self._reads.authorizer.version:
                access = self.admit(caller)
            elif access is not UNCHECKED:  # `serve` has looked at the time
                self.require(access)
        except RaftregError as refusal:
            self.send_error(caller, refusal)
            return
        index = self._options.index
        if index:
            index = blocking_index(index, self.newest(), self._options)
        if index and max(self.index(access), access.changed_index) <= index:
            self._block(caller, access, index)
        else:
            self.reply(caller, access, access.changed_index)

    def admit(self, caller: Caller) -> Authorization:
        """Return the present authorization of a caller. Call this after each wait.

        Raises:
            AclNotFound, PermissionDenied: The caller may not read this, or no longer.
        """
        authorizer = self._reads.authorizer
        access = authorizer.find(caller.token) or authorizer.stale(caller.token)
        if access is not UNCHECKED:
            self.require(access)
        return access

    def reply(self, caller: Caller, access: Authorization, least: int) -> None:
        """Send the current answer.

        Args:
            caller: The client.
            access: Its present authorization.
            least: Least index of the response, see `index_min`.
        """
        try:
            answer, index = self.answer(access, gzip=caller.gzip)
        except RaftregError as error:  # such as an unknown age of the state
            self.send_error(caller, error)
            return
        index = index if index > least else least  # faster than `max`
        if isinstance(answer, PreparedResponse):
            timed = not self._options.index
            send_response(self._reads, self._label, caller, answer, index, timed=timed)
        else:
            answer.add_done_callback(partial(self._send_long, caller, index))

    def _send_long(
        self, caller: Caller, index: int, made: asyncio.Future[PreparedResponse]
    ) -> None:
        """Send an answer that was made in slices."""
        try:
            answer = made.result()
        except RaftregError as error:
            self.send_error(caller, error)
        except Exception:  # noqa: BLE001 - one request must not end the process; logged in full
            _log.exception("fast_path_failed")
            caller.abort()
        else:
            timed = not self._options.index
            send_response(self._reads, self._label, caller, answer, index, timed=timed)

    def send_error(self, caller: Caller, error: RaftregError) -> None:
        """Send an error."""
        send_error(self._reads, self._label, caller, error, timed=not self._options.index)

    def client_gone(self) -> None:
        """Count a request whose client disconnected before the response.

        Its status is 499, as in nginx.
        """
        self._reads.meter.observe(self._label, "GET", 499, 0.0)

    def _block(self, caller: Caller, access: Authorization, index: int) -> None:
        """Let the client wait for a newer index, or for the end of its `?wait`."""
        blocked = _Blocked(self._reads, self, caller, access, index)
        try:
            self._reads.hub.join(blocked)
        except RaftregError as error:
            self.send_error(caller, error)
            return
        wait_s = self._options.wait_s * (1 + self._reads.jitter() / 16)
        blocked.start(wait_s)


def send_response(
    reads: ReadContext,
    label: str,
    caller: Caller,
    answer: PreparedResponse,
    index: int | None,
    *,
    timed: bool,
) -> None:
    """Send the response to a read, and count it.

    Args:
        reads: Provides the date and the metrics.
        label: Path pattern.
        caller: The client.
        answer: The response.
        index: See `PreparedResponse.at`.
        timed: Record the duration. False for blocking queries, whose waits are no latency.
    """
    now_s = reads.now()
    caller.reply(answer.at(reads.dates.at(now_s), index), answer.tail)
    reads.meter.observe(label, "GET", answer.status, now_s - caller.began_s if timed else 0.0)


def send_error(
    reads: ReadContext, label: str, caller: Caller, error: RaftregError, *, timed: bool
) -> None:
    """Send an error as the response to a read, and count it.

    See `send_response` for the arguments.
    """
    send_response(reads, label, caller, error_response(caller, error), None, timed=timed)


def error_response(caller: Caller, error: RaftregError) -> PreparedResponse:
    """Return the response for an error. That for a refused token tells where it came from."""
    head = b""
    if isinstance(error, AclNotFound | PermissionDenied):
        head = header(TOKEN_FROM_HEADER, caller.token.used.source)
    return prepared_error(error, head)


def send_json(reads: ReadContext, label: str, method: str, caller: Caller, body: bytes) -> None:
    """Send a short response that is not kept, and count it; see `send_response`."""
    now_s = reads.now()
    reads.meter.observe(label, method, 200, now_s - caller.began_s)
    date = reads.dates.at(now_s)
    caller.reply(b"%b%bContent-Length: %d\r\n\r\n%b" % (_JSON_HEAD, date, len(body), body))


def send_written(
    reads: ReadContext, label: str, caller: Caller, answer: PreparedResponse, method: str = "PUT"
) -> None:
    """Send the response to a write, and count it. See `send_response` for the arguments."""
    now_s = reads.now()
    reads.meter.observe(label, method, answer.status, now_s - caller.began_s)
    caller.reply(answer.at(reads.dates.at(now_s)), answer.tail)


class _Blocked:
    """A blocking query that waits for a change: a `Waiter` of the hub."""

    __slots__ = (
        "_caller",
        "_index",
        "_is_done",
        "_is_woken",
        "_reads",
        "_rights",
        "_route",
        "_timer",
        "topics",
    )

    def __init__(
        self,
        reads: ReadContext,
        route: ReadRoute,
        caller: Caller,
        access: Authorization,
        index: int,
    ) -> None:
        self._reads = reads
        self._route = route
        self._caller = caller
        self._index = index
        self._is_woken = False
        self._is_done = False
        self._timer: asyncio.TimerHandle | None = None
        self._rights = access.rights
        self.topics = route.topics
        if access.principal is not None:
            self.topics += access.principal.topics

    def start(self, wait_s: float) -> None:
        """Wait for a change, for at most `wait_s`."""
        self._timer = asyncio.get_running_loop().call_later(wait_s, self._time_over)
        if not self._caller.wait(self._client_gone):
            self._client_gone()

    def wake(self) -> None:
        """Schedule a check. The hub calls this while a change is being applied."""
        if not self._is_woken:
            self._is_woken = True
            self._reads.wake(self)

    def fail(self, reason: RaftregError) -> None:
        """Stop waiting, and send the error."""
        if not self._is_done:
            self._leave()
            self._route.send_error(self._caller, reason)

    def look(self) -> None:
        """Answer if the data is newer than the client's index, or if its rights have changed."""
        self._is_woken = False
        if self._is_done:
            return
        try:
            access = self._route.admit(self._caller)
        except RaftregError as refusal:
            self.fail(refusal)
            return
        least = index_min(access, self._rights, self._route.newest())
        if max(self._route.index(access), least) > self._index:
            self._leave()
            self._route.reply(self._caller, access, least)

    def _time_over(self) -> None:
        """Answer with the current data."""
        self._leave()
        try:
            access = self._route.admit(self._caller)
        except RaftregError as refusal:
            self._route.send_error(self._caller, refusal)
        else:
            least = index_min(access, self._rights, self._route.newest())
            self._route.reply(self._caller, access, least)

    def _client_gone(self) -> None:
        self._leave()
        self._route.client_gone()

    def _leave(self) -> None:
        """Stop waiting. After this the query must be answered, unless its client is gone."""
        self._is_done = True
        self._caller.on_gone = None
        self._reads.hub.leave(self)
        if self._timer is not None:
            self._timer.cancel()
