"""/v1/mesh/findings: what would not survive a failure. Not in Consul."""

from aiohttp import web

from raftreg.http.access.permissions import BY_HANDLER
from raftreg.http.operation import Param, route
from raftreg.http.reply import Reply
from raftreg.http.request_options import query_of
from raftreg.mesh.chaos.findings import FindingsJson, findings
from raftreg.runtime.slices import finish
from raftreg.server.handlers import Endpoints, ReadRequest, frozen_state, visible_state
from raftreg.server.mesh.root_expiry import ending_root


class Findings(Endpoints):
    """Endpoint of findings about services."""

    @route(
        "GET /v1/mesh/findings",
        needs=BY_HANDLER,
        query=[
            Param("service", "only findings about this service"),
            Param("kind", "only findings of this kind"),
        ],
        answer=FindingsJson,
    )
    async def findings(self, request: web.Request) -> Reply:
        """Lists weaknesses of services, each with its remedy.

        Not in Consul. Examples are services with one instance, and keys that were not written for
        90 days. The request changes nothing.
        """
        params = query_of(request)
        service, kind = params.get("service", ""), params.get("kind", "")
        reading = ReadRequest(self._context, request, cacheable=False)
        index = await reading.ready()
        state = self._context.reads.state
        seen = frozen_state(visible_state(state, reading.access))
        keys = state.kv.select(reading.access.key_ranges(state.kv, [] if service else [("", "")]))
        now_ms = int(self._context.clock.wall() * 1000)
        root = ending_root(state, now_ms / 1000)
        return reading.reply(index, await finish(findings(seen, keys, now_ms, service, root, kind)))
