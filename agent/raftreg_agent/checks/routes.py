"""`/v1/agent/checks` and `check/*`: the health checks of this host."""

from typing import Literal

from aiohttp import web

from raftreg.client.liveness.program_check import HOLD_S, SECRET_HEADER, check_id_of
from raftreg.core.access.rights import Resource
from raftreg.http.access.authorizer import token_of
from raftreg.http.access.permissions import BY_HANDLER, PUBLIC, authorization_of
from raftreg.http.operation import Param, route
from raftreg.http.request_body import json_body
from raftreg.http.request_options import options_of
from raftreg.model import Status
from raftreg.problems import installation
from raftreg.runtime.slices import finish, listed
from raftreg.schema.bodies import convert, text_in
from raftreg.schema.catalog import json as catalog_json
from raftreg.schema.catalog.checks import CheckBody, CheckUpdateBody, check_definition
from raftreg.schema.catalog.json import CheckJson
from raftreg.schema.fields import Duration
from raftreg.schema.filter import compile_filter, selected
from raftreg.schema.filter_fields import CHECK
from raftreg_agent.access.permissions import (
    cause_of,
    naming_cause,
    require_check_change,
    require_check_content,
    require_check_owner,
)
from raftreg_agent.api.common import id_in_path, json_response
from raftreg_agent.local import LocalAgent
from raftreg_agent.registration.routes import FILTER

#: Last part of `/v1/agent/check/pass` and so on, with the status that it sets.
CHECK_VERBS = {"pass": Status.PASSING, "warn": Status.WARNING, "fail": Status.CRITICAL}


class CheckRoutes:
    """Handlers for the checks of this host.

    Args:
        local: The agent.
    """

    def __init__(self, local: LocalAgent) -> None:
        self._local = local

    @route("GET /v1/agent/checks", needs=BY_HANDLER, query=FILTER, answer=dict[str, CheckJson])
    async def checks(self, request: web.Request) -> web.Response:
        """Lists the checks of this host by ID."""
        options = options_of(request)
        matches = compile_filter(options.filter, CHECK)
        state = self._local.state
        shows = authorization_of(request).shows
        rows = (state.check_row(check_id) for check_id in state.checks)
        shown = [
            row
            for row in rows
            if row is not None
            and (
                shows(Resource.SERVICE, row.service_name)
                if row.service_id
                else shows(Resource.NODE, row.node)
            )
        ]
        found = await finish(listed(selected(shown, catalog_json.check_json, matches)))
        return json_response(request, {row["CheckID"]: row for row in found})

    @route(
        "PUT /v1/agent/check/register",
        needs=BY_HANDLER,
        body=CheckBody,
        also={404: "there is no such service"},
    )
    async def register(self, request: web.Request) -> web.Response:
        """Registers a check."""
        body = await json_body(request)
        access = authorization_of(request)
        require_check_owner(access, self._local.state, text_in(body, "ServiceID"))
        check = check_definition(body)
        require_check_content(access, self._local, check)
        with naming_cause(access, self._local, "service", check.service_id):
            await self._local.requests.register_check(
                check, token=token_of(request).secret, by=cause_of(access)
            )
        return web.Response()

    @route(
        "PUT /v1/agent/check/deregister/{id:(?s:.*)}",
        needs=BY_HANDLER,
        also={404: "there is no such check"},
    )
    async def deregister(self, request: web.Request) -> web.Response:
        """Removes a check."""
        check_id, state = id_in_path(request, "check ID"), self._local.state
        access = authorization_of(request)
        require_check_change(access, state, check_id)
        with naming_cause(access, self._local, "check", check_id):
            await self._local.requests.deregister_check(check_id, by=cause_of(access))
        return web.Response()

    @route(
        "PUT /v1/agent/check/{verb:pass|warn|fail}/{id:(?s:.*)}",
        needs=BY_HANDLER,
        query=[
            Param("verb", "the status", Literal["pass", "warn", "fail"], where="path"),
            Param("note", "output of the check"),
        ],
        also={404: "there is no such check"},
    )
    async def set_status(self, request: web.Request) -> web.Response:
        """Sets the status of a TTL check and restarts its TTL."""
        status = CHECK_VERBS[request.match_info["verb"]]
        note = request.query.get("note", "")
        await self._set_status(request, status, note)
        return web.Response()

    @route(
        "PUT /v1/agent/check/update/{id:(?s:.*)}",
        needs=BY_HANDLER,
        body=CheckUpdateBody,
        also={404: "there is no such check"},
    )
    async def update(self, request: web.Request) -> web.Response:
        """Sets the status and output of a TTL check and restarts its TTL."""
        status, output = check_update(await json_body(request))
        await self._set_status(request, status, output)
        return web.Response()

    @route(
        "PUT /v1/agent/check/hold/{id:(?s:.*)}",
        needs=PUBLIC,
        about=f"`{SECRET_HEADER}` must hold the secret of the `raftreg run` with this check; "
        "otherwise the response is `false` at once, not `true` after the wait. If the connection "
        "closes earlier, and no new request follows within a second, the agent deregisters the "
        "instance.",
        query=[Param("wait", "time to wait, at most 20 s", Duration)],
        answer=bool,
    )
    async def hold(self, request: web.Request) -> web.Response:
        """Ties the instance of a `raftreg run` to this request."""
        check_id = id_in_path(request, "check ID")
        if check_id != check_id_of(request.headers.get(SECRET_HEADER, "")):
            return json_response(request, False)
        wait_s = min(options_of(request).wait_s, HOLD_S)
        change = request.headers.get(installation.HEADER, "")
        is_known = await self._local.requests.programs.hold(check_id, wait_s, change)
        return json_response(request, is_known)

    async def _set_status(self, request: web.Request, status: Status, output: str) -> None:
        check_id, access = id_in_path(request, "check ID"), authorization_of(request)
        require_check_change(access, self._local.state, check_id)
        requests = self._local.requests
        with naming_cause(access, self._local, "check", check_id):
            await requests.set_check_status(check_id, status, output, by=cause_of(access))


def check_update(obj: object) -> tuple[Status, str]:
    """Read status and output from the decoded body of `check/update`.

    Raises:
        InvalidRequest: The body is malformed, or the status is unknown.
    """
    body = convert(CheckUpdateBody, obj)
    return Status(body["Status"]), body.get("Output", "")
