"""A link: many HTTP connections over one TCP connection, between an agent and a server (ADR 27).

The agent upgrades a request for `PATH` (RFC 9110, section 7.8). After that, both sides send frames:
kind (u8), id of a stream (u32), length (u32), payload. A stream is an `asyncio.Transport`, so the
client and the server treat it like any other connection.

| kind | sender | meaning |
|---|---|---|
| `OPEN` | agent | asks for a stream; the server answers with `ACCEPT` or `CLOSE` |
| `ACCEPT` | server | the stream is open |
| `DATA` | both | bytes of the stream |
| `CREDIT` | both | the receiver has consumed this many bytes (u32), so the sender may send more |
| `CLOSE` | both | ends both directions of the stream |
| `ALIVE` | agent | keeps an idle link open |

A stream has at most `WINDOW_BYTES` on their way, so a slow reader holds up no other stream. Streams
with much to send take turns, and short messages such as renewals overtake them. Frames of unknown
kinds and for closed streams are ignored.
"""

import asyncio
import errno
import struct
from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final, Protocol, cast

PATH: Final = "/v1/internal/link"
PROTOCOL: Final = "raftreg-link/1"
UPGRADE_FIELDS: Final = f"Connection: Upgrade\r\nUpgrade: {PROTOCOL}\r\n".encode()
SWITCHED: Final = b"HTTP/1.1 101 Switching Protocols\r\n" + UPGRADE_FIELDS + b"\r\n"

OPEN, ACCEPT, DATA, CREDIT, CLOSE, ALIVE = range(1, 7)
ALIVE_EVERY_S: Final = 20.0
HEAD: Final = struct.Struct(">BII")
PAYLOAD_BYTES_MAX: Final = 64 * 1024
WINDOW_BYTES: Final = 256 * 1024
#: Frames that are processed before the event loop serves other connections.
FRAMES_PER_TURN_MAX: Final = 128
#: Writes up to this size overtake the streams that wait for the TCP connection.
SHORT_BYTES: Final = 2048
#: Unsent bytes of the TCP connection above which short writes wait too.
OVERTAKING_BYTES_MAX: Final = 1024 * 1024
#: The link ends above this: the peer asks for streams, and does not read the responses.
UNSENT_BYTES_MAX: Final = 4 * 1024 * 1024
_PAUSE_BYTES: Final = 64 * 1024  #: asyncio's default for a transport
_HEAD_BYTES: Final = HEAD.size

Factory = Callable[[], asyncio.Protocol]


class Turns(Protocol):
    """Decides when links process the frames that they have received, and end their streams."""

    def is_open(self) -> bool:
        """Return whether a link may do so now."""
        ...

    def add(self, resume: Callable[[], None]) -> None:
        """Call a function in a later turn of the loop."""
        ...


def upgrade_request(authority: str) -> bytes:
    """Return the request that asks the server at "host:port" for a link."""
    return f"GET {PATH} HTTP/1.1\r\nHost: {authority}\r\n".encode() + UPGRADE_FIELDS + b"\r\n"


def asks_for_link(head: bytes) -> bool:
    """Return whether a request head asks for a link. Web pages can't send such a request."""
    return head.startswith(f"GET {PATH} HTTP/1.1\r\n".encode()) and (
        f"\r\nupgrade: {PROTOCOL}\r\n".encode() in head.lower()
    )


