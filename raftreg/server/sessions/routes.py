"""/v1/session: https://developer.hashicorp.com/consul/api-docs/session."""

from __future__ import annotations

from collections.abc import Callable

from aiohttp import web

from raftreg.core import reads
from raftreg.core.access.rights import Level, Resource
from raftreg.core.changes import Topic
from raftreg.core.commands import SessionCreate, SessionDestroy
from raftreg.core.migration.shared_keys import KIND, MOVED
from raftreg.core.reads import Found
from raftreg.core.state import State
from raftreg.durations import format_duration, parse_duration
from raftreg.errors import InvalidRequest, NotFound, Rejected
from raftreg.http.access.permissions import BY_HANDLER, UNCHECKED, Authorization, authorization_of
from raftreg.http.error_responses import check_datacenter
from raftreg.http.operation import DATACENTER, IdJson, operation
from raftreg.http.params import DEFAULT_READ
from raftreg.http.reply import TRUE, Reply
from raftreg.model import SERF_HEALTH, Session, SessionBehavior
from raftreg.schema.fields import Fields, name_of
from raftreg.schema.json import dumps
from raftreg.server.access.permissions import require_by_state, unwritten_head
from raftreg.server.catalog.spelling import as_stored
from raftreg.server.expiry.renewals import Renewal
from raftreg.server.handlers import Endpoints, ReadRequest
from raftreg.server.migration.shared_keys import check_sessions
from raftreg.server.sessions.json import SessionBody, SessionJson, session_json
from raftreg.server.writes import RefusedByRules, write_head

TTL_MAX_S = 86_400.0
LOCK_DELAY_DEFAULT_S = 15.0
LOCK_DELAY_MAX_S = 60.0
#: A smaller number in `LockDelay` is in seconds, not nanoseconds, as in Consul.
LOCK_DELAY_SECONDS_BELOW = 1000


