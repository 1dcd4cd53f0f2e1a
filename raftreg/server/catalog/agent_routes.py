"""/v1/internal: registrations and views of agents."""

import contextlib
import math
from collections.abc import Mapping
from functools import cache, partial

import msgspec
from aiohttp import web

from raftreg.core.access.rights import Level, Resource
from raftreg.decoding import JsonDecoder, MsgpackDecoder
from raftreg.errors import InvalidRequest, NoLeader
from raftreg.http.access.authorizer import AUTHORIZER, Authorizer, Token, WaitingCaller
from raftreg.http.access.permissions import (
    BY_HANDLER,
    PUBLIC,
    AclNotFound,
    Authorization,
    PermissionDenied,
    authorization_of,
    denial_text,
)
from raftreg.http.middleware import UNTIMED
from raftreg.http.operation import internal_route
from raftreg.http.params import parse_uint
from raftreg.http.reads.source_age import CURRENT_S
from raftreg.http.reply import TRUE, Reply
from raftreg.http.request_body import read_body
from raftreg.http.request_options import query_of
from raftreg.http.request_origin import agent_of
from raftreg.model import Node
from raftreg.schema.catalog.node_sync import FAILURE, NodeSyncReply, NodeSyncRequest
from raftreg.schema.json import dumps
from raftreg.schema.servers import IDENTITY_PATH
from raftreg.schema.view_frames import ACL_ROWS
from raftreg.server.access.absent_hosts import wait_for_return
from raftreg.server.access.sync_permissions import FindDenial, permitted, without_hidden_checks
from raftreg.server.context import Context
from raftreg.server.expiry.routes import MSGPACK
from raftreg.server.fastpath.pings import identity_body
from raftreg.server.handlers import Endpoints
from raftreg.server.history.actors import reported_actors
from raftreg.server.view.writer import ViewWriter

CONFIRM_S = 1.0  #: longest wait for a majority to confirm the state for a new view

_json_syncs = JsonDecoder[NodeSyncRequest](NodeSyncRequest)
_msgpack_syncs = MsgpackDecoder[NodeSyncRequest](NodeSyncRequest)


class Internal(Endpoints):
    """Endpoints for agents.

    Args:
        context: The parts of the server.
        views: Writes to the streams of views.
    """

    def __init__(self, context: Context, views: ViewWriter) -> None:
        super().__init__(context)
        self._views = views

    @internal_route("PUT /v1/internal/node-sync", needs=BY_HANDLER)
    async def node_sync(self, request: web.Request) -> Reply:
        """Replace the registrations of an agent's node.

        Rows that lack a permission are left out. The response names them.
        """
        body = await read_body(request)
        try:
            sync = (_msgpack_syncs if _is_msgpack(request) else _json_syncs).decode(body)
        except msgspec.DecodeError as error:
            raise InvalidRequest(f"Request decode failed: {error}") from error
        agent = authorization_of(request)
        self._require_node(agent, sync.node)
        command, urgent = sync.command(), FAILURE in request.query
        rows = reported_actors(sync, self._context.machine.state.acl.tokens)
        if agent.principal is None:
            await self._context.writes.run(request, command, urgent=urgent, rows=rows)
            return Reply(TRUE)
        authorizer = request.app[AUTHORIZER]
        denial = await _service_denial(authorizer, agent, sync.tokens or {})
        catalog = self._context.machine.state.catalog
        command, refused = permitted(command, catalog, denial)
        command = without_hidden_checks(command, catalog, partial(agent.shows, Resource.SERVICE))
        await self._context.writes.run(request, command, urgent=urgent, rows=rows)
        return Reply(msgspec.json.encode(NodeSyncReply(refused)) if refused else TRUE)

    def _require_node(self, agent: Authorization, node: Node) -> None:
        """Check that an agent may write its node.

        A node with the id of another one replaces it, as after a change of its name. So this needs
        the permission for both names.

        Raises:
            PermissionDenied: The agent may not.
        """
        agent.require(Resource.NODE, node.name, Level.WRITE)
        replaced = self._context.machine.state.catalog.node_by_id(node.id) if node.id else None
        if replaced is not None and replaced.name != node.name:
            agent.require(Resource.NODE, replaced.name, Level.WRITE, (Resource.NODE, node.id))

    @internal_route("GET /v1/internal/view", needs=BY_HANDLER, head=False)
    async def view(self, request: web.Request) -> web.StreamResponse:
        """Stream the content of a view (see `raftreg.server.view`).

        The content is not filtered, so the right to write one node is not enough for it.
        """
        node = self._require_agent(request)
        authorization_of(request).require_below(Resource.SERVICE, "", Level.READ)
        await wait_for_return(request)  # or the view would lack the tokens of its own host
        check = partial(_require_view, WaitingCaller(request), node)
        request[UNTIMED] = True
        params = query_of(request)
        resumes_at = partial(
            self._context.feed.resumes_at,
            parse_uint(params.get("index", "0"), "Invalid index"),
            params.get("epoch", ""),
            parse_uint(params.get(ACL_ROWS) or "0", "Invalid acl"),
        )
        if resumes_at() is None:
            await self._confirm_state(has_content=bool(params.get("epoch")))
        return await self._views.respond(request, self._context.reads.hub, check, resumes_at)

    @internal_route("GET /v1/internal/view-index", needs=BY_HANDLER, head=False)
    async def view_index(self, request: web.Request) -> Reply:
        """Return the index that a view needs to hold everything written before this request."""
        self._require_agent(request)
        await self._context.reads.read_index()
        return Reply(dumps({"index": self._context.feed.newest}))

    @internal_route(f"GET {IDENTITY_PATH}", needs=PUBLIC, head=False)
    async def identity(self, request: web.Request) -> Reply:
        """Tell an agent which server it has found, before it sends a token there."""
        del request
        return Reply(identity_body(self._context))

    def _require_agent(self, request: web.Request) -> str:
        """Check that the caller may write its node, and return the name of the node.

        Raises:
            PermissionDenied: It may not.
        """
        node = agent_of(request)
        authorization_of(request).require(Resource.NODE, node, Level.WRITE)
        return node

    async def _confirm_state(self, *, has_content: bool) -> None:
        """Make sure that no view is replaced by an older state, as a restarted server has.

        Raises:
            NoLeader: This server has no data, or is not current while the view has content.
        """
        try:
            await self._context.replica.read_index(CONFIRM_S)
        except NoLeader:
            is_old = self._context.replica.state_age_s() > CURRENT_S
            if not self._context.reads.has_data() or (has_content and is_old):
                raise
            # An agent without any content gets the present state, even if it is old.


