"""Fast routes that forward requests for keys, and transactions. A server checks permissions."""

import asyncio
from functools import partial
from typing import Final

import msgspec
import structlog

from raftreg.errors import RaftregError
from raftreg.http.fastpath.catalog import fast_options, fast_query
from raftreg.http.fastpath.gate import Spawn
from raftreg.http.fastpath.head import request_id_in
from raftreg.http.fastpath.reads import ReadContext
from raftreg.http.fastpath.responses import INTERNAL_ERROR, PreparedResponse, prepared_error
from raftreg.http.fastpath.router import Caller, FastEndpoint, FastRoute
from raftreg.http.params import Consistency, query_from, read_options
from raftreg.remote.forwarding.first_attempts import FirstAttempt, Headers, ShortRequest
from raftreg.remote.forwarding.forwarder import KV_PREFIX, Forwarder
from raftreg.remote.forwarding.shared_reads import SharedRead
from raftreg_agent.fastpath.shared_watches import SharedWatches

_LABEL: Final = "/v1/{tail}"  #: in metrics, as for the ordinary route
#: Options of requests that neither wait nor have a long response.
_OPTIONS: Final = {
    "GET": frozenset({"dc", "stale", "consistent", "raw"}),
    "PUT": frozenset({"dc", "cas", "flags", "acquire", "release", "ttl", "renew"}),
    "DELETE": frozenset({"dc", "cas"}),
}
_TXN_PATH: Final = "/v1/txn"
_TXN_OPTIONS: Final = frozenset({"dc"})
_WATCH_OPTIONS: Final = _OPTIONS["GET"] | {"index", "wait", "recurse", "keys", "separator"}

_log = structlog.get_logger(__name__)


class KeyRoutes:
    """Creates the routes, and forwards their requests.

    Args:
        forwarder: Sends the requests.
        watches: Shares blocking queries.
        context: Clock and metrics.
        spawn: Runs a coroutine in the agent's task group.
        datacenter: Name of this datacenter.
    """

    def __init__(
        self,
        forwarder: Forwarder,
        watches: SharedWatches,
        context: ReadContext,
        spawn: Spawn,
        datacenter: str,
    ) -> None:
        self._forwarder = forwarder
        self._watches = watches
        self._context = context
        self._spawn = spawn
        self._datacenter = datacenter

    def endpoints(self) -> list[FastEndpoint]:
        """Return the endpoints for the router."""
        keys = [
            FastEndpoint(method.encode(), KV_PREFIX.encode(), partial(self._route, method))
            for method in _OPTIONS
        ]
        return [*keys, FastEndpoint(b"PUT", _TXN_PATH.encode(), self._txn_route)]

    def _route(self, method: str, key: str, query: str) -> FastRoute | None:
        params = fast_query(query, _OPTIONS[method], self._datacenter)
        if params is None:
            return self._watch_route(key, query) if method == "GET" else None
        target = f"{KV_PREFIX}{key}?{query}" if query else KV_PREFIX + key
        is_stale = method == "GET" and read_options(params).consistency is Consistency.STALE
        return _KeyRoute(self, method, target, is_stale=is_stale)

    def _txn_route(self, rest: str, query: str) -> FastRoute | None:
        if rest or fast_query(query, _TXN_OPTIONS, self._datacenter) is None:
            return None
        return _KeyRoute(
            self, "PUT", f"{_TXN_PATH}?{query}" if query else _TXN_PATH, is_stale=False
        )

    def _watch_route(self, key: str, query: str) -> FastRoute | None:
        query = query.replace("%2F", "/")  # the usual separator
        options = fast_options(query, _WATCH_OPTIONS, self._datacenter)
        if options is None or not options.index:
            return None
        is_stale = options.consistency is Consistency.STALE
        read = SharedRead.of(KV_PREFIX + key, query_from(query), is_stale=is_stale)
        return _WatchRoute(self, read, options.index, options.wait_s)

    def watch(self, route: _WatchRoute, caller: Caller) -> bool:
        """Let a client wait with all others that want the same; see `FastRoute.serve`."""
        watch = self._watches.find(route.read, self._headers(caller), route.index)
        watch.serve(caller, _LABEL, route.wait_s)
        return True

    def _headers(self, caller: Caller) -> Headers:
        token = caller.token
        return self._forwarder.headers_for(token.token, caller.client, is_local=token.is_local)

    def forward(self, route: _KeyRoute, caller: Caller) -> bool:
        """Begin to forward a request; see `FastRoute.serve`."""
        forwarder, fields, body = self._forwarder, caller.fields, caller.body
        request_id = request_id_in(caller.block) if fields.has_request_id else ""
        body_bytes_max = 0 if route.method == "GET" else forwarder.limits.body_bytes_max
        if request_id is None or len(body) > body_bytes_max:
            return False
        request = ShortRequest(route.method, route.target, self._headers(caller), body, request_id)
        forwarder.begin(request, partial(self._attempt_ended, route, caller))
        return True

    def _attempt_ended(self, route: _KeyRoute, caller: Caller, attempt: FirstAttempt) -> None:
        if (response := attempt.response) is None:
            self._spawn(self._finish(route, caller, attempt))
        else:
            self._send(route, caller, response.prepared(gzip=caller.gzip), response.date)

    async def _finish(self, route: _KeyRoute, caller: Caller, attempt: FirstAttempt) -> None:
        """Continue a request until it has a response, or its client disconnects."""
        task = asyncio.current_task()
        assert task is not None
        try:
            with attempt:
                if not caller.wait(task.cancel, writes=route.method != "GET"):
                    task.cancel()
                response = await self._forwarder.finish(attempt, is_stale=route.is_stale)
        except RaftregError as error:
            self._send(route, caller, prepared_error(error))
        except asyncio.CancelledError:
            self._context.meter.observe(_LABEL, route.method, 499, 0.0)
            raise
        except Exception:  # noqa: BLE001 - a fault must not end the agent; it is logged in full
            _log.exception("request_failed", method=route.method, path=_LABEL)
            self._send(route, caller, INTERNAL_ERROR)
        else:
            self._send(route, caller, response.prepared(gzip=caller.gzip), response.date)

    def _send(
        self, route: _KeyRoute, caller: Caller, response: PreparedResponse, date: bytes = b""
    ) -> None:
        context = self._context
        now_s = context.now()
        context.meter.observe(_LABEL, route.method, response.status, now_s - caller.began_s)
        line = b"Date: %b\r\n" % date if date else context.dates.at(now_s)
        caller.reply(response.at(line), response.tail)


class _KeyRoute:
    """The route of one request line. The router keeps thousands, so it is small."""

    __slots__ = ("_routes", "is_stale", "method", "target")

    def __init__(self, routes: KeyRoutes, method: str, target: str, *, is_stale: bool) -> None:
        self._routes = routes
        self.method = method
        self.target = target
        self.is_stale = is_stale

    def serve(self, caller: Caller) -> bool:
        """See `FastRoute.serve`."""
        return self._routes.forward(self, caller)


class _WatchRoute(msgspec.Struct, frozen=True):
    """The route of the request line of a blocking query."""

    routes: KeyRoutes
    read: SharedRead
    index: int
    wait_s: float

    def serve(self, caller: Caller) -> bool:
        """See `FastRoute.serve`."""
        return self.routes.watch(self, caller)
