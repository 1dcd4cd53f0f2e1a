"""Time limits that a slow transfer does not reach: they count the time without progress."""

import asyncio
from collections.abc import AsyncIterable, AsyncIterator
from typing import Final

from raftreg.client.transport.connection import Connection

#: A longer body is sent in parts of this size.
PART_BYTES: Final = 32 * 1024


class Progress:
    """The progress of one request.

    Args:
        begun: A connection on which the request was sent already, by the URL of its server. The
            first attempt reads the response from there.

    Attributes:
        begun: See the argument.
        server: URL of the server of the last attempt.
        is_transferring: That attempt has sent or received a part of a long body.
        limits: Running time limits, each with the seconds that it allows after any progress.
    """

    __slots__ = ("begun", "is_transferring", "limits", "server")

    def __init__(self, begun: dict[str, Connection] | None = None) -> None:
        self.begun = begun or {}
        self.server = ""
        self.is_transferring = False
        self.limits: dict[asyncio.Timeout, float] = {}

    def begin(self, server: str) -> None:
        """Record the start of an attempt."""
        self.server, self.is_transferring = server, False

    def take_begun(self, server: str) -> Connection | None:
        """Remove and return the connection of `begun`; None if there is none to this server."""
        return self.begun.pop(server, None)

    def advance(self) -> None:
        """Record that a part of a body was transferred, and postpone the limits."""
        self.is_transferring = True
        now_s = asyncio.get_running_loop().time()
        for limit, idle_s in self.limits.items():
            if not limit.expired():
                limit.reschedule(now_s + idle_s)

    def received(self, size_bytes: int, *, is_first: bool) -> None:
        """Record a part of the response's body. A subclass may refuse it with an error."""
        if size_bytes and not is_first:
            self.advance()

    def sending(self, body: bytes | AsyncIterable[bytes]) -> bytes | AsyncIterable[bytes]:
        """Return the body of a request in a form whose consumption counts as progress."""
        return body if isinstance(body, bytes) and len(body) <= PART_BYTES else self._parts(body)

    async def _parts(self, body: bytes | AsyncIterable[bytes]) -> AsyncIterator[bytes]:
        if isinstance(body, bytes):
            for start in range(0, len(body), PART_BYTES):
                yield body[start : start + PART_BYTES]
                self.advance()
        else:
            async for part in body:
                yield part
                self.advance()
