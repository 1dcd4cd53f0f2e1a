"""/v1/drain: maintenance that keeps the minimum of each service, and the quorum. Not in Consul."""

from collections.abc import Iterable
from typing import Final

import msgspec
from aiohttp import web

from raftreg.core import levels
from raftreg.core.access.host_tokens import accessors_of
from raftreg.core.access.rights import Level, Resource
from raftreg.core.changes import fold
from raftreg.core.drains import REASON_CHARS_MAX, Drain, drains_of
from raftreg.core.results import quoted
from raftreg.errors import Conflict, InvalidRequest, NotFound
from raftreg.http.access.permissions import BY_HANDLER, Authorization, authorization_of
from raftreg.http.operation import Flag, Param, route
from raftreg.http.params import ReadOptions, parse_bool
from raftreg.http.reply import Reply
from raftreg.http.request_options import query_of
from raftreg.model import SERF_HEALTH
from raftreg.schema.drains import DRAIN_PATH, DrainJson
from raftreg.server.drains.guard import Sentence
from raftreg.server.drains.keeper import ASK, Action, Ask
from raftreg.server.handlers import Endpoints
from raftreg.server.history.actors import actor_of
from raftreg.server.problems.routes import may_read

_PATH: Final = DRAIN_PATH + "{node:.+}"
_SERVICE: Final = Param("service", "id of one instance, in place of the whole host")
_MISSING: Final = {404: "there is no such host or instance"}
_SENTENCES_MAX: Final = 20


class Drains(Endpoints):
    """Endpoints of drains."""

    @route(
        f"PUT {_PATH}",
        needs=BY_HANDLER,
        query=[
            _SERVICE,
            Param("reason", "reason; becomes the output of the maintenance check"),
            Param("force", "start it also if a service or the quorum needs the host", Flag),
        ],
        answer=DrainJson,
        also={**_MISSING, 409: "a service or the quorum needs the host now; nothing was changed"},
    )
    async def start(self, request: web.Request) -> Reply:
        """Starts maintenance of a host or instance, if the cluster can spare it.

        Not in Consul. Needs `node` write, or `service` write for an instance. The agent of the host
        follows within about a second. A repetition changes nothing.
        """
        return await self._ask(request, "start")

    @route(
        f"DELETE {_PATH}",
        needs=BY_HANDLER,
        query=[_SERVICE, Param("force", "do not await the host's services", Flag)],
        answer=DrainJson,
        also=_MISSING,
    )
    async def end(self, request: web.Request) -> Reply:
        """Ends maintenance of a host or instance; for a host that is down, when it returns.

        Not in Consul. Needs the same permission as the start.
        """
        return await self._ask(request, "end")

    @route(
        f"GET {_PATH}",
        needs=BY_HANDLER,
        query=[_SERVICE, Param("force", "leave out minimums and quorum", Flag)],
        answer=DrainJson,
        also=_MISSING,
    )
    async def show(self, request: web.Request) -> Reply:
        """Reads the progress of a drain: the connections and locks that remain.

        Not in Consul. Needs `node` read, or `service` read for an instance. Connections are counted
        only while somebody asks, so ask every second.
        """
        return await self._ask(request, "show")

    async def _ask(self, request: web.Request, action: Action) -> Reply:
        context, access, query = self._context, authorization_of(request), query_of(request)
        await context.reads.ready(ReadOptions())
        await context.writes.require_level(levels.DRAINS)
        if query.get("service") == "":
            raise InvalidRequest("service is empty; for the whole host, leave it out")
        service_id, level = (
            query.get("service", ""),
            Level.READ if action == "show" else Level.WRITE,
        )
        node = self._permitted(access, request.match_info["node"], service_id, level)
        drain = Drain(
            node=node,
            is_joined=accessors_of(node)[0] in context.machine.state.acl.tokens,
            service_id=service_id,
            reason=query.get("reason", "")[:REASON_CHARS_MAX],
            accessor=actor_of(request).accessor,
        )
        force = parse_bool(query.get("force", "false") or "true", "force")
        answer = await context.leader.send(ASK, Ask(action, drain, force))
        if answer.obstacles:
            raise Conflict("\n".join(_shown(access, answer.obstacles)))
        body = msgspec.structs.replace(
            answer.drain,
            services=tuple(access.only(Resource.SERVICE, list(answer.drain.services), str)),
            remaining=_shown(access, answer.remaining),
            notes=_shown(access, answer.notes),
        )
        return Reply(msgspec.json.encode(body))

    def _permitted(self, access: Authorization, name: str, service_id: str, level: Level) -> str:
        """Check the permission and the names. Return the name of the host as it is registered."""
        state = self._context.machine.state
        node = state.catalog.node_named(name)
        asked, name = name, node.name if node else name
        row = state.catalog.service(name, service_id)
        if not service_id:
            access.require(Resource.NODE, name, level, (Resource.NODE, asked))
        elif not access.has(Resource.NODE, name, level):
            # A user may have given the name of the service, and is then told its ids.
            service = row.name if row else service_id
            told = service if access.has(Resource.SERVICE, service, Level.READ) else service_id
            access.require(Resource.SERVICE, service, level, (Resource.SERVICE, told))
        is_away = accessors_of(name)[0] in state.acl.tokens or fold(name) in drains_of(state.config)
        if node is None and not is_away:
            raise NotFound(f"there is no host {quoted(name)}")
        if service_id and row is None:
            meant = ", ".join(each.id for each in state.catalog.services_named(name, service_id))
            advice = f"; the IDs of that service are {meant}" if meant else ""
            advice *= access.has(Resource.SERVICE, service_id, Level.READ)
            raise NotFound(f"{name} has no instance with the ID {quoted(service_id)}{advice}")
        if node is not None and state.catalog.check(name, SERF_HEALTH) is None:
            raise NotFound(f"{name} has no agent, which maintenance needs")
        return name


def _shown(access: Authorization, sentences: Iterable[Sentence]) -> tuple[str, ...]:
    """Return the first sentences, in the form that the caller may read."""
    texts = (
        each.text if all(may_read(access.rights, read) for read in each.reads) else each.plain
        for each in sentences
    )
    return tuple(dict.fromkeys(texts))[:_SENTENCES_MAX]
