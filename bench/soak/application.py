"""A service with one long-lived client: `python -m bench.soak.application HOST PORT`."""

import contextlib
import sys

from aiohttp import web

from raftreg.client import RegistryClient


async def application() -> web.Application:
    """Return the service. `GET /use/NAME` registers, watches and locks that name."""
    registry = RegistryClient(timeout_s=60.0)

    async def use(request: web.Request) -> web.Response:
        name = request.match_info["name"]
        key = f"app/{name}/lock"
        async with (
            registry.registered({"Name": name, "Check": {"TTL": "60s"}}),
            contextlib.aclosing(registry.health.watch(name)) as changes,
        ):
            while not (await anext(changes)).value:
                pass
        try:
            async with registry.lock(key):
                return web.Response()
        finally:
            await registry.kv.delete(key)

    async def respond(_: web.Request) -> web.Response:
        return web.Response()

    app = web.Application()
    app.add_routes([web.get("/use/{name}", use), web.get("/{path:.*}", respond)])
    return app


if __name__ == "__main__":
    web.run_app(application(), host=sys.argv[1], port=int(sys.argv[2]), shutdown_timeout=1.0)
