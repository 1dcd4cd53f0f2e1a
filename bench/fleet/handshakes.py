"""TLS handshakes of simulated agents, in threads.

A handshake costs a client 5 ms. Real agents each have a processor for that. On the event loop of
the simulator, a thousand handshakes would keep all other agents from renewing their leases.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

from bench.fleet.turns import Turns
from raftreg.clock import SystemClock

#: A handshake that has begun does not wait behind those that have not.
_BEGINNING: Final = ThreadPoolExecutor(1)
_CONTINUING: Final = ThreadPoolExecutor(1)
_READ_BYTES: Final = 16 * 1024


class Handshake:
    """The handshake of a `TlsChannel`. The channel then finds it complete."""

    def __init__(
        self, tls: ssl.SSLObject, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO
    ) -> None:
        self._tls, self._incoming, self._outgoing = tls, incoming, outgoing

    async def complete(self, sock: socket.socket, turns: Turns) -> None:
        """Exchange all messages but the last one, which the channel sends.

        Raises:
            OSError: The connection or the handshake has failed.
        """
        loop = asyncio.get_running_loop()
        await self._step_in(_BEGINNING, turns)
        while True:
            await loop.sock_sendall(sock, self._outgoing.read())
            if not self._incoming.write(await loop.sock_recv(sock, _READ_BYTES)):
                raise ConnectionResetError("closed during the TLS handshake")
            if await self._step_in(_CONTINUING, turns):
                return

    async def _step_in(self, thread: ThreadPoolExecutor, turns: Turns) -> bool:
        began_s = SystemClock.monotonic()
        try:
            return await asyncio.get_running_loop().run_in_executor(thread, self._step)
        finally:
            turns.waited(began_s)

    def _step(self) -> bool:
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            return False
        return True


class NotingContext:
    """Stands for a TLS context, and notes the handshake of the channel that was created last.

    Args:
        context: The real context.
    """

    last: Handshake

    def __init__(self, context: ssl.SSLContext) -> None:
        self._context = context

    def wrap_bio(
        self, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO, **options: Any
    ) -> ssl.SSLObject:
        """See `ssl.SSLContext.wrap_bio`."""
        tls = self._context.wrap_bio(incoming, outgoing, **options)
        self.last = Handshake(tls, incoming, outgoing)
        return tls
