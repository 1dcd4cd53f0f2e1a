"""Connection of a TCP relay, with or without TLS."""

import asyncio
from contextlib import suppress
from typing import Any, Protocol, cast

from raftreg.dataplane.sockets import reset
from raftreg.tls.transport import TlsTransport


class Sink(Protocol):
    """Receiver of what happens on a connection."""

    def send(self, data: bytes) -> None:
        """Take bytes."""
        ...

    def end(self) -> None:
        """Handle the end of the bytes; the connection can still be written to."""
        ...

    def set_flow(self, *, on: bool) -> None:
        """Pause or resume writing to the connection, as its peer reads more slowly."""
        ...

    def lost(self) -> None:
        """Handle the end of the connection."""
        ...


class Stream(asyncio.Protocol):
    """Connection that reads nothing until it has a sink.

    Attributes:
        received_bytes: Length of the received data, after decryption.
        ended: The peer has ended its direction.
    """

    def __init__(self) -> None:
        self.received_bytes = 0
        self.ended = False
        self._early = b""  # received before there was a sink
        self._sink: Sink | None = None
        self._transport: asyncio.Transport | None = None
        self._finished = False  # the own direction has ended
        self._write_paused = False

    @property
    def address(self) -> str:
        """IP address of the peer; "" after the end of the connection."""
        name = self.get_extra_info("peername")
        return str(name[0]) if name else ""

    @property
    def certificate(self) -> dict[str, Any] | None:
        """The peer's verified certificate; None without TLS, or after the end."""
        return self._transport.get_extra_info("peercert") if self._transport else None

    def get_extra_info(self, name: str) -> Any:
        """See `asyncio.BaseTransport`; None after the end of the connection."""
        return self._transport.get_extra_info(name) if self._transport else None

    # -- called by the relay -------------------------------------------------------------------

    def start(self, sink: Sink) -> None:
        """Set the sink, report what has happened so far, and start reading."""
        self._sink = sink
        early, self._early = self._early, b""
        if early:
            sink.send(early)
        if self.ended:
            sink.end()
        if self._write_paused:
            sink.set_flow(on=False)
        if self._transport is None:
            self.connection_lost(None)
        else:
            self._transport.resume_reading()

    def send(self, data: bytes) -> None:
        """Send bytes; ignored after the end of the connection."""
        if self._transport is not None and not self._finished:
            self._transport.write(data)

    def finish(self) -> None:
        """End the own direction; the peer may still send."""
        if self._transport is None or self._finished:
            return
        self._finished = True
        with suppress(OSError):  # closed by its peer, which the event loop has not noticed yet
            self._transport.write_eof()

    def set_reading(self, *, on: bool) -> None:
        """Resume or pause reading."""
        if self._transport is None or self._transport.is_closing():
            return
        if on:
            self._transport.resume_reading()
        else:
            self._transport.pause_reading()

    def close(self) -> None:
        """Close the connection after all bytes were sent."""
        if self._transport is not None:
            self._transport.close()

    def reset(self) -> None:
        """Abort the connection so that the peer can't take this for a normal end."""
        if isinstance(self._transport, TlsTransport):
            self._transport.abort()  # with TLS, a missing `close_notify` shows it
        elif self._transport is not None:
            reset(self._transport)

    def abort(self) -> None:
        """Close the connection at once."""
        if self._transport is not None:
            self._transport.abort()

    # -- called by asyncio ---------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Store the transport, and pause reading."""
        # uvloop's transports are no subclass of asyncio.Transport.
        self._transport = cast(asyncio.Transport, transport)
        self._transport.pause_reading()

    def data_received(self, data: bytes) -> None:
        """Pass bytes to the sink, or store them until there is one."""
        self.received_bytes += len(data)
        if self._sink is not None:
            self._sink.send(data)
            return
        self._early += data
        if self._transport is not None:  # uvloop ignores a pause inside `connection_made`
            self._transport.pause_reading()

    def eof_received(self) -> bool:
        """Report the end of the peer's direction, and keep the connection open for writing."""
        self.ended = True
        if self._sink is not None:
            self._sink.end()
        return True

    def connection_lost(self, exc: Exception | None) -> None:
        """Report the end of the connection."""
        del exc
        self._transport = None
        sink, self._sink = self._sink, None  # it refers to this stream
        if sink is not None:
            sink.lost()

    def pause_writing(self) -> None:
        """Report that the peer reads too slowly."""
        self._write_paused = True
        if self._sink is not None:
            self._sink.set_flow(on=False)

    def resume_writing(self) -> None:
        """Report that the peer has caught up."""
        self._write_paused = False
        if self._sink is not None:
            self._sink.set_flow(on=True)
