"""The network of a simulated host: connections from its own address, and its links."""

import asyncio
import errno
import socket
from random import Random
from urllib.parse import urlsplit

from bench.fleet.wire import Wire
from raftreg.client.tls import ClientTls
from raftreg.remote.links import CONNECT_S, Links
from raftreg.runtime.clock import SystemClock
from raftreg.tls.transport import TlsChannel, TlsTransport

CLOCK = SystemClock()


class Network:
    """Opens the connections of a host: in its links, or on their own if a server has none.

    Args:
        address: Address of the host.
        tls: TLS of its connections.
        rng: Source of jitter.

    Attributes:
        links: The links.
    """

    def __init__(self, address: str, tls: ClientTls, rng: Random) -> None:
        self.links = Links(tls, CLOCK, rng, self._connect)
        self._address = address
        self._tls = tls
        self._sockets: list[socket.socket] = []
        self._silenced: list[socket.socket] = []

    async def open(self, url: str) -> Wire:
        """Open a connection to a server.

        Raises:
            OSError: The server can't be reached.
        """
        wire = Wire()
        if await self.links.open(url, lambda: wire) is None:
            try:
                await self._open_own(url, wire)
            except OSError:
                self.links.failed(url)
                raise
        return wire

    async def _open_own(self, url: str, wire: Wire) -> None:
        parts = urlsplit(url)
        assert parts.hostname is not None
        assert parts.port is not None
        secured = TlsTransport(TlsChannel(self._tls.context(), server=False), lambda: wire)
        sock = await self._connect(parts.hostname, parts.port)
        await asyncio.get_running_loop().create_connection(lambda: secured, sock=sock)
        await secured.ready

    async def _connect(self, host: str, port: int) -> socket.socket:
        """Connect from the address of this host."""
        sock = socket.socket()
        try:
            sock.setblocking(False)
            sock.bind((self._address, 0))
            # On loopback the connection is there at once, unless the server's queue is full.
            if sock.connect_ex((host, port)) != errno.EINPROGRESS or not _is_connected(sock):
                await _until_connected(sock)
        except BaseException:
            sock.close()
            raise
        self._sockets = [*self._open_sockets(), sock]
        return sock

    def _open_sockets(self) -> list[socket.socket]:
        return [sock for sock in self._sockets if sock.fileno() >= 0]

    def silence(self) -> None:
        """Let the servers see no end of the present connections until `release`.

        So it is if a host loses its power or its network.
        """
        self._silenced += [sock.dup() for sock in self._open_sockets()]

    def release(self) -> None:
        """End the connections that `silence` has kept."""
        while self._silenced:
            self._silenced.pop().close()


def _is_connected(sock: socket.socket) -> bool:
    try:
        sock.getpeername()
    except OSError:
        return False
    return True


async def _until_connected(sock: socket.socket) -> None:
    """Wait for the end of a connect.

    Raises:
        OSError: It has failed, or takes longer than an agent waits.
    """
    loop, writable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_writer(sock, writable.set)
    try:
        async with asyncio.timeout(CONNECT_S):
            await writable.wait()
    finally:
        loop.remove_writer(sock)
    if not _is_connected(sock):
        raise ConnectionRefusedError(errno.ECONNREFUSED, "connection refused")
