"""TCP or TLS connection between two servers: handshake, decoding and sending of frames.

`Connection` is the `asyncio.Protocol` below `PeerTransport` (`transport.py`). It handles bytes,
limits and the handshake, and passes payloads to its owner; the owner decides which connections to
keep. It is a protocol instead of a pair of streams, because a frame is then handled in the call
that delivers its last byte.
"""

import asyncio
import contextlib
import ssl
from collections.abc import Callable
from typing import Any, Final, Protocol, cast

from raftreg.config.addresses import join_host_port
from raftreg.errors import RaftregError
from raftreg.raft.network.credentials import Credentials
from raftreg.raft.network.handshake import Channel, Handshake, Side
from raftreg.raft.network.security import tls_failure
from raftreg.raft.network.wire import LENGTH, FrameDecoder, Kind, OversizeFrame, WireError
from raftreg.runtime.tracebacks import without_frames

#: First bytes of requests from HTTP clients that use this port by mistake.
_HTTP_METHODS: Final = (b"GET ", b"PUT ", b"POST ", b"HEAD ", b"DELETE ", b"OPTIONS ")
_HTTP_TEXT: Final = (
    b"this is the Raft port of a raftreg server, not its HTTP port (8500 by default)"
)
_HTTP_ANSWER: Final = (
    b"HTTP/1.1 503 Service Unavailable\r\nContent-Type: text/plain; charset=utf-8\r\n"
    b"X-Raftreg-Error: unreachable\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%s"
    % (len(_HTTP_TEXT), _HTTP_TEXT)
)
_CLOSE_S_MAX: Final = 1.0
"""Time limit for sending buffered data while a connection closes, in seconds."""


class Disconnected(RaftregError):
    """The peer closed the connection, or the network failed."""

    code = "disconnected"


class HttpRequest(OversizeFrame):
    """An HTTP client connected to the Raft port; it was sent an HTTP error.

    Read as the length of a frame, the first bytes of its request are above every limit.
    """

    code = "http_request"


class ConnectionOwner(Protocol):
    """Callbacks of a connection. They run on the event loop and must not block."""

    def authenticated(self, connection: Connection) -> None:
        """The handshake has succeeded: `peer_id` is proved and frames may be written."""
        ...

    def received(self, connection: Connection, kind: int, body: memoryview) -> None:
        """A payload has arrived. A RaftregError raised here closes the connection."""
        ...

    def receiving(self, connection: Connection) -> None:
        """A part of a payload has arrived."""
        ...

    def lost(self, connection: Connection) -> None:
        """The connection is closed; `error` holds the reason. No further call follows."""
        ...


