"""HTTP connections: sends one request to one server, with aiohttp.

Writes are never repeated here. aiohttp itself sends a PUT or DELETE again when the connection
breaks, and then reports only the second result: a definite failure could hide a first request that
took effect. `SendOnce` forbids that. Requests that must not be sent twice get a new connection
each, because a server may be about to close an idle one.
"""

from __future__ import annotations

import asyncio
import io
import os
import socket
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, closing
from functools import partial
from ssl import SSLContext
from typing import Any, Protocol

import aiohttp
import msgspec
from yarl import URL

from raftreg.client.failures import BadAnswer, repeatable
from raftreg.client.forks import forks
from raftreg.client.retry import socket_path
from raftreg.client.tls import ClientTls, TlsOptions, tls_failure
from raftreg.errors import ConnectionLost, InvalidRequest, RaftregError, TooLarge, Unreachable

#: A response has it if rows are left out that the token may not read.
FILTERED_HEADER = "X-Consul-Results-Filtered-By-ACLs"
INDEX_HEADER = "X-Consul-Index"
TOKEN_HEADER = "X-Consul-Token"
SAFE_METHODS = frozenset({"GET", "HEAD"})
_READ_BYTES = 64 * 1024

Body = bytes | AsyncIterable[bytes] | None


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

    def json(self, type_: Any = Any) -> Any:
        """Decode the body as JSON of a type.

        Raises:
            BadAnswer: It is not JSON, or not of this type.
        """
        try:
            return msgspec.json.decode(self.body, type=type_, strict=True)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise BadAnswer(f"{self.address}: unexpected response: {error}") from error


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """A request, to be sent to any server.

    Attributes:
        method: HTTP method.
        path: Percent-encoded path; starts with a slash.
        query: Encoded query; "" for none.
        headers: Headers.
        body: A `Body`.
        idempotent: May be sent again after an attempt that may have taken effect.
        body_bytes_max: Size limit of the response's body.
    """

    method: str
    path: str
    query: str = ""
    headers: Mapping[str, str] = {}
    body: Any = None  # Body; msgspec knows no AsyncIterable
    idempotent: bool = False
    body_bytes_max: int = 64 * 1024 * 1024

    def may_repeat(self, error: RaftregError) -> bool:
        """Return whether the request may be sent again after this failure."""
        if isinstance(self.body, AsyncIterable) and not isinstance(error, Unreachable):
            return False  # part of the body was consumed
        return repeatable(error, idempotent=self.idempotent)

    def url(self, base: str) -> URL:
        """Return the URL at a server; for a Unix socket its host is a placeholder."""
        host = base if socket_path(base) is None else "http://localhost"
        target = f"{host}{self.path}"
        return URL(f"{target}?{self.query}" if self.query else target, encoded=True)


def keepalive_socket(info: tuple[Any, ...]) -> socket.socket:
    """Create a socket that detects a dead host within seconds, also while a query blocks."""
    family, kind, protocol, *_ = info
    sock = socket.socket(family, kind, protocol)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in (
        ("TCP_KEEPIDLE", 5),
        ("TCP_KEEPINTVL", 2),
        ("TCP_KEEPCNT", 3),
        ("TCP_USER_TIMEOUT", 10_000),
    ):
        if hasattr(socket, option):  # not every system has them
            sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)
    return sock


def default_tls() -> SSLContext:
    """Return a TLS context with the system's certificate authorities and those of SSL_CERT_FILE."""
    return TlsOptions().context()


class SendOnce:
    """aiohttp middleware for one request that prevents aiohttp from sending it again."""

    def __init__(self) -> None:
        self._failure: Exception | None = None

    async def __call__(
        self, request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType
    ) -> aiohttp.ClientResponse:
        """Send the request; the second time, raise the error of the first time."""
        if self._failure is not None:
            raise self._failure
        try:
            return await send(request)
        except Exception as error:
            self._failure = error
            raise


#: Returns a connected socket, for a server in this process.
Dial = Callable[[], Awaitable[socket.socket]]


class DialConnector(aiohttp.BaseConnector):
    """Connector of aiohttp that gets its sockets from a function, whatever the URL says.

    Args:
        dial: The function.
        options: Arguments of `aiohttp.BaseConnector`.
    """

    def __init__(self, dial: Dial, **options: Any) -> None:
        super().__init__(**options)
        self._dial = dial

    async def _create_connection(
        self,
        req: aiohttp.ClientRequest,
        traces: list[Any],
        timeout: aiohttp.ClientTimeout,  # noqa: ASYNC109 - aiohttp's signature
    ) -> Any:
        try:
            _, protocol = await self._loop.create_unix_connection(
                self._factory, sock=await self._dial()
            )
        except OSError as error:
            raise aiohttp.ClientConnectorError(req.connection_key, error) from error
        return protocol


