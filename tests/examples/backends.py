"""Small HTTP services for proxies, which respond with their name."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from aiohttp import web

from raftreg.listening import AppRunner


@asynccontextmanager
async def backend(name: str, address: str, port: int) -> AsyncIterator[None]:
    """Run a service while a block runs. It responds with its name, on /metrics with a metric.

    Args:
        name: Name of the instance.
        address: Loopback address to listen on.
        port: TCP port.
    """

    async def answer(request: web.Request) -> web.Response:
        if request.path.endswith("/metrics"):
            return web.Response(text=f'backend_info{{name="{name}"}} 1\n')
        return web.Response(text=name)

    app = web.Application()
    app.router.add_get("/{path:.*}", answer)
    runner = AppRunner(app, access_log=None)
    await runner.setup()
    try:
        await web.TCPSite(runner, address, port).start()
        yield
    finally:
        await runner.cleanup()
