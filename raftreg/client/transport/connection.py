"""One HTTP/1.1 connection of the client. h11 writes and parses the messages."""

import asyncio
import weakref
import zlib
from collections.abc import AsyncIterable, Callable, Mapping
from typing import Final, Protocol, cast

import h11
from multidict import CIMultiDict, CIMultiDictProxy

from raftreg.runtime.tracebacks import Ignored

HEAD_BYTES_MAX: Final = 64 * 1024
#: Reading pauses when this much has arrived unread. It also limits a decompressed piece.
PIECE_BYTES_MAX: Final = 256 * 1024
#: A piece may consist of tens of thousands of tiny chunks.
_EVENTS_PER_TURN_MAX: Final = 256
_STATUS_LINE: Final = b"HTTP/"
_GZIP_OR_ZLIB: Final = 32 + zlib.MAX_WBITS


class MalformedHead(ConnectionError):
    """The response does not begin as one of HTTP/1.1."""


class Content(Protocol):
    """The body of a response."""

    async def readany(self) -> bytes:
        """Return the next bytes, decompressed; b"" at the end.

        Raises:
            OSError: The connection broke, or the body is malformed.
        """
        ...


class Answer(Protocol):
    """A response whose body is still unread."""

    @property
    def status(self) -> int:
        """HTTP status."""
        ...

    @property
    def headers(self) -> Mapping[str, str]:
        """Headers; look-ups ignore the letter case of names."""
        ...

    @property
    def content(self) -> Content:
        """The body."""
        ...


