"""Fast routes of an agent: status updates of TTL checks, and frequent reads of the catalog.

They work on the bytes of a request, without aiohttp. A request that they can't handle returns None
or False and takes the ordinary route.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Coroutine
from typing import Any, Final

import structlog

from raftreg.errors import RaftregError
from raftreg.http.fastpath.access import FastAuthorizer
from raftreg.http.fastpath.catalog import catalog_endpoints
from raftreg.http.fastpath.gate import Spawn
from raftreg.http.fastpath.reads import ReadContext
from raftreg.http.fastpath.responses import (
    PreparedResponse,
    error_response,
    internal_error_response,
)
from raftreg.http.fastpath.router import Caller, FastEndpoint, FastRoute, FastRouter
from raftreg.http.middleware import RequestMeter
from raftreg.http.params import query_from
from raftreg_agent.access import AgentAuthorizer
from raftreg_agent.api.checks import CHECK_VERBS, check_update
from raftreg_agent.api.permissions import may_change_check
from raftreg_agent.discovery import ViewSource, allows
from raftreg_agent.local import LocalAgent
from raftreg_agent.shared_reads import ServerReader, SharedReads
from raftreg_agent.view import SILENCE_S, CatalogView

_PREFIX: Final = "/v1/agent/check/"
_STATUS_ROUTE: Final = "/v1/agent/check/{verb}/{id}"  #: label in metrics, as for the ordinary route
_UPDATE_ROUTE: Final = "/v1/agent/check/update/{id}"
_ID = re.compile(r"[A-Za-z0-9._~:@/-]+")
#: Only escapes of ASCII. The ordinary route reports errors in others.
_QUERY = re.compile(r"(?:[A-Za-z0-9=&._~:/+-]|%[2-7][0-9A-Fa-f])*")

_log = structlog.get_logger(__name__)


def agent_router(
    local: LocalAgent,
    view: CatalogView,
    source: ViewSource,
    servers: ServerReader,
    meter: RequestMeter,
    spawn: Spawn,
    access: AgentAuthorizer,
) -> FastRouter:
    """Build the fast routes of an agent.

    Args:
        local: Services and checks of this host.
        view: Copy of the catalog.
        source: The same view as a `CatalogSource`.
        servers: Send reads that the view may not answer.
        meter: Counts responses.
        spawn: Runs a coroutine in the agent's task group.
        access: Finds the rights of callers. While it lacks the tables, all requests are left to the
            ordinary routes.
    """
    authorizer = FastAuthorizer(access)
    view.on_access(authorizer.forget)
    context = ReadContext(source.hub, meter, source.now, source.jitter, authorizer)
    shared = SharedReads(context, source, servers, spawn, lambda: _is_current(view))
    reads = catalog_endpoints(
        context,
        source,
        lambda options: view.ready.is_set(),
        lambda options: allows(options, 0.0),
        shared.route,
    )
    return FastRouter((*check_endpoints(local)(context, spawn), *reads), access.lacks_tables)


def _is_current(view: CatalogView) -> bool:
    """Return whether the view learns of a change at once."""
    age_s = view.age_s
    return view.ready.is_set() and age_s is not None and age_s < SILENCE_S


def check_endpoints(local: LocalAgent) -> Callable[[ReadContext, Spawn], tuple[FastEndpoint, ...]]:
    """Build the fast routes for checks of this host, for an agent's router or a server's.

    Requests with unusual ids or parameters are left to the ordinary routes: a maker returns None.

    Returns:
        Function that creates the endpoints, once the router's clock, metrics and tasks exist.
    """

    def endpoints(context: ReadContext, spawn: Spawn) -> tuple[FastEndpoint, ...]:
        def status_route(verb: str) -> Callable[[str, str], FastRoute | None]:
            def make(check_id: str, query_string: str) -> FastRoute | None:
                if not _ID.fullmatch(check_id) or not _QUERY.fullmatch(query_string):
                    return None
                query = query_from(query_string)
                if not {"note"}.issuperset(query):
                    return None
                return CheckStatusRoute(
                    local, context, spawn, check_id, verb, query.get("note", "")
                )

            return make

        def update_route(check_id: str, query_string: str) -> FastRoute | None:
            if query_string or not _ID.fullmatch(check_id):
                return None
            return CheckStatusRoute(local, context, spawn, check_id, "", "")

        makers = {**{verb: status_route(verb) for verb in CHECK_VERBS}, "update": update_route}
        return tuple(
            FastEndpoint(b"PUT", f"{_PREFIX}{verb}/".encode("ascii"), make)
            for verb, make in makers.items()
        )

    return endpoints


class CheckStatusRoute:
    """Route of `PUT /v1/agent/check/(pass|warn|fail|update)/ID`.

    Args:
        local: Services and checks of this host.
        context: Clock and metrics.
        spawn: Runs a coroutine in the process's task group.
        check_id: The check.
        verb: Last part of the path but the id; "" for `update`, whose body has status and output.
        note: Output of the check, if `verb` is set.
    """

    __slots__ = ("_check_id", "_context", "_local", "_note", "_spawn", "_verb")

    def __init__(
        self,
        local: LocalAgent,
        context: ReadContext,
        spawn: Spawn,
        check_id: str,
        verb: str,
        note: str,
    ) -> None:
        self._local = local
        self._context = context
        self._spawn = spawn
        self._check_id = check_id
        self._verb = verb
        self._note = note

    def serve(self, caller: Caller) -> bool:
        """See `FastRoute.serve`."""
        access = self._context.authorizer.find_for_change(caller.token)
        if access is None or not may_change_check(access, self._local.state, self._check_id):
            return False
        try:
            change = self._take(caller.body)
        except RaftregError as error:
            self._respond(caller, error.http_status, error_response(error, self._date()))
            return True
        if change is None:
            self._respond(caller, 200, _EMPTY.at(self._date()))
        else:
            self._spawn(self._settle(caller, change))
        return True

    def _take(self, body: bytes) -> Coroutine[Any, Any, None] | None:
        """Set the status; see `LocalAgent.start_check_status` for result and errors."""
        if self._verb:
            status, note = CHECK_VERBS[self._verb], self._note
        else:
            status, note = check_update(body)
        return self._local.start_check_status(self._check_id, status, note)

    async def _settle(self, caller: Caller, change: Coroutine[Any, Any, None]) -> None:
        """Respond once the change is in the catalog."""
        try:
            await change
        except RaftregError as error:
            self._respond(caller, error.http_status, error_response(error, self._date()))
        except Exception:  # noqa: BLE001 - a fault must not end the agent; it is logged in full
            _log.exception("request_failed", method="PUT", check=self._check_id)
            self._respond(caller, 500, internal_error_response(self._date()))
        else:
            self._respond(caller, 200, _EMPTY.at(self._date()))

    def _respond(self, caller: Caller, status: int, response: bytes) -> None:
        context = self._context
        route = _STATUS_ROUTE if self._verb else _UPDATE_ROUTE
        context.meter.observe(route, "PUT", status, context.now() - caller.began_s)
        caller.reply(response)

    def _date(self) -> bytes:
        return self._context.dates.at(self._context.now())


_EMPTY = PreparedResponse(b"", 200, b"", b"")
