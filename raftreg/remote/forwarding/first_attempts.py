"""The first attempt of a forwarded request, made without a task, a timeout or h11 (ADR 11).

The request is written to an idle connection of the client, and a plain response (`PLAIN_HEAD`) ends
it. After any other response, a lost connection or a delay, `RegistryClient.request` takes over that
connection and continues the same attempt. So only the client decides about retries and timeouts.
"""

import asyncio
import re
from collections.abc import Callable
from functools import cached_property
from typing import Final, Self

import msgspec

from raftreg.caches import KIB, memo
from raftreg.client import REQUEST_ID_HEADER, RegistryClient
from raftreg.client.transport.connection import Connection
from raftreg.client.transport.pool import ConnectionPool
from raftreg.client.transport.progress import PART_BYTES, Progress
from raftreg.client.transport.request import Request
from raftreg.client.transport.request_ids import RequestIds
from raftreg.errors import InvalidRequest
from raftreg.remote.forwarding.responses import PLAIN_HEAD, ServerResponse

#: Attempts are handed over when none has got its response for this time.
SILENT_S: Final = 0.05
#: While others do, an attempt waits for this many periods: a busy agent must not get more work.
_PERIODS_MAX: Final = 10

Headers = tuple[tuple[str, str], ...]


class ShortRequest(msgspec.Struct, frozen=True, gc=False):
    """A request that may be repeated, and that a server answers at once.

    Attributes:
        method: GET, or that of a write.
        target: Path and query in printable ASCII.
        headers: Without the length and the request id.
        body: Body of a write.
        request_id: The client's id of a write, in printable ASCII; "" if it has none.
    """

    method: str
    target: str
    headers: Headers
    body: bytes = b""
    request_id: str = ""


class ForwardingClient(RegistryClient):
    """A client that lends its connections to `FirstAttempt`."""

    @cached_property
    def _waiting(self) -> _Waiting:
        return _Waiting()

    def count_requests(self) -> int:
        """Return the number of requests that wait for a response."""
        return self._transport.pool.in_use

    def begin(self, request: ShortRequest, on_end: Callable[[FirstAttempt], None]) -> FirstAttempt:
        """Send a request to the server that answered last; see `FirstAttempt` for `on_end`."""
        attempt = FirstAttempt(request, on_end, self._transport.pool, self._ids, self._waiting)
        server = self._pool.last_good
        if server is None or server not in self._pool or not attempt.send(server):
            on_end(attempt)
        return attempt


class FirstAttempt:
    """The first attempt of a request. Without a `response`, it must be closed by `with`.

    Args:
        request: The request.
        on_end: Called once: when there is a `response`, or when the client has to continue.
        pool, ids: Parts of that client.
        waiting: Hands the attempt over if it is late.

    Attributes:
        request: See the argument.
        response: The response, if it was plain.
    """

    __slots__ = (
        "_connection",
        "_head",
        "_ids",
        "_on_end",
        "_pool",
        "_progress",
        "_received",
        "_request_id",
        "_server",
        "_waiting",
        "request",
        "response",
    )

    def __init__(
        self,
        request: ShortRequest,
        on_end: Callable[[FirstAttempt], None],
        pool: ConnectionPool,
        ids: RequestIds,
        waiting: _Waiting,
    ) -> None:
        self.request = request
        self.response: ServerResponse | None = None
        self._on_end = on_end
        self._pool = pool
        self._ids = ids
        self._waiting = waiting
        self._request_id = "" if request.method == "GET" else request.request_id or ids.take()
        self._server = ""
        self._connection: Connection | None = None
        self._head: re.Match[bytes] | None = None
        self._received = b""
        self._progress: Progress | None = None

    def send(self, server: str) -> bool:
        """Send the request; return False if the client has to do so."""
        request = self.request
        lines = _header_lines(server, request.headers)
        if not lines or len(request.body) > PART_BYTES or self._pool.is_full:
            return False
        connection = self._connection = self._pool.idle(server)
        if connection is None:
            return False
        self._server = server
        self._waiting.add(self)
        if self._request_id:
            lines += f"Content-Length: {len(request.body)}\r\n"
            lines += f"{REQUEST_ID_HEADER}: {self._request_id}\r\n"
        head = f"{request.method} {request.target} HTTP/1.1\r\n{lines}\r\n".encode("latin-1")
        connection.send_raw(head + request.body, self._receive)
        return True

    def continuation(self) -> tuple[dict[str, str], Progress]:
        """Return the `headers` and the `progress` with which the client continues."""
        headers = dict(self.request.headers)
        if self._request_id:
            headers[REQUEST_ID_HEADER] = self._request_id
        return headers, self._progress or Progress()

    def hand_over(self) -> None:
        """Leave the response to the client."""
        self._parse_from_now()
        self._on_end(self)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._parse_from_now()
        if self._progress and (unused := self._progress.take_begun(self._server)):
            self._pool.release(self._server, unused)
        self._release_id()

    def _receive(self, data: bytes) -> None:
        """Process bytes of the response; b"" if the connection is lost."""
        received = self._received = self._received + data
        head = self._head = self._head or PLAIN_HEAD.match(received)
        if head is None or not data:
            self.hand_over()
            return
        missing = head.end() + int(head["length"]) - len(received)
        if missing < 0:
            self.hand_over()
        elif not missing:
            self.response = ServerResponse.plain(head, received[head.end() :])
            self._waiting.is_silent = False
            self._pool.keep(self._server, self._take_connection())
            self._release_id()
            self._on_end(self)

    def _parse_from_now(self) -> None:
        if self._connection is not None:
            connection = self._take_connection()
            connection.parse_raw(self._received)
            self._progress = Progress({self._server: connection})

    def _take_connection(self) -> Connection:
        connection, self._connection = self._connection, None
        assert connection is not None
        connection.on_raw = None
        del self._waiting[self]
        return connection

    def _release_id(self) -> None:
        if self._request_id and not self.request.request_id:
            self._ids.release(self._request_id)


class _Waiting(dict[FirstAttempt, int]):
    """Attempts that share a timer, each with the number of periods that it has seen begin.

    Attributes:
        is_silent: No attempt has got its response in this period.
    """

    is_silent = True
    _has_timer = False

    def add(self, attempt: FirstAttempt) -> None:
        """Hand an attempt over if it stays here for too long."""
        self[attempt] = 0
        if not self._has_timer:
            self._next_period()

    def _next_period(self) -> None:
        periods_max = 1 if self.is_silent else _PERIODS_MAX
        self.is_silent, self._has_timer = True, bool(self)
        if self._has_timer:
            asyncio.get_running_loop().call_later(SILENT_S, self._next_period)
        for attempt, periods in list(self.items()):
            self[attempt] = periods + 1
            if periods >= periods_max:
                attempt.hand_over()


@memo("header_lines", 128 * KIB, lambda _, lines: 500 + 2 * len(lines))
def _header_lines(server: str, headers: Headers) -> str:
    """Return the lines that the client would send, in Latin-1; "" if they are invalid."""
    request = Request(method="GET", path="/", headers=dict(headers), idempotent=True)
    try:
        fields = request.head(server).headers.raw_items()
    except InvalidRequest:
        return ""
    return b"".join(b"%b: %b\r\n" % field for field in fields).decode("latin-1")
