"""Responses that are written at once, head and body together, and long ones in chunks.

`aiohttp.web.Response` builds a multidict, the state of a stream writer and the head for each
response. That takes about as long as the rest of reading a key. `Reply` writes the same bytes
itself, and leaves parsing, keep-alive, pipelining and limits to aiohttp.
"""

import asyncio
import zlib
from collections.abc import Iterable, Iterator
from http import HTTPStatus
from itertools import chain

from aiohttp import web
from aiohttp.abc import AbstractStreamWriter
from aiohttp.helpers import rfc822_formatted_time

from raftreg.runtime.slices import pause
from raftreg.schema.json import pieces

JSON = b"application/json"
TEXT = b"text/plain; charset=utf-8"
#: Node of the agent that forwards a request, percent-encoded.
AGENT_HEADER = "X-Raftreg-Agent"
GZIP_BYTES_MIN = 1400  #: smaller bodies fit one packet even without compression
#: Larger bodies are not compressed in one piece: it would hold the event loop.
GZIP_BYTES_MAX = 1024 * 1024
#: Larger bodies are written in chunks of about this size, between which other requests are served.
CHUNK_BYTES = 128 * 1024

_STATUS_LINES = {
    status.value: f"HTTP/1.1 {status.value} {status.phrase}\r\n".encode() for status in HTTPStatus
}


class Reply(web.StreamResponse):
    """A complete response.

    Args:
        body: The body.
        status: HTTP status.
        kind: Content-Type.
        head: Further header lines, each ended by CRLF. The caller makes sure that no value contains
            a line break; `header` replaces them.
        date: `Date` of a forwarded response; "" uses the current time.

    Attributes:
        rest: Makes the body in chunks, in place of `content`; None if that is the body.
    """

    def __init__(  # the base class sets only the status here
        self, body: bytes, status: int = 200, kind: bytes = JSON, head: bytes = b"", date: str = ""
    ) -> None:
        super().__init__(status=status)
        self.content = body
        self.kind = kind
        self.head = head
        self.date = date
        self.rest: Iterator[bytes] | None = None

    @property
    def prepared(self) -> bool:
        """True after the response was written."""
        return self._eof_sent

    async def prepare(self, request: web.BaseRequest) -> AbstractStreamWriter | None:
        """Write the whole response. Wait if the client reads more slowly than data is written."""
        if self._eof_sent:
            return None
        self._eof_sent = True
        self._keep_alive = request.keep_alive
        body = self.content
        if self.rest is not None or len(body) > CHUNK_BYTES:
            await self._write_chunks(request)
            return None
        head = self._whole_head(request, b"Content-Length: %d\r\n" % len(body))
        _transport(request).write(head if request.method == "HEAD" else head + body)
        if request.protocol.writing_paused:
            await request.writer.drain()
        return None

    async def _write_chunks(self, request: web.BaseRequest) -> None:
        """Write a long response. A chunk is made when the client has read the one before."""
        body, is_framed = memoryview(self.content), False
        chunks: Iterable[bytes | memoryview]
        if self.rest is None:
            length = b"Content-Length: %d\r\n" % len(body)
            chunks = (
                body[at : at + 8 * CHUNK_BYTES] for at in range(0, len(body), 8 * CHUNK_BYTES)
            )
        else:
            is_framed = request.version >= (1, 1)  # else the end of the connection ends the body
            self._keep_alive = request.keep_alive and is_framed
            length = b"Transfer-Encoding: chunked\r\n" if is_framed else b""
            chunks = self.rest
        _transport(request).write(self._whole_head(request, length))
        if request.method == "HEAD":
            return
        for chunk in chunks:
            if chunk:
                data = b"".join((b"%x\r\n" % len(chunk), chunk, b"\r\n")) if is_framed else chunk
                _transport(request).write(data)
            await request.writer.drain()
            await pause()
        if is_framed:
            _transport(request).write(b"0\r\n\r\n")

    def _whole_head(self, request: web.BaseRequest, length: bytes) -> bytes:
        """Return the head. `length` is the header line that tells where the body ends."""
        connection = b""
        if not self._keep_alive:
            connection = b"Connection: close\r\n"
        elif request.version < (1, 1):
            connection = b"Connection: keep-alive\r\n"
        return b"%bDate: %b\r\n%b%b\r\n" % (
            head_bytes(self.status, self.kind, self.head),
            (self.date or rfc822_formatted_time()).encode("ascii"),
            length,
            connection,
        )

    async def write_eof(self, data: bytes = b"") -> None:
        """Do nothing: `prepare` has written everything."""


