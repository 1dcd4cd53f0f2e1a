"""`/v1/agent/problems`: what is wrong on this host now. Not in Consul."""

from typing import TypedDict

from aiohttp import web

from raftreg.core.access.records import Mode
from raftreg.core.access.rights import Level, Resource
from raftreg.http.access.authorizer import AUTHORIZER
from raftreg.http.access.permissions import PUBLIC, AclNotFound
from raftreg.http.operation import route
from raftreg_agent.api.common import json_response
from raftreg_agent.local import LocalAgent


class ProblemJson(TypedDict):
    """A lasting problem. `Remedy` is empty if the problem before it is the cause."""

    Code: str
    Fact: str
    Remedy: str
    Warning: bool


class ProblemsJson(TypedDict):
    """The problems of a host. `Complete` is false if the caller may not read all kinds."""

    Node: str
    Server: bool
    Complete: bool
    Problems: list[ProblemJson]


class ProblemRoutes:
    """Handler of `/v1/agent/problems`.

    Args:
        local: The agent.
    """

    def __init__(self, local: LocalAgent) -> None:
        self._local = local

    @route("GET /v1/agent/problems", needs=PUBLIC, answer=ProblemsJson)
    async def problems(self, request: web.Request) -> web.Response:
        """Lists the current problems of this host, with remedies.

        Needs no server. Without `agent` read, or while tokens can't be checked, the list only shows
        whether this process is cut off from the registry, and why.
        """
        is_complete = self._may_read_all(request)
        body: ProblemsJson = {
            "Node": self._local.node.name,
            "Server": self._local.settings.server,
            "Complete": is_complete,
            "Problems": [
                {"Code": p.code, "Fact": p.fact, "Remedy": p.remedy, "Warning": p.warning}
                for p in self._local.problems.all()
                if is_complete or p.public
            ],
        }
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
