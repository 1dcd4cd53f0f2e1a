"""TLS for asyncio protocols: faster than asyncio's own, and with half-closed connections.

asyncio's TLS tries to read once more after each message, and learns from an exception that there is
nothing: about 50 µs per message in total, of which encryption takes 2. This implementation reads
only what has arrived.

asyncio's TLS also ends both directions at once. Some clients end one direction and still wait for
the response (they send a file, then shut down their side). So here each direction ends separately:
`close_notify` ends only the sender's (RFC 8446, section 6.1).
"""

import asyncio
import ssl
from collections.abc import Callable, Iterable
from functools import cached_property
from typing import Any, cast

from raftreg.runtime.tracebacks import without_frames

_READ_BYTES = 16 * 1024  #: the largest record (RFC 8446, section 5.1)


class TlsChannel:
    """TLS without I/O: bytes in, bytes out.

    Args:
        context: Certificate and roots.
        server: This is the server's side of the connection.
        name: Server name that a client sends (SNI); None for none.

    Attributes:
        context: See above.
        established: The handshake is complete.
        ended: The peer has ended its direction (`close_notify`).
    """

    def __init__(self, context: ssl.SSLContext, *, server: bool, name: str | None = None) -> None:
        self._in, self._out = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._in, self._out, server_side=server, server_hostname=name)
        self.context = context
        self.established = False
        self.ended = False

    @property
    def certificate(self) -> dict[str, Any] | None:
        """The peer's certificate, as `SSLObject.getpeercert` returns it; None without one."""
        return self._tls.getpeercert()

    @cached_property
    def root(self) -> bytes:
        """The trusted certificate that verified the peer, in DER; empty for a resumed session."""
        chain = self._tls.get_verified_chain()
        return chain[-1] if chain else b""

    @property
    def pending(self) -> int:
        """Number of bytes that `outgoing` would return."""
        return self._out.pending

    def outgoing(self) -> bytes:
        """Return the encrypted bytes to send now."""
        return self._out.read()

    def receive(self, data: bytes) -> bytes:
        """Decrypt received bytes, or continue the handshake with them.

        Sets `established` and `ended`. Send the result of `outgoing` afterwards: the handshake
        writes responses.

        Returns:
            Decrypted bytes; empty during the handshake, while a record is incomplete, and after the
            peer's end.

        Raises:
            ssl.SSLError: They are not valid TLS, or the peer is not trusted.
        """
        self._in.write(data)
        if not self.established:
            try:
                self._tls.do_handshake()
            except ssl.SSLWantReadError:
                return b""
            self.established = True
        parts = []
        try:
            # A read without input would cost as much as the decryption of a record.
            while self._in.pending and not self.ended:
                part = self._tls.read(_READ_BYTES)
                parts.append(part)
                self.ended = not part
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLZeroReturnError:
            self.ended = True
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def send(self, data: bytes | bytearray | memoryview) -> None:
        """Encrypt bytes; `outgoing` then returns them.

        Raises:
            ssl.SSLError: The connection has failed or ended.
        """
        sent = self._tls.write(data)
        while sent < len(data):
            sent += self._tls.write(memoryview(data)[sent:])

    def end(self) -> None:
        """End the own direction (`close_notify`)."""
        try:
            self._tls.unwrap()
        except ssl.SSLError:
            return  # the peer has not ended its direction yet, which it may do much later


