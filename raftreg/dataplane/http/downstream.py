"""Connection of a client: parses its requests strictly and answers them in order."""

import asyncio
import re
from collections.abc import Callable
from contextlib import suppress
from typing import Final, Protocol, cast

from raftreg.caches import Memo
from raftreg.dataplane.http.body import BodyDecoder, decoder
from raftreg.dataplane.http.deadline_timer import DeadlineTimer
from raftreg.dataplane.http.errors import (
    BodyTooLarge,
    HeadTooLarge,
    NoTunnel,
    ProtocolError,
    TargetTooLong,
    TooManyConnections,
    TooSlow,
)
from raftreg.dataplane.http.limits import Limits
from raftreg.dataplane.http.listener_policy import ListenerPolicy
from raftreg.dataplane.http.local_responses import bad_request
from raftreg.dataplane.http.pools import Pools
from raftreg.dataplane.http.request import RequestLine
from raftreg.dataplane.http.request_fields import RequestFields, with_host, without_upgrade
from raftreg.dataplane.http.tunnel import Tunnel
from raftreg.dataplane.http.upload import BUFFER_BYTES_MAX, Upload
from raftreg.dataplane.long_connections import LongConnection, LongConnections
from raftreg.dataplane.sockets import reset
from raftreg.http.date_line import DateLine
from raftreg.mesh.call_machine import CallMachine

#: Pipelined bytes that are buffered during a request; above this, reading pauses.
PIPELINED_BYTES_MAX: Final = 64 * 1024
#: Pipelined requests of one client that start in a row before other connections get their turn.
REQUESTS_IN_A_ROW_MAX: Final = 64
#: Bytes that are read and dropped after the last response; see `_end`.
LINGER_BYTES_MAX: Final = 1024 * 1024 * 1024
_LINGER_S_MAX: Final = 30.0  #: as `lingering_time` of nginx
_LAST_HEAD_END: Final = b"connection: close\r\n\r\n"
_METHOD_BEGINNINGS: Final = frozenset(bytes((char,)) for char in b"ABCDEFGHIJKLMNOPQRSTUVWXYZ\r")
_EMPTY_LINES: Final = re.compile(rb"(?:\r\n)*+")


class ActiveRequest(Protocol):
    """The request that a connection works on: first the request, then the relay of its response."""

    @property
    def machine(self) -> CallMachine | None:
        """Decisions about the call; None while it waits for its upstream."""
        ...

    def deadline_reached(self) -> None:
        """Handle the deadline that was set in `DownstreamConnection.timer`."""
        ...

    def resume(self) -> None:
        """Continue after a wait in a queue of the mesh; ignored if the request does not wait."""
        ...

    def upstream_available(self) -> None:
        """Continue after `await_upstream`; ignored if the request does not wait any more."""
        ...

    def upload_received(self, content: bytes, trailers: bytes | None) -> None:
        """Forward a part of the request body.

        Args:
            content: The bytes.
            trailers: Encoded trailers when the body is complete; None while more follows.
        """
        ...

    def upload_failed(self, error: ProtocolError) -> None:
        """Give up the request: the rest of its body is invalid, too long or too slow."""
        ...

    def set_receiving(self, on: bool) -> None:
        """Pause or resume reading from the instance, as the client reads more slowly."""
        ...

    def client_disconnected(self) -> None:
        """Release everything that the request holds."""
        ...


class FieldParser(Protocol):
    """Parses header fields, from the CRLF before them to the empty line."""

    def __getitem__(self, block: bytes, /) -> RequestFields: ...


class ProxyContext(Protocol):
    """Part of `HttpProxy` that its client connections use.

    Attributes:
        limits: Limits on clients.
        now: Returns monotonic seconds.
        unix_s: Returns seconds since the epoch.
        pools: Connections to instances.
        long_connections: Ends tunnels when they are due.
        tunnels: Number of connections that are tunnels now.
        request_lines: Parses request lines without their CRLF.
        request_fields: Parses header fields, from the CRLF before them to the empty line.
        dates: Creates the `Date` line.
    """

    limits: Limits
    now: Callable[[], float]
    unix_s: Callable[[], float]
    pools: Pools
    long_connections: LongConnections
    tunnels: int
    request_lines: Memo[bytes, RequestLine]
    request_fields: Memo[bytes, RequestFields]
    dates: DateLine

    def opened(self, connection: DownstreamConnection) -> bool:
        """Register a new connection; return False if there are too many."""
        ...

    def closed(self, connection: DownstreamConnection) -> None:
        """Remove a connection that has ended."""
        ...

    def rejected(self, policy: ListenerPolicy) -> None:
        """Note an invalid request to a listener."""
        ...

    def begin_request(
        self,
        connection: DownstreamConnection,
        line: RequestLine,
        fields: RequestFields,
        body: bytes,
        upload: Upload | None,
    ) -> None:
        """Start to forward a request, and set `connection.active`.

        Args:
            connection: Connection of the client.
            line: Line of the request.
            fields: Fields of the request.
            body: The whole body; empty with an `upload`.
            upload: A body that is forwarded while it arrives; None for a whole or empty body.
        """
        ...

    def await_upstream(self, name: str, connection: DownstreamConnection) -> bool:
        """Call `connection.upstream_available` once an upstream exists; False: it never will."""
        ...


