"""Finds out which instances still accept connections after a registry has lost them."""

import asyncio
from collections.abc import Iterable, Set
from contextlib import suppress
from typing import Final

from raftreg.runtime import resolver
from raftreg_cli.migration.held import Endpoint

_CONNECT_S_MAX: Final = 1.0
_CONNECTIONS_MAX: Final = 64
_AGAIN_S: Final = 5.0


class Ports:
    """Connects to endpoints again and again.

    Args:
        changed: Is set after a change of `closed`.

    Attributes:
        closed: Endpoints that refused the last connection, or did not answer in time.
    """

    def __init__(self, changed: asyncio.Event) -> None:
        self.closed: frozenset[Endpoint] = frozenset()
        self._changed = changed
        self._endpoints: frozenset[Endpoint] = frozenset()
        self._wanted = asyncio.Event()

    def watch(self, endpoints: Set[Endpoint]) -> None:
        """Replace the endpoints to connect to, and forget the results of all others."""
        self._endpoints = frozenset(endpoints)
        self.closed &= self._endpoints
        if endpoints:
            self._wanted.set()
        else:
            self._wanted.clear()

    async def run(self) -> None:
        """Connect to all endpoints every 5 s, as long as there are any."""
        while True:
            await self._wanted.wait()
            closed = await _closed(self._endpoints)
            if closed != self.closed:
                self.closed = closed
                self._changed.set()
            await asyncio.sleep(_AGAIN_S)


async def _closed(endpoints: Iterable[Endpoint]) -> frozenset[Endpoint]:
    limit = asyncio.Semaphore(_CONNECTIONS_MAX)

    async def check(endpoint: Endpoint) -> Endpoint | None:
        async with limit:
            return None if await _accepts(*endpoint) else endpoint

    found = await asyncio.gather(*map(check, endpoints))
    return frozenset(endpoint for endpoint in found if endpoint is not None)


async def _accepts(host: str, port: int) -> bool:
    """Return whether a port accepts a connection within a second."""
    try:
        async with asyncio.timeout(_CONNECT_S_MAX):
            _, writer = await resolver.open_streams(host, port)
    except OSError, ValueError:  # ValueError: the address is no host name
        return False
    writer.close()
    with suppress(OSError):
        await writer.wait_closed()
    return True
