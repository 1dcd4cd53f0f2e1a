"""Records which tokens of logins and people are in use, as agents and this server report."""

from collections.abc import Sequence

from aiohttp import web

from raftreg.core.access.invitation_writes import tracked_invitation
from raftreg.core.access.rights import Level, Resource
from raftreg.core.history.origin import Actor
from raftreg.core.login.records import LoginUse
from raftreg.core.login.table import RECORD_EVERY_MS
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
        if due := tuple(filter(self._needs_record, accessors)):
            await self._context.writes.propose(LoginUse(accessors=due), Actor(cause="upkeep"))

    def _needs_record(self, accessor: str) -> bool:
        state, now_ms = self._context.machine.state, self._context.replica.cluster_time_ms()
        if row := tracked_invitation(state, accessor):
            return row.person.used_ms is None or now_ms - row.person.used_ms >= RECORD_EVERY_MS
        return state.logins.needs_record(accessor, now_ms)