class Connection(asyncio.Protocol):
    """A connection that carries one request at a time; it is the `Answer` to the last one.

    Attributes:
        status, headers, content: See `Answer`.
        received: The first bytes of the present response; b"" while none has arrived.
        on_raw: Gets the bytes that arrive, in place of h11, and b"" if the connection is lost.
    """

    def __init__(self) -> None:
        self.status = 0
        self.headers: Mapping[str, str] = {}
        self.received = b""
        self.on_raw: Callable[[bytes], None] | None = None
        self._http = h11.Connection(h11.CLIENT, max_incomplete_event_size=HEAD_BYTES_MAX)
        self._transport: asyncio.Transport | None = None
        self._changed = asyncio.Event()
        self._unread_bytes = 0
        self._events = 0  # since other tasks have run
        self._is_congested = False
        self._unpacked: _Unpacked | None = None
        self._error: Exception | None = None

    @property
    def content(self) -> Content:
        """See `Answer`."""
        return self._unpacked or self

    @property
    def is_open(self) -> bool:
        """False once either side has closed the connection."""
        return self._transport is not None and not self._transport.is_closing()

    def send_raw(self, request: bytes, on_raw: Callable[[bytes], None]) -> None:
        """Send a whole request other than HEAD on an idle connection, and set `on_raw`."""
        assert self._transport is not None
        self.on_raw = on_raw
        self._transport.write(request)

    def parse_raw(self, received: bytes) -> None:
        """Let `ask` read the response to `send_raw`, of which these bytes have arrived."""
        self._http.send(h11.Request(method="GET", target="/", headers=[("Host", "-")]))
        self._http.send(h11.EndOfMessage())
        self.data_received(received)

    async def ask(self, head: h11.Request, body: bytes | AsyncIterable[bytes]) -> None:
        """Send a request, and return when the head of the response has arrived.

        Raises:
            MalformedHead: The response is not HTTP.
            OSError: The connection broke.
        """
        try:
            if not isinstance(body, bytes):
                await self._write_stream(head, body)
            elif self._http.our_state is not h11.DONE:  # see `parse_raw`
                self._write(head, h11.Data(body), h11.EndOfMessage())
        except h11.LocalProtocolError as error:
            raise ConnectionAbortedError(str(error)) from error
        while not isinstance(response := await self._next_event(), h11.Response):
            pass  # a status 1xx
        self.status = response.status_code
        self.headers = CIMultiDictProxy(
            CIMultiDict(
                (name.decode(), value.decode(errors="surrogateescape"))
                for name, value in response.headers.raw_items()
            )
        )
        is_packed = self.headers.get("Content-Encoding", "").lower() in {"gzip", "deflate"}
        self._unpacked = _Unpacked(weakref.proxy(self)) if is_packed else None

    async def readany(self) -> bytes:
        """See `Content`; these bytes are not decompressed."""
        while self._http.their_state is h11.SEND_BODY:
            if isinstance(event := await self._next_event(), h11.Data) and event.data:
                return bytes(event.data)
        return b""

    def recycle(self) -> bool:
        """Prepare for the next request; return False if the connection can't carry one."""
        http = self._http
        is_done = http.our_state is http.their_state is h11.DONE and not http.trailing_data[0]
        if not is_done or self._is_congested or not self.is_open:
            return False
        http.start_next_cycle()
        self._resume_reading()
        self.received, self._unpacked = b"", None
        return True

    def close(self) -> None:
        """Close the connection at once, without waiting for unsent bytes or the end of TLS."""
        if self._transport is not None:
            self._transport.abort()
        self._error = self._error or ConnectionAbortedError("the client has closed it")

    def abandon(self) -> None:
        """Close the connection of a cancelled dial, and let go of its transport.

        The event loop would wait for the end of TLS, and uvloop may omit `connection_lost`.
        """
        self.close()
        self._transport = None

    # -- called by the transport -------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:  # noqa: D102
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:  # noqa: D102
        if self._transport is None or not data:
            return
        if self.on_raw is not None:
            self.on_raw(data)
            return
        if self.status and self._http.our_state is h11.IDLE:
            self.close()  # no request is running; the next one would take this for its response
            return
        self.received += data[: len(_STATUS_LINE) - len(self.received)]
        self._http.receive_data(data)
        if self._unread_bytes <= PIECE_BYTES_MAX < self._unread_bytes + len(data):
            self._transport.pause_reading()
        self._unread_bytes += len(data)
        self._changed.set()

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: D102
        if self.on_raw is not None:
            self.on_raw(b"")
        self._transport, self._error = None, self._error or exc
        self._changed.set()

    def pause_writing(self) -> None:  # noqa: D102
        self._is_congested = True

    def resume_writing(self) -> None:  # noqa: D102
        self._is_congested = False
        self._changed.set()

    # -- writing and reading -----------------------------------------------------------------------

    def _write(self, *events: h11.Event) -> None:
        data = b"".join([self._http.send(event) or b"" for event in events])
        if self._transport is not None and self.is_open:
            self._transport.write(data)

    async def _write_stream(self, head: h11.Request, body: AsyncIterable[bytes]) -> None:
        """Send a body at the pace of the server. Stop if it responds early, as with a refusal."""
        self._write(head)
        async for part in body:
            self._write(h11.Data(part))
            await asyncio.sleep(0)  # a body that never waits would keep the response unread
            while self._is_congested and self._transport is not None and not self.received:
                await self._change()
            if self.received or not self.is_open:
                return
        self._write(h11.EndOfMessage())

    async def _change(self) -> None:
        """Wait until bytes arrive, writing may go on, or the connection ends."""
        self._events = 0
        self._changed.clear()
        await self._changed.wait()

    def _resume_reading(self) -> None:
        if self._unread_bytes > PIECE_BYTES_MAX and self._transport is not None and self.is_open:
            self._transport.resume_reading()
        self._unread_bytes = 0

    async def _next_event(self) -> object:
        """Return the next part of the response.

        Raises:
            MalformedHead: The head is not HTTP.
            OSError: The connection broke, or the body is malformed.
        """
        self._events += 1
        if self._events > _EVENTS_PER_TURN_MAX:
            self._events = 0
            await asyncio.sleep(0)
        while (event := self._parsed()) is h11.NEED_DATA:
            if self._transport is None:
                return self._end()
            self._resume_reading()
            await self._change()
        return event

    def _parsed(self) -> object:
        """Return the next part of the response that has arrived. Raises as `_next_event`."""
        in_head = self._http.their_state is not h11.SEND_BODY
        if not _STATUS_LINE.startswith(self.received):  # h11 would wait for an empty line
            raise MalformedHead(f"its response begins with {self.received!r}")
        try:
            event = self._http.next_event()
        except h11.RemoteProtocolError as error:
            raise (MalformedHead if in_head else ConnectionError)(str(error)[:200]) from error
        if event is h11.PAUSED:
            raise MalformedHead("it has switched to another protocol")
        return event

    def _end(self) -> object:
        """Return the end of a body that ends with its connection.

        Raises:
            OSError: The response is incomplete.
        """
        if isinstance(self._error, OSError):
            raise self._error
        if self._error is None:
            self._http.receive_data(b"")
            with Ignored(h11.RemoteProtocolError):
                if isinstance(event := self._http.next_event(), h11.EndOfMessage):
                    return event
        raise ConnectionResetError("the server has closed it") from self._error


class _Unpacked:
    """Decompresses a body in pieces of limited size; a `Content`.

    Args:
        packed: The body as it arrives.
    """

    def __init__(self, packed: Content) -> None:
        self._packed = packed
        self._zlib = zlib.decompressobj(_GZIP_OR_ZLIB)
        self._rest = b""
        self._has_more = False  # zlib may hold output back also when it has taken all input

    async def readany(self) -> bytes:
        """See `Content`."""
        while True:
            if self._rest or self._has_more:
                await asyncio.sleep(0)  # a few bytes may expand to many pieces
            elif not (packed := await self._packed.readany()):
                return b""
            else:
                self._rest = packed
            if piece := self._next_piece():
                return piece

    def _next_piece(self) -> bytes:
        try:
            piece = self._zlib.decompress(self._rest, PIECE_BYTES_MAX)
        except zlib.error as error:
            raise ConnectionError(f"the body can't be decompressed: {error}") from error
        self._rest, self._has_more = self._zlib.unconsumed_tail, len(piece) == PIECE_BYTES_MAX
        if self._zlib.eof:  # further members may follow (RFC 1952, section 2.2)
            self._rest, self._zlib = self._zlib.unused_data, zlib.decompressobj(_GZIP_OR_ZLIB)
        return piece
