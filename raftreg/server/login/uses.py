"""Records which tokens of logins are in use, by the reports of agents and of this server."""

from collections.abc import Sequence

from aiohttp import web

from raftreg.core.access.rights import Level, Resource
from raftreg.core.history.origin import Actor
from raftreg.core.login.records import LoginUse
from raftreg.http.access.permissions import BY_HANDLER, authorization_of
from raftreg.http.access.token_uses import USES_PATH, report_uses
from raftreg.http.operation import internal_route
from raftreg.http.reply import TRUE, Reply
from raftreg.http.request_body import body_as
from raftreg.http.request_origin import agent_of
from raftreg.server.handlers import Endpoints


class TokenUses(Endpoints):
    """Takes reports of uses, and replicates each token's use about daily."""

    @internal_route(f"PUT {USES_PATH}", needs=BY_HANDLER)
    async def report(self, request: web.Request) -> Reply:
        """Take the report of an agent."""
        authorization_of(request).require(Resource.NODE, agent_of(request), Level.WRITE)
        accessors = await body_as(request, list[str])
        await self._record(accessors)
        return Reply(TRUE)

    async def run(self) -> None:
        """Record the uses at this server until cancelled."""
        await report_uses(self._context.authorizer, self._record)

    async def _record(self, accessors: Sequence[str]) -> None:
        context = self._context
        table, now_ms = context.machine.state.logins, context.replica.cluster_time_ms()
        if due := tuple(each for each in accessors if table.needs_record(each, now_ms)):
            await context.writes.propose(LoginUse(accessors=due), Actor(cause="upkeep"))
