"""`/v1/agent/problems`: what is wrong on this host now. Not in Consul."""

from aiohttp import web

from raftreg.core.access.records import Mode
from raftreg.core.access.rights import Level, Resource
from raftreg.http.access.authorizer import AUTHORIZER
from raftreg.http.access.permissions import PUBLIC, AclNotFound
from raftreg.http.operation import route
from raftreg.problems.json import HOST_PROBLEMS_PATH, ProblemJson, ProblemsJson
from raftreg_agent.api.common import json_response
from raftreg_agent.local import LocalAgent


class ProblemRoutes:
    """Handler of `/v1/agent/problems`.

    Args:
        local: The agent.
    """

    def __init__(self, local: LocalAgent) -> None:
        self._local = local

    @route(f"GET {HOST_PROBLEMS_PATH}", needs=PUBLIC, answer=ProblemsJson)
    async def problems(self, request: web.Request) -> web.Response:
        """Lists the current problems of this host, with remedies.

        Needs no server. Without `agent` read, or while tokens can't be checked, the list only shows
        whether this process is cut off from the registry, and why.
        """
        is_complete = self._may_read_all(request)
        shown = (each for each in self._local.problems.all() if is_complete or each.public)
        body = ProblemsJson(
            node=self._local.node.name,
            server=self._local.settings.server,
            complete=is_complete,
            rows=tuple(map(ProblemJson.of, shown)),
        )
        return json_response(request, body)

    def _may_read_all(self, request: web.Request) -> bool:
        """Decide by the present tables: a wait for newer ones would need the servers."""
        authorizer = request.app.get(AUTHORIZER)
        if authorizer is None or not authorizer.is_on or authorizer.mode is Mode.AUDIT:
            return True
        try:
            access = authorizer.authorization(authorizer.token_of(request), strict=True)
        except AclNotFound:
            return False
        return access.has(Resource.AGENT, self._local.node.name, Level.READ)