def _require_view(caller: WaitingCaller, node: str) -> float:
    """Check that an agent may still read its view; see `ViewStream` for the result.

    Other changes of its rights do not end the stream: so it learns of enforcement at once.

    Raises:
        AclNotFound, PermissionDenied: It may not.
    """
    access = caller.check()
    rights, principal = access.rights, access.principal
    reads_services = rights.allows_below(Resource.SERVICE, "", Level.READ)
    if not (reads_services and rights.allows(Resource.NODE, node, Level.WRITE)):
        raise PermissionDenied("the rights of the token have changed")
    if principal is None:
        return math.inf
    # A token that is not in the tables, such as the recovery token, may end at any time.
    return (principal.expires_ms or math.inf) if principal.topics else 0


async def _service_denial(
    authorizer: Authorizer, agent: Authorization, tokens: Mapping[str, str]
) -> FindDenial:
    """Return the function that checks `service:write` for the rows of a sync.

    A row may be written if the token of its registration or that of the agent allows it.

    Args:
        authorizer: Finds the rights of tokens.
        agent: Rights of the agent.
        tokens: See `NodeSyncRequest.tokens`.
    """
    # One confirmation of the state serves all tokens that are new at this server.
    sent = (Token(secret, "registration") for secret in dict.fromkeys(tokens.values()))
    if unknown := next((token for token in sent if authorizer.stored(token) is None), None):
        with contextlib.suppress(AclNotFound):
            await authorizer.authorize(unknown)

    @cache
    def owner_of(secret: str) -> Authorization:
        try:
            return authorizer.authorization(Token(secret, "registration"))
        except AclNotFound:  # it was deleted
            return agent

    def denial(key: str, service: str) -> str:
        owner = owner_of(tokens[key]) if key in tokens else agent
        assert owner.principal is not None
        assert agent.principal is not None
        if agent.principal.rights.allows(Resource.SERVICE, service, Level.WRITE):
            return ""
        if owner.allows(Resource.SERVICE, service, Level.WRITE):
            return ""
        return denial_text(owner.principal, Resource.SERVICE, service, Level.WRITE)

    return denial


def _is_msgpack(request: web.Request) -> bool:
    return request.content_type == MSGPACK
