"""Request bodies that are forwarded while they arrive, with a buffer for retries."""

from typing import Final

from raftreg.dataplane.http.body import chunk, last_chunk

#: Size of the retry buffer. A request with a longer body is sent only once.
BUFFER_BYTES_MAX: Final = 64 * 1024


class Upload:
    """Streamed body of one request.

    Args:
        chunked: The body is forwarded with chunked encoding.

    Attributes:
        complete: The whole body has arrived.
        replayable: Everything that has arrived is still in the buffer, so a retry is possible.
        received_bytes: Length of the content that has arrived.
    """

    __slots__ = ("_buffer", "_buffer_bytes", "_chunked", "complete", "received_bytes", "replayable")

    def __init__(self, *, chunked: bool) -> None:
        self._chunked = chunked
        self._buffer: list[bytes] = []
        self._buffer_bytes = 0
        self.complete = False
        self.replayable = True
        self.received_bytes = 0

    @property
    def full(self) -> bool:
        """The buffer is full: reading must pause until an attempt sends it."""
        return self._buffer_bytes >= BUFFER_BYTES_MAX

    def add(self, content: bytes, trailers: bytes | None, *, sent: bool) -> bytes:
        """Take content that has arrived.

        Args:
            content: Next part of the body.
            trailers: Encoded trailers when the body is complete; None while more follows.
            sent: An attempt is under way and sends the returned bytes. Only then may a long body
                drop the buffer, which ends `replayable`.

        Returns:
            The encoded content, as it is sent to the instance.
        """
        self.received_bytes += len(content)
        piece = chunk(content) if self._chunked else content
        if trailers is not None:
            self.complete = True
            if self._chunked:
                piece += last_chunk(trailers)
        if self.replayable:
            self._buffer.append(piece)
            self._buffer_bytes += len(piece)
            if sent:
                self._drop_long()
        return piece

    def start_attempt(self) -> bytes:
        """Return everything that has arrived, for a new attempt; `add` returns what follows."""
        received = b"".join(self._buffer)
        self._buffer = [received]
        self._drop_long()
        return received

    def _drop_long(self) -> None:
        if self._buffer_bytes > BUFFER_BYTES_MAX:
            self._buffer.clear()
            self._buffer_bytes = 0
            self.replayable = False
