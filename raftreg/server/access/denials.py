"""Denials of the whole cluster, and the switch between counting and refusing. Not in Consul."""

from datetime import UTC, datetime
from typing import Literal, NotRequired, TypedDict

import msgspec
from aiohttp import web

from raftreg.core.access.commands import AclConfigure
from raftreg.core.access.records import Mode
from raftreg.core.access.rights import Level, Resource
from raftreg.errors import Conflict, InvalidRequest
from raftreg.http.access.denials import REPORT_BYTES_MAX, Denial, read_report
from raftreg.http.access.permissions import BY_HANDLER, Need, authorization_of
from raftreg.http.error_responses import AclDisabled
from raftreg.http.operation import Flag, Param, internal_route, route
from raftreg.http.reply import TRUE, Reply
from raftreg.http.request_body import json_body, read_body
from raftreg.http.request_options import query_of
from raftreg.http.request_origin import agent_of
from raftreg.schema.bodies import convert
from raftreg.schema.json import dumps
from raftreg.server.access.reports import AccessReports, Report
from raftreg.server.context import Context
from raftreg.server.handlers import Endpoints


class DenialJson(TypedDict):
    """Denials of a node that one rule would resolve.

    `Below` is true if the permission is missing for names that begin with `Name`. `TokenFrom` says
    where the requests had the token: `query`, `header`, `bearer`, `default` (that of the process),
    `dns`, `agent` (its own requests), `registration` or `none`. `Lasting` is true if no request was
    counted, but the next registration of `Node` would lack the permission.
    """

    AccessorID: str
    Description: str
    TokenFrom: str
    Resource: str
    Name: str
    Below: bool
    Access: Literal["read", "write"]
    Times: int
    Last: str
    Node: str
    Lasting: bool


class ModeJson(TypedDict):
    """Mode of access control: `audit` counts missing permissions, `enforce` refuses requests."""

    Mode: Literal["audit", "enforce"]


class StateJson(TypedDict):
    """State of access control. The numbers are left out while no login has a token."""

    Mode: Literal["off", "audit", "enforce"]
    DefaultPolicy: Literal["allow", "deny"]
    OldAgents: list[str]
    LoginTokens: NotRequired[int]
    MostLoginTokensOfASubject: NotRequired[int]


class AccessModes(Endpoints):
    """Endpoints of denials and of the mode.

    Args:
        context: The parts of the server.
        reports: Denials of the cluster.
    """

    def __init__(self, context: Context, reports: AccessReports) -> None:
        super().__init__(context)
        self._reports = reports

    @route(
        "GET /v1/acl/denials",
        needs=Need(Resource.ACL, Level.READ),
        answer=list[DenialJson],
        also={401: "ACL support disabled"},
    )
    async def denials(self, request: web.Request) -> Reply:
        """Lists the requests that lacked a permission.

        The list covers the last day on all servers and agents, the newest first. In audit mode
        these requests were allowed. Permissions that the token has by now are left out.
        """
        self._check(request)
        known = await self._reports.known()
        rows = (row for row in known.denials if not self._is_granted(row[1]))
        return Reply(dumps([_json(denial, node) for node, denial in rows]))

    def _is_granted(self, denial: Denial) -> bool:
        """Return whether the token of a denial has the permission by now."""
        authorizer = self._context.authorizer
        principal = authorizer.principals.of_accessor(denial.accessor, authorizer.now_ms())
        if principal is None:
            return False
        allows = principal.rights.allows_below if denial.below else principal.rights.allows
        return allows(denial.resource, denial.name, denial.level)

    @route(
        "DELETE /v1/acl/denials",
        needs=Need(Resource.ACL, Level.WRITE),
        answer=bool,
        also={401: "ACL support disabled"},
    )
    async def clear(self, request: web.Request) -> Reply:
        """Clears the list of requests that lacked a permission.

        A denial is listed again when it recurs. Denials marked `Lasting` stay.
        """
        self._check(request)
        await self._reports.clear()
        return Reply(TRUE)

    @route("GET /v1/acl/mode", needs=Need(Resource.OPERATOR, Level.READ), answer=StateJson)
    async def mode(self, request: web.Request) -> Reply:
        """Shows the mode of access control.

        `OldAgents` is always empty.
        """
        await self._context.reads.read_index()
        present = self._context.machine.state.acl.settings
        body: StateJson = {
            "Mode": present.mode.value,
            "DefaultPolicy": "allow" if present.allow_by_default else "deny",
            "OldAgents": [],  # `raftreg doctor` of 0.5 requires the field
        }
        if counts := self._context.machine.state.logins.subjects.values():
            body["LoginTokens"], body["MostLoginTokensOfASubject"] = sum(counts), max(counts)
        return Reply(dumps(body))

    @route(
        "PUT /v1/acl/mode",
        needs=Need(Resource.ACL, Level.WRITE),
        query=[Param("force", "enforce although agents lack permissions", Flag)],
        body=ModeJson,
        answer=bool,
        also={401: "ACL support disabled", 409: "an agent lacks a permission"},
    )
    async def switch(self, request: web.Request) -> Reply:
        """Switches between audit mode and enforcement.

        The mode applies to the whole cluster. `enforce` is refused while a live agent would lose
        registrations.
        """
        self._check(request)
        wanted = Mode(convert(ModeJson, await json_body(request))["Mode"])
        await self._access(request)
        present = self._context.machine.state.acl.settings.mode
        if wanted is Mode.ENFORCE and present is not wanted and "force" not in query_of(request):
            await self._reports.require_permitted_agents()
        command = AclConfigure(mode=wanted, expected_mode=present)
        outcome = await self._context.writes.run(request, command)
        if outcome.result is not True:
            raise Conflict("the mode was changed by another request meanwhile: try again")
        return Reply(TRUE)

    @internal_route("PUT /v1/internal/denials", needs=BY_HANDLER)
    async def report(self, request: web.Request) -> Reply:
        """Take the denials of an agent."""
        node = agent_of(request)
        authorization_of(request).require(Resource.NODE, node, Level.WRITE)
        data = await read_body(request, REPORT_BYTES_MAX, "report")
        try:
            denials = read_report(data)
        except msgspec.DecodeError as error:
            raise InvalidRequest(f"Request decode failed: {error}") from error
        now_ms = int(self._context.clock.wall() * 1000)
        known = tuple(  # the clock of the agent may be wrong
            msgspec.structs.replace(each, last_ms=min(max(each.last_ms, 0), now_ms))
            for each in denials
        )
        await self._reports.send(Report(node=node, denials=known))
        return Reply(TRUE)

    def _check(self, request: web.Request) -> None:
        """Check the datacenter, and that access control is on.

        Raises:
            AclDisabled: It is off.
        """
        if not self._context.authorizer.is_on:
            raise AclDisabled


def _json(denial: Denial, node: str) -> DenialJson:
    last = datetime.fromtimestamp(denial.last_ms / 1000, UTC)
    return {
        "AccessorID": denial.accessor,
        "Description": denial.description,
        "TokenFrom": denial.source,
        "Resource": denial.resource.value,
        "Name": denial.name,
        "Below": denial.below,
        "Access": "read" if denial.level is Level.READ else "write",
        "Times": denial.times,
        "Last": last.isoformat(timespec="seconds").replace("+00:00", "Z"),
        "Node": node,
        "Lasting": denial.lasting,
    }