class Link(asyncio.Protocol):
    """One side of a link.

    Args:
        transport: The upgraded connection. This protocol replaces the one that it has.
        on_closed: Called when the connection is closed.
        accept: On a server, returns the protocol of a new stream, or None to refuse it.
        turns: On a server, shares the time between all links.

    Attributes:
        streams: The open streams by id.
        received_total: Number of times that bytes have arrived.
    """

    __slots__ = (
        "_accept",
        "_asked",
        "_input",
        "_last_id",
        "_on_closed",
        "_paused",
        "_turns",
        "_waiting",
        "_yielding",
        "received_total",
        "streams",
        "transport",
    )

    def __init__(
        self,
        transport: asyncio.Transport,
        on_closed: Callable[[Link], None],
        accept: Callable[[Link], asyncio.Protocol | None] | None = None,
        turns: Turns | None = None,
    ) -> None:
        self.transport = transport
        self.streams: dict[int, LinkStream] = {}
        self.received_total = 0
        self._on_closed = on_closed
        self._accept = accept
        self._turns = turns
        self._asked: dict[int, tuple[Factory, asyncio.Future[asyncio.Protocol]]] = {}
        self._last_id = 0
        self._input = b""
        self._yielding = False
        self._paused = False
        #: Streams that wait for the TCP connection, in the order of their turns.
        self._waiting: dict[LinkStream, None] = {}
        transport.set_protocol(self)

    async def open(self, factory: Factory) -> asyncio.Protocol:
        """Open a stream, and return its protocol when the server has accepted it.

        Raises:
            OSError: The server refuses it, or the link has ended. Nothing was sent on the stream.
        """
        if self.transport.is_closing():
            raise ConnectionResetError(errno.ECONNRESET, "the link has ended")
        stream_id = self._next_id()
        opened: asyncio.Future[asyncio.Protocol] = asyncio.get_running_loop().create_future()
        self._asked[stream_id] = (factory, opened)
        self.send(OPEN, stream_id)
        try:
            return await opened
        except asyncio.CancelledError:
            if stream := self.streams.get(stream_id):
                stream.abort()
            else:
                self.send(CLOSE, stream_id)
            raise
        finally:
            del self._asked[stream_id], opened  # its error refers to this frame

    def _next_id(self) -> int:
        while True:
            self._last_id = (self._last_id + 1) & 0xFFFFFFFF
            if self._last_id not in self.streams and self._last_id not in self._asked:
                return self._last_id

    # -- sending -------------------------------------------------------------------------------

    def send(self, kind: int, stream_id: int, payload: bytes = b"") -> None:
        """Send a frame, unless the link has ended."""
        transport = self.transport
        if transport.is_closing():
            return
        transport.write(HEAD.pack(kind, stream_id, len(payload)) + payload)
        if self._paused and transport.get_write_buffer_size() > UNSENT_BYTES_MAX:
            transport.abort()

    def takes(self, size_bytes: int) -> bool:
        """Return whether a stream may send this many bytes now."""
        return not self._paused or (
            size_bytes <= SHORT_BYTES
            and self.transport.get_write_buffer_size() < OVERTAKING_BYTES_MAX
        )

    def queue(self, stream: LinkStream) -> None:
        """Send the unsent bytes of a stream, in turn with those of the others."""
        self._waiting[stream] = None
        self._send_waiting()

    def _send_waiting(self) -> None:
        while self._waiting and not self._paused:
            stream = next(iter(self._waiting))
            del self._waiting[stream]
            if stream.send_frame():
                self._waiting[stream] = None

    def pause_writing(self) -> None:
        """Let streams wait: the TCP connection is full."""
        self._paused = True

    def resume_writing(self) -> None:
        """Continue with the streams that wait."""
        self._paused = False
        self._send_waiting()

    # -- receiving -----------------------------------------------------------------------------

    def data_received(self, data: bytes) -> None:
        """Process the complete frames. A frame against the rules ends the link."""
        self.received_total += 1
        if self._input:
            data = self._input + data
        turns = self._turns
        may_work = not self._yielding and (turns is None or turns.is_open())
        start, size, left = 0, len(data), FRAMES_PER_TURN_MAX if may_work else 0
        while left and size - start >= _HEAD_BYTES:
            kind, stream_id, length = HEAD.unpack_from(data, start)
            end = start + _HEAD_BYTES + length
            if end > size and length <= PAYLOAD_BYTES_MAX:
                break
            payload = data[start + _HEAD_BYTES : end]
            if length > PAYLOAD_BYTES_MAX or not self._take(kind, stream_id, payload):
                self.transport.abort()
                return
            start, left = end, left - 1
        self._input = data[start:]
        if not left and not self._yielding and not self.transport.is_closing():
            self._yielding = True
            self.transport.pause_reading()
            (asyncio.get_running_loop().call_soon if turns is None else turns.add)(self._resume)

    def _resume(self) -> None:
        self._yielding = False
        if not self.transport.is_closing():
            self.transport.resume_reading()
            self.data_received(b"")

    def _take(self, kind: int, stream_id: int, payload: bytes) -> bool:
        """Process a frame; return False if it is against the rules."""
        stream = self.streams.get(stream_id)
        if stream is None:
            return self._take_new(kind, stream_id)
        if kind == DATA:
            return stream.receive(payload)
        if kind == CREDIT:
            return stream.credit(int.from_bytes(payload, "big"))
        if kind == CLOSE:
            stream.end_after_received()
        return kind != OPEN

    def _take_new(self, kind: int, stream_id: int) -> bool:
        """Process a frame for a stream that is not open; see `_take`."""
        if kind == OPEN:
            if self._accept is None:
                return False
            protocol = self._accept(self)
            self.send(CLOSE if protocol is None else ACCEPT, stream_id)
            if protocol is not None:
                self._begin(stream_id, protocol)
        elif (asked := self._asked.get(stream_id)) and not asked[1].done():
            factory, opened = asked
            if kind == ACCEPT:
                opened.set_result(self._begin(stream_id, factory()))
            elif kind == CLOSE:
                opened.set_exception(ConnectionRefusedError(errno.ECONNREFUSED, "stream refused"))
        return True

    def _begin(self, stream_id: int, protocol: asyncio.Protocol) -> asyncio.Protocol:
        stream = self.streams[stream_id] = LinkStream(self, stream_id, protocol)
        protocol.connection_made(stream)
        return protocol

    def connection_lost(self, exc: Exception | None) -> None:
        """End all streams. On a server they wait for their turn: a fleet's links end together."""
        self._waiting.clear()
        for _, opened in self._asked.values():
            if not opened.done():
                opened.set_exception(ConnectionResetError(errno.ECONNRESET, "the link has ended"))
        if self._turns is None:
            self._end_streams(exc)
        else:
            self._turns.add(partial(self._end_streams, exc))
        self._on_closed(self)

    def _end_streams(self, error: Exception | None) -> None:
        for stream in list(self.streams.values()):
            stream.end(error, at_once=self._turns is not None)


