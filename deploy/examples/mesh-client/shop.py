#!/usr/bin/env python3
"""A shop that asks another service, `stock`, how many pieces of an article are left.

    shop.py 127.0.0.1 8080

It finds `stock` through the local agent (RAFTREG_HTTP_ADDR, or else 127.0.0.1:8500).
"""

import logging
import sys
from collections.abc import AsyncIterator, Awaitable, Callable

from aiohttp import web
from yarl import URL

from raftreg.dataplane.client import MeshClient, MeshRefused

LOG = logging.getLogger("shop")
MESH = web.AppKey("mesh", MeshClient)
STOCK = URL("http://stock/")


async def article(request: web.Request) -> web.Response:
    """What is known of an article; the shop stays open when `stock` does not answer."""
    name = request.match_info["name"]
    try:
        answer = await request.app[MESH].get(STOCK / name, timeout_s=1.0)
        answer.raise_for_status()
        left = await answer.json(int)
    except MeshRefused as refused:
        LOG.warning("%s", refused)
        left = None
    return web.json_response({"name": name, "left": left})


async def metrics(request: web.Request) -> web.Response:
    """How its calls went, for Prometheus."""
    return web.Response(body=await request.app[MESH].telemetry.page(), content_type="text/plain")


@web.middleware
async def in_mesh(
    request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
) -> web.StreamResponse:
    """Calls made for a request have no more time than that has, and belong to its trace."""
    with request.app[MESH].incoming(request.headers):
        return await handler(request)


async def connected(app: web.Application) -> AsyncIterator[None]:
    """The client lives as long as the service."""
    async with app[MESH]:
        yield


def make_app(mesh: MeshClient) -> web.Application:
    """The service; a test gives it `MeshClient.local({"stock": ["127.0.0.1:9000"]})`."""
    app = web.Application(middlewares=[in_mesh])
    app[MESH] = mesh
    app.cleanup_ctx.append(connected)
    app.router.add_get("/articles/{name}", article)
    app.router.add_get("/metrics", metrics)
    return app


if __name__ == "__main__":
    web.run_app(make_app(MeshClient("shop")), host=sys.argv[1], port=int(sys.argv[2]))
