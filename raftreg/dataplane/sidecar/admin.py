"""Admin port of a sidecar: metrics, health and state over HTTP.

GET  /          this list
GET  /metrics   metrics for Prometheus
GET  /ready     200 if the sidecar accepts calls; else 503 with the reason
GET  /started   200 if the service can call others; else 503 with the reason
GET  /healthy   200 while the process works
GET  /config    the configuration in use
GET  /mesh      ports, targets with their circuit breakers, certificate, agent
POST /drain     shut down, as SIGTERM does
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from typing import Any, Final, Protocol

import msgspec
from aiohttp import web
from prometheus_client import CONTENT_TYPE_LATEST

from raftreg.dataplane.listener import Listener
from raftreg.http.connection_kind import ConnectionKind, connection_kind
from raftreg.http.guard import SAFE_METHODS, Guard, host_names
from raftreg.listening import AppRunner

#: Time limit for open requests when the port closes.
SHUTDOWN_S: Final = 1.0
CONNECTIONS_MAX: Final = 64
#: A connection is closed after this time, whether it is idle or not.
CONNECTION_S: Final = 60.0
_JSON: Final = "application/json"
#: The list above, served at `/`.
_PAGES: Final = __doc__.partition("\n\n")[2]


class AdminSource(Protocol):
    """The sidecar, as the admin port uses it."""

    async def metrics(self) -> bytes:
        """Return the metrics in Prometheus's text format."""
        ...

    def not_ready(self) -> str:
        """Return the reason for which calls are not accepted; "" if they are."""
        ...

    def not_started(self) -> str:
        """Return the reason for which the service can't call others; "" if it can."""
        ...

    def config(self) -> object:
        """Return the configuration in use; None before the first one."""
        ...

    def mesh(self) -> dict[str, Any]:
        """Return the state, as a JSON object."""
        ...

    def drain(self) -> None:
        """Start the shutdown."""
        ...


class AdminPort:
    """The admin port.

    Args:
        source: The sidecar.
        tasks: Runs the connections; must outlive the port.
    """

    def __init__(self, source: AdminSource, tasks: asyncio.TaskGroup) -> None:
        self._source = source
        self._listener = Listener(self._handle, tasks)
        self._connections: list[asyncio.BaseTransport] = []
        self._guard = Guard(host_names())
        app = web.Application(middlewares=[self._refuse_pages])
        app.add_routes(
            [
                web.get("/", self._pages),
                web.get("/metrics", self._metrics),
                web.get("/ready", self._ready),
                web.get("/started", self._started),
                web.get("/healthy", self._healthy),
                web.get("/config", self._config),
                web.get("/mesh", self._mesh),
                web.post("/drain", self._drain),
            ]
        )
        self._runner = AppRunner(
            app, handle_signals=False, access_log=None, shutdown_timeout=SHUTDOWN_S
        )

    async def open(self, listening: socket.socket) -> None:
        """Start to serve requests on a listening socket."""
        await self._runner.setup()
        self._listener.open(listening)

    async def close(self) -> None:
        """Stop serving, after open requests."""
        self._listener.close()
        await self._runner.cleanup()

    async def _handle(self, accepted: socket.socket, context: ssl.SSLContext | None) -> None:
        """Serve an accepted socket for `CONNECTION_S`; close it at once above `CONNECTIONS_MAX`."""
        del context
        self._connections = [each for each in self._connections if not each.is_closing()]
        if len(self._connections) >= CONNECTIONS_MAX:
            accepted.close()
            return
        loop = asyncio.get_running_loop()
        assert self._runner.server is not None
        transport, _ = await loop.connect_accepted_socket(self._runner.server, accepted)
        self._connections.append(transport)
        loop.call_later(CONNECTION_S, transport.close)

    @web.middleware
    async def _refuse_pages(self, request: web.Request, handler: Any) -> web.StreamResponse:
        """Refuse requests that a web page in a browser has sent (see `raftreg.http.guard`).

        The `Host` header is checked on loopback connections only: other hosts may use any DNS name
        of this one to read metrics.

        Raises:
            web.HTTPForbidden: The request comes from a web page, or its `Host` is unknown.
        """
        host = request.headers.get("Host", "")
        is_loopback = connection_kind(request.transport) is ConnectionKind.LOOPBACK
        if is_loopback and not self._guard.knows_host(host):
            raise web.HTTPForbidden(text="unknown Host: use the IP address of this port\n")
        origin, site = request.headers.get("Origin", ""), request.headers.get("Sec-Fetch-Site", "")
        changes = request.method not in SAFE_METHODS
        if changes and (origin or not self._guard.allows_change(host, origin, site)):
            raise web.HTTPForbidden(text="requests from browsers are not allowed\n")
        answer: web.StreamResponse = await handler(request)
        return answer

    async def _pages(self, request: web.Request) -> web.Response:
        del request
        return web.Response(text=_PAGES)

    async def _metrics(self, request: web.Request) -> web.Response:
        del request
        body = await self._source.metrics()
        return web.Response(body=body, headers={"Content-Type": CONTENT_TYPE_LATEST})

    async def _ready(self, request: web.Request) -> web.Response:
        del request
        return _verdict(self._source.not_ready(), "ready")

    async def _started(self, request: web.Request) -> web.Response:
        del request
        return _verdict(self._source.not_started(), "started")

    async def _healthy(self, request: web.Request) -> web.Response:
        del request
        return web.Response(text="healthy\n")

    async def _config(self, request: web.Request) -> web.Response:
        del request
        found = self._source.config()
        return _json(found, status=200 if found is not None else 503)

    async def _mesh(self, request: web.Request) -> web.Response:
        del request
        return _json(self._source.mesh())

    async def _drain(self, request: web.Request) -> web.Response:
        del request
        self._source.drain()
        return web.Response(status=202, text="draining\n")


def _verdict(problem: str, good: str) -> web.Response:
    return web.Response(status=503 if problem else 200, text=f"{problem or good}\n")


def _json(value: object, *, status: int = 200) -> web.Response:
    body = msgspec.json.format(msgspec.json.encode(value), indent=2) + b"\n"
    return web.Response(body=body, status=status, content_type=_JSON)
