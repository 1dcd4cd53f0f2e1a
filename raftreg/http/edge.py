"""Checks that all requests of a listener pass before they are routed.

In this order: the guard against requests of other sites' web pages, redirects to the clean path,
and the front page. The fast path (`raftreg.http.fastpath`) comes first. It answers only requests
that pass these checks, and calls `accepts_host` once for each block of header fields.
"""

from collections.abc import Awaitable, Callable
from typing import Any, Final

import structlog
from aiohttp import web

from raftreg.caches import KIB, Cache
from raftreg.config.addresses import join_host_port
from raftreg.config.processes import ProcessSettings
from raftreg.http.connection_kind import ConnectionKind, connection_kind
from raftreg.http.cors import is_preflight, preflight_answer, share
from raftreg.http.error_responses import text_response
from raftreg.http.guard import SAFE_METHODS, Guard, host_name, host_names
from raftreg.http.middleware import RequestMeter
from raftreg.http.paths import clean_path, location
from raftreg.http.request_log import log_request, requests_are_logged
from raftreg.version import build

Handler = Callable[[Any], Awaitable[web.StreamResponse]]

#: Unknown names that are logged. The limit is for clients that invent names.
_NAMES_LOGGED_MAX: Final = 64

_log = structlog.get_logger(__name__)


#: Kinds of connections on which `Host` is not checked.
_EXEMPT: Final = frozenset({ConnectionKind.UNIX_SOCKET, ConnectionKind.HTTPS})


class Edge:
    """Checks requests before they are routed.

    Args:
        guard: Knows the names of this process.
        refuse_everywhere: Refuse unknown names on all connections, not only on those to a loopback
            address.
        meter: Counts the responses of these checks.
        now: Returns monotonic seconds.
    """

    def __init__(
        self,
        guard: Guard,
        *,
        refuse_everywhere: bool,
        meter: RequestMeter,
        now: Callable[[], float],
    ) -> None:
        self._guard = guard
        self._refuse_everywhere = refuse_everywhere
        self._meter = meter
        self._now = now
        self._logged: set[str] = set()
        #: Values of `Host` with a known name.
        self._known: Cache[str, None] = Cache("headers", 32 * KIB)

    def accepts_host(self, host: str, kind: ConnectionKind) -> bool:
        """Return whether requests with this `Host` are answered. Log an unknown name once."""
        if kind in _EXEMPT or self._guard.knows_host(host):
            return True
        refused = kind is ConnectionKind.LOOPBACK or self._refuse_everywhere
        name = host_name(host)[:255]
        if name not in self._logged and len(self._logged) < _NAMES_LOGGED_MAX:
            self._logged.add(name)
            _log.warning(
                "unknown_host",
                host=name,
                refused=refused,
                remedy="add it to http.allowed_hosts if clients may use this name",
            )
        return not refused

    def before(self, handler: Handler) -> Handler:
        """Return a handler that makes these checks before it calls the given one."""

        async def handle(request: web.BaseRequest) -> web.StreamResponse:
            if requests_are_logged():
                return await self._log(request, handler)
            response = self._decide(request)
            if response is None:
                response = await handler(request)
            if self._guard.origins:
                await self.share(request, response)
            return response

        return handle

    async def share(self, request: web.BaseRequest, response: web.StreamResponse) -> None:
        """Let pages of allowed sites read a response.

        Also a signal handler of the application, since the head of a stream is sent before its
        request handler returns.
        """
        if request.headers.get("Origin", "").lower() in self._guard.origins:
            share(response, request.headers["Origin"])

    async def _log(self, request: web.BaseRequest, handler: Handler) -> web.StreamResponse:
        """Do the same as `before`, and log the request when it is finished."""
        began_s, peer = self._now(), _peer(request)
        try:
            response = self._decide(request) or await handler(request)
            await self.share(request, response)
            return response
        finally:
            log_request(request.method, request.raw_path, peer, self._now() - began_s)

    def _decide(self, request: web.BaseRequest) -> web.StreamResponse | None:
        """Respond to a request that fails a check; None if it passes them all."""
        found = self._refusal(request) or self._preflight(request) or _outside_routes(request)
        if found is None:
            return None
        label, response = found
        self._meter.observe(label, request.method, response.status, 0.0)
        return response

    def _refusal(self, request: web.BaseRequest) -> tuple[str, web.Response] | None:
        """Return a label for metrics and the response if the guard refuses a request, else None."""
        headers = request.headers
        host = headers.get("Host", "")
        text = ""
        if host not in self._known.recent and not self._knows(host, request.transport):
            text = self._guard.host_refusal(host)
        elif request.method not in SAFE_METHODS:
            origin, site = (headers.get(name, "") for name in ("Origin", "Sec-Fetch-Site"))
            if not self._guard.allows_change(host, origin, site):
                text = self._guard.origin_refusal(origin)
        if not text:
            return None
        response = text_response(text, 403)
        response.force_close()  # the page may have sent more requests
        return "guard", response

    def _knows(self, host: str, transport: Any) -> bool:
        """Return whether requests with this `Host` are answered.

        Known names are cached for `_refusal`.
        """
        if self._guard.knows_host(host):
            self._known.put(host, None)
            return True
        return self.accepts_host(host, connection_kind(transport))

    def _preflight(self, request: web.BaseRequest) -> tuple[str, web.Response] | None:
        """Answer the preflight request of a page of an allowed site; None for other requests."""
        if is_preflight(request) and self._guard.trusts(request.headers.get("Origin", "")):
            return "preflight", preflight_answer(request)
        return None


