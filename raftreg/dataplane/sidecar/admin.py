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

from collections.abc import Callable, Mapping
from typing import Any, Final, Protocol
from urllib.parse import parse_qsl, unquote, urlsplit

import h11
import msgspec
from prometheus_client import CONTENT_TYPE_PLAIN_0_0_4

from raftreg.dataplane.sidecar.admin_server import Response
from raftreg.http.connection_kind import ConnectionKind
from raftreg.http.guard import SAFE_METHODS, Guard, host_names

_JSON: Final = "application/json"
#: The list above, served at `/`.
_PAGES: Final = __doc__.partition("\n\n")[2]
#: A further route: its description, and a function from the query to the response.
Page = tuple[str, Callable[[Mapping[str, str]], Response]]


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


class AdminRoutes:
    """The routes of the admin port.

    Args:
        source: The sidecar.
        extra: Further routes for GET, by path.
    """

    def __init__(self, source: AdminSource, extra: Mapping[str, Page] | None = None) -> None:
        self._source = source
        self._extra = extra or {}
        self._pages = _PAGES + "".join(
            f"GET  {path:<10} {about}\n" for path, (about, _) in self._extra.items()
        )
        lines = map(str.split, self._pages.splitlines())
        self._methods = {path: method for method, path, *_ in lines}
        self._guard = Guard(host_names())

    async def respond(self, request: h11.Request, kind: ConnectionKind) -> Response:
        """Return the response to a request."""
        if refusal := self._refusal(request, kind):
            return Response(403, refusal)
        try:
            target = urlsplit(request.target.decode())
        except ValueError:
            return Response(400, b"400: Bad Request")
        path = unquote(target.path)
        if path not in self._methods:
            return Response(404, b"404: Not Found")
        allowed = ("GET", "HEAD") if self._methods[path] == "GET" else (self._methods[path],)
        if request.method.decode() not in allowed:
            allow = "Allow", ",".join(allowed)
            return Response(405, b"405: Method Not Allowed", headers=(allow,))
        if path in self._extra:
            return self._extra[path][1](dict(parse_qsl(target.query)))
        return await self._route(path)

    def _refusal(self, request: h11.Request, kind: ConnectionKind) -> bytes:
        """Return why a request counts as sent by a web page (see `raftreg.http.guard`), or b"".

        The `Host` header is checked on loopback connections only: other hosts may use any DNS name
        of this one to read metrics.
        """
        headers = {name.decode(): value.decode("latin-1") for name, value in request.headers}
        host, origin, site = (
            headers.get(name, "") for name in ("host", "origin", "sec-fetch-site")
        )
        if kind is ConnectionKind.LOOPBACK and not self._guard.knows_host(host):
            return b"unknown Host: use the IP address of this port\n"
        changes = request.method.decode() not in SAFE_METHODS
        if changes and (origin or not self._guard.allows_change(host, origin, site)):
            return b"requests from browsers are not allowed\n"
        return b""

    async def _route(self, path: str) -> Response:
        match path:
            case "/metrics":
                return Response(200, await self._source.metrics(), CONTENT_TYPE_PLAIN_0_0_4)
            case "/ready":
                return _verdict(self._source.not_ready(), "ready")
            case "/started":
                return _verdict(self._source.not_started(), "started")
            case "/healthy":
                return Response(200, b"healthy\n")
            case "/config":
                return _json(self._source.config())
            case "/mesh":
                return _json(self._source.mesh())
            case "/drain":
                self._source.drain()
                return Response(202, b"draining\n")
            case _:
                return Response(200, self._pages.encode())


def _verdict(problem: str, good: str) -> Response:
    return Response(503 if problem else 200, f"{problem or good}\n".encode())


def _json(value: object) -> Response:
    body = msgspec.json.format(msgspec.json.encode(value), indent=2) + b"\n"
    return Response(503 if value is None else 200, body, _JSON)