class LinkStream(asyncio.Transport):
    """A connection within a link. See `asyncio.Transport` for the methods without a docstring.

    Args:
        link: The link.
        stream_id: Id of the stream in the link.
        protocol: Gets the bytes that arrive.
    """

    __slots__ = (
        "_closing",
        "_consumed_bytes",
        "_credit_bytes",
        "_ended",
        "_held",
        "_id",
        "_link",
        "_peer_closed",
        "_protocol",
        "_reading",
        "_unsent",
        "_unsent_bytes",
        "_write_paused",
    )

    def __init__(self, link: Link, stream_id: int, protocol: asyncio.Protocol) -> None:
        self._link = link
        self._id = stream_id
        self._protocol = protocol
        self._credit_bytes = WINDOW_BYTES
        #: None while nothing is unsent: most streams never need the memory of a deque.
        self._unsent: deque[memoryview] | None = None
        self._unsent_bytes = 0
        self._write_paused = False
        self._held = bytearray()  # received while the protocol does not read
        self._consumed_bytes = 0  # since the last credit
        self._reading = True
        self._closing = False
        self._peer_closed = False
        self._ended = False

    # -- called by the link --------------------------------------------------------------------

    def receive(self, data: bytes) -> bool:
        """Pass bytes on, or hold them back; return False if they exceed the window."""
        if not self._reading or self._held:
            self._held += data
            return len(self._held) + self._consumed_bytes <= WINDOW_BYTES
        self._deliver(data)
        return True

    def credit(self, size_bytes: int) -> bool:
        """Allow more bytes to be sent; return False if the peer has not received as many."""
        self._credit_bytes += size_bytes
        if self._credit_bytes > WINDOW_BYTES:
            return False
        if self._unsent:
            self._link.queue(self)
        return True

    def send_frame(self) -> bool:
        """Send one frame of the unsent bytes; return whether there is credit for more of them."""
        parts, left = [], min(self._credit_bytes, PAYLOAD_BYTES_MAX)
        while self._unsent and left:
            part = self._unsent.popleft()
            if len(part) > left:
                self._unsent.appendleft(part[left:])
            parts.append(part[:left])
            left -= len(parts[-1])
        if not parts:
            return False
        payload = b"".join(parts)
        self._credit_bytes -= len(payload)
        self._unsent_bytes -= len(payload)
        self._unsent = self._unsent or None
        self._link.send(DATA, self._id, payload)
        if self._closing and not self._unsent:
            self.abort()
        elif self._write_paused and self._unsent_bytes <= _PAUSE_BYTES // 4:
            self._write_paused = False
            self._protocol.resume_writing()
        return bool(self._unsent and self._credit_bytes)

    def end_after_received(self) -> None:
        """End the stream, which the peer has closed, once the protocol has read all bytes."""
        self._peer_closed = True
        self._unsent, self._unsent_bytes = None, 0
        # A protocol that waits to write would never read again.
        if not self._held or self._closing or self._write_paused:
            self.end(None)

    def end(self, error: Exception | None, *, at_once: bool = False) -> None:
        """End the stream without a frame, and tell the protocol: at once, or in the next turn."""
        if self._ended:
            return
        self._ended = self._closing = True
        self._unsent, self._unsent_bytes = None, 0
        del self._link.streams[self._id]
        protocol, self._protocol = self._protocol, asyncio.Protocol()  # it may refer to this stream
        if at_once:
            protocol.connection_lost(error)
        else:
            asyncio.get_running_loop().call_soon(protocol.connection_lost, error)

    def _deliver(self, data: bytes) -> None:
        self._consumed_bytes += len(data)
        if self._consumed_bytes >= WINDOW_BYTES // 2:
            self._link.send(CREDIT, self._id, self._consumed_bytes.to_bytes(4, "big"))
            self._consumed_bytes = 0
        if not self._closing:
            self._protocol.data_received(data)

    def _deliver_held(self) -> None:
        if self._held and self._reading and not self._ended:
            data, self._held = bytes(self._held), bytearray()
            self._deliver(data)
            if self._peer_closed:
                self.end(None)

    # -- called by the protocol ----------------------------------------------------------------

    def write(self, data: bytes | bytearray | memoryview) -> None:  # noqa: D102
        if self._closing or self._peer_closed or not data:
            return
        data, link = bytes(data), self._link
        size = len(data)
        fits = size <= self._credit_bytes and size <= PAYLOAD_BYTES_MAX
        if fits and not self._unsent and link.takes(size):
            self._credit_bytes -= size
            link.send(DATA, self._id, data)
            return
        self._unsent = self._unsent or deque()
        self._unsent.append(memoryview(data))
        self._unsent_bytes += size
        link.queue(self)
        if self._unsent_bytes > _PAUSE_BYTES and not self._write_paused:
            self._write_paused = True
            self._protocol.pause_writing()

    def writelines(self, list_of_data: Iterable[bytes | bytearray | memoryview]) -> None:  # noqa: D102
        self.write(b"".join(list_of_data))

    def can_write_eof(self) -> bool:  # noqa: D102
        return False

    def close(self) -> None:  # noqa: D102
        self._closing = True
        if not self._unsent:
            self.abort()

    def abort(self) -> None:  # noqa: D102
        if not self._ended:
            self._link.send(CLOSE, self._id)
            self.end(None)

    def is_closing(self) -> bool:  # noqa: D102
        return self._closing

    def pause_reading(self) -> None:  # noqa: D102
        self._reading = False

    def resume_reading(self) -> None:  # noqa: D102
        self._reading = True
        if self._held:
            asyncio.get_running_loop().call_soon(self._deliver_held)

    def is_reading(self) -> bool:  # noqa: D102
        return self._reading

    def get_write_buffer_size(self) -> int:  # noqa: D102
        return self._unsent_bytes

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return what the TCP connection has, except its socket, which belongs to all streams."""
        return default if name == "socket" else self._link.transport.get_extra_info(name, default)

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:  # noqa: D102
        self._protocol = cast(asyncio.Protocol, protocol)

    def get_protocol(self) -> asyncio.BaseProtocol:  # noqa: D102
        return self._protocol
