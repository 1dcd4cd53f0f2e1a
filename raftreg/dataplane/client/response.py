"""`Response`: the response to a call of `MeshClient`."""

from collections.abc import AsyncIterator, Callable
from email.message import Message
from typing import Any, overload

import msgspec
from multidict import CIMultiDictProxy
from yarl import URL

from raftreg.errors import BadAnswer, BadStatus, TooLarge
from raftreg.mesh.types import Reason

_SHOWN_BYTES = 200


class Response:
    """An HTTP response.

        response = await mesh.get("http://api/orders")
        response.raise_for_status()
        orders = await response.json(list[Order])

    Args:
        status: HTTP status.
        headers: Response headers; names in any letter case.
        body: The whole body; None if it is read from `stream`.
        stream: Yields the body in pieces, once.
        body_bytes_max: Limit on the length of a streamed body for `read`.
        url: URL of the request, for error messages.
        instance: Key of the instance that answered; "" for a fallback response.
        attempts: Number of requests that were sent.
        instead_of: Reason for a fallback response (the last good response or a fixed one, see
            `Fallback` in the service's settings); None for a response of the service itself.
    """

    __slots__ = (
        "_body",
        "_bytes_max",
        "_stream",
        "attempts",
        "headers",
        "instance",
        "instead_of",
        "status",
        "url",
    )

    def __init__(  # noqa: PLR0913 (values, by name)
        self,
        status: int,
        headers: CIMultiDictProxy[str],
        body: bytes | None,
        *,
        stream: Callable[[], AsyncIterator[bytes]] | None = None,
        body_bytes_max: int = 0,
        url: URL | None = None,
        instance: str = "",
        attempts: int = 0,
        instead_of: Reason | None = None,
    ) -> None:
        self.status = status
        self.headers = headers
        self.url = url
        self.instance = instance
        self.attempts = attempts
        self.instead_of = instead_of
        self._body = body
        self._stream = stream
        self._bytes_max = body_bytes_max

    def __repr__(self) -> str:
        return f"<Response {self.status} of {self.url}>"

    @property
    def ok(self) -> bool:
        """True for a status below 400."""
        return self.status < 400

    @property
    def body(self) -> bytes | None:
        """The whole body; None until it has been read."""
        return self._body

    def raise_for_status(self) -> None:
        """Raise an error for a status of 400 or above.

        Raises:
            BadStatus: The status is an error; the message has the start of the body if it was read.
        """
        if self.ok:
            return
        shown = (self._body or b"")[:_SHOWN_BYTES].decode("utf-8", "replace").strip()
        raise BadStatus(f"{self.url}: {self.status}{f': {shown}' if shown else ''}", self.status)

    async def chunks(self) -> AsyncIterator[bytes]:
        """Yield the body as it arrives, once.

        Raises:
            BadAnswer: The body was read already, or the call is over.
            ConnectionLost: The connection failed before the end of the body.
            DeadlineExceeded: The time limit of the call passed.
        """
        stream, self._stream = self._stream, None
        if self._body is not None:
            yield self._body
        elif stream is None:
            raise BadAnswer(f"{self.url}: the body was read already, or the call is over")
        else:
            async for chunk in stream():
                yield chunk

    async def read(self) -> bytes:
        """Return the whole body.

        Raises:
            BadAnswer: The body was read in pieces already, or the call is over.
            ConnectionLost: The connection failed before the end of the body.
            DeadlineExceeded: The time limit of the call passed.
            TooLarge: The body is longer than `MeshClient.body_bytes_max`.
        """
        if self._body is None:
            body = bytearray()
            async for chunk in self.chunks():
                body += chunk
                if len(body) > self._bytes_max:
                    raise too_large(self._bytes_max)
            self._body = bytes(body)
        return self._body

    async def text(self) -> str:
        """Return the body as text, decoded by its charset; UTF-8 if that is missing or unknown."""
        return text_of(await self.read(), self.headers)

    @overload
    async def json(self) -> Any: ...
    @overload
    async def json[T](self, type_: type[T]) -> T: ...
    async def json(self, type_: Any = Any) -> Any:
        """Decode the body as JSON.

        Args:
            type_: Expected type: a `msgspec.Struct`, a dataclass, `list[int]`, …

        Raises:
            BadAnswer: The body is not JSON, or has another type.
        """
        return json_of(await self.read(), type_, self.url)


def text_of(body: bytes, headers: CIMultiDictProxy[str]) -> str:
    """Implement `Response.text`."""
    message = Message()
    message["content-type"] = headers.get("content-type", "")
    try:
        return body.decode(message.get_content_charset("utf-8"), "replace")
    except LookupError:  # no such charset
        return body.decode("utf-8", "replace")


def json_of(body: bytes, type_: Any, url: URL | None) -> Any:
    """Implement `Response.json`."""
    try:
        return msgspec.json.decode(body, type=type_)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise BadAnswer(f"{url}: unexpected response body: {error}") from error


def too_large(bytes_max: int) -> TooLarge:
    """Return the error for a response body that exceeds `MeshClient.body_bytes_max`."""
    return TooLarge(
        f"the response is longer than {bytes_max} bytes; read it in pieces, with `stream`"
    )
