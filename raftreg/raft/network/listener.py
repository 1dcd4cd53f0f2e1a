"""Accepts connections from peers and limits unauthenticated ones."""

import asyncio
import errno
import os
import socket
import ssl
from collections.abc import Callable, Coroutine
from typing import Any, Final

from raftreg.errors import ConfigurationError, RaftregError
from raftreg.raft.network.connection import Connection, Disconnected
from raftreg.raft.network.handshake import HandshakeTimeout
from raftreg.raft.network.peers import Address, TransportLimits
from raftreg.raft.network.security import tls_failure
from raftreg.runtime import resolver

_BACKLOG: Final = 256
_ACCEPT_RETRY_S: Final = 0.2
_ACCEPTED_AT_ONCE_MAX: Final = 32


class BindFailed(ConfigurationError):
    """The listen address can't be used."""

    code = "bind_failed"


class Crowded(RaftregError):
    """There are too many inbound connections."""

    code = "crowded"


class Listener:
    """Owns the listening socket, and each inbound connection until its hello is accepted.

    It accepts sockets itself instead of using `loop.create_server`, so that a connection counts as
    unauthenticated, and is limited, from before its TLS handshake.

    Args:
        limits: See `TransportLimits`.
        make_connection: Creates the listening side of a connection.
        tls_context: Returns the TLS context for a new connection; None without TLS.
        inbound_count: Returns the number of inbound connections, including incomplete ones.
        give_up: Closes a connection and reports the error.
        refused: Reports a connection that was closed at once, by its remote host.
        spawn: Starts a task that the owner of this listener ends.
    """

    def __init__(
        self,
        *,
        limits: TransportLimits,
        make_connection: Callable[[], Connection],
        tls_context: Callable[[], ssl.SSLContext | None],
        inbound_count: Callable[[], int],
        give_up: Callable[[Connection, str, RaftregError], None],
        refused: Callable[[str, RaftregError], None],
        spawn: Callable[[Coroutine[Any, Any, None], str], asyncio.Task[None]],
    ) -> None:
        self._limits = limits
        self._make_connection = make_connection
        self._tls_context = tls_context
        self._inbound_count = inbound_count
        self._give_up = give_up
        self._refused = refused
        self._spawn = spawn
        self._socket: socket.socket | None = None
        self._retry: asyncio.TimerHandle | None = None
        # In order of age: the first one is evicted first.
        self._waiting: dict[asyncio.Task[None], Connection] = {}
        self._untouched: set[socket.socket] = set()

    async def start(self, bind: Address) -> Address:
        """Bind the address and accept connections.

        Returns:
            The bound address, with the real port if port 0 was requested.

        Raises:
            BindFailed: The address can't be used; the message says why.
        """
        self._socket = await _bind(bind)
        self._socket.setblocking(False)
        # Connections inherit this. Unlike uvloop, asyncio does not set it for such a socket.
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._watch()
        return Address(bind.host, self._socket.getsockname()[1])

    def close(self) -> None:
        """Stop accepting connections."""
        if self._retry is not None:
            self._retry.cancel()
        if self._socket is not None:
            asyncio.get_running_loop().remove_reader(self._socket.fileno())
            self._socket.close()
            self._socket = None

    def _watch(self) -> None:
        """Accept connections as soon as the event loop reports them."""
        # If `loop.sock_accept` is cancelled at the wrong moment, it loses an accepted socket.
        if self._socket is not None:
            asyncio.get_running_loop().add_reader(self._socket.fileno(), self._accept, self._socket)

    def _accept(self, listening: socket.socket) -> None:
        """Accept the waiting connections; after an error, pause for `_ACCEPT_RETRY_S`."""
        for _ in range(_ACCEPTED_AT_ONCE_MAX):
            try:
                accepted, remote = listening.accept()
            except BlockingIOError, InterruptedError, ConnectionAbortedError:
                return
            except OSError as error:
                # Usually out of file descriptors; peers wait in the backlog meanwhile.
                self._refused("listener", Disconnected(f"cannot accept: {error}"))
                loop = asyncio.get_running_loop()
                loop.remove_reader(listening.fileno())
                self._retry = loop.call_later(_ACCEPT_RETRY_S, self._watch)
                return
            accepted.setblocking(False)
            self._admit(accepted, str(remote[0]))

    def _admit(self, accepted: socket.socket, host: str) -> None:
        """Start the handshake of an accepted connection. Close it if there are too many."""
        if self._inbound_count() >= self._limits.inbound_max:
            accepted.close()
            self._refused(host, Crowded(f"over {self._limits.inbound_max} inbound connections"))
            return
        if len(self._waiting) >= self._limits.unauthenticated_max:
            self._evict_oldest()
        self._untouched.add(accepted)
        connection = self._make_connection()
        task = self._spawn(self._serve(accepted, host, connection), f"peer-inbound-{host}")
        self._waiting[task] = connection
        task.add_done_callback(lambda done: self._served(done, accepted, connection))

    def _evict_oldest(self) -> None:
        """Close the oldest connection without an accepted hello."""
        # Idle connections must not keep a peer out, which needs only milliseconds.
        for task, connection in self._waiting.items():
            # If the hello has just been accepted, the task is about to end by itself.
            if not connection.established.done():
                del self._waiting[task]
                task.cancel()
                return

    def _served(
        self, task: asyncio.Task[None], accepted: socket.socket, connection: Connection
    ) -> None:
        """Clean up after `_serve` has ended or was cancelled."""
        self._waiting.pop(task, None)
        if task.cancelled():
            self._give_up(connection, "", Crowded("evicted by newer connections, or stopping"))
        if accepted in self._untouched:
            # The task was cancelled before its first step. Later the event loop closes the socket.
            self._untouched.remove(accepted)
            accepted.close()

    async def _serve(self, accepted: socket.socket, host: str, connection: Connection) -> None:
        """Wait until a connection's hello is accepted; give the connection up if that fails."""
        self._untouched.remove(accepted)
        loop = asyncio.get_running_loop()
        try:
            async with asyncio.timeout(self._limits.handshake_s_max):
                await loop.connect_accepted_socket(
                    lambda: connection, accepted, ssl=self._tls_context()
                )
                await connection.established
        except TimeoutError:
            limit_s = self._limits.handshake_s_max
            self._give_up(connection, host, HandshakeTimeout(f"no hello within {limit_s} s"))
        except ssl.SSLError as error:
            self._give_up(connection, host, tls_failure(error))
        except OSError as error:
            self._give_up(connection, host, Disconnected(f"lost in the handshake: {error}"))


async def _bind(bind: Address) -> socket.socket:
    """Open the listening socket. Raises `BindFailed` with the reason."""
    try:
        found = await resolver.look_up(bind.host, bind.port)
        family, _, _, _, address = found[0]
        return socket.create_server(address[:2], family=family, backlog=_BACKLOG)
    except socket.gaierror as error:
        raise BindFailed(f"cannot listen on {bind}: host is unknown: {error}") from error
    except (OSError, OverflowError) as error:
        raise BindFailed(f"cannot listen on {bind}: {_bind_reason(error)}") from error


def _bind_reason(error: Exception) -> str:
    """Return the reason of a failed bind as text for an operator."""
    number = error.errno if isinstance(error, OSError) else None
    if number == errno.EADDRINUSE:
        return "address already in use; does another server run there?"
    if number == errno.EADDRNOTAVAIL:
        return "no interface of this host has this address"
    if number == errno.EACCES:
        return "not permitted; ports below 1024 need a privilege"
    return os.strerror(number) if number else str(error)
