"""Connections to an instance: `UpstreamConnection`, and the `Pool` that reuses them."""

import asyncio
import select
from typing import Final, Protocol, cast

from raftreg.caches import Memo
from raftreg.dataplane.connections import cause_of
from raftreg.dataplane.http.body import UNTIL_CLOSE, BodyDecoder, decoder
from raftreg.dataplane.http.errors import HeadTooLarge, ProtocolError
from raftreg.dataplane.http.limits import Limits
from raftreg.dataplane.http.response_head import ResponseHead
from raftreg.dataplane.http.unread import had_ended, unread_bytes
from raftreg.dataplane.log import get_logger
from raftreg.mesh.types import SWITCHED, Cause
from raftreg.tls.transport import TlsTransport

_BEGINNING: Final = b"HTTP/1."
#: A connection is not reused in the last second before the instance closes it (`Keep-Alive`).
_MARGIN_S: Final = 1.0
#: Number of different reasons that are logged per instance; they may contain what it sent.
_LOGGED_REASONS_MAX: Final = 16

_log = get_logger(__name__)


class BodyReceiver(Protocol):
    """Receives the rest of a response body."""

    def body_received(self, content: bytes, trailers: bytes | None) -> None:
        """Take more of the body.

        Args:
            content: The bytes.
            trailers: Encoded trailers when the body is complete; None while more follows.
        """
        ...

    def connection_failed(self, why: str, *, response_began: bool) -> None:
        """Handle the loss of the connection, or an invalid response. Nothing more follows.

        Args:
            why: Short reason, for logs.
            response_began: A part of the response had arrived.
        """
        ...

    def set_sending(self, *, on: bool) -> None:
        """Pause or resume the request body, as the instance reads more slowly."""
        ...


class ResponseHandler(Protocol):
    """Receives the head of a response.

    Attributes:
        method: Method of the request: a response to HEAD has no body.
    """

    method: str

    def interim_received(self, head: ResponseHead) -> None:
        """Take an interim response (1xx); the final one follows."""
        ...

    def response_received(
        self, head: ResponseHead, content: bytes, trailers: bytes | None
    ) -> BodyReceiver | None:
        """Take the head of the final response.

        Args:
            head: The head. After status 101 the connection is a tunnel.
            content: The part of the body that has arrived; after status 101, the first bytes of
                the new protocol.
            trailers: Encoded trailers when the body is complete; None while more follows.

        Returns:
            Receiver of the rest; None if there is no rest or it is not wanted.
        """
        ...

    def connection_failed(self, why: str, *, response_began: bool) -> None:
        """See `BodyReceiver`."""
        ...

    def set_sending(self, *, on: bool) -> None:
        """See `BodyReceiver`."""
        ...


