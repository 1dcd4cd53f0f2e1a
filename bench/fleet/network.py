"""The network of a simulated host: connections from its own address, and its links."""

from __future__ import annotations

import asyncio
import errno
import socket
from collections.abc import Callable
from random import Random
from typing import cast
from urllib.parse import urlsplit

from bench.fleet.handshakes import NotingContext
from bench.fleet.turns import Turns
from bench.fleet.wire import Wire
from raftreg.client.tls import ClientTls
from raftreg.clock import SystemClock
from raftreg.tls.transport import TlsChannel, TlsTransport
from raftreg_agent.links import CONNECT_S, DialPacer, Links

CLOCK = SystemClock()


class _Pacer(DialPacer):
    """Also lets a dial wait while `is_held` returns True."""

    def __init__(self, rng: Random, is_held: Callable[[], bool]) -> None:
        super().__init__(rng)
        self._is_held = is_held

    def allows(self, now_s: float, *, is_served: bool) -> bool:
        return not self._is_held() and super().allows(now_s, is_served=is_served)


class Network:
    """Opens the connections of a host: in its links, or on their own if a server has none.

    Args:
        address: Address of the host.
        tls: TLS of its connections, with a `NotingContext`.
        rng: Source of jitter.
        turns: Says when the host may connect.

    Attributes:
        links: The links.
    """

    def __init__(self, address: str, tls: ClientTls, rng: Random, turns: Turns) -> None:
        self._turns = turns
        self.links = Links(tls, CLOCK, rng, self._connect)
        self.links.pacer = _Pacer(rng, lambda: self.links.count > 0 and turns.is_busy)
        self._address = address
        self._tls = tls
        self._sockets: list[socket.socket] = []
        self._silenced: list[socket.socket] = []

    async def wait_for_turn(self) -> None:
        """Suspend a host without a connection until it may connect."""
        if not self._open_sockets():
            await self._turns.take(self)

    def end_turn(self) -> None:
        """Let another host connect."""
        self._turns.end(self)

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
        """Connect for the TLS channel that was just created, and make its handshake."""
        handshake = cast(NotingContext, self._tls.context()).last
        sock = socket.socket()
        self._turns.handshakes += 1
        try:
            sock.setblocking(False)
            sock.bind((self._address, 0))
            # On loopback the connection is there at once, unless the server's queue is full.
            if sock.connect_ex((host, port)) != errno.EINPROGRESS or not _is_connected(sock):
                await _until_connected(sock)
            await handshake.complete(sock, self._turns)
        except BaseException:
            sock.close()
            raise
        finally:
            self._turns.handshakes -= 1
        self._sockets = [*self._open_sockets(), sock]
        self.end_turn()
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
