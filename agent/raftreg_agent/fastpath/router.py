"""Fast routes of an agent: registrations, updates of TTL checks, keys, and frequent catalog reads.

They work on the bytes of a request, without aiohttp. A request that they can't handle returns None
or False and takes the ordinary route.
"""

import re
from collections.abc import Coroutine
from functools import partial
from typing import Any, Final

import structlog

from raftreg.core.access.records import Mode
from raftreg.core.access.rights import Level, Resource, Rights
from raftreg.errors import RaftregError
from raftreg.http.access.permissions import UNCHECKED, Authorization
from raftreg.http.fastpath.access import FastAuthorizer
from raftreg.http.fastpath.catalog import catalog_endpoints
from raftreg.http.fastpath.gate import Spawn
from raftreg.http.fastpath.reads import ReadContext, send_written
from raftreg.http.fastpath.responses import INTERNAL_ERROR, PreparedResponse, prepared_error
from raftreg.http.fastpath.router import Caller, FastEndpoint, FastRoute, FastRouter, MakeRoute
from raftreg.http.middleware import RequestMeter
from raftreg.http.params import query_from
from raftreg.model import Status
from raftreg.remote.forwarding.forwarder import Forwarder
from raftreg.remote.view.catalog_view import CatalogView
from raftreg.schema import json
from raftreg.schema.catalog.node_sync import check_key
from raftreg.schema.catalog.service_definition import (
    ServiceDefinition,
    service_definition,
    service_name_in,
    with_own_checks,
)
from raftreg_agent.access.decisions import AgentAuthorizer
from raftreg_agent.access.permissions import cause_of, may_change_check, require_registration
from raftreg_agent.catalog.discovery import ViewSource, allows
from raftreg_agent.checks.routes import CHECK_VERBS, check_update
from raftreg_agent.fastpath.coalesced_reads import CoalescedReads
from raftreg_agent.fastpath.key_routes import KeyRoutes
from raftreg_agent.local import LocalAgent

_PREFIX: Final = "/v1/agent/check/"
_STATUS_ROUTE: Final = "/v1/agent/check/{verb}/{id}"  #: label in metrics, as for the ordinary route
_UPDATE_ROUTE: Final = "/v1/agent/check/update/{id}"
_REGISTER_ROUTE: Final = "/v1/agent/service/register"
_REGISTER_QUERIES: Final = ("", "replace-existing-checks", "replace-existing-checks=true")
_NOTE: Final = frozenset({"note"})
_ID = re.compile(r"[A-Za-z0-9._~:@/-]+")
#: Only escapes of ASCII. The ordinary route reports errors in others.
_QUERY = re.compile(r"(?:[A-Za-z0-9=&._~:/+-]|%[2-7][0-9A-Fa-f])*")
#: Number of different rights that a route remembers.
_WRITERS_MAX: Final = 32

_log = structlog.get_logger(__name__)


def agent_router(
    local: LocalAgent,
    view: CatalogView,
    source: ViewSource,
    servers: Forwarder,
    meter: RequestMeter,
    spawn: Spawn,
    access: AgentAuthorizer,
) -> FastRouter:
    """Build the fast routes of an agent.

    Args:
        local: Services and checks of this host.
        view: Copy of the catalog.
        source: The same view as a `CatalogSource`.
        servers: Forwards requests that the view may not answer.
        meter: Counts responses.
        spawn: Runs a coroutine in the agent's task group.
        access: Finds the rights of callers. While it lacks the tables, all requests are left to the
            ordinary routes.
    """
    authorizer = FastAuthorizer(access)
    view.on_access(authorizer.forget)
    context = ReadContext(source.hub, meter, source.now, source.jitter, authorizer)
    shared = CoalescedReads(
        context, source, servers, spawn, lambda: view.ready.is_set() and view.is_current
    )
    reads = catalog_endpoints(
        context,
        source,
        lambda options: view.ready.is_set(),
        lambda options: allows(options, 0.0),
        shared.route,
    )
    servers.share_watch = shared.watches.response
    keys = KeyRoutes(servers, shared.watches, context, spawn, source.datacenter).endpoints()
    return FastRouter((*keys, *local_endpoints(local, context, spawn), *reads), access.lacks_tables)


def local_endpoints(local: LocalAgent, context: ReadContext, spawn: Spawn) -> list[FastEndpoint]:
    """Build the fast routes for this host's services and checks, for an agent or a server.

    Requests with unusual ids or parameters are left to the ordinary routes: a maker returns None.
    """

    def status_route(verb: str, check_id: str, query_string: str) -> FastRoute | None:
        if not _ID.fullmatch(check_id) or not _QUERY.fullmatch(query_string):
            return None
        query = query_from(query_string)
        if not query.is_plain(_NOTE):
            return None
        result = (CHECK_VERBS[verb], query.get("note", ""))
        return CheckStatusRoute(local, context, spawn, check_id, result)

    def update_route(check_id: str, query_string: str) -> FastRoute | None:
        if query_string or not _ID.fullmatch(check_id):
            return None
        return CheckStatusRoute(local, context, spawn, check_id, None)

    def register_route(rest: str, query_string: str) -> FastRoute | None:
        if rest or query_string not in _REGISTER_QUERIES:
            return None
        return RegisterRoute(local, context, spawn, replace_checks=bool(query_string))

    makers: dict[str, MakeRoute] = {
        **{f"{_PREFIX}{verb}/": partial(status_route, verb) for verb in CHECK_VERBS},
        f"{_PREFIX}update/": update_route,
        _REGISTER_ROUTE: register_route,
    }
    return [FastEndpoint(b"PUT", path.encode("ascii"), make) for path, make in makers.items()]