class UpstreamConnection(asyncio.Protocol):
    """Connection to an instance.

    Args:
        parse_head: Parses response heads.
        head_bytes_max: Limit on the length of a response head.
        pool: Keeps the connection between requests.

    Attributes:
        transport: None before the connection is made and after it has ended.
        early: Bytes that arrived before any request: some tunnelled protocols start like that.
        reusable: The connection can carry another request after the current response.
        write_paused: The instance reads more slowly than the proxy writes.
        reading: Responses are read; False while paused.
        cause: Cause of its failure, if TLS or the response was invalid.
        rejected: Reason for which its response can't be forwarded; "" while all were valid.
        used: The connection has carried an earlier request, so the instance may be closing it.
        expires_s: End of its time in the pool, in monotonic seconds.
        idle_s: Seconds for which the instance keeps it open, from `Keep-Alive`; 0 if unknown.
    """

    __slots__ = (
        "_body",
        "_body_receiver",
        "_handler",
        "_head_bytes_max",
        "_parse_head",
        "_partial",
        "_pool",
        "_response_began",
        "cause",
        "early",
        "expires_s",
        "idle_s",
        "reading",
        "rejected",
        "reusable",
        "transport",
        "used",
        "write_paused",
    )

    def __init__(
        self, parse_head: Memo[bytes, ResponseHead], head_bytes_max: int, pool: Pool
    ) -> None:
        self._parse_head = parse_head
        self._head_bytes_max = head_bytes_max
        self._pool = pool
        self._handler: ResponseHandler | None = None  # until the final head has arrived
        self._body_receiver: BodyReceiver | None = None  # after that, until the body is complete
        self._body: BodyDecoder | None = None
        self._partial = b""  # an incomplete head
        self._response_began = False
        self.reading = True
        self.rejected = ""
        self.cause: Cause | None = None
        self.transport: asyncio.Transport | None = None
        self.early = b""
        self.reusable = True
        self.write_paused = False
        self.used = False
        self.expires_s = 0.0
        self.idle_s = 0

    # -- called by the request -----------------------------------------------------------------

    def send_request(self, handler: ResponseHandler, data: bytes) -> None:
        """Send a request, or its first part.

        Args:
            handler: Receives the response.
            data: The bytes; more may be written to `transport`.
        """
        self._handler = handler
        self._response_began = False
        assert self.transport is not None
        self.transport.write(data)

    def is_stale(self) -> bool:
        """Tell whether an idle connection has ended, or has unexpected input.

        This asks the operating system, which takes some µs: the event loop may not have noticed.
        """
        if self.transport is None or self.transport.is_closing():
            return True
        raw = self.transport.get_extra_info("socket")
        if raw is None:
            return False
        poll = select.poll()
        poll.register(raw.fileno(), select.POLLIN)
        return bool(poll.poll(0))

    def set_reading(self, *, on: bool) -> None:
        """Resume or pause reading the response."""
        if self.reading is not on and self.transport is not None:
            self.reading = on
            (self.transport.resume_reading if on else self.transport.pause_reading)()

    def close(self) -> None:
        """Close the connection at once, without a call to its handler."""
        self._handler = self._body_receiver = None
        if self.transport is not None:
            self.transport.abort()

    # -- called by asyncio ---------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Store the transport."""
        # uvloop's transports are no subclass of asyncio.Transport.
        self.transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        """Parse a response; an invalid one ends the connection."""
        handler = self._handler
        try:
            if handler is not None:
                self._receive_head(handler, data)
            elif self._body_receiver is not None and self._body is not None:
                self._receive_body(self._body_receiver, self._body, data)
            else:
                self._receive_unexpected(data)
        except ProtocolError as error:
            self.rejected, self.cause = error.message, Cause.PROTOCOL
            self._pool.response_rejected(error.message.partition(": ")[0])  # without its quote
            self._fail(error.message, response_began=True)

    def eof_received(self) -> None:
        """Complete a body that ends with its connection."""
        receiver, body = self._body_receiver, self._body
        if receiver is not None and body is not None and body.end():
            self._body_receiver = self._body = None
            receiver.body_received(b"", b"")

    def connection_lost(self, exc: Exception | None) -> None:
        """Fail the request under way, if any, unless its response is still in the socket."""
        transport, self.transport = self.transport, None
        if isinstance(exc, ConnectionError) and transport is not None:
            lowest = transport if isinstance(transport, TlsTransport) else self
            if data := unread_bytes(transport):
                lowest.data_received(data)
            if had_ended(exc):
                lowest.eof_received()
        self.reusable = False
        self._pool.lost(self)
        self.cause = self.cause or cause_of(exc)
        why = str(exc) if exc else "the instance closed the connection"
        self._fail(why, response_began=self._response_began)

    def pause_writing(self) -> None:
        """Pause the request body: the instance reads more slowly than the proxy writes."""
        self.write_paused = True
        target = self._handler or self._body_receiver
        if target is not None:
            target.set_sending(on=False)

    def resume_writing(self) -> None:
        """Resume the request body."""
        self.write_paused = False
        target = self._handler or self._body_receiver
        if target is not None:
            target.set_sending(on=True)

    # -- private -------------------------------------------------------------------------------

    def _receive_unexpected(self, data: bytes) -> None:
        """Store bytes that arrive before the first request; close for bytes between requests."""
        self.reusable = False
        if self.used or len(self.early) > self._head_bytes_max:
            self.close()
        else:
            self.early += data

    def _receive_head(self, handler: ResponseHandler, data: bytes) -> None:
        """Parse interim responses and the final head."""
        if self._partial:
            data, self._partial = self._partial + data, b""
        while data:
            end = data.find(b"\r\n\r\n") + 4
            if end < 4 or end > self._head_bytes_max:
                self._keep_partial(data)
                return
            head = self._parse_head[data[:end]]
            if len(data) - end == head.length and head.status >= 200 and handler.method != "HEAD":
                # Fast path: most responses arrive complete, in one piece.
                self._handler = None
                self.reusable = not head.close
                self.idle_s = head.idle_s
                handler.response_received(head, data[end:], b"")
                return
            if head.status >= 200 or head.status == SWITCHED:
                self._receive_final(handler, head, data[end:])
                return
            self._response_began = True
            handler.interim_received(head)
            data = data[end:]

    def _receive_final(self, handler: ResponseHandler, head: ResponseHead, data: bytes) -> None:
        """Hand over the final head, with `data` that followed it."""
        length = 0 if handler.method == "HEAD" else head.length
        if head.status == SWITCHED:
            if self.transport is None:  # no tunnel is possible, so `connection_lost` fails the call
                return
            length = UNTIL_CLOSE
        self.idle_s = head.idle_s
        self.reusable = not head.close and length != UNTIL_CLOSE
        body = decoder(length)
        content = body.decode(data)
        self._handler = None
        if body.done:
            handler.response_received(head, content, self._complete(body))
        else:
            self._body = body
            self._body_receiver = handler.response_received(head, content, None)

    def _receive_body(self, receiver: BodyReceiver, body: BodyDecoder, data: bytes) -> None:
        content = body.decode(data)
        if body.done:
            self._body_receiver = self._body = None
            receiver.body_received(content, self._complete(body))
        elif content:
            receiver.body_received(content, None)

    def _complete(self, body: BodyDecoder) -> bytes:
        """Return the trailers of a complete body."""
        # Bytes behind the response must never be taken for the response to the next request.
        self.reusable = self.reusable and not body.excess
        return body.trailers

    def _keep_partial(self, data: bytes) -> None:
        """Store an incomplete head until more arrives.

        Raises:
            ProtocolError: The head is too long, or can't become a valid one.
        """
        if len(data) > self._head_bytes_max:
            raise HeadTooLarge(f"the head is longer than {self._head_bytes_max} bytes")
        if data[: len(_BEGINNING)] != _BEGINNING[: len(data)]:
            raise ProtocolError("the response is not HTTP/1.1")
        if data.count(b"\n") != data.count(b"\r\n"):
            raise ProtocolError("a line of the head ends without CRLF")
        self._response_began = True
        self._partial = data

    def _fail(self, why: str, *, response_began: bool) -> None:
        target = self._handler or self._body_receiver
        self.close()
        if target is not None:
            target.connection_failed(why, response_began=response_began)


