"""HTTP connections: sends one request to one server.

The transport uses h11, since the import of aiohttp would double the time of a command. The price is
a third to a half more CPU time for a small request.

Writes are never repeated here: a definite failure of the second request could hide a first one
that took effect. Requests that must not be sent twice get a new connection each, because a server
may be about to close an idle one.
"""

from __future__ import annotations  # `inspect.signature` must not need aiohttp

import asyncio
import io
import math
from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec

from raftreg.client.retry import socket_path
from raftreg.client.threads.forks import forks
from raftreg.client.tls import ClientTls
from raftreg.client.transport.connection import Answer, Connection
from raftreg.client.transport.connector import Connector, Dial, Tunnel, keepalive_socket
from raftreg.client.transport.pool import ConnectionPool
from raftreg.client.transport.progress import Progress
from raftreg.client.transport.request import SAFE_METHODS, Body, Request, failure_of
from raftreg.errors import BadAnswer, TooLarge
from raftreg.runtime.tracebacks import without_frames

if TYPE_CHECKING:
    import aiohttp

__all__ = [
    "FILTERED_HEADER",
    "IDLE_S",
    "INDEX_HEADER",
    "SAFE_METHODS",
    "TOKEN_HEADER",
    "Body",
    "Dial",
    "HttpTransport",
    "Request",
    "Response",
    "Tunnel",
    "failure_of",
    "keepalive_socket",
]

#: A response has it if rows are left out that the token may not read.
FILTERED_HEADER = "X-Consul-Results-Filtered-By-ACLs"
INDEX_HEADER = "X-Consul-Index"
TOKEN_HEADER = "X-Consul-Token"
#: Seconds after which a connection without a request is closed.
IDLE_S = 15.0
_NO_CONTACT_MS = 2**31 - 1


class Response(msgspec.Struct, frozen=True, kw_only=True):
    """An HTTP response.

    Attributes:
        status: HTTP status.
        headers: Headers; look-ups ignore the letter case of names.
        body: The whole body.
        address: URL of the server that sent it.
    """

    status: int
    headers: Mapping[str, str]
    body: bytes
    address: str = ""

    @property
    def index(self) -> int:
        """Value of `X-Consul-Index`; 0 when it is missing or malformed."""
        text = self.headers.get(INDEX_HEADER, "0")
        # isdecimal() alone would let other scripts' digits and endless numbers through.
        return int(text) if text.isascii() and text.isdecimal() and len(text) <= 20 else 0

    @property
    def age_s(self) -> float:
        """Age of stale data, by `X-Consul-LastContact`; 0 if they are current.

        The age is infinite if the server has heard from no leader since its start.
        """
        text = self.headers.get("X-Consul-LastContact", "")
        age_ms = int(text[:20]) if text.isdecimal() else 0
        return math.inf if age_ms >= _NO_CONTACT_MS else age_ms / 1000

    def json(self, type_: Any = Any) -> Any:
        """Decode the body as JSON of a type.

        Raises:
            BadAnswer: It is not JSON, or not of this type.
        """
        try:
            return msgspec.json.decode(self.body, type=type_, strict=True)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise BadAnswer(f"{self.address}: unexpected response: {error}") from error


