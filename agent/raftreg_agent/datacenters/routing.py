"""Takes each request of an agent to its handler, or to the forwarder for other datacenters."""

from collections.abc import Callable
from typing import Final

from aiohttp import web

from raftreg.core.datacenters.directory import Directory
from raftreg.http.access.permissions import PUBLIC
from raftreg.http.datacenters import DatacenterRouter
from raftreg.http.middleware import Handler
from raftreg.http.operation import undocumented
from raftreg.remote.forwarding.forwarder import Forwarder
from raftreg.remote.forwarding.other_datacenters import DatacenterForwarder, datacenter_in_body

#: An agent forwards no other internal route.
_INTERNAL: Final = ("/v1/internal/ui/", "/v1/internal/acl/authorize")


class AgentRouter(DatacenterRouter):
    """The argument `datacenters` of `answer_errors`, for an agent.

    Unknown names go to a server, too: the agent's view may be behind.

    Attributes:
        here: Forwards requests for this datacenter.
        elsewhere: Forwards requests for other datacenters.
    """

    def __init__(
        self,
        setting: str,
        directory: Callable[[], Directory],
        here: Forwarder,
        elsewhere: DatacenterForwarder,
    ) -> None:
        super().__init__(setting, directory, self._remote)
        self.here, self.elsewhere = here, elsewhere

    @undocumented(needs=PUBLIC)  # a server checks it
    async def forward(self, request: web.Request) -> web.StreamResponse:
        """Forward a request, whose body may name another datacenter."""
        known = self._directory()
        if known.peers and not known.is_own(await datacenter_in_body(request), self._setting):
            return await self.elsewhere.forward(request)
        return await self.here.handle(request)

    async def _remote(self, request: web.Request, _: str, local: Handler) -> web.StreamResponse:
        if request.path.startswith("/v1/internal/") and not request.path.startswith(_INTERNAL):
            return await local(request)
        return await self.elsewhere.forward(request)