class Sessions(Endpoints):
    """Endpoints of sessions."""

    def routes(self) -> list[web.RouteDef]:
        """Return the routes."""
        return [
            web.put("/v1/session/create", self.create),
            web.put("/v1/session/destroy/{id:(?s:.*)}", self.destroy),
            web.put("/v1/session/renew/{id:(?s:.*)}", self.renew),
            web.get("/v1/session/info/{id:(?s:.*)}", self.info),
            web.get("/v1/session/node/{node:(?s:.*)}", self.of_node),
            web.get("/v1/session/list", self.all),
        ]

    @operation(
        "Creates a session",
        tag="session",
        needs=BY_HANDLER,
        query=(DATACENTER,),
        body=SessionBody,
        body_required=False,
        answer=IdJson,
    )
    async def create(self, request: web.Request) -> web.StreamResponse:
        """Create a session and return its id.

        The state machine refuses it if its node or a check is not registered, or a check is
        critical.
        """
        fields = Fields(await self._json_body(request, optional=True))
        self._check_datacenter(request)
        check_datacenter(fields.text("Datacenter"), self._datacenter)
        node = fields.text("Node") or self._context.settings.node
        authorization_of(request).require(Resource.SESSION, node, Level.WRITE)
        session = session_of(
            fields,
            session_id=self._context.new_id(),
            node=node,
            ttl_min_s=self._context.settings.session_ttl_min_s,
        )
        command = await as_stored(self._context.reads, SessionCreate(session=session))
        try:
            outcome = await self._context.writes.run(request, command)
        except RefusedByRules as refused:
            return await self._at_consul(request, refused, command.session)
        return Reply(dumps({"ID": outcome.result}), head=write_head(outcome))

    @operation(
        "Destroys a session; it need not exist",
        tag="session",
        needs=BY_HANDLER,
        query=(DATACENTER,),
        answer=bool,
    )
    async def destroy(self, request: web.Request) -> web.StreamResponse:
        """Destroy a session. It need not exist."""
        self._check_datacenter(request)
        session_id = _id_of(request)
        await self._require(request, session_id)
        if self._is_missing(request, session_id):
            if self._context.shared_keys.has_sessions:
                return Reply(TRUE, head=unwritten_head(self._context.reads))
            return await self._context.shared_keys.change_session(request)
        try:
            outcome = await self._context.writes.run(request, SessionDestroy(id=session_id))
        except RefusedByRules as refused:
            return await self._at_consul(request, refused)
        return Reply(TRUE, head=write_head(outcome))

    @operation(
        "Renews a session",
        tag="session",
        needs=BY_HANDLER,
        query=(DATACENTER,),
        answer=list[SessionJson],
        also={404: "the session does not exist"},
    )
    async def renew(self, request: web.Request) -> web.StreamResponse:
        """Renew a session: its TTL starts again. 404 if it does not exist."""
        self._check_datacenter(request)
        session_id = _id_of(request)
        await self._require(request, session_id)
        if not self._is_missing(request, session_id):
            session = await self._renewed(session_id)
            if session is not None:
                return Reply(dumps([session_json(session)]))
        if self._context.shared_keys.has_sessions:
            raise NotFound(f"Session id '{session_id[:64]}' not found")
        return await self._context.shared_keys.change_session(request)

    @operation(
        "Reads a session, as a list",
        tag="session",
        needs=BY_HANDLER,
        reads=True,
        answer=list[SessionJson],
    )
    async def info(self, request: web.Request) -> web.StreamResponse:
        """Return a session in a list, which is empty if it does not exist."""
        session_id = _id_of(request)

        def find(state: State) -> Found[list[Session]]:
            found = reads.session_info(state, session_id)
            return Found(found.index, [] if found.value is None else [found.value])

        return await self._listed(request, reads.topics_session(session_id), find)

    @operation(
        "Lists the sessions of a node",
        tag="session",
        needs=BY_HANDLER,
        reads=True,
        answer=list[SessionJson],
    )
    async def of_node(self, request: web.Request) -> web.StreamResponse:
        """Return the sessions of a node."""
        node = request.match_info["node"]
        if not node:
            raise InvalidRequest("Missing node name")
        return await self._listed(
            request,
            reads.topics_sessions_of_node(node),
            lambda state: reads.sessions_of_node(state, node),
        )

    @operation(
        "Lists the sessions", tag="session", needs=BY_HANDLER, reads=True, answer=list[SessionJson]
    )
    async def all(self, request: web.Request) -> web.StreamResponse:
        """Return all sessions."""
        return await self._listed(request, reads.topics_sessions(), reads.sessions)

    async def _require(self, request: web.Request, session_id: str) -> None:
        """Check the permission to change a session. A missing one needs none."""

        def require(access: Authorization) -> None:
            session = self._context.reads.state.sessions.get(session_id)
            if session is not None:
                told = (Resource.SESSION, session_id)
                access.require(Resource.SESSION, session.node, Level.WRITE, told)

        await require_by_state(self._context.reads, request, require)

    def _is_missing(self, request: web.Request, session_id: str) -> bool:
        """Return whether `_require` has found no session. Only access control makes it look."""
        is_checked = authorization_of(request) is not UNCHECKED
        return is_checked and session_id not in self._context.reads.state.sessions

    async def _renewed(self, session_id: str) -> Session | None:
        """Renew a session at the leader, and return it; None if it does not exist."""
        answer = await self._context.renewals.renew(Renewal(sessions=(session_id,)))
        # This server may be behind the leader, which answered the renewal.
        await self._context.reads.ready(DEFAULT_READ)
        sessions = self._context.machine.state.sessions
        return sessions.get(session_id) if answer.sessions.get(session_id) else None

    async def _listed(
        self,
        request: web.Request,
        topics: tuple[Topic, ...],
        query: Callable[[State], Found[list[Session]]],
    ) -> web.StreamResponse:
        """Return the sessions of nodes whose sessions the caller may read."""

        def find(state: State) -> Found[list[Session]]:
            check_sessions(state)
            return query(state)

        async def locally() -> web.StreamResponse:
            reading = ReadRequest(self._context, request, cacheable=False)
            found = await reading.find((*topics, *reads.topics_config(KIND)), find)
            shown = reading.access.only(Resource.SESSION, found.value, lambda row: row.node)
            return reading.reply(found.index, map(session_json, shown))

        return await self._context.shared_keys.read(request, locally)

    async def _at_consul(
        self, request: web.Request, refused: RefusedByRules, session: Session | None = None
    ) -> web.StreamResponse:
        """Forward a change that the state machine refused because sessions belong to Consul.

        Raises:
            RefusedByRules: It was refused for another reason.
        """
        if refused.code != MOVED:
            raise refused
        return await self._context.shared_keys.change_session(request, session)


