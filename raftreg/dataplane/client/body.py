"""Request bodies of `MeshClient`, and whether a retry can send them again."""

import io
from collections.abc import AsyncIterable, AsyncIterator, Callable, Mapping
from typing import Any, Final
from urllib.parse import urlencode

import aiohttp
import msgspec

from raftreg.errors import InvalidRequest

#: A body that can be read only once.
Stream = AsyncIterable[bytes] | aiohttp.FormData
#: A mapping is sent as a form. A function is called for a new stream at each attempt.
Body = bytes | bytearray | str | Mapping[str, str] | Stream | Callable[[], Stream] | None
#: Longer bodies are written in pieces, so that they don't block the event loop.
AT_ONCE_BYTES: Final = 256 * 1024


class Upload:
    """Request body of one call, for all its attempts.

    Args:
        data: The body as the caller gave it.
        json: A value to send as JSON instead.

    Attributes:
        awaits_caller: The last attempt is waiting, or ended waiting, for the caller's stream.
        content_type: Content type that follows from the kind of body; "" if unknown.
        error: Exception that the caller's stream raised while it was sent; None without one.
        sent_bytes: Length of all that was sent, in all attempts together.

    Raises:
        InvalidRequest: Both `data` and `json` are given, or the value can't be sent.
    """

    __slots__ = (
        "_make",
        "_once",
        "_spent",
        "_value",
        "awaits_caller",
        "content_type",
        "error",
        "sent_bytes",
    )

    def __init__(self, data: Body, json: Any = None) -> None:
        self.awaits_caller = False
        self.content_type = ""
        self.error: Exception | None = None
        self.sent_bytes = 0
        self._value: bytes | None = None
        self._make: Callable[[], Stream] | None = None  # makes the stream, if it is one
        self._once = False  # the stream can be read only once
        self._spent = False  # and has been read
        if json is not None:
            if data is not None:
                raise InvalidRequest("a request has either data or json, not both")
            self._value, self.content_type = _json(json), "application/json"
        elif data is not None:
            self._take(data)

    def _take(self, data: Any) -> None:
        """Store `data` as bytes, or as a function that returns a stream for each attempt.

        A given stream can be read once only, so its request can't be retried after that.
        """
        match data:
            case bytes() | bytearray():
                self._value = bytes(data)
            case str():
                self._value, self.content_type = data.encode(), "text/plain; charset=utf-8"
            case Mapping():
                self._value = urlencode(data).encode()
                self.content_type = "application/x-www-form-urlencoded"
            case AsyncIterable() | aiohttp.FormData():
                self._make, self._once = lambda: data, True
            case _ if callable(data):
                self._make = data
            case _:
                raise InvalidRequest(f"{type(data).__name__} can't be sent as a body")

    @property
    def replayable(self) -> bool:
        """True if another attempt can send the whole body."""
        return not self._spent

    @property
    def is_stream(self) -> bool:
        """True if the caller decides how fast the body is sent."""
        return self._make is not None

    def for_attempt(self, on_sent: Callable[[], None]) -> Any:
        """Return the body for one attempt, as aiohttp takes it. A stream ends with `on_sent`."""
        if self._make is None:
            self.sent_bytes += len(self._value or b"")
            large = self._value is not None and len(self._value) > AT_ONCE_BYTES
            return io.BytesIO(self._value or b"") if large else self._value
        self.awaits_caller = False
        stream = self._make()
        if isinstance(stream, aiohttp.FormData):
            self._spent = self._once
            return stream
        return self._read(stream, on_sent)

    async def _read(
        self, stream: AsyncIterable[bytes], on_sent: Callable[[], None]
    ) -> AsyncIterator[bytes]:
        """Yield the caller's stream, and store its exception.

        aiohttp would report that exception as a failure of the connection.
        """
        self._spent = self._once
        self.awaits_caller = True
        try:
            async for chunk in stream:
                self.sent_bytes += len(chunk)
                self.awaits_caller = False
                yield chunk
                self.awaits_caller = True
            self.awaits_caller = False
            on_sent()
        except Exception as error:
            self.error = error
            raise


def _json(value: Any) -> bytes:
    try:
        return msgspec.json.encode(value)
    except (TypeError, ValueError, OverflowError, RecursionError) as error:
        raise InvalidRequest(f"this can't be sent as JSON: {error}") from error