class Connection(asyncio.Protocol):
    """Connection to one peer; see the module.

    Args:
        side: End of the connection that this is.
        handshake: New handshake of the same side.
        owner: Receives the callbacks.
        limit_bytes: Largest payload until the owner calls `set_limit`.
        clock: Monotonic seconds.

    Attributes:
        remote: "host:port" of the peer.
        heard_at_s: Clock value when data last arrived, or when the send buffer was seen to shrink.
        error: Reason for closing; None while the connection is open.
        established: Resolves with None when the owner calls `establish`, or with the error.
        closed: Resolves when the socket is closed.
        credentials: Those of this server when the connection began; set by the owner.
        first_hello, hello: First and last hello of the peer; set by the owner.
        sent_hello: Hello that this server sent first, encoded; set by the owner.
    """

    def __init__(
        self,
        *,
        side: Side,
        handshake: Handshake,
        owner: ConnectionOwner,
        limit_bytes: int,
        clock: Callable[[], float],
    ) -> None:
        loop = asyncio.get_running_loop()
        self.side = side
        self.remote = "?"
        self.heard_at_s = clock()
        self.error: RaftregError | None = None
        self.established: asyncio.Future[RaftregError | None] = loop.create_future()
        self.closed: asyncio.Future[None] = loop.create_future()
        self.credentials = Credentials()
        self.first_hello: dict[str, Any] | None = None
        self.hello: dict[str, Any] | None = None
        self.sent_hello = b""
        self._loop = loop
        self._owner = owner
        self._handshake = handshake
        self._channel: Channel | None = None
        self._decoder = FrameDecoder(limit_bytes)
        self._clock = clock
        self._transport: asyncio.Transport | None = None
        self._abort_timer: asyncio.TimerHandle | None = None
        self._written_bytes = 0
        self._drained_bytes = 0
        self._had_backlog = False

    @property
    def peer_id(self) -> str:
        """Id of the peer; proved once the connection is authenticated."""
        return self._handshake.peer_id

    @property
    def is_authenticated(self) -> bool:
        """True once the handshake has succeeded."""
        return self._channel is not None

    @property
    def was_made(self) -> bool:
        """True once there was a socket: `closed` will then resolve."""
        return self._transport is not None

    @property
    def certificate(self) -> dict[str, Any] | None:
        """The peer's certificate as returned by `getpeercert`; None without TLS."""
        if self._transport is None:
            return None
        certificate: dict[str, Any] | None = self._transport.get_extra_info("peercert")
        return certificate

    @property
    def buffered_bytes(self) -> int:
        """Number of written bytes that the kernel has not taken yet."""
        return 0 if self._transport is None else self._transport.get_write_buffer_size()

    # --- asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Start the handshake."""
        # uvloop's class has these methods without inheriting them.
        self._transport = cast("asyncio.Transport", transport)
        if self.error is not None:
            self.abort(self.error)
            return
        self.remote = _address_text(transport.get_extra_info("peername"))
        self.heard_at_s = self._clock()
        self._send_handshake()

    def data_received(self, data: bytes) -> None:
        """Decode frames; an invalid one closes the connection."""
        self.heard_at_s = self._clock()
        if self._transport is not None and self._is_http(data):
            self._transport.write(_HTTP_ANSWER)
            self.close(HttpRequest("an HTTP client was given the Raft port"))
            return
        try:
            for frame in self._decoder.feed(data):
                if self.error is not None:
                    return
                self._take(frame)
        except RaftregError as error:
            self.close(without_frames(error))
        if self._decoder.buffered_bytes and self.error is None:
            self._owner.receiving(self)

    def connection_lost(self, exc: Exception | None) -> None:
        """Set the reason, resolve the futures and notify the owner, once."""
        if self.closed.done():
            return
        if self._abort_timer is not None:
            self._abort_timer.cancel()
        if self.error is None:
            self.error = _error_of_loss(exc)
        self._settle(self.error)
        self.closed.set_result(None)
        self._owner.lost(self)

    # --- called by the owner

    def set_limit(self, limit_bytes: int) -> None:
        """Set the largest payload, in bytes, from the next frame on."""
        self._decoder.limit_bytes = limit_bytes

    def establish(self) -> None:
        """Resolve `established`: the owner has accepted the peer."""
        self._settle(None)

    def write(self, kind: Kind, body: bytes = b"") -> None:
        """Send a frame, or queue it while the socket takes no more.

        The queue has no limit: the owner checks `buffered_bytes` first. Does nothing before the
        handshake has succeeded and after the connection was closed.
        """
        if self._channel is not None and self.error is None:
            self._send(self._channel.seal(kind, body))

    def note_progress(self) -> None:
        """Treat a shrinking send buffer as a sign of life of a slow peer.

        The owner calls this at intervals. Data that the kernel took at once proves nothing, so only
        a buffer that was not empty at the last call and has shrunk since counts.
        """
        backlog_bytes = self.buffered_bytes
        drained_bytes = self._written_bytes - backlog_bytes
        if self._had_backlog and drained_bytes > self._drained_bytes:
            self.heard_at_s = self._clock()
        self._had_backlog = backlog_bytes > 0
        self._drained_bytes = drained_bytes

    def close(self, error: RaftregError) -> None:
        """Send queued frames for at most a second, then close. Only the first error is kept."""
        if self.error is None:
            self.retire(error)
            if self._transport is not None:
                self._transport.close()

    def retire(self, error: RaftregError) -> None:
        """Send queued frames and no further ones; give the peer a second to close its end."""
        if self.error is not None:
            return
        self.error = error
        self._settle(error)
        if self._transport is not None and not self.closed.done():
            self._abort_timer = self._loop.call_later(_CLOSE_S_MAX, self.abort, error)

    def abort(self, error: RaftregError) -> None:
        """Close at once and drop queued frames."""
        if self.error is None:
            self.error = error
            self._settle(error)
        if self._transport is not None:
            self._transport.abort()
            # If a dial or accept is cancelled just after `connection_made`, uvloop closes the
            # socket and never reports the loss.
            self._loop.call_soon(self.connection_lost, None)

    # --- internal

    def _is_http(self, data: bytes) -> bool:
        """Return True if the first bytes on an accepted connection are those of an HTTP request."""
        begins = self.side is Side.LISTENER and not (self.peer_id or self._decoder.buffered_bytes)
        return begins and data.startswith(_HTTP_METHODS)

    def _take(self, frame: bytes) -> None:
        """Process a frame: a step of the handshake, or a payload for the owner.

        Raises:
            RaftregError: The frame is invalid, or the owner refuses its payload.
        """
        if self._channel is None:
            self._advance_handshake(frame)
            return
        payload = self._channel.open(frame)
        if not payload:
            raise WireError("empty payload")
        self._owner.received(self, payload[0], payload[1:])

    def _advance_handshake(self, frame: bytes) -> None:
        """Pass a frame to the handshake. When it succeeds, notify the owner."""
        try:
            self._handshake.receive(frame)
        finally:
            # Also after a mismatch: from the greeting the peer can log the reason.
            self._send_handshake()
        if self._handshake.channel is not None:
            self._channel = self._handshake.channel
            self._owner.authenticated(self)

    def _send_handshake(self) -> None:
        for payload in self._handshake.outgoing:
            self._send(LENGTH.pack(len(payload)) + payload)
        self._handshake.outgoing.clear()

    def _send(self, frame: bytes) -> None:
        """Pass a frame to the socket, unless the connection is closing."""
        if self._transport is not None and self.error is None and not self._transport.is_closing():
            self._written_bytes += len(frame)
            self._transport.write(frame)

    def _settle(self, error: RaftregError | None) -> None:
        """Resolve `established`, unless it is resolved."""
        # A future of a loop that is being closed may be cancelled already.
        with contextlib.suppress(asyncio.InvalidStateError):
            self.established.set_result(error)


def _error_of_loss(exc: Exception | None) -> RaftregError:
    """Return the error for a lost connection; `exc` is None if the peer closed it."""
    if isinstance(exc, ssl.SSLError):
        return tls_failure(exc)
    return Disconnected(f"connection lost: {exc or 'closed by the other side'}")


def _address_text(address: Any) -> str:
    """Return "host:port" of a socket address; "?" if it is unknown."""
    if isinstance(address, tuple) and len(address) >= 2:
        return join_host_port(address[0], address[1])
    return "?"
