"""Listener whose TLS certificates can change at any time.

`loop.create_server` uses one `SSLContext` for as long as it listens. Here each connection is
accepted first, and then gets the newest context. Certificates and roots can change while older
connections continue.
"""

import asyncio
import contextlib
import socket
import ssl
from functools import partial
from typing import Final

from raftreg.dataplane.certificates import ServiceCertificates
from raftreg.dataplane.connections import SocketHandler, lacks_room
from raftreg.dataplane.log import get_logger
from raftreg.dataplane.sockets import BACKLOG
from raftreg.errors import RaftregError

ACCEPTED_AT_ONCE: Final = 64
#: Limit on handshakes under way. Above it, the oldest one is cancelled.
HANDSHAKES_MAX: Final = 1024
#: On a port that accepts connections without TLS too, a client that sends nothing for this time is
#: treated as one without TLS: it waits for the service to speak first.
SILENCE_S: Final = 3.0
#: Pause after the process or the system has run out of resources for connections.
FULL_PAUSE_S: Final = 0.5
_TLS_HANDSHAKE: Final = b"\x16"  #: first byte of a TLS connection (RFC 8446, section 5.1)

_log = get_logger(__name__)


class Listener:
    """Accepts the connections of one listening socket.

    Args:
        handle: Creates the connection of an accepted socket, and then owns the socket.
        tasks: Runs the handshakes; must outlive the listener.
        identity: Certificates for mutual TLS; None for a port without TLS.

    Attributes:
        plain: Connections without TLS are accepted too.
        address, port: Address of the socket.
        refused: Number of connections that failed: no TLS, no certificate of this mesh, too slow.
    """

    def __init__(
        self,
        handle: SocketHandler,
        tasks: asyncio.TaskGroup,
        identity: ServiceCertificates | None = None,
    ) -> None:
        self.plain = False
        self.address = ""
        self.port = 0
        self.refused = 0
        self._handle = handle
        self._tasks = tasks
        self._identity = identity
        self._socket: socket.socket | None = None
        self._loop = asyncio.get_running_loop()
        self._handshakes: dict[asyncio.Task[None], None] = {}  # in order of their start

    def open(self, listening: socket.socket) -> None:
        """Start to accept connections; `close` closes the socket.

        Args:
            listening: A socket of `sockets.bound`.
        """
        self._socket = listening
        self.address, self.port = listening.getsockname()[:2]
        self._resume()

    def close(self) -> None:
        """Stop listening. Connections that already wait in the backlog are still accepted."""
        listening = self._socket
        if listening is None:
            return
        self._loop.remove_reader(listening)
        for _ in range(BACKLOG):
            if not self._accept(listening):
                break
        self._socket = None
        listening.close()

    def _resume(self) -> None:
        if self._socket is not None:
            self._loop.add_reader(self._socket, self._accept_some, self._socket)

    def _accept_some(self, listening: socket.socket) -> None:
        for _ in range(ACCEPTED_AT_ONCE):
            if not self._accept(listening):
                return

    def _accept(self, listening: socket.socket) -> bool:
        """Accept one connection; False if there is none, or no resources for it."""
        try:
            accepted, _ = listening.accept()
        except BlockingIOError, InterruptedError:
            return False
        except OSError as error:
            if not lacks_room(error):
                return True  # this client has already disconnected
            _log.error("no_room_for_connections", port=self.port, reason=error.strerror)
            self._loop.remove_reader(listening)
            self._loop.call_later(FULL_PAUSE_S, self._resume)
            return False
        accepted.setblocking(False)
        if len(self._handshakes) >= HANDSHAKES_MAX:
            oldest = next(iter(self._handshakes))
            del self._handshakes[oldest]  # more connections may arrive before it has ended
            oldest.cancel()
        task = self._tasks.create_task(self._connect(accepted))
        self._handshakes[task] = None
        task.add_done_callback(partial(self._connected, accepted))
        return True

    def _connected(self, accepted: socket.socket, task: asyncio.Task[None]) -> None:
        self._handshakes.pop(task, None)
        if task.cancelled():  # perhaps before it had begun, and could close the socket itself
            accepted.close()

    async def _connect(self, accepted: socket.socket) -> None:
        """Choose the TLS context of an accepted socket, and pass both to the handler.

        A failure is counted in `refused` and logged at debug level. It is not raised, as that would
        cancel all tasks of the group.
        """
        try:
            context = await self._context(accepted)
            await self._handle(accepted, context)
        except (OSError, RaftregError) as error:
            self.refused += 1
            why = str(error) if self._identity is None else self._identity.explain(error)
            _log.debug("connection_refused", port=self.port, reason=why)

    async def _context(self, accepted: socket.socket) -> ssl.SSLContext | None:
        """Return the TLS context for a connection, None without TLS; close the socket on errors."""
        try:
            identity = self._identity
            if identity is None or (self.plain and not await self._speaks_tls(accepted)):
                return None
            return identity.incoming()
        except BaseException:
            accepted.close()
            raise

    async def _speaks_tls(self, accepted: socket.socket) -> bool:
        """Look at the first byte without consuming it."""
        readable = asyncio.Event()
        self._loop.add_reader(accepted, readable.set)
        try:
            async with asyncio.timeout(SILENCE_S):
                await readable.wait()
        except TimeoutError:
            return False
        finally:
            self._loop.remove_reader(accepted)
        with contextlib.suppress(BlockingIOError):
            return accepted.recv(1, socket.MSG_PEEK) == _TLS_HANDSHAKE
        return False