class TlsTransport(asyncio.Transport, asyncio.Protocol):
    """Protocol of a TCP connection, and transport of the protocol above it.

    Args:
        channel: TLS of the connection.
        factory: Creates the protocol above after the handshake.
        explain: Explains a TLS error, for the protocol above.

    Attributes:
        ready: Done after the handshake; fails with an `OSError` if the handshake does.
    """

    __slots__ = (
        "_above",
        "_channel",
        "_closing",
        "_eof",
        "_error",
        "_explain",
        "_factory",
        "_raw",
        "ready",
    )

    def __init__(
        self,
        channel: TlsChannel,
        factory: Callable[[], asyncio.Protocol],
        explain: Callable[[Exception], str] = str,
    ) -> None:
        super().__init__()
        self._explain = explain
        self._error: OSError | None = None
        self._channel = channel
        self._factory = factory
        self._above: asyncio.Protocol | None = None
        self._eof = False  # the protocol above was told of the peer's end
        self._closing = False
        self.ready: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    # -- protocol of the TCP connection --------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Start the handshake if this is the client."""
        # uvloop's transports are no subclass of asyncio.Transport.
        self._raw = cast(asyncio.Transport, transport)
        self.data_received(b"")

    def data_received(self, data: bytes) -> None:
        """Continue the handshake, or pass decrypted bytes to the protocol above."""
        channel, above = self._channel, self._above
        try:
            content = channel.receive(data)
        except ssl.SSLError as error:
            self._fail(error)
            return
        if channel.pending:
            self._raw.write(channel.outgoing())
        if above is None:
            if not channel.established:
                return
            above = self._above = self._factory()
            self.ready.set_result(None)
            above.connection_made(self)
        if content:
            above.data_received(content)
        if channel.ended and not self._eof:
            self._eof = True
            above = self._above or above  # `data_received` may have replaced it, for a tunnel
            if not above.eof_received():
                self.close()

    def eof_received(self) -> bool:
        """Abort a connection that ends without `close_notify`: it was cut off."""
        if not self._channel.ended:
            self._raw.abort()
        return self._eof and not self._closing

    def connection_lost(self, exc: Exception | None) -> None:
        """Tell the protocol above, or fail the handshake."""
        self._closing = True
        if self._above is not None:
            self._above.connection_lost(exc or self._error)
        else:
            self._fail_handshake(exc or ConnectionResetError("closed during the TLS handshake"))
        # Both may refer to this transport. asyncio's transports drop their protocol too.
        self._above, self._factory = asyncio.Protocol(), asyncio.Protocol

    def pause_writing(self) -> None:
        """Pause the protocol above: the peer reads too slowly."""
        if self._above is not None:
            self._above.pause_writing()

    def resume_writing(self) -> None:
        """Resume the protocol above."""
        if self._above is not None:
            self._above.resume_writing()

    # -- transport of the protocol above -------------------------------------------------------

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """See `asyncio.WriteTransport`."""
        if self._closing:
            return
        try:
            self._channel.send(data)
        except ssl.SSLError as error:
            self._fail(error)
        else:
            self._raw.write(self._channel.outgoing())

    def writelines(self, list_of_data: Iterable[bytes | bytearray | memoryview]) -> None:
        """See `asyncio.WriteTransport`."""
        self.write(b"".join(list_of_data))

    def write_eof(self) -> None:
        """See `asyncio.WriteTransport`."""
        if not self._closing:
            self._channel.end()
            self._raw.write(self._channel.outgoing())
            self._raw.write_eof()

    def can_write_eof(self) -> bool:
        """Return True, unlike asyncio's TLS."""
        return True

    def close(self) -> None:
        """See `asyncio.BaseTransport`."""
        if self._closing:
            return
        self._closing = True
        self._channel.end()
        if self._channel.pending and not self._raw.is_closing():
            self._raw.write(self._channel.outgoing())
        self._raw.close()

    def abort(self) -> None:
        """See `asyncio.WriteTransport`."""
        self._closing = True
        self._raw.abort()

    def is_closing(self) -> bool:
        """See `asyncio.BaseTransport`."""
        return self._closing

    def pause_reading(self) -> None:
        """See `asyncio.ReadTransport`."""
        self._raw.pause_reading()

    def resume_reading(self) -> None:
        """See `asyncio.ReadTransport`."""
        self._raw.resume_reading()

    def is_reading(self) -> bool:
        """See `asyncio.ReadTransport`."""
        return self._raw.is_reading()

    def get_write_buffer_size(self) -> int:
        """See `asyncio.WriteTransport`."""
        return self._raw.get_write_buffer_size()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """See `asyncio.BaseTransport`; `peercert` and `root` are those of `TlsChannel`."""
        if name == "peercert":
            return self._channel.certificate
        if name == "root":
            return self._channel.root
        if name == "sslcontext":
            return self._channel.context
        return self._raw.get_extra_info(name, default)

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        """See `asyncio.BaseTransport`."""
        self._above = cast(asyncio.Protocol, protocol)

    def get_protocol(self) -> asyncio.BaseProtocol:
        """See `asyncio.BaseTransport`."""
        assert self._above is not None
        return self._above

    # -- private -------------------------------------------------------------------------------

    def _fail(self, error: ssl.SSLError) -> None:
        """Close the connection after a TLS error, and send the alert that explains it."""
        without_frames(error)
        if not self._raw.is_closing():
            self._raw.write(self._channel.outgoing())
        if self.ready.done():  # with TLS 1.3 a server refuses a client after the client's handshake
            self._error = OSError(self._explain(error))
            self._error.__cause__ = error
        self._fail_handshake(error)
        self._closing = True
        self._raw.close()

    def _fail_handshake(self, error: Exception) -> None:
        if not self.ready.done():
            self.ready.set_exception(error)
            self.ready.exception()  # marks it as retrieved, as nobody may wait for it any more
