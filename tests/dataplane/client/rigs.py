"""Services on loopback, and a `MeshClient` that calls them."""

import asyncio
from collections.abc import Mapping
from typing import Any

from aiohttp import web

from raftreg.dataplane.client import MeshClient
from raftreg.dataplane.client.local import local_config
from raftreg.runtime.clock import Clock
from tests.client.rigs import NOBODY, Handler, Server, running, says

__all__ = ["NOBODY", "Handler", "Server", "running", "says"]

#: No retries, breakers or ejections: a call shows the result of its only attempt.
PLAIN: Mapping[str, Any] = {
    "Retry": {"RetriesMax": 0},
    "Breaker": {"Enabled": False},
    "Outlier": {"Enabled": False},
}
#: Retries at once, as often as allowed.
EAGER: Mapping[str, Any] = {
    "Breaker": {"Enabled": False},
    "Retry": {"Backoff": {"Base": "1ms", "Max": "1ms"}},
    "Learn": {"Enabled": False},
    "Outlier": {"Enabled": False},
}


def client(
    *addresses: str,
    settings: Mapping[str, Any] = PLAIN,
    clock: Clock | None = None,
    others: Mapping[str, str] | None = None,
) -> MeshClient:
    """Create a client that calls `api` at these addresses, and other services at theirs."""
    upstreams = {"api": addresses, **{name: [at] for name, at in (others or {}).items()}}
    entry = {"Kind": "service-defaults", "Name": "api", "Raftreg": settings}
    return MeshClient("web", config=local_config("web", upstreams, [entry]), clock=clock)


def at_rest(mesh: MeshClient) -> bool:
    """Tell whether calls hold nothing: no places, instances or connections."""
    held = [
        (state.in_flight, state.bulkhead.in_flight, state.bulkhead.waiting)
        for state in mesh.engine.outbound.targets()
    ]
    return mesh.engine.outbound.calls == mesh._pools.uses == 0 and not any(map(any, held))


async def breaks_off(request: web.Request) -> web.StreamResponse:
    """Send a good head and a part of the body, then close the connection."""
    response = web.StreamResponse(headers={"Content-Length": "1000"})
    await response.prepare(request)
    await response.write(b"a beginning")
    assert request.transport is not None
    request.transport.close()
    return response


async def falls_silent(request: web.Request) -> web.StreamResponse:
    """Send a good head and a part of the body, then nothing more."""
    response = web.StreamResponse(headers={"Content-Length": "1000"})
    await response.prepare(request)
    await response.write(b"a beginning")
    await asyncio.get_running_loop().create_future()
    return response


async def echoes(request: web.Request) -> web.StreamResponse:
    """Answer with a description of the request."""
    return web.json_response(
        {
            "method": request.method,
            "target": request.raw_path,
            "headers": {name.lower(): value for name, value in request.headers.items()},
            "body": (await request.read()).decode(),
        },
        headers={"X-Served": "yes"},
    )
