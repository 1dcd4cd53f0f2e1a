"""Opens the connections of a client: by TCP, TLS, a Unix socket, a function or a tunnel."""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from typing import Any, Protocol, cast
from urllib.parse import urlsplit

from raftreg.client.retry import socket_path
from raftreg.client.tls import ClientTls
from raftreg.client.transport.connection import Connection
from raftreg.runtime import resolver

#: Returns a connected socket, for a server in this process.
Dial = Callable[[], Awaitable[socket.socket]]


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


class Connector:
    """Opens connections to servers.

    Args:
        limit_s: Time limit for a TCP connection, and again for its TLS handshake, in seconds.
        tls: Certificates for https addresses.
        dial: Opens all connections; None: they go to the address in the URL.
        tunnel: Carries the TCP connections, where it can.
    """

    def __init__(
        self, limit_s: float, tls: ClientTls, dial: Dial | None, tunnel: Tunnel | None
    ) -> None:
        self._limit_s = limit_s
        self._tls = tls
        self._dial = dial
        self._tunnel = tunnel

    async def connect(self, base: str) -> Connection:
        """Connect to the URL of a server.

        Raises:
            OSError: There is no connection.
            ConfigurationError: A file for TLS can't be used.
        """
        loop = asyncio.get_running_loop()
        if self._dial is not None:
            return await _open(loop.create_unix_connection, sock=await self._dial())
        if (path := socket_path(base)) is not None:
            async with asyncio.timeout(self._limit_s):
                return await _open(loop.create_unix_connection, path=path)
        if self._tunnel is None:
            return await self._by_tcp(base)
        async with asyncio.timeout(self._limit_s):
            if (stream := await self._tunnel.open(base, Connection)) is not None:
                return cast(Connection, stream)
        try:
            return await self._by_tcp(base)
        except OSError:
            self._tunnel.failed(base)
            raise

    async def _by_tcp(self, base: str) -> Connection:
        url, loop = urlsplit(base), asyncio.get_running_loop()
        host = url.hostname or ""
        context = self._tls.context() if url.scheme == "https" else None
        name = (self._tls.server_name or host).rstrip(".") if context else None
        sock = await resolver.connect(host, url.port or 0, self._limit_s, keepalive_socket)
        async with asyncio.timeout(self._limit_s):
            return await _open(loop.create_connection, sock=sock, ssl=context, server_hostname=name)


async def _open(create: Callable[..., Awaitable[object]], **options: object) -> Connection:
    """Return a new connection, made by a `create_` method of the event loop."""
    connection = Connection()
    try:
        await create(lambda: connection, **options)
    except asyncio.CancelledError:
        connection.abandon()
        raise
    return connection