def _transport(request: web.BaseRequest) -> asyncio.Transport:
    transport = request.transport
    if transport is None or transport.is_closing():
        raise ConnectionResetError("the client has disconnected")
    return transport


def head_bytes(status: int, kind: bytes, head: bytes) -> bytes:
    """Return the head of a response up to `Date` and `Content-Length`.

    Args:
        status: HTTP status.
        kind: Content-Type; b"" for a response without a body.
        head: Further header lines, each ended by CRLF.
    """
    return b"%b%bVary: Accept-Encoding\r\n%b" % (
        _STATUS_LINES.get(status) or b"HTTP/1.1 %d \r\n" % status,
        b"Content-Type: %b\r\n" % kind if kind else b"",
        head,
    )


def header(name: str, value: str) -> bytes:
    """Return a header line for `Reply.head`. Invalid characters are replaced."""
    return f"{name}: {header_value(value)}\r\n".encode("latin-1")


def header_value(text: str) -> str:
    """Replace control characters, and those that are not Latin-1, by "?"."""
    if text.isascii() and text.isprintable():
        return text
    return "".join(char if char.isprintable() and char <= "\xff" else "?" for char in text)


def wants_gzip(request: web.BaseRequest) -> bool:
    """Return whether the client accepts gzip."""
    accepted = request.headers.get("Accept-Encoding")
    return accepted is not None and takes_gzip(accepted)


def takes_gzip(accepted: str) -> bool:
    """Return whether an `Accept-Encoding` value allows gzip."""
    for item in accepted.split(","):
        coding, _, weight = item.partition(";")
        if coding.strip().lower() in {"gzip", "*"}:
            return weight.replace(" ", "") not in {"q=0", "q=0.0", "q=0.00", "q=0.000"}
    return False


def is_worth_packing(body: bytes) -> bool:
    """Return whether a body has a size for `gzip_bytes`."""
    return GZIP_BYTES_MIN <= len(body) <= GZIP_BYTES_MAX


def gzip_bytes(body: bytes) -> bytes:
    """Compress fast rather than well (level 1).

    The result is reproducible, as it has no timestamp.
    """
    return b"".join(packed((body,)))


def packed(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Compress a body chunk by chunk."""
    packer = zlib.compressobj(1, zlib.DEFLATED, 31)
    for chunk in chunks:
        yield packer.compress(chunk)
    yield packer.flush()


GZIP_HEAD = b"Content-Encoding: gzip\r\n"


def json_reply(
    request: web.BaseRequest, body: bytes, head: bytes = b"", status: int = 200
) -> Reply:
    """Return a JSON response, compressed if the client accepts it and the size is right."""
    if is_worth_packing(body) and wants_gzip(request):
        return Reply(gzip_bytes(body), status, head=head + GZIP_HEAD)
    return Reply(body, status, head=head)


def value_reply(
    request: web.BaseRequest,
    value: object,
    head: bytes = b"",
    status: int = 200,
    *,
    pretty: bool = False,
) -> Reply:
    """Return a JSON response of any length. A long one is encoded while it is sent.

    The value may make rows on demand (`raftreg.schema.json.pieces`) from data that no longer
    changes. That must neither fail nor leave out many rows.
    """
    rest = pieces(value, pretty=pretty)
    first = _chunk(rest)
    if len(first) < CHUNK_BYTES:
        return json_reply(request, first, head, status)
    reply = Reply(b"", status, head=head)
    reply.rest = chain((first,), iter(lambda: _chunk(rest), b""))
    if wants_gzip(request):
        reply.rest = packed(reply.rest)
        reply.head += GZIP_HEAD
    return reply


def _chunk(rest: Iterator[bytes]) -> bytes:
    """Join the next pieces until they have `CHUNK_BYTES`; b"" if there are no more."""
    parts, size = [], 0
    for piece in rest:
        parts.append(piece)
        size += len(piece)
        if size >= CHUNK_BYTES:
            break
    return b"".join(parts)


TRUE = b"true"
FALSE = b"false"