class CheckStatusRoute:
    """Route of `PUT /v1/agent/check/(pass|warn|fail|update)/ID`.

    Args:
        local: Services and checks of this host.
        context: Clock and metrics.
        spawn: Runs a coroutine in the process's task group.
        check_id: The check.
        result: Status and output of the check; None for `update`, whose body has them.
    """

    __slots__ = (
        "_check_id",
        "_context",
        "_label",
        "_local",
        "_result",
        "_spawn",
        "_writers",
        "_writers_at",
    )

    def __init__(
        self,
        local: LocalAgent,
        context: ReadContext,
        spawn: Spawn,
        check_id: str,
        result: tuple[Status, str] | None,
    ) -> None:
        self._local = local
        self._context = context
        self._spawn = spawn
        self._check_id = check_id
        self._result = result
        self._label = _STATUS_ROUTE if result else _UPDATE_ROUTE
        # Rights that allow an update, as long as `LocalState.changes_total` is `_writers_at`.
        self._writers: set[Rights] = set()
        self._writers_at = 0

    def serve(self, caller: Caller) -> bool:
        """See `FastRoute.serve`."""
        access = self._context.authorizer.find_for_change(caller.token)
        if access is None or (caller.body and self._result):
            return False
        if self._check_id not in self._local.state.checks:  # the ordinary route names the cause
            return False
        if (principal := access.principal) is not None:
            is_current = self._writers_at == self._local.state.changes_total
            is_known = is_current and principal.rights in self._writers
            if not is_known and not self._admit(principal.rights):
                return False
        try:
            status, note = self._result or _update(caller.body)
            change = self._local.requests.start_check_status(self._check_id, status, note)
        except RaftregError as error:
            send_written(self._context, self._label, caller, prepared_error(error))
            return True
        if change is None:
            send_written(self._context, self._label, caller, _EMPTY)
        else:
            self._local.state.causes.record(check_key(self._check_id), cause_of(access))
            self._spawn(_settle(self._context, self._label, caller, change))
        return True

    def _admit(self, rights: Rights) -> bool:
        """Return whether the rights allow an update of the check. Remember them if they do."""
        state = self._local.state
        if not may_change_check(rights, state, self._check_id):
            return False
        if self._writers_at != state.changes_total or len(self._writers) >= _WRITERS_MAX:
            self._writers, self._writers_at = set(), state.changes_total
        self._writers.add(rights)
        return True


class RegisterRoute:
    """Route of `PUT /v1/agent/service/register`.

    The ordinary route gets each request that is invalid or denied.

    Args:
        local, context, spawn: See `CheckStatusRoute`.
        replace_checks: Remove checks of the instance that the body does not name.
    """

    def __init__(
        self, local: LocalAgent, context: ReadContext, spawn: Spawn, *, replace_checks: bool
    ) -> None:
        self._local = local
        self._context = context
        self._spawn = spawn
        self._replace_checks = replace_checks

    def serve(self, caller: Caller) -> bool:
        """See `FastRoute.serve`."""
        access = self._context.authorizer.find_for_change(caller.token)
        if access is None or (definition := self._allowed_definition(caller, access)) is None:
            return False
        try:
            change = self._local.requests.start_registration(
                definition,
                replace_checks=self._replace_checks,
                token=caller.token.token.secret,
                by=cause_of(access),
            )
        except RaftregError as error:
            send_written(self._context, _REGISTER_ROUTE, caller, prepared_error(error))
        else:
            self._spawn(_settle(self._context, _REGISTER_ROUTE, caller, change))
        return True

    def _allowed_definition(
        self, caller: Caller, access: Authorization
    ) -> ServiceDefinition | None:
        """Read the body, and check the permissions without counting a denial."""
        local = self._local
        if len(caller.body) > local.settings.http.body_bytes_max:
            return None
        try:
            body = json.loads(caller.body)
            is_checked = access is not UNCHECKED
            if is_checked and not access.has(Resource.SERVICE, service_name_in(body), Level.WRITE):
                return None
            definition = service_definition(body, node=local.node.name)
            definition = with_own_checks(definition, local.state.services)
            if is_checked:
                silent = Authorization(access.principal, Mode.ENFORCE, access.source, None)
                require_registration(silent, local, definition)
                local.host.denied.forget(definition.service.name)
        except RaftregError:
            return None
        return definition


def _update(data: bytes) -> tuple[Status, str]:
    """Read the body of `check/update`."""
    return check_update(json.loads(data))


async def _settle(
    context: ReadContext, label: str, caller: Caller, change: Coroutine[Any, Any, None]
) -> None:
    """Respond once a change is in the catalog. `label` is the route, for metrics and the log."""
    response = _EMPTY
    try:
        await change
    except RaftregError as error:
        response = prepared_error(error)
    except Exception:  # noqa: BLE001 - a fault must not end the agent; it is logged in full
        _log.exception("request_failed", method="PUT", path=label)
        response = INTERNAL_ERROR
    send_written(context, label, caller, response)


_EMPTY = PreparedResponse(b"", 200, b"", b"")
