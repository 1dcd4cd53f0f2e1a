"""The client's side of an HTTP/1.1 connection, with callbacks and as little parsing as possible."""

import asyncio
from typing import Protocol, cast

from multidict import CIMultiDict

from bench.generator.http_response import CHUNKED, body_bytes, end_of_head
from raftreg.client.transport.request import Request

#: The headers that aiohttp adds to the requests of an agent.
_USUAL = {"Accept": "*/*", "Accept-Encoding": "gzip", "User-Agent": "raftreg-bench"}


class Receiver(Protocol):
    """Gets one response."""

    def began(self, head: bytes) -> None:
        """Take the head."""
        ...

    def received(self, part: bytes) -> None:
        """Take the whole body, or one chunk of it."""
        ...

    def ended(self, *, is_complete: bool) -> None:
        """Note the end of the response, or of the connection before that."""
        ...


class Wire(asyncio.Protocol):
    """A connection with at most one open request.

    Attributes:
        transport: The connection.
    """

    __slots__ = ("_body_bytes", "_input", "_receiver", "transport")

    def __init__(self) -> None:
        self._receiver: Receiver | None = None
        self._body_bytes: int | None = None  # None until the head is complete
        self._input = bytearray()

    def send(self, request: bytes, receiver: Receiver) -> None:
        """Send a request."""
        self._receiver, self._body_bytes = receiver, None
        self.transport.write(request)

    def close(self) -> None:
        """Close the connection. The receiver is not called any more."""
        self._receiver = None
        self.transport.close()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:  # noqa: D102
        self.transport = cast(asyncio.Transport, transport)

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: D102
        self._end(is_complete=False)

    def data_received(self, data: bytes) -> None:  # noqa: D102
        receiver, buffer = self._receiver, self._input
        if receiver is None:
            return
        buffer += data
        if self._body_bytes is None:
            end = end_of_head(buffer, len(buffer))
            if end < 0:
                return
            self._body_bytes = body_bytes(buffer, end)
            receiver.began(bytes(buffer[:end]))
            del buffer[:end]
        if self._body_bytes == CHUNKED:
            self._take_chunks(receiver)
        elif len(buffer) >= self._body_bytes:
            receiver.received(bytes(buffer))
            buffer.clear()
            self._end(is_complete=True)

    def _take_chunks(self, receiver: Receiver) -> None:
        buffer = self._input
        while (start := buffer.find(b"\r\n") + 2) > 1:
            end = start + int(buffer[:start], 16)
            if len(buffer) < end + 2:
                return
            chunk = bytes(buffer[start:end])
            del buffer[: end + 2]
            if chunk:
                receiver.received(chunk)
            else:
                self._end(is_complete=True)

    def _end(self, *, is_complete: bool) -> None:
        receiver, self._receiver = self._receiver, None
        if receiver is not None:
            receiver.ended(is_complete=is_complete)


def encode(url: str, request: Request) -> bytes:
    """Encode a request to the server at a URL, with the headers that aiohttp would send."""
    headers = {"Host": url.partition("://")[2], **_USUAL, **request.headers}
    if request.body is not None:
        headers["Content-Length"] = str(len(request.body))
        headers.setdefault("Content-Type", "application/octet-stream")
    target = f"{request.path}?{request.query}" if request.query else request.path
    fields = "".join([f"{name}: {value}\r\n" for name, value in headers.items()])
    return f"{request.method} {target} HTTP/1.1\r\n{fields}\r\n".encode() + (request.body or b"")


def status_of(head: bytes) -> int:
    """Return the status in the head of a response."""
    return int(head[9:12])


def headers_of(head: bytes) -> CIMultiDict[str]:
    """Return the headers in the head of a response."""
    lines = head.decode("latin-1").split("\r\n")[1:-2]
    return CIMultiDict([line.partition(": ")[::2] for line in lines])
