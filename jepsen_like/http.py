"""Client for real processes: HTTP and DNS, one attempt per request.

Every request has its own connection, so a failure is unambiguous: before the connection is
established nothing was sent (`NotSent`); after that the request may have arrived (`NoResponse`). A
kept connection could not tell the two apart, since its server may already have closed it. After a
partition it would also wait for TCP's next retransmission instead of noticing that the network is
back.
"""

import asyncio
import socket
import struct
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from types import SimpleNamespace, TracebackType
from typing import Self
from urllib.parse import urlencode

import aiohttp
import dns.asyncquery
import dns.exception
import dns.message
import dns.rcode
import dns.rdatatype
import msgspec
from yarl import URL

from jepsen_like.client import TOKEN_HEADER, NoResponse, NotSent, Response
from raftreg.client.transport.user_session import SendOnce

RESPONSE_BYTES_MAX = 64 << 20
CONNECT_TIMEOUT_S = 1.0
_PATIENT_CONNECT_S = 10.0
_CHUNK_BYTES = 64 << 10
_UDP_PAYLOAD_BYTES = 4096
_NO_LINGER = struct.pack("ii", 1, 0)  # on, for 0 s
_ANSWERED = frozenset({dns.rcode.NOERROR, dns.rcode.NXDOMAIN})


class Endpoint(msgspec.Struct, frozen=True):
    """Address and ports of a server or agent.

    Attributes:
        address: IP address.
        http_port, dns_port: Its ports.
        token: Token for requests that have none; "" for no token.
    """

    address: str
    http_port: int = 8500
    dns_port: int = 8600
    token: str = ""