def edge_of(settings: ProcessSettings, meter: RequestMeter, now: Callable[[], float]) -> Edge:
    """Make the edge of a process from its settings; see `Edge` for the other arguments."""
    http = settings.http
    own = (settings.node, settings.address, settings.client, *settings.http_hosts)
    guard = Guard(
        names=(*own, *settings.join_names, *host_names()),
        domains=(settings.dns.domain, settings.dns.alt_domain),
        allowed_hosts=http.allowed_hosts,
        allowed_origins=http.allowed_origins,
    )
    return Edge(guard, refuse_everywhere=http.host_check == "all", meter=meter, now=now)


def _outside_routes(request: web.BaseRequest) -> tuple[str, web.Response] | None:
    """Respond to a request for the front page, or for a path that is not in its shortest form."""
    target = request.raw_path
    path, _, query = target.partition("?")
    if path == "/" and request.method in SAFE_METHODS:
        return "/", _front_page(request)
    if target == "*":
        return "*", text_response("", 200)
    clean = "/v1/kv/" if path == "/v1/kv" else clean_path(path)
    # A target may also be a complete URL.
    if clean == path or not path.startswith("/"):
        return None
    # After 301, many clients repeat a PUT as a GET. 308 keeps the method and body.
    status = 301 if request.method in SAFE_METHODS else 308
    text = "Nothing was done: see Location. In a name, write the slashes of // as %2F.\n"
    return "redirect", text_response(
        text if status == 308 else "", status, {"Location": location(clean, query)}
    )


def _front_page(request: web.BaseRequest) -> web.Response:
    """Send a browser to the web page, and tell other programs where the API is."""
    if "text/html" in request.headers.get("Accept", ""):
        # Relative, for a proxy that adds a prefix to the path.
        return text_response("", 302, {"Location": "ui/", "Vary": "Accept"})
    text = f"raftreg {build()}: the HTTP API is below /v1/ (described by /v1/openapi.json)\n"
    return text_response(text, 200, {"Vary": "Accept"})


def _peer(request: web.BaseRequest) -> str:
    """Return the address of the client as host:port; "@" on a Unix socket, as Go prints it."""
    transport = request.transport
    address = None if transport is None else transport.get_extra_info("peername")
    if not isinstance(address, tuple):
        return "@"
    host, port, *_ = address
    return join_host_port(host, port)
