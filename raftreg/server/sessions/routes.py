"""/v1/session: https://developer.hashicorp.com/consul/api-docs/session."""

from aiohttp import web
from msgspec.structs import replace

from raftreg.client.sessions import DRAINED_HEADER
from raftreg.core import reads
from raftreg.core.access.rights import Level, Resource
from raftreg.core.changes import Topic
from raftreg.core.commands import SessionCreate, SessionDestroy
from raftreg.core.drains import host_drain
from raftreg.core.reads import Found
from raftreg.core.state import State
from raftreg.errors import InvalidRequest, NotFound
from raftreg.http.access.permissions import BY_HANDLER, UNCHECKED, Authorization, authorization_of
from raftreg.http.operation import IdJson, route
from raftreg.http.params import DEFAULT_READ
from raftreg.http.reply import TRUE, Reply, header
from raftreg.http.request_body import json_body
from raftreg.model import Session
from raftreg.schema.bodies import convert, text_in
from raftreg.schema.json import dumps
from raftreg.server.access.permissions import require_by_state, unwritten_head
from raftreg.server.catalog.causes import naming_cause
from raftreg.server.catalog.own_node import until_registered
from raftreg.server.catalog.spelling import as_stored
from raftreg.server.datacenters.protocol import FROM
from raftreg.server.expiry.renewals import Renewal
from raftreg.server.handlers import ReadRequest, StoreEndpoints
from raftreg.server.sessions.json import SessionBody, SessionJson, session_json, session_of
from raftreg.server.sessions.permissions import owner_of, require_session
from raftreg.server.store import OWNER_TOPICS, SessionQuery
from raftreg.server.writes import write_head


class Sessions(StoreEndpoints):
    """Endpoints of sessions."""

    @route(
        "PUT /v1/session/create",
        needs=BY_HANDLER,
        body=SessionBody,
        body_required=False,
        answer=IdJson,
    )
    async def create(self, request: web.Request) -> Reply:
        """Creates a session."""
        # The state machine refuses it if its node or a check is not registered, or a check is
        # critical.
        obj = await json_body(request)
        self._context.check_datacenter(text_in(obj, "Datacenter"))
        node = text_in(obj, "Node") or self._context.settings.node
        authorization_of(request).require(Resource.SESSION, node, Level.WRITE)
        body = convert(SessionBody, obj)
        session = session_of(
            body,
            session_id=self._context.new_id(),
            node=node,
            ttl_min_s=self._context.settings.session_ttl_min_s,
        )
        if FROM in request.query and not body.get("Node", "") and not session.ttl_s:
            # It would be bound to this server, and outlive the host of its holder.
            here = request.query["dc"]
            raise InvalidRequest(f"a session in {here} needs Node, a host of {here}, or a TTL")
        command = SessionCreate(session=replace(session, owner=owner_of(authorization_of(request))))
        await until_registered(self._context, request, command)
        command = await as_stored(self._context.reads, command)
        with naming_cause(self._context.reads, authorization_of(request).rights, command):
            outcome = await self._stores.write(request, command)
        return Reply(dumps({"ID": outcome.result}), head=write_head(outcome))

    @route("PUT /v1/session/destroy/{id:(?s:.*)}", needs=BY_HANDLER, answer=bool)
    async def destroy(self, request: web.Request) -> Reply:
        """Destroys a session; it need not exist."""
        session_id = _id_of(request)
        await self._require(request, session_id)
        if self._is_missing(request, session_id):
            return Reply(TRUE, head=unwritten_head(self._context.reads))
        outcome = await self._stores.write(request, SessionDestroy(id=session_id))
        return Reply(TRUE, head=write_head(outcome))

    @route(
        "PUT /v1/session/renew/{id:(?s:.*)}",
        needs=BY_HANDLER,
        answer=list[SessionJson],
        also={404: "the session does not exist"},
    )
    async def renew(self, request: web.Request) -> Reply:
        """Renews a session.

        The header `X-Raftreg-Drained` asks the holder to release its locks, since `raftreg maint`
        has taken out its host; not in Consul.
        """
        session_id = _id_of(request)
        await self._require(request, session_id)
        if not self._is_missing(request, session_id):
            session = await self._renewed(session_id)
            if session is not None:
                drain = host_drain(self._context.reads.state.config, session.node)
                head = header(DRAINED_HEADER, "true") if drain else b""
                return Reply(dumps([session_json(session)]), head=head)
        raise NotFound(f"Session id '{session_id[:64]}' not found")

    @route(
        "GET /v1/session/info/{id:(?s:.*)}", needs=BY_HANDLER, reads=True, answer=list[SessionJson]
    )
    async def info(self, request: web.Request) -> Reply:
        """Reads a session, as a list."""
        session_id = _id_of(request)

        def find(state: State) -> Found[list[Session]]:
            found = reads.session_info(state, session_id)
            return Found(found.index, [] if found.value is None else [found.value])

        return await self._listed(request, reads.topics_session(session_id), find)

    @route(
        "GET /v1/session/node/{node:(?s:.*)}",
        needs=BY_HANDLER,
        reads=True,
        answer=list[SessionJson],
    )
    async def of_node(self, request: web.Request) -> Reply:
        """Lists the sessions of a node."""
        node = request.match_info["node"]
        if not node:
            raise InvalidRequest("Missing node name")
        return await self._listed(
            request,
            reads.topics_sessions_of_node(node),
            lambda state: reads.sessions_of_node(state, node),
        )

    @route("GET /v1/session/list", needs=BY_HANDLER, reads=True, answer=list[SessionJson])
    async def all(self, request: web.Request) -> Reply:
        """Lists the sessions."""
        return await self._listed(request, reads.topics_sessions(), reads.sessions)

    async def _require(self, request: web.Request, session_id: str) -> None:
        """Check the permission to change a session. A missing one needs none."""

        def require(access: Authorization) -> None:
            session = self._context.reads.state.sessions.get(session_id)
            if session is not None:
                require_session(access, session)

        await require_by_state(self._context.reads, request, require)

    def _is_missing(self, request: web.Request, session_id: str) -> bool:
        """Return whether `_require` has found no session. Only access control makes it look."""
        is_checked = authorization_of(request) is not UNCHECKED
        return is_checked and self._stores.now.session(session_id) is None

    async def _renewed(self, session_id: str) -> Session | None:
        """Renew a session at the leader, and return it; None if it does not exist."""
        answer = await self._context.renewals.renew(Renewal(sessions=(session_id,)))
        # This server may be behind the leader, which answered the renewal.
        await self._context.reads.ready(DEFAULT_READ)
        session = self._stores.now.session(session_id)
        return session if answer.sessions.get(session_id) else None

    async def _listed(
        self, request: web.Request, topics: tuple[Topic, ...], query: SessionQuery
    ) -> Reply:
        """Return the sessions of nodes whose sessions the caller may read."""
        reading = ReadRequest(self._context, request, cacheable=False)
        found = await reading.find(
            (*topics, *OWNER_TOPICS), lambda _: self._stores.now.sessions(query)
        )
        shown = reading.access.only(Resource.SESSION, found.value, lambda row: row.node)
        return reading.reply(found.index, map(session_json, shown))


def _id_of(request: web.Request) -> str:
    session_id = request.match_info["id"]
    if not session_id:
        raise InvalidRequest("Missing session")
    return session_id.lower()
