"""Two connections joined into one: used after a protocol switch (status 101) or CONNECT."""

import asyncio
from collections.abc import Callable
from contextlib import suppress

from raftreg.dataplane.http.deadline_timer import DeadlineTimer
from raftreg.dataplane.sockets import reset


class Tunnel:
    """Forwards bytes between a client and an instance until both connections are closed.

    Each side may end its own direction; the other direction continues.

    Args:
        client: Connection to the client.
        instance: Connection to the instance.
        idle_s: Both connections are reset after this time without data; may be infinite.
        now: Returns monotonic seconds.
        on_closed: Called once both connections are closed.

    Attributes:
        ends: The two connections.
        sent_bytes: Bytes that were forwarded to the instance and to the client.
    """

    __slots__ = (
        "_closed",
        "_eofs",
        "_idle_s",
        "_now",
        "_on_closed",
        "_timer",
        "ends",
        "sent_bytes",
    )

    def __init__(
        self,
        client: asyncio.Transport,
        instance: asyncio.Transport,
        idle_s: float,
        now: Callable[[], float],
        on_closed: Callable[[], None],
    ) -> None:
        self._idle_s = idle_s
        self._now = now
        self._on_closed = on_closed
        self._eofs = 0
        self._closed = 0
        self.sent_bytes = [0, 0]
        self.ends = (client, instance)
        self._timer = DeadlineTimer(asyncio.get_running_loop(), now, self.abort)
        self._timer.set(now() + idle_s)
        for at, (own, other) in enumerate(((client, instance), (instance, client))):
            own.set_protocol(_TunnelEnd(self, at, own, other))
            own.resume_reading()

    def abort(self) -> None:
        """Reset both connections."""
        for each in self.ends:
            reset(each)

    def forwarded(self, at: int, size_bytes: int) -> None:
        """Count forwarded bytes and restart the idle time.

        Args:
            at: Index in `sent_bytes`.
            size_bytes: Number of bytes.
        """
        self.sent_bytes[at] += size_bytes
        self._timer.set(self._now() + self._idle_s)

    def end_received(self, own: asyncio.Transport, other: asyncio.Transport) -> bool:
        """Forward the end of one direction.

        Returns:
            False when `own` is to be closed: both directions have ended, or one of the connections
            can't close a single direction (TLS).
        """
        self._eofs += 1
        if self._eofs == 2 or not (own.can_write_eof() and other.can_write_eof()):
            other.close()
            return False
        with suppress(OSError):  # closed by its peer, which the event loop has not noticed yet
            other.write_eof()
        return True

    def closed(self, other: asyncio.Transport, *, reset_other: bool) -> None:
        """Handle the end of one connection: close or reset the other one."""
        self._closed += 1
        if self._closed == 1 and reset_other:
            reset(other)
        elif self._closed == 1:
            other.close()
        else:
            self._timer.stop()
            self._on_closed()
            self._on_closed = lambda: None  # the former one may refer to this tunnel


class _TunnelEnd(asyncio.Protocol):
    """Protocol of one connection of a tunnel: writes what it reads to the other one."""

    __slots__ = ("_at", "_eof", "_other", "_own", "_tunnel")

    def __init__(
        self, tunnel: Tunnel, at: int, own: asyncio.Transport, other: asyncio.Transport
    ) -> None:
        self._tunnel = tunnel
        self._at = at
        self._eof = False
        self._own = own
        self._other = other

    def data_received(self, data: bytes) -> None:
        """Forward bytes."""
        if not self._other.is_closing():
            self._other.write(data)
            self._tunnel.forwarded(self._at, len(data))

    def eof_received(self) -> bool:
        """Forward the end of this direction."""
        self._eof = True
        return self._tunnel.end_received(self._own, self._other)

    def connection_lost(self, exc: Exception | None) -> None:
        """Close the other connection; reset it if this one ended without EOF."""
        del exc  # not reliable: with TLS it is None even when the peer's connection was cut
        self._tunnel.closed(self._other, reset_other=not self._eof)

    def pause_writing(self) -> None:
        """Pause the other connection, as this peer reads too slowly."""
        self._other.pause_reading()

    def resume_writing(self) -> None:
        """Resume the other connection."""
        if not self._other.is_closing():
            self._other.resume_reading()