class Tunnel(Protocol):
    """Carries the connections of several clients over few TCP connections."""

    async def open(
        self, url: str, factory: Callable[[], asyncio.Protocol]
    ) -> asyncio.Protocol | None:
        """Open a connection to a server, and return its protocol.

        Returns:
            None if the client has to connect to this server itself.

        Raises:
            OSError: The server can't be reached.
        """
        ...

    def failed(self, url: str) -> None:
        """Note that the client could not connect to a server itself."""
        ...


class _TunnelConnector(aiohttp.TCPConnector):
    """Connector of aiohttp that prefers a tunnel.

    Args:
        tunnel: The tunnel.
        options: Arguments of `aiohttp.TCPConnector`.
    """

    def __init__(self, tunnel: Tunnel, **options: Any) -> None:
        super().__init__(**options)
        self._tunnel = tunnel

    async def _create_connection(
        self,
        req: aiohttp.ClientRequest,
        traces: list[Any],
        timeout: aiohttp.ClientTimeout,  # noqa: ASYNC109 - aiohttp's signature
    ) -> Any:
        url = f"{req.url.scheme}://{req.url.raw_authority}"
        try:
            async with asyncio.timeout(timeout.sock_connect):
                protocol = await self._tunnel.open(url, self._factory)
        except TimeoutError:
            raise
        except OSError as error:
            raise aiohttp.ClientConnectorError(req.connection_key, error) from error
        if protocol is not None:
            return protocol
        try:
            return await super()._create_connection(req, traces, timeout)
        except OSError:
            self._tunnel.failed(url)
            raise


