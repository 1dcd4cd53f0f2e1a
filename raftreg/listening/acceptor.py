"""Accepts connections in bulk.

uvloop accepts one connection in each turn of the loop. On a busy server the kernel's queue then
soon holds only connections whose clients have given up.
"""

import asyncio
import socket
from collections.abc import Callable
from typing import Final

import structlog

from raftreg.listening.turns import LATE_S

ACCEPTED_PER_TURN_MAX: Final = 128
#: Pause after an error, such as a lack of descriptors. Clients wait in the kernel's queue.
RETRY_S: Final = 0.1

_log = structlog.get_logger(__name__)


class Acceptor:
    """Owns a listening socket, and gives each of its connections a protocol.

    Args:
        listening: The socket, non-blocking.
        protocol: Returns the protocol of a new connection.
        on_late: Gets a sign of overload when connections have waited long.
        descriptors: Number of files that the process may have open.
    """

    def __init__(
        self,
        listening: socket.socket,
        protocol: Callable[[], asyncio.Protocol],
        on_late: Callable[[str], None],
        descriptors: int,
    ) -> None:
        self._listening = listening
        self._protocol = protocol
        self._on_late = on_late
        # A connection above the limits has its descriptor for a few turns before it is refused.
        self._per_turn_max = max(1, min(ACCEPTED_PER_TURN_MAX, descriptors // 16))
        self._loop = asyncio.get_running_loop()
        self._starting: set[asyncio.Task[None]] = set()
        self._retry: asyncio.TimerHandle | None = None
        self._behind_since_s: float | None = None  # None while the kernel's queue is empty
        self._has_failed = False  # since the queue was empty
        self._loop.add_reader(listening.fileno(), self._accept)

    async def close(self) -> None:
        """Close the socket. Every accepted connection has reached its protocol afterwards."""
        if self._retry is not None:
            self._retry.cancel()
        self._loop.remove_reader(self._listening.fileno())
        self._listening.close()
        if self._starting:
            await asyncio.wait(self._starting)

    def _accept(self) -> None:
        """Accept waiting connections."""
        for _ in range(self._per_turn_max):
            try:
                accepted, _ = self._listening.accept()
            except BlockingIOError:
                self._behind_since_s, self._has_failed = None, False
                return
            except ConnectionError:
                continue
            except OSError as error:
                self._pause(error)
                break
            self._start(accepted)
        else:
            # The queue may be empty now. Then the loop would not call again.
            self._pause(None)
        if self._behind_since_s is None:
            self._behind_since_s = self._loop.time()
        elif self._loop.time() - self._behind_since_s >= LATE_S:
            self._on_late("connections wait to be accepted")

    def _pause(self, error: OSError | None) -> None:
        """Go on in the next turn, or after `RETRY_S` if there was an error."""
        if error is not None and not self._has_failed:
            self._has_failed = True
            _log.warning("connections_not_accepted", reason=error.strerror)
        self._loop.remove_reader(self._listening.fileno())
        self._retry = self._loop.call_later(0 if error is None else RETRY_S, self._resume)

    def _resume(self) -> None:
        self._loop.add_reader(self._listening.fileno(), self._accept)
        self._accept()

    def _start(self, accepted: socket.socket) -> None:
        """Give a connection its protocol, or close it if its client has gone."""
        accepted.setblocking(False)
        if _has_gone(accepted):
            accepted.close()
            return
        task = self._loop.create_task(self._connect(accepted))
        self._starting.add(task)
        task.add_done_callback(self._starting.discard)

    async def _connect(self, accepted: socket.socket) -> None:
        try:
            await self._loop.connect_accepted_socket(self._protocol, accepted)
        except OSError:
            accepted.close()


def _has_gone(accepted: socket.socket) -> bool:
    """Return whether a client has reset its connection, or closed it without sending anything."""
    try:
        return not accepted.recv(1, socket.MSG_PEEK)
    except BlockingIOError:
        return False
    except OSError:
        return True
