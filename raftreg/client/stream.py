"""A response body that is read in pieces, as bytes or as the frames of the view feed."""

import asyncio
from collections.abc import AsyncIterator, Mapping

from raftreg.client.transport.connection import Answer
from raftreg.client.transport.request import failure_of
from raftreg.errors import BadAnswer, ConnectionLost

FRAME_BYTES_MAX = 16 * 1024 * 1024
_LENGTH_BYTES = 4


class Stream:
    """The body of a response that is still arriving.

    Args:
        answer: The response, its body unread.
        address: URL of the server that sends it.
        silence_s: Longest wait for the next bytes, in seconds; None: no limit.

    Attributes:
        address: URL of the server that sends it.
        status: HTTP status, a success.
        headers: Headers of the response.
    """

    def __init__(self, answer: Answer, address: str, silence_s: float | None = None) -> None:
        self._answer = answer
        self._silence_s = silence_s
        self.address = address
        self.status = answer.status
        self.headers: Mapping[str, str] = answer.headers

    async def __aiter__(self) -> AsyncIterator[bytes]:
        """Yield the body in chunks as they arrive.

        Raises:
            ConnectionLost: The connection broke, or nothing came for `silence_s`.
        """
        while chunk := await self._next_chunk():
            yield chunk

    async def _next_chunk(self) -> bytes:
        """Return the bytes that have arrived; b"" at the end of the body."""
        try:
            async with asyncio.timeout(self._silence_s):
                return await self._answer.content.readany()
        except OSError as error:
            raise failure_of(error, self.address) from error

    async def head(self, bytes_max: int) -> bytes:
        """Read the body up to this many bytes; the rest is discarded."""
        body = b""
        async for chunk in self:
            body += chunk
            if len(body) >= bytes_max:
                break
        return body[:bytes_max]

    async def frames(self, frame_bytes_max: int = FRAME_BYTES_MAX) -> AsyncIterator[bytes]:
        """Yield the frames of a body in which each frame follows its length (big-endian u32).

        Args:
            frame_bytes_max: Size limit of a frame.

        Raises:
            BadAnswer: A frame is over the limit.
            ConnectionLost: The connection broke, nothing came for `silence_s`, or the body ended
                within a frame.
        """
        buffer = bytearray()
        async for chunk in self:
            buffer += chunk
            start = 0
            while (end := self._frame_end(buffer, start, frame_bytes_max)) is not None:
                yield bytes(buffer[start + _LENGTH_BYTES : end])
                start = end
            del buffer[:start]
        if buffer:
            raise ConnectionLost(f"{self.address}: the stream ended within a frame")

    def _frame_end(self, buffer: bytearray, start: int, frame_bytes_max: int) -> int | None:
        """Return the end of the frame at `start`; None while it is incomplete.

        Raises:
            BadAnswer: The frame is over the limit.
        """
        if len(buffer) - start < _LENGTH_BYTES:
            return None
        length = int.from_bytes(buffer[start : start + _LENGTH_BYTES], "big")
        if length > frame_bytes_max:
            raise BadAnswer(
                f"{self.address}: a frame of {length} bytes, the limit is {frame_bytes_max}"
            )
        end = start + _LENGTH_BYTES + length
        return end if len(buffer) >= end else None
