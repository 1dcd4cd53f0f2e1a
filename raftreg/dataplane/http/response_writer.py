"""Writes the response of an instance to the client: framing, bandwidth limit and caching.

HTTP/1.0 clients don't know chunked encoding, and must be told when their connection stays open.
"""

import asyncio
from collections.abc import Callable

from raftreg.core.config.entries.mesh_settings import Bandwidth
from raftreg.dataplane.http.body import chunk, last_chunk
from raftreg.dataplane.http.outgoing import response_lines
from raftreg.dataplane.http.request import RequestLine
from raftreg.dataplane.http.request_fields import RequestFields
from raftreg.dataplane.http.response_head import ResponseHead
from raftreg.dataplane.http.throttle import Throttle
from raftreg.mesh.resilience.last_good import Answer, LastGood
from raftreg.mesh.route import Routed
from raftreg.mesh.types import Call


class ResponseWriter:
    """Writes one response.

    Args:
        transport: Connection to the client.
        line: Line of the request.
        fields: Fields of the request.
        last: Close the connection after this response, whatever the client wants.

    Attributes:
        close: The connection closes after this response.
        until_close: Only the end of the connection marks the end of the body.
        throttle: Limits the bandwidth, for an injected fault; None for no limit.
        status: HTTP status of the response.
        sent_bytes: Length of the body that was written so far.
    """

    __slots__ = (
        "_cache_copy",
        "_chunked",
        "_line",
        "_transport",
        "close",
        "sent_bytes",
        "status",
        "throttle",
        "until_close",
    )

    def __init__(
        self, transport: asyncio.Transport, line: RequestLine, fields: RequestFields, *, last: bool
    ) -> None:
        self._transport = transport
        self._line = line
        self._chunked = False
        self._cache_copy: _CacheCopy | None = None
        self.close = last or fields.control.close or (line.http10 and not fields.control.keep_alive)
        self.until_close = False
        self.throttle: Throttle | None = None
        self.status = self.sent_bytes = 0

    def limit_bandwidth(
        self,
        bandwidth: Bandwidth,
        now: Callable[[], float],
        set_receiving: Callable[[bool], None],
    ) -> None:
        """Limit the bandwidth of the body; see `Throttle`."""
        self.throttle = Throttle(bandwidth, now, self._transport, set_receiving)

    def copy_to(self, cache: LastGood, call: Call, head: ResponseHead) -> None:
        """Store a copy of the response in a cache once it is complete, if the cache accepts it."""
        if cache.wants(call, head.status, head.headers):
            self._cache_copy = _CacheCopy(cache, call, self._line.target, head)

    def begin(
        self,
        head: ResponseHead,
        routed: Routed,
        content: bytes,
        *,
        complete: bool,
        date: bytes = b"",
    ) -> None:
        """Write the head and the first part of the body.

        Decides how the body ends if the instance's response declares no length: by a computed
        Content-Length if it is complete, by the end of the connection for HTTP/1.0, otherwise by
        chunks.

        Args:
            head: Head of the instance's response.
            routed: The route, which may change headers.
            content: The part of the body that has arrived.
            complete: `content` is the whole body, and no trailers follow.
            date: `Date` line to add; empty if the response has one.
        """
        self.status = head.status
        lines = date
        if head.length < 0 and self._line.method != "HEAD":
            if complete:
                lines += b"content-length: %d\r\n" % len(content)
            elif self._line.http10:
                self.close = self.until_close = True
            else:
                self._chunked = True
                lines += b"transfer-encoding: chunked\r\n"
        if self.close:
            lines += b"connection: close\r\n"
        elif self._line.http10:
            lines += b"connection: keep-alive\r\n"
        start = response_lines(head, routed)
        if self.throttle is None and self._cache_copy is None and not self._chunked:
            self.sent_bytes = len(content)
            self._transport.write(b"".join((start, lines, b"\r\n", content)))
        else:
            self._transport.write(b"%b%b\r\n" % (start, lines))
            self.write(content)

    def write(self, content: bytes) -> None:
        """Write more of the body."""
        if not content:
            return
        self.sent_bytes += len(content)
        if self._cache_copy is not None:
            self._cache_copy.add(content)
        self._send(chunk(content) if self._chunked else content)

    def end(self, trailers: bytes, now_s: float) -> None:
        """End the body, and store the copy for the cache.

        Args:
            trailers: Encoded trailers; only a chunked response carries them.
            now_s: Monotonic seconds.
        """
        if self._chunked:
            self._send(last_chunk(trailers))
        if self._cache_copy is not None:
            self._cache_copy.store(now_s)

    def _send(self, data: bytes) -> None:
        if self.throttle is not None:
            self.throttle.add(data)
        else:
            self._transport.write(data)


class _CacheCopy:
    """Copy of a response for the cache of last good responses (`mesh.resilience.last_good`).

    Args:
        cache: Destination.
        call: The request.
        target: Path and query of the request as they were sent.
        head: Head of the response.
    """

    __slots__ = ("_cache", "_call", "_head", "_pieces", "_size_bytes", "_target")

    def __init__(self, cache: LastGood, call: Call, target: str, head: ResponseHead) -> None:
        self._cache = cache
        self._call = call
        self._target = target
        self._head = head
        self._pieces: list[bytes] = []
        self._size_bytes = 0

    def add(self, content: bytes) -> None:
        """Copy more of the body; a body that exceeds the cache's limit is dropped from memory."""
        self._size_bytes += len(content)
        if self._size_bytes <= self._cache.settings.body_bytes_max:
            self._pieces.append(content)
        else:
            self._pieces.clear()

    def store(self, now_s: float) -> None:
        """Store the complete response, unless its body exceeded the limit."""
        if self._size_bytes > self._cache.settings.body_bytes_max:
            return
        answer = Answer(
            status=self._head.status,
            headers=tuple((field.name, field.value) for field in self._head.fields),
            body=b"".join(self._pieces),
        )
        self._cache.keep(self._call, self._target, answer, now_s)