class Pool:
    """Idle connections to one instance.

    Args:
        limits: Limits on their number and idle time.
        address: Address of the instance, for the log.

    Attributes:
        opened: Number of connections that were made.
        retired: The instance was deregistered: connections are closed after their request.
    """

    __slots__ = ("_address", "_idle", "_limits", "_logged", "opened", "retired")

    def __init__(self, limits: Limits, address: str = "") -> None:
        self._address = address
        self._logged: set[str] = set()
        self._limits = limits
        #: Used as a stack, so that surplus connections stay idle and expire.
        self._idle: list[UpstreamConnection] = []
        self.retired = False
        self.opened = 0

    def __len__(self) -> int:
        return len(self._idle)

    def take(self, now_s: float, *, send_once: bool = False) -> UpstreamConnection | None:
        """Take an idle connection; None if there is none.

        Args:
            now_s: Monotonic seconds.
            send_once: The request can't be repeated, so first check that the instance has not
                closed the connection.
        """
        while self._idle:
            connection = self._idle.pop()
            if now_s < connection.expires_s and not (send_once and connection.is_stale()):
                return connection
            connection.close()
        return None

    def put(self, connection: UpstreamConnection, now_s: float) -> None:
        """Keep a connection for the next request.

        It is closed instead if it can't be reused, if the instance has not read all of the last
        request, if the pool is full, or if the instance was deregistered.
        """
        full = connection.write_paused or len(self._idle) >= self._limits.pool_idle_max
        if full or self.retired or not connection.reusable or connection.transport is None:
            connection.close()
            return
        keep_s = self._limits.pool_idle_s
        if connection.idle_s:
            keep_s = min(keep_s, connection.idle_s - _MARGIN_S)
        connection.used = True
        connection.expires_s = now_s + keep_s
        self._idle.append(connection)

    def release(self, connection: UpstreamConnection, now_s: float, *, complete: bool) -> None:
        """Take a connection back after a response.

        Args:
            connection: The connection.
            now_s: Monotonic seconds.
            complete: Request and response were transferred completely. Otherwise the connection
                is closed.
        """
        if not complete:
            connection.close()
            return
        if not connection.reading:
            connection.set_reading(on=True)
        self.put(connection, now_s)

    def lost(self, connection: UpstreamConnection) -> None:
        """Remove a connection that has ended."""
        if connection in self._idle:
            self._idle.remove(connection)

    def response_rejected(self, why: str) -> None:
        """Log why a response can't be forwarded; each reason once per instance."""
        if why not in self._logged and len(self._logged) < _LOGGED_REASONS_MAX:
            self._logged.add(why)
            remedy = "fix the response of the service; until then its callers get status 502"
            _log.warning("answer_refused", instance=self._address, reason=why, remedy=remedy)

    def sweep(self, now_s: float) -> None:
        """Close expired connections; all idle ones if the instance was deregistered."""
        expired = [each for each in self._idle if self.retired or now_s >= each.expires_s]
        for connection in expired:
            self._idle.remove(connection)
            connection.close()