class HttpTransport:
    """Connections of a client to its servers.

    Args:
        connect_timeout_s: Time limit for a connection, in seconds.
        connections_max: Connections in total; each blocking query occupies one.
        tls: Certificates for https addresses.
        session: Sends the idempotent requests by TCP; `close` leaves it open.
        dial: Opens all connections; None: they go to the address in the URL.
        tunnel: Carries the TCP connections, where it can.
    """

    def __init__(
        self,
        *,
        connect_timeout_s: float,
        connections_max: int,
        tls: ClientTls,
        session: aiohttp.ClientSession | None,
        dial: Dial | None = None,
        tunnel: Tunnel | None = None,
    ) -> None:
        self._connect_timeout_s = connect_timeout_s
        self._tls = tls
        self._session = session
        self._connector = partial(Connector, connect_timeout_s, tls, dial, tunnel)
        self._connections_max = connections_max
        #: By `forks`. Those of parent processes stay: garbage collection would close them.
        self._pools: dict[int, ConnectionPool] = {}
        self._closed = False
        self._running = 0  # requests

    @property
    def pool(self) -> ConnectionPool:
        """The connections of this process."""
        pool = self._pools.get(forks())
        if pool is None:
            pool = ConnectionPool(self._connector(), self._connections_max, IDLE_S)
            self._pools[forks()] = pool
        return pool

    def reopen(self) -> None:
        """Keep connections between requests again, as before `close`."""
        self._closed = False

    async def close(self) -> None:
        """Close all connections. Later requests work, and the last one closes them again."""
        self._closed = True
        if pool := self._pools.get(forks()):
            pool.close()
            if not self._running:
                del self._pools[forks()]  # the next request may run on another event loop
            await asyncio.sleep(0)  # transports close their sockets in the next turn of the loop

    async def send(self, base: str, request: Request) -> Response:
        """Send a request and read the whole response, with any status.

        Raises:
            Unreachable: Connecting failed; nothing was sent.
            ConnectionLost: The connection broke; the request may have taken effect.
            BadAnswer: The response is not HTTP.
            InvalidRequest: The request can't be sent (a line break in a header, for example).
            TooLarge: The response's body is over `body_bytes_max`.
        """
        async with self.open(base, request) as answer:
            try:
                body = await _read(answer, request.body_bytes_max, request.progress)
            except OSError as error:
                raise failure_of(error, base, self._tls) from error
            return Response(status=answer.status, headers=answer.headers, body=body, address=base)

    def open(self, base: str, request: Request) -> AbstractAsyncContextManager[Answer]:
        """Send a request and give the response with its body unread. Raises errors as `send`."""
        if self._session is None or not request.idempotent or socket_path(base):
            return self._open(base, request)
        from raftreg.client.transport.user_session import open_in  # noqa: PLC0415  # imports aiohttp

        return open_in(self._session, base, request, self._tls, self._connect_timeout_s)

    @asynccontextmanager
    async def _open(self, base: str, request: Request) -> AsyncIterator[Answer]:
        """Send a request on a connection of the pool; see `open`."""
        pool = self.pool
        self._running += 1
        try:
            async with pool.slots[request.idempotent]:
                connection = await self._ask(pool, base, request)
                try:
                    yield connection
                finally:
                    pool.release(base, connection)
        finally:
            self._running -= 1
            if self._closed and not self._running:
                await self.close()

    async def _ask(self, pool: ConnectionPool, base: str, request: Request) -> Connection:
        """Send a request, and return its connection when the head of the response has arrived.

        A read is sent once more if an idle connection breaks: the server may just have closed it.
        """
        head = request.head(base)
        idle = None
        if request.idempotent:
            idle = request.progress.take_begun(base) or pool.idle(base)
        while True:
            try:
                connection = idle or await pool.new(base)
            except (OSError, UnicodeError) as error:  # UnicodeError: not a host name
                raise failure_of(error, base, self._tls, connected=False) from error
            try:
                await connection.ask(head, request.progress.sending(request.body or b""))
                return connection
            except BaseException as error:
                pool.release(base, connection)
                if not isinstance(error, OSError):
                    raise
                if not idle or connection.received or request.method not in SAFE_METHODS:
                    raise failure_of(error, base, self._tls) from error
                without_frames(error)
            idle = None


async def _read(answer: Answer, bytes_max: int, progress: Progress) -> bytes:
    """Read a whole body. Raises `TooLarge` if it is over the limit."""
    length = answer.headers.get("Content-Length", "")
    if length.isdecimal() and int(length[:30]) > bytes_max:
        raise TooLarge(f"the response has {length[:30]} bytes, the limit is {bytes_max}")
    body = io.BytesIO()  # returns its bytes without a copy
    while chunk := await answer.content.readany():
        progress.received(len(chunk), is_first=not body.tell())
        body.write(chunk)
        if body.tell() > bytes_max:
            raise TooLarge(f"the response is over the limit of {bytes_max} bytes")
    return body.getvalue()
