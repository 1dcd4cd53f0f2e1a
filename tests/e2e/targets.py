"""HTTP server for health checks, whose responses a test controls."""

import itertools
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from aiohttp import web

from raftreg.listening import AppRunner


class Target:
    """Target of a health check.

    Attributes:
        url: URL for the check.
        probes: Number of requests.
    """

    def __init__(self) -> None:
        self.url = ""
        self.probes = 0
        self._healthy: Callable[[int], bool] = lambda _: True

    def answers(self, healthy: Callable[[int], bool]) -> None:
        """Set the function that decides the result of each probe by its number, from 0."""
        counter = itertools.count()
        self._healthy = lambda _: healthy(next(counter))

    async def handle(self, request: web.Request) -> web.Response:
        """Respond to a probe."""
        del request
        self.probes += 1
        return web.Response(status=200 if self._healthy(self.probes) else 503)


@asynccontextmanager
async def target() -> AsyncIterator[Target]:
    """Run a healthy target while a block runs."""
    found = Target()
    app = web.Application()
    app.router.add_get("/", found.handle)
    runner = AppRunner(app, access_log=None)
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        found.url = f"http://127.0.0.1:{runner.addresses[0][1]}/"
        yield found
    finally:
        await runner.cleanup()