class HttpClient:
    """Implements `Client` with sockets; use it as an asynchronous context manager.

    Args:
        endpoints: Endpoints by name. Read at every request, so it may grow during a run.
        connect_timeout_s: Least time limit for a connection, in seconds.
        response_bytes_max: Size limit of a body; a longer one raises `NoResponse`.
    """

    def __init__(
        self,
        endpoints: Mapping[str, Endpoint],
        *,
        connect_timeout_s: float = CONNECT_TIMEOUT_S,
        response_bytes_max: int = RESPONSE_BYTES_MAX,
    ) -> None:
        self._endpoints = endpoints
        self._connect_timeout_s = connect_timeout_s
        self._response_bytes_max = response_bytes_max
        self._opened: aiohttp.ClientSession | None = None

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self.close()

    def endpoint(self, node: str) -> Endpoint:
        """Return the present endpoint of a server or agent."""
        return self._endpoints[node]

    async def close(self) -> None:
        """Close the HTTP session."""
        session, self._opened = self._opened, None
        if session is not None:
            await session.close()

    async def request(
        self,
        node: str,
        method: str,
        path: str,
        *,
        params: Mapping[str, str] | None = None,
        headers: Mapping[str, str] | None = None,
        body: bytes = b"",
        timeout_s: float = 5.0,
    ) -> Response:
        """Send one request, and never repeat it; see `Client.request`."""
        trace = SimpleNamespace(connected=False)
        # A patient request must not fail because this process has waited for a processor.
        connect_s = min(timeout_s / 5, _PATIENT_CONNECT_S)
        try:
            async with asyncio.timeout(timeout_s):
                response = await self._send(
                    node, method, _target(path, params), headers, body, trace, connect_s=connect_s
                )
                try:
                    return await self._read(node, response)
                finally:
                    response.close()
        except (aiohttp.ClientError, OSError) as error:  # TimeoutError is an OSError
            raise _failure(node, error, sent=trace.connected) from error

    @asynccontextmanager
    async def stream(
        self, node: str, path: str, *, params: Mapping[str, str] | None = None
    ) -> AsyncIterator[AsyncIterator[bytes]]:
        """Open an endless response. A status other than 200 raises `NotSent`."""
        trace = SimpleNamespace(connected=False)
        target = _target(path, params)
        try:
            async with asyncio.timeout(self._connect_timeout_s * 2):
                response = await self._send(node, "GET", target, None, b"", trace)
        except (aiohttp.ClientError, OSError) as error:
            raise NotSent(f"{node}: {_reason(error)}") from error
        try:
            if response.status != 200:
                raise NotSent(f"{node}: the stream was refused with status {response.status}")
            yield _chunks(response)
        finally:
            response.close()

    async def resolve(self, node: str, name: str, kind: str, timeout_s: float = 2.0) -> list[str]:
        """Query DNS by UDP, then TCP if the response was truncated. An unknown name has no
        records; any other error code raises `NoResponse`.
        """
        endpoint = self._endpoints[node]
        question = dns.message.make_query(name, kind, use_edns=0, payload=_UDP_PAYLOAD_BYTES)
        try:
            async with asyncio.timeout(timeout_s):
                response, _ = await dns.asyncquery.udp_with_fallback(
                    question, endpoint.address, port=endpoint.dns_port
                )
        except (dns.exception.DNSException, OSError, EOFError) as error:
            raise NoResponse(f"{node}: DNS: {_reason(error)}") from error
        if response.rcode() not in _ANSWERED:
            raise NoResponse(f"{node}: DNS: {dns.rcode.to_text(response.rcode())}")
        wanted = dns.rdatatype.from_text(kind)
        return sorted(
            record.to_text() for rows in response.answer if rows.rdtype == wanted for record in rows
        )

    async def _send(
        self,
        node: str,
        method: str,
        target: str,
        headers: Mapping[str, str] | None,
        body: bytes,
        trace: SimpleNamespace,
        *,
        connect_s: float = 0.0,
    ) -> aiohttp.ClientResponse:
        """Send a request once, without redirects and retries. `target` is used as it is."""
        endpoint = self._endpoints[node]
        address = f"[{endpoint.address}]" if ":" in endpoint.address else endpoint.address
        if endpoint.token:
            headers = {TOKEN_HEADER: endpoint.token, **(headers or {})}
        return await self._session().request(
            method,
            URL(f"http://{address}:{endpoint.http_port}{target}", encoded=True),
            headers=headers,
            data=body if body or method in {"PUT", "POST"} else None,
            allow_redirects=False,
            middlewares=(SendOnce(),),
            timeout=aiohttp.ClientTimeout(sock_connect=max(connect_s, self._connect_timeout_s)),
            trace_request_ctx=trace,
        )

    async def _read(self, node: str, response: aiohttp.ClientResponse) -> Response:
        """Read the response. A body over the limit is a NoResponse."""
        body = bytearray()
        async for chunk in response.content.iter_chunked(_CHUNK_BYTES):
            body += chunk
            if len(body) > self._response_bytes_max:
                raise NoResponse(f"{node}: the response is over {self._response_bytes_max} bytes")
        headers = {name.lower(): value for name, value in response.headers.items()}
        return Response(response.status, headers, bytes(body))

    def _session(self) -> aiohttp.ClientSession:
        """Return the session.

        It uses a new connection for each request, so that outcomes are clear.
        """
        if self._opened is None:
            trace = aiohttp.TraceConfig()
            trace.on_connection_create_end.append(_connected)
            self._opened = aiohttp.ClientSession(
                connector=aiohttp.TCPConnector(
                    limit=0, force_close=True, socket_factory=_abrupt_socket
                ),
                cookie_jar=aiohttp.DummyCookieJar(),
                headers={"Accept-Encoding": "identity"},
                trace_configs=[trace],
            )
        return self._opened


async def _connected(
    session: aiohttp.ClientSession,
    context: SimpleNamespace,
    what: aiohttp.TraceConnectionCreateEndParams,
) -> None:
    del session, what
    context.trace_request_ctx.connected = True


def _abrupt_socket(info: aiohttp.AddrInfoType) -> socket.socket:
    """Create a socket that leaves no TIME_WAIT state when closed: thousands are opened per minute,
    and each would hold a local port for another minute.
    """
    family, kind, protocol, *_ = info
    sock = socket.socket(family, kind, protocol)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)
    return sock


async def _chunks(response: aiohttp.ClientResponse) -> AsyncIterator[bytes]:
    try:
        async for chunk in response.content.iter_any():
            yield chunk
    except aiohttp.ClientError, OSError:
        return  # an error ends the stream as a regular end does


def _target(path: str, params: Mapping[str, str] | None) -> str:
    """Return the path with the query; a parameter without a value becomes a bare flag."""
    if not params:
        return path
    fields = (urlencode({name: value}) if value else name for name, value in params.items())
    return f"{path}?{'&'.join(fields)}"


def _failure(node: str, error: Exception, *, sent: bool) -> NotSent | NoResponse:
    kind = NoResponse if sent else NotSent
    return kind(f"{node}: {_reason(error)}")


def _reason(error: Exception) -> str:
    return str(error) or type(error).__name__
