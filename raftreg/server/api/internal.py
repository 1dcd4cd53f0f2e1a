"""/v1/internal: renewals, registrations and views of agents."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Mapping
from functools import cache, partial
from typing import Any

import msgspec
from aiohttp import web

from raftreg.core.access.rights import Level, Resource
from raftreg.decoding import JsonDecoder, MsgpackDecoder
from raftreg.errors import InvalidRequest, NoLeader
from raftreg.http.access import (
    BY_HANDLER,
    PUBLIC,
    AclNotFound,
    Authorization,
    PermissionDenied,
    authorization_of,
    denial_text,
)
from raftreg.http.authorizer import AUTHORIZER, Authorizer, Token, WaitingCaller
from raftreg.http.middleware import BEGUN, UNTIMED
from raftreg.http.operation import undocumented
from raftreg.http.params import parse_uint
from raftreg.http.reply import TRUE, Reply
from raftreg.http.request_options import query_of
from raftreg.http.request_origin import address_of, agent_of
from raftreg.model import Node
from raftreg.raft.api import ReplicaStatus
from raftreg.schema.json import dumps
from raftreg.schema.node_sync import NodeSyncReply, NodeSyncRequest
from raftreg.schema.servers import IDENTITY_PATH, Identity, ListedServer
from raftreg.schema.view_frames import DECIDES, frame
from raftreg.server.api.base import Context, Endpoints, read_body
from raftreg.server.expiry.renewals import BATCH_MAX, NodeRenewal, Renewal, RenewalResponse
from raftreg.server.server_list import listed_servers
from raftreg.server.sync_permissions import FindDenial, permitted

BEAT_S = 1.0
CONFIRM_S = 1.0  #: longest wait for a majority to confirm the state for a new view
SEND_TIMEOUT_S = 30.0  #: a client that reads nothing for this long is disconnected
MSGPACK = "application/msgpack"

_json_renewals = JsonDecoder[Renewal](Renewal)
_msgpack_renewals = MsgpackDecoder[Renewal](Renewal)
_json_syncs = JsonDecoder[NodeSyncRequest](NodeSyncRequest)
_msgpack_syncs = MsgpackDecoder[NodeSyncRequest](NodeSyncRequest)


class Internal(Endpoints):
    """Endpoints for agents."""

    def routes(self) -> list[web.RouteDef]:
        """Return the routes."""
        return [
            web.put("/v1/internal/renew", self.renew),
            web.put("/v1/internal/node-sync", self.node_sync),
            web.get("/v1/internal/view", self.view, allow_head=False),
            web.get("/v1/internal/view-index", self.view_index, allow_head=False),
            web.get(IDENTITY_PATH, self.identity, allow_head=False),
        ]

    @undocumented(needs=BY_HANDLER)
    async def renew(self, request: web.Request) -> Reply:
        """Renew the leases of nodes and sessions, up to `BATCH_MAX` of them.

        The response tells for each whether it exists, and for a node whether its agent must
        register again.
        """
        body = await read_body(request, self._context.settings.http.body_bytes_max)
        try:
            decoder = _msgpack_renewals if _is_msgpack(request) else _json_renewals
            renewal = decoder.decode(body)
        except msgspec.DecodeError as error:
            raise InvalidRequest(f"Request decode failed: {error}") from error
        if len(renewal) > BATCH_MAX:
            raise InvalidRequest(f"at most {BATCH_MAX} renewals per request")
        for claim in renewal.nodes:
            authorization_of(request).require(Resource.NODE, claim.name, Level.WRITE)
        for session_id in renewal.sessions:
            if session := self._context.machine.state.sessions.get(session_id):
                told = (Resource.SESSION, session_id)  # its node may be hidden
                authorization_of(request).require(Resource.SESSION, session.node, Level.WRITE, told)
        answer = await self._context.renewals.renew(renewal)
        return Reply(dumps(self._renewal_json(request, renewal, answer)))

    def _renewal_json(
        self, request: web.Request, renewal: Renewal, answer: RenewalResponse
    ) -> dict[str, Any]:
        """Build the response to a renewal. `orders`, `twins` and `id_taken` are for agents."""
        # The response may cover more leases, since renewals are sent in batches.
        unknown = "unknown"
        body_out: dict[str, Any] = {
            "nodes": {claim.name: answer.nodes.get(claim.name, unknown) for claim in renewal.nodes},
            "sessions": {name: answer.sessions.get(name, False) for name in renewal.sessions},
            "index": answer.index,
        }
        orders = [order for claim in renewal.nodes for order in answer.orders.get(claim.name, ())]
        if orders:
            body_out["orders"] = msgspec.to_builtins(orders)
        for claim in renewal.nodes:
            if claim.name in answer.twins:
                body_out["twins"] = msgspec.to_builtins(answer.twins[claim.name])
            elif body_out["nodes"][claim.name] == unknown and self._is_id_taken(request, claim):
                body_out["id_taken"] = True
        return body_out

    def _is_id_taken(self, request: web.Request, claim: NodeRenewal) -> bool:
        """Return whether the id in a renewal is that of a node which the caller may not replace."""
        holder = self._context.machine.state.catalog.node_by_id(claim.id) if claim.id else None
        return holder is not None and not authorization_of(request).allows(
            Resource.NODE, holder.name, Level.WRITE
        )

    @undocumented(needs=BY_HANDLER)
    async def node_sync(self, request: web.Request) -> Reply:
        """Replace the registrations of an agent's node.

        Rows that lack a permission are left out. The response names them.
        """
        body = await read_body(request, self._context.settings.http.body_bytes_max)
        try:
            sync = (_msgpack_syncs if _is_msgpack(request) else _json_syncs).decode(body)
        except msgspec.DecodeError as error:
            raise InvalidRequest(f"Request decode failed: {error}") from error
        agent = authorization_of(request)
        self._require_node(agent, sync.node)
        command = sync.command()
        if agent.principal is None:
            await self._context.writes.run(request, command)
            return Reply(TRUE)
        authorizer = request.app[AUTHORIZER]
        denial = await _service_denial(authorizer, agent, sync.tokens or {})
        catalog = self._context.machine.state.catalog
        command, refused = permitted(command, catalog, denial)
        if refused and sync.tokens is None:
            raise PermissionDenied(refused[0].reason)
        await self._context.writes.run(request, command)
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

    @undocumented(needs=BY_HANDLER)
    async def view(self, request: web.Request) -> web.StreamResponse:
        """Stream the content of a view (see `raftreg.server.viewfeed`).

        The content is not filtered, so the right to write one node is not enough for it.
        """
        node = self._require_agent(request)
        authorization_of(request).require_below(Resource.SERVICE, "", Level.READ)
        check = partial(_require_view, WaitingCaller(request), node)
        principal = authorization_of(request).principal
        expires = principal is not None and bool(principal.expires_ms)
        request[UNTIMED] = True
        params = query_of(request)
        index = parse_uint(params.get("index", "0"), "Invalid index")
        await self._be_new_enough(index, params.get("epoch", ""))
        response = web.StreamResponse()
        response.content_type = "application/octet-stream"
        await response.prepare(request)
        request[BEGUN] = response
        old = self._context.access_reports.followed_by_old_agent(node)
        with (
            contextlib.nullcontext() if DECIDES in params else old,
            contextlib.suppress(ConnectionError),  # the agent has disconnected
        ):
            stream = _Stream(self._context, response, check, expires=expires)
            await stream.run(index, params.get("epoch", ""))
        return response

    @undocumented(needs=BY_HANDLER)
    async def view_index(self, request: web.Request) -> Reply:
        """Return the index that a view needs to hold everything written before this request."""
        self._require_agent(request)
        await self._context.replica.read_index(self._context.settings.http.read_timeout_s)
        return Reply(dumps({"index": self._context.feed.newest}))

    @undocumented(needs=PUBLIC)
    async def identity(self, request: web.Request) -> Reply:
        """Tell an agent which server it has found, before it sends a token there."""
        del request
        status = self._context.replica.status()
        return Reply(msgspec.json.encode(Identity(status.id, _knows_leader(status))))

    def _require_agent(self, request: web.Request) -> str:
        """Check that the caller may write its node, and return the name of the node.

        Agents of earlier versions do not name it. Then it is the node with their address, or else
        the address.

        Raises:
            PermissionDenied: It may not. The text has no name that the caller did not send.
        """
        access, named, address = authorization_of(request), agent_of(request), address_of(request)
        node = named or address
        if not named and access.rights.allows_any(Resource.NODE, Level.WRITE):
            nodes = self._context.machine.state.catalog.nodes.values()
            node = next((each.name for each in nodes if each.address == address), address)
        access.require(Resource.NODE, node, Level.WRITE, (Resource.NODE, named or address))
        return node

    async def _be_new_enough(self, index: int, epoch: str) -> None:
        """Make sure that no view is replaced by an older state, as a restarted server has.

        Raises:
            NoLeader: The view would be replaced, and no majority confirmed this server's state.
        """
        if self._context.feed.can_resume(index, epoch):
            return
        try:
            await self._context.replica.read_index(CONFIRM_S)
        except NoLeader:
            if epoch:
                raise
            # An agent without any content gets the present state, even if it is old.


class _Stream:
    """The stream of one view.

    Args:
        context: The parts of the server.
        response: Takes the frames.
        check: Raises an error when the agent may no longer read the view.
        expires: Its token has a time to live.
    """

    def __init__(
        self,
        context: Context,
        response: web.StreamResponse,
        check: Callable[[], None],
        *,
        expires: bool,
    ) -> None:
        self._check = check
        self._expires = expires
        #: Generation of the tables of access control at the last check; 0: check again.
        self._checked = 0
        self._context = context
        self._feed = context.feed
        self._response = response
        self._beat_at_s = context.clock.monotonic()
        self._servers: list[ListedServer] = []  # as they were sent last

    async def run(self, index: int, epoch: str) -> None:
        """Send frames until the client disconnects or the task is cancelled."""
        index, frames = await self._feed.start(index, epoch)
        await self._write(frames)
        while True:
            following = self._feed.after(index)
            if following is None:  # too far behind: start again with the whole content
                index, frames = await self._feed.start(0, "")
                await self._write(frames)
                continue
            index, frames = following
            if not frames:
                index = max(index, self._feed.index)
            now = self._context.clock.monotonic()
            if now >= self._beat_at_s:
                self._beat_at_s, self._checked = now + BEAT_S, 0
                frames.append(self._beat(index))
            if frames:
                await self._write(frames)
            else:
                await self._feed.wait(self._beat_at_s - now)

    def _beat(self, index: int) -> bytes:
        """Return a frame that shows that this server is alive, and how old its state may be.

        It lists the servers if they have changed.
        """
        status = self._context.replica.status()
        age_s = status.leader_contact_age_s
        beat: dict[str, Any] = {
            "kind": "beat",
            "index": index,
            "leader": status.leader_id is not None,
            "last_contact_ms": None if age_s is None else round(age_s * 1000),
        }
        servers = listed_servers(status, self._context.machine.state.catalog)
        if servers != self._servers and _knows_leader(status):
            self._servers, beat["servers"] = servers, msgspec.to_builtins(servers)
        return frame(beat)

    def _check_rights(self) -> None:
        """Check the rights if they may have changed. Each change is written to all agents."""
        generation = self._context.machine.state.acl.generation
        if self._expires or generation != self._checked:
            self._check()
            self._checked = generation

    async def _write(self, frames: list[bytes]) -> None:
        """Send frames, 64 at a time.

        A client that does not read them in time gives a TimeoutError.
        """
        async with asyncio.timeout(SEND_TIMEOUT_S):
            for start in range(0, len(frames), 64):
                self._check_rights()
                await self._response.write(b"".join(frames[start : start + 64]))


def _knows_leader(status: ReplicaStatus) -> bool:
    return status.leader_id is not None and not status.removed


def _require_view(caller: WaitingCaller, node: str) -> None:
    """Check that an agent may still read its view.

    Other changes of its rights do not end the stream: so it learns of enforcement at once.

    Raises:
        AclNotFound, PermissionDenied: It may not.
    """
    rights = caller.check().rights
    reads_services = rights.allows_below(Resource.SERVICE, "", Level.READ)
    if not (reads_services and rights.allows(Resource.NODE, node, Level.WRITE)):
        raise PermissionDenied("the rights of the token have changed")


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