def _id_of(request: web.Request) -> str:
    session_id = request.match_info["id"]
    if not session_id:
        raise InvalidRequest("Missing session")
    return session_id


def session_of(fields: Fields, *, session_id: str, node: str, ttl_min_s: float = 10.0) -> Session:
    """Parse the body of a session's creation.

    Args:
        fields: The body.
        session_id: Id of the session.
        node: Node of the session if the body names none.
        ttl_min_s: Smallest TTL in seconds.

    Raises:
        InvalidRequest: A field is invalid.
        Rejected: The TTL is out of range.
    """
    ttl = fields.get("TTL")
    return Session(
        id=session_id,
        node=fields.text("Node") or node,
        name=name_of(fields.text("Name"), "session name"),
        behavior=_behavior(fields.text("Behavior")),
        ttl_s=_ttl_s(ttl, ttl_min_s),
        ttl=ttl if isinstance(ttl, str) else "",
        lock_delay_s=_lock_delay_s(fields),
        node_checks=_node_checks(fields),
        service_checks=_service_checks(fields),
    )


def _behavior(text: str) -> SessionBehavior:
    """Return what happens to the session's locks at its end. By default they are released."""
    if not text:
        return SessionBehavior.RELEASE
    try:
        return SessionBehavior(text)
    except ValueError:
        raise InvalidRequest(
            f"Invalid Behavior setting {text[:32]!r}: it must be release or delete"
        ) from None


def _ttl_s(ttl: object, min_s: float) -> float:
    """Parse the TTL into seconds; 0 without one."""
    if ttl is None or ttl == "":
        return 0.0
    try:
        seconds = parse_duration(ttl)
    except InvalidRequest as error:
        raise InvalidRequest(f"Session TTL {ttl!r} invalid: {error.message}") from error
    if seconds and not min_s <= seconds <= TTL_MAX_S:
        bounds = f"[{format_duration(min_s)}={format_duration(TTL_MAX_S)}]"
        raise Rejected(f"Invalid Session TTL '{round(seconds * 1e9)}', must be between {bounds}")
    return seconds


def _lock_delay_s(fields: Fields) -> float:
    """Parse `LockDelay`: a duration as text, nanoseconds, or seconds if the number is small."""
    value = fields.get("LockDelay")
    if isinstance(value, int) and not isinstance(value, bool) and value < LOCK_DELAY_SECONDS_BELOW:
        seconds = float(value)
    else:
        seconds = fields.duration_s("LockDelay", default=LOCK_DELAY_DEFAULT_S)
    if seconds < 0:
        raise InvalidRequest("Invalid LockDelay: it must not be negative")
    return min(seconds, LOCK_DELAY_MAX_S)


def _node_checks(fields: Fields) -> tuple[str, ...]:
    """Return `NodeChecks` or the older `Checks`, even if empty; `serfHealth` without both."""
    if "NodeChecks" in fields:
        return fields.texts("NodeChecks")
    if "Checks" in fields:
        return fields.texts("Checks")
    return (SERF_HEALTH,)


def _service_checks(fields: Fields) -> tuple[str, ...]:
    """Return the ids in `ServiceChecks`, which holds objects with an `ID`, or strings."""
    return tuple(
        item if isinstance(item, str) else Fields(item, "ServiceChecks").text("ID")
        for item in fields.items("ServiceChecks")
    )
