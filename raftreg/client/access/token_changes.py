"""Ends the blocking queries and streams of a client when its token file changes."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from raftreg.client.access.tokens import TokenSource
from raftreg.errors import ConnectionLost

POLL_S: Final = 1.0


class TokenChanged(ConnectionLost):
    """A wait was ended because the client has another token now."""


class TokenChanges:
    """Reads a token every `POLL_S` while a request waits, once for all of them."""

    def __init__(self, token: TokenSource) -> None:
        self._token = token
        self._waits: dict[asyncio.Timeout, str] = {}
        self._timer: asyncio.TimerHandle | None = None

    @asynccontextmanager
    async def ending(self, sent: str) -> AsyncIterator[None]:
        """Cancel a block, and raise `TokenChanged`, when the token is no longer the sent one."""
        try:
            async with asyncio.timeout(None) as scope:
                self._waits[scope] = sent
                self._timer = self._timer or self._later()
                yield
        except TimeoutError:
            if scope.expired():
                raise TokenChanged("the token has changed") from None
            raise
        finally:
            del self._waits[scope]
            if self._timer and not self._waits:
                self._timer.cancel()
                self._timer = None

    def _later(self) -> asyncio.TimerHandle:
        return asyncio.get_running_loop().call_later(POLL_S, self._poll)

    def _poll(self) -> None:
        present, self._timer = self._token(), self._later()
        for scope, sent in self._waits.items():
            if sent != present and not scope.expired():
                scope.reschedule(0)