class HttpTransport:
    """Connections of a client to its servers.

    Args:
        connect_timeout_s: Time limit for name look-up and connect, in seconds.
        connections_max: Connections in total; each blocking query occupies one.
        tls: Certificates for https addresses.
        session: A session to use for TCP; `close` leaves it open. None: create sessions.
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
        self._connections_max = connections_max
        self._tls = tls
        self._given = session
        self._dial = dial
        self._tunnel = tunnel
        #: By path of the Unix socket (None: TCP), and whether connections are reused.
        self._sessions: dict[tuple[str | None, bool], aiohttp.ClientSession] = {}
        self._forks = forks()
        self._inherited: list[object] = []
        self._closed = False
        self._running = 0  # requests

    def reopen(self) -> None:
        """Keep connections between requests again, as before `close`."""
        self._closed = False

    async def close(self) -> None:
        """Close all connections. Later requests work, and the last one closes them again."""
        self._closed = True
        self._leave_inherited()
        sessions, self._sessions = self._sessions, {}
        async with AsyncExitStack() as stack:  # closes all, also if this task is cancelled
            for session in sessions.values():
                stack.push_async_callback(session.close)

    def _leave_inherited(self) -> None:
        """After a fork, leave the parent's connections open and open new ones."""
        if self._forks != forks():
            self._inherited.append(self._sessions)  # garbage collection would close them
            self._sessions, self._forks = {}, forks()

    def _session(self, base: str, *, idempotent: bool) -> aiohttp.ClientSession:
        """Return the session for a server. Requests that must not be sent twice get their own."""
        self._leave_inherited()
        path = socket_path(base)
        if path is None and idempotent and self._given is not None:
            return self._given
        session = self._sessions.get((path, idempotent))
        if session is None:
            session = self._open(path, force_close=not idempotent)
            self._sessions[path, idempotent] = session
        return session

    def _open(self, path: str | None, *, force_close: bool) -> aiohttp.ClientSession:
        """Create a session.

        Args:
            path: Path of a Unix socket; None for TCP.
            force_close: Use a new connection for each request.
        """
        connector: aiohttp.BaseConnector
        if self._dial is not None:
            connector = DialConnector(
                self._dial, limit=self._connections_max, force_close=force_close
            )
        elif path is None:
            tunnel = self._tunnel
            new = aiohttp.TCPConnector if tunnel is None else partial(_TunnelConnector, tunnel)
            connector = new(
                limit=self._connections_max,
                force_close=force_close,
                socket_factory=keepalive_socket,
            )
        else:
            connector = aiohttp.UnixConnector(
                path, limit=self._connections_max, force_close=force_close
            )
        return aiohttp.ClientSession(
            connector=connector,
            auto_decompress=True,
            cookie_jar=aiohttp.DummyCookieJar(),
            timeout=aiohttp.ClientTimeout(total=None, sock_connect=self._connect_timeout_s),
        )

    async def send(self, base: str, request: Request) -> Response:
        """Send a request and read the whole response, with any status.

        Raises:
            Unreachable: Connecting failed; nothing was sent.
            ConnectionLost: The connection broke; the request may have taken effect.
            BadAnswer: The response is not HTTP.
            InvalidRequest: The request can't be sent (a line break in a header, for example).
            TooLarge: The response's body is over `body_bytes_max`.
        """
        async with self.open(base, request, silence_s=None) as response:
            try:
                body = await _read(response, request.body_bytes_max)
            except (aiohttp.ClientError, OSError) as error:
                raise failure_of(error, base, self._tls) from error
            return Response(
                status=response.status, headers=response.headers, body=body, address=base
            )

    @asynccontextmanager
    async def open(
        self, base: str, request: Request, *, silence_s: float | None
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """Send a request and give the response with its body unread. Raises errors as `send`.

        Args:
            base: URL of the server.
            request: The request.
            silence_s: Longest wait for the next bytes, in seconds; None: no limit.
        """
        self._running += 1
        try:
            # Closes the connection, unless the whole body was read: then it is in the pool again.
            with closing(await self._request(base, request, silence_s)) as response:
                yield response
        finally:
            self._running -= 1
            if self._closed and not self._running:
                await self.close()

    async def _request(
        self, base: str, request: Request, silence_s: float | None
    ) -> aiohttp.ClientResponse:
        """Send a request, and return when the head of its response has arrived; see `open`."""
        session = self._session(base, idempotent=request.idempotent)
        own = base.startswith("https:") and session is not self._given
        timeout = aiohttp.ClientTimeout(
            total=None, sock_connect=self._connect_timeout_s, sock_read=silence_s
        )
        try:
            return await session.request(
                request.method,
                request.url(base),
                headers=request.headers,
                data=request.body,
                allow_redirects=False,
                timeout=timeout,
                ssl=self._tls.context() if own else True,  # True: as the session has it
                server_hostname=(self._tls.server_name or None) if own else None,
                middlewares=() if request.method in SAFE_METHODS else (SendOnce(),),
            )
        except (aiohttp.ClientError, OSError, ValueError) as error:
            raise failure_of(error, base, self._tls) from error


async def _read(response: aiohttp.ClientResponse, bytes_max: int) -> bytes:
    """Read a whole body. Raises `TooLarge` if it is over the limit."""
    length = response.content_length or 0
    if length > bytes_max:
        raise TooLarge(f"the response has {length} bytes, the limit is {bytes_max}")
    body = io.BytesIO()  # returns its bytes without a copy
    async for chunk in response.content.iter_chunked(_READ_BYTES):
        body.write(chunk)
        if body.tell() > bytes_max:
            raise TooLarge(f"the response is over the limit of {bytes_max} bytes")
    return body.getvalue()


def failure_of(error: Exception, base: str, tls: ClientTls | None = None) -> RaftregError:
    """Convert an error of aiohttp. The class of the result says whether anything was sent.

    Args:
        error: The error.
        base: URL of the server.
        tls: TLS of the client, for errors of connections that it has opened.
    """
    if tls is not None and base.startswith("https:"):
        cause, connected = _cause(error)
        if (failed := tls_failure(cause, base, tls, connected=connected)) is not None:
            return failed
    if isinstance(error, aiohttp.ClientConnectorError | aiohttp.ConnectionTimeoutError):
        return Unreachable(f"{base}: {_reason(error)}")
    if isinstance(error, ValueError):
        return InvalidRequest(f"this request can't be sent: {error}")
    if isinstance(error, aiohttp.ClientResponseError):
        return BadAnswer(f"{base}: this is not an HTTP server: {_reason(error)}")
    return ConnectionLost(f"{base}: the connection broke: {_reason(error)}")


def _cause(error: Exception) -> tuple[Exception, bool]:
    """Return the error below one of aiohttp, and whether there was a connection."""
    if isinstance(error, aiohttp.ClientConnectorCertificateError):
        return error.certificate_error, False
    if isinstance(error, aiohttp.ClientConnectorError):
        return error.os_error, False
    return error, True


def _reason(error: Exception) -> str:
    """Return the reason of a failed request as text for people."""
    if isinstance(error, aiohttp.ClientConnectorError):
        number = error.os_error.errno
        return os.strerror(number).lower() if number else str(error.os_error)
    if isinstance(error, asyncio.TimeoutError):
        return "no response in time"
    return str(error) or type(error).__name__