class DownstreamConnection(asyncio.Protocol):
    """Connection of a client.

    Args:
        proxy: The proxy that accepted the connection.
        policy: Policy of the listener.

    Attributes:
        active: The request under way; None between requests.
        address: IP address of the client.
        closing: The current request is the last one on this connection.
        datacenter: Datacenter of `source` on an inbound connection; "" otherwise.
        idle_since_s: Time of the last response, or of the start of the connection.
        now: Returns monotonic seconds.
        policy: Policy of the listener.
        pools: Connections to instances.
        soon: Calls a function after the reads of this turn of the event loop.
        source: Calling service; "" for a client without a verified identity.
        stall_s: Longest pause while a request body arrives.
        timer: Calls `active.deadline_reached`; between requests, ends an idle connection.
        transport: Receives the responses.
        unix_s: Returns seconds since the epoch.
        wake: Schedules `active.resume`.
        write_paused: The client reads more slowly than the proxy writes.
    """

    # Slots save memory: thousands of idle connections are common.
    __slots__ = (
        "_body",
        "_body_bytes",
        "_buffer",
        "_discard_left",
        "_discard_until_s",
        "_idle_s",
        "_incomplete",
        "_parse_fields",
        "_parse_line",
        "_processing",
        "_proxy",
        "_reading",
        "_unsent_bytes",
        "_yielding",
        "active",
        "address",
        "closing",
        "datacenter",
        "idle_since_s",
        "now",
        "policy",
        "pools",
        "soon",
        "source",
        "stall_s",
        "timer",
        "transport",
        "unix_s",
        "wake",
        "write_paused",
    )

    def __init__(self, proxy: ProxyContext, policy: ListenerPolicy) -> None:
        self._proxy = proxy
        self._parse_line = proxy.request_lines
        self._parse_fields: FieldParser = proxy.request_fields
        self.policy = policy
        self.now = proxy.now
        self.unix_s = proxy.unix_s
        self.stall_s = proxy.limits.stall_s
        self._idle_s = proxy.limits.idle_s
        self.pools = proxy.pools
        self.wake: Callable[[], None] = self._wake
        self.source = self.datacenter = self.address = ""
        self.active: ActiveRequest | None = None
        self._buffer = b""  # an incomplete request, or requests behind the active one
        self._body: BodyDecoder | None = None  # of the active request, while its body arrives
        self._body_bytes = 0
        self._discard_left = -1  # bytes that may still be dropped after the last response; see _end
        self._discard_until_s = 0.0
        self._incomplete = False  # the timer limits the time for a request that has begun to arrive
        self._unsent_bytes = 0  # write buffer size at the last idle timeout
        self._processing = False  # inside _process_buffer
        self._yielding = False  # other connections have their turn
        self._reading = True
        self.write_paused = False
        self.closing = False
        self.idle_since_s = self.now()

    # -- called by asyncio ---------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register the connection; refuse it if there are too many."""
        # uvloop's transports are no subclass of asyncio.Transport.
        self.transport = cast(asyncio.Transport, transport)
        peer = transport.get_extra_info("peername")
        self.address = str(peer[0]) if isinstance(peer, tuple) and peer else ""
        self.source = self.policy.source(transport)
        self.datacenter = self.policy.datacenter(transport)
        loop = asyncio.get_running_loop()
        self.soon = loop.call_soon
        self.timer = DeadlineTimer(loop, self.now, self._deadline_reached)
        self.timer.set(self.now() + self._proxy.limits.head_s)
        if not self._proxy.opened(self):
            self._reject(TooManyConnections("this proxy has reached its limit of connections"))

    def data_received(self, data: bytes) -> None:
        """Start requests, forward the active request's body, or buffer pipelined requests."""
        if (
            self.active is None
            and self._discard_left < 0
            and not (self.write_paused or self._yielding)
        ):
            self._buffer = self._buffer + data if self._buffer else data
            if not self._processing:
                self._process_buffer()
        elif self._body is not None:
            self._receive_upload(self._body, data)
        elif self._discard_left >= 0:
            self._discard(len(data))
        else:
            self._buffer += data
            if len(self._buffer) > PIPELINED_BYTES_MAX:
                self.set_reading(on=False)

    def eof_received(self) -> None:
        """Return None, which closes the connection: half-closed clients are not supported."""

    def connection_lost(self, exc: Exception | None) -> None:
        """Abandon the active request."""
        del exc
        self.timer.stop()
        self._buffer = b""
        self._discard_left = 0
        active, self.active = self.active, None
        if active is not None:
            active.client_disconnected()
        self._proxy.closed(self)
        self.wake = lambda: None  # the bound method refers to this connection

    def pause_writing(self) -> None:
        """Pause the response: the client reads more slowly than the proxy writes."""
        self.write_paused = True
        if self.active is not None:
            self.active.set_receiving(False)

    def resume_writing(self) -> None:
        """Resume the response, or start the next request."""
        self.write_paused = False
        if self.active is not None:
            self.active.set_receiving(True)
        else:
            self._continue()

    # -- called by the active request ----------------------------------------------------------

    def date(self) -> bytes:
        """Return the `Date` line for the current time."""
        return self._proxy.dates.at(self.now())

    def rejection(self, error: ProtocolError) -> tuple[bytes, bytes]:
        """Return head and body of the response to an invalid request."""
        return bad_request(error, self.date())

    def await_upstream(self, name: str) -> bool:
        """Wait for an upstream that is being discovered, at most `Limits.upstream_wait_s`.

        Returns:
            False when the upstream will not appear; then nothing is called back.
        """
        self.timer.set(self.now() + self._proxy.limits.upstream_wait_s)
        return self._proxy.await_upstream(name, self)

    def respond(self, head: bytes, body: bytes, now_s: float) -> None:
        """Write a whole response and end the active request, unless the client has disconnected.

        Args:
            head: The head, without `Connection` and without the empty line.
            body: The body.
            now_s: Monotonic seconds.
        """
        if self.active is not None:
            close = self.closing
            self.transport.write(head + (_LAST_HEAD_END if close else b"\r\n") + body)
            self.request_finished(now_s, close=close)

    def request_finished(self, now_s: float, *, close: bool) -> None:
        """End the active request, whose response was written completely; start the next one.

        Args:
            now_s: Monotonic seconds.
            close: The response said that the connection closes.
        """
        self.active = None
        self.idle_since_s = now_s
        if close or self.closing:
            self._end()
            return
        self.timer.set(now_s + self._idle_s)
        self._continue()

    def abort_request(self, *, must_reset: bool = False) -> None:
        """End the connection without a response, or in the middle of one.

        Args:
            must_reset: Send a TCP reset: a normal end would look like the end of the body.
        """
        self.active = None
        if must_reset:
            reset(self.transport)
        else:
            self.transport.abort()

    def detach(self) -> bytes:
        """Hand the transport over to a tunnel, until `tunnel_closed`.

        Returns:
            Bytes that were received behind the request.
        """
        self.timer.stop()
        self._body = None
        received, self._buffer = self._buffer, b""
        return received

    def tunnel_opened(self, tunnel: Tunnel, machine: CallMachine) -> None:
        """End a tunnel when its instance is withdrawn, or a peer is dead."""
        watched = LongConnection(self.policy.mesh, machine, tunnel.ends, tunnel.abort)
        self._proxy.long_connections.add(watched)
        self._proxy.tunnels += 1

    def tunnel_closed(self) -> None:
        """Handle the end of the transport that was handed over."""
        self._proxy.tunnels -= 1
        self.active = None
        self.connection_lost(None)

    def set_reading(self, *, on: bool) -> None:
        """Resume or pause reading from the client."""
        if self._reading is on or self.transport.is_closing():
            return
        self._reading = on
        if on:
            self.transport.resume_reading()
        else:
            self.transport.pause_reading()

    # -- called by the proxy -------------------------------------------------------------------

    @property
    def is_tunnel(self) -> bool:
        """Whether the transport was handed over to a tunnel."""
        return self.transport.get_protocol() is not self

    def upstream_available(self) -> None:
        """Continue a request that waited for its upstream."""
        if self.active is not None:
            self.active.upstream_available()

    def close_when_idle(self) -> None:
        """Close the connection now, or after the response to the request under way."""
        self.closing = True
        if self.active is None and self._discard_left < 0 and not self._buffer:
            self.transport.close()

    def abort(self) -> None:
        """End the connection at once."""
        self.transport.abort()

    # -- private -------------------------------------------------------------------------------

    def _wake(self) -> None:
        self.soon(self._resume)

    def _resume(self) -> None:
        if self.active is not None:
            self.active.resume()

    def _deadline_reached(self) -> None:
        """Handle the end of the time limit: of the active request, of a request head, or idle."""
        if self.active is not None:
            self.active.deadline_reached()
        elif self._incomplete:
            self._reject(TooSlow("the request did not arrive in time"))
        else:
            self._close_idle()

    def _close_idle(self) -> None:
        """Close an idle connection; abort one whose client reads nothing of the last response."""
        unsent_bytes = self.transport.get_write_buffer_size()
        if not unsent_bytes:
            self.transport.close()
        elif unsent_bytes == self._unsent_bytes:
            self.transport.abort()
        else:
            self._unsent_bytes = unsent_bytes
            self.timer.set(self.now() + self.stall_s)

    def _continue(self) -> None:
        """Resume reading, and start requests that are in the buffer."""
        if not self._reading:
            self.set_reading(on=True)
        if self._buffer and not self._processing:
            self._process_buffer()

    def _process_buffer(self) -> None:
        """Start requests from the buffer, one after the other.

        A request can finish inside `_start_request`, so this loops instead of calling itself.
        """
        self._processing = True
        left = REQUESTS_IN_A_ROW_MAX
        try:
            while (
                self._buffer
                and self.active is None
                and not (self._yielding or self.write_paused or self._discard_left >= 0)
                and self._start_request()
            ):
                left -= 1
                if not left and self._buffer:
                    self._yielding = True
                    self.soon(self._continue_after_yield)
        finally:
            self._processing = False

    def _continue_after_yield(self) -> None:
        self._yielding = False
        if self.active is None:
            self._continue()

    def _start_request(self) -> bool:
        """Parse and start the first request in the buffer.

        Returns:
            False if the request is incomplete, or invalid and thus rejected: the buffer can't be
            processed further now.
        """
        data = self._buffer
        line_end = data.find(b"\r\n")
        if not line_end:  # empty lines before a request are ignored (RFC 9112, section 2.2)
            self._buffer = _EMPTY_LINES.sub(b"", data, 1)
            self._incomplete = False
            return True
        end = data.find(b"\r\n\r\n") + 4
        limits = self._proxy.limits
        try:
            if end < 4 or end > limits.head_bytes_max or line_end > limits.line_bytes_max:
                self._await_head(data)
                return False
            line = self._parse_line[data[:line_end]]
            fields = self._parse_fields[data[line_end:end]]
            if line.http10 or line.authority or fields.control.host is None:
                fields = _checked(line, fields, self.policy)
            if fields.control.length:
                return self._start_with_body(line, fields, data, end)
        except ProtocolError as error:
            self._proxy.rejected(self.policy)
            self._reject(error)
            return False
        self._buffer = data[end:]
        self._incomplete = False
        self._proxy.begin_request(self, line, fields, b"", None)
        return True

    def _start_with_body(
        self, line: RequestLine, fields: RequestFields, data: bytes, end: int
    ) -> bool:
        """Start a request with a body: a short body is awaited, a long one is streamed.

        Args:
            line: Line of the request.
            fields: Fields of the request.
            data: The buffer.
            end: Index in `data` after the head.

        Returns:
            False if the rest of a short body has not arrived.
        """
        length = fields.control.length
        self._check_body_length(length)
        if 0 < length <= BUFFER_BYTES_MAX and not fields.control.expects_continue:
            if len(data) - end < length:
                self._incomplete = True
                self.timer.set(self.now() + self.stall_s)
                return False
            self._buffer = data[end + length :]
            self._incomplete = False
            self._proxy.begin_request(self, line, fields, data[end : end + length], None)
            return True
        body = decoder(length)
        upload = Upload(chunked=length < 0)
        self._body_bytes = 0
        content = self._decode(body, data[end:])
        upload.add(content, body.trailers if body.done else None, sent=False)
        self._buffer = body.excess
        self._body = None if body.done else body
        self._incomplete = False
        self._proxy.begin_request(self, line, fields, b"", upload)
        return True

    def _receive_upload(self, body: BodyDecoder, data: bytes) -> None:
        """Forward more of a streamed body."""
        assert self.active is not None
        try:
            content = self._decode(body, data)
        except ProtocolError as error:
            self.active.upload_failed(error)
            return
        if body.done:
            self._body = None
            self._buffer = body.excess
        self.active.upload_received(content, body.trailers if body.done else None)

    def _decode(self, body: BodyDecoder, data: bytes) -> bytes:
        content = body.decode(data)
        self._body_bytes += len(content)
        self._check_body_length(self._body_bytes)
        return content

    def _check_body_length(self, length_bytes: int) -> None:
        bytes_max = self._proxy.limits.body_bytes_max
        if 0 < bytes_max < length_bytes:
            raise BodyTooLarge(f"the body is longer than {bytes_max} bytes")

    def _await_head(self, data: bytes) -> None:
        """Wait for the rest of a head.

        Raises:
            ProtocolError: The head is too long, or can't become a valid one.
        """
        limits = self._proxy.limits
        if b"\r\n" not in data[: limits.line_bytes_max + 2] and len(data) > limits.line_bytes_max:
            raise TargetTooLong(f"the request line is longer than {limits.line_bytes_max} bytes")
        if len(data) > limits.head_bytes_max:
            raise HeadTooLarge(f"the head is longer than {limits.head_bytes_max} bytes")
        if data.count(b"\n") != data.count(b"\r\n"):
            raise ProtocolError("a line of the head ends without CRLF")
        if data[:1] not in _METHOD_BEGINNINGS:
            raise ProtocolError("the request is not HTTP")
        if not self._incomplete:  # only the first part starts the timer: the limit is for the head
            self._incomplete = True
            self.timer.set(self.now() + limits.head_s)

    def _reject(self, error: ProtocolError) -> None:
        """Send an error response, and close: the start of the next request is unknown."""
        head, body = self.rejection(error)
        self.transport.write(head + _LAST_HEAD_END + body)
        self._end()

    def _end(self) -> None:
        """Close the connection after its last response.

        If the socket were closed while received bytes are unread, TCP would send a reset, and the
        client could lose the response. So the proxy closes its own direction only, and reads and
        drops the rest: many clients read the refusal of an upload only after they have sent it all.
        """
        self._buffer = b""
        self._body = None
        self._incomplete = False
        if self.transport.is_closing():
            return
        self._discard_left = LINGER_BYTES_MAX
        self._discard_until_s = self.now() + _LINGER_S_MAX
        self.set_reading(on=True)
        self.timer.set(self.now() + self._proxy.limits.linger_s)
        with suppress(OSError):  # closed by its client, which the event loop has not noticed yet
            self.transport.write_eof()

    def _discard(self, size_bytes: int) -> None:
        """Drop bytes after the last response, and wait for more within the limits."""
        self._discard_left -= size_bytes
        if self._discard_left < 0:
            self.transport.abort()
        elif (now_s := self.now()) < self._discard_until_s:
            self.timer.set(max(self.timer.due_s, now_s + self._proxy.limits.linger_s))


def _checked(line: RequestLine, fields: RequestFields, policy: ListenerPolicy) -> RequestFields:
    """Check line and fields together, and return the fields with the right `Host`.

    Args:
        line: Line of the request.
        fields: Fields of the request.
        policy: Policy of the listener.

    Raises:
        ProtocolError: Line and fields contradict each other.
    """
    if line.http10 and fields.control.length < 0:
        raise ProtocolError("HTTP/1.0 has no transfer codings")
    if line.http10 and fields.control.upgrade:
        fields = without_upgrade(fields)
    if fields.control.host is None and not line.http10:
        raise ProtocolError("the Host field is missing")
    if line.method == "CONNECT" and (fields.control.length or not policy.allows_connect):
        raise NoTunnel("only the outbound proxy accepts CONNECT, and without a body")
    if line.authority:
        return with_host(fields, line.authority)
    if fields.control.host is None:  # the request is forwarded as HTTP/1.1, which needs a Host
        return with_host(fields, "" if policy.is_edge else policy.upstream(""))
    return fields
