"""PUT /v1/internal/renew: renewals of leases, on the fast path and by the framework."""

import math
from contextlib import suppress
from functools import partial
from typing import Any, Final

import msgspec
from aiohttp import web

from raftreg.core.access.records import Mode
from raftreg.core.access.rights import Level, Resource
from raftreg.core.state import State
from raftreg.decoding import JsonDecoder, MsgpackDecoder
from raftreg.errors import InvalidRequest, RaftregError
from raftreg.http.access.permissions import BY_HANDLER, UNCHECKED, Authorization, authorization_of
from raftreg.http.fastpath.gate import ReadGate
from raftreg.http.fastpath.reads import ReadContext, error_response, send_json, send_written
from raftreg.http.fastpath.router import Caller
from raftreg.http.operation import internal_route
from raftreg.http.reply import Reply
from raftreg.http.request_body import read_body
from raftreg.server.context import Context
from raftreg.server.expiry.early_renewals import EarlyRenewals
from raftreg.server.expiry.renewals import BATCH_MAX, NodeRenewal, Renewal, RenewalResponse
from raftreg.server.handlers import Endpoints
from raftreg.server.sessions.permissions import require_session

PATH: Final = "/v1/internal/renew"
MSGPACK: Final = "application/msgpack"
#: A follower with many renewals decides by tables of access control that were confirmed this long
#: ago. A confirmation for each would double their delay when the servers are busy.
CONFIRMED_S: Final = 2.0
#: A larger body is not the renewal of one agent, and is not decoded twice.
_AGENT_BODY_BYTES_MAX: Final = 16 * 1024


_from_json = JsonDecoder[Renewal](Renewal)
_from_msgpack = MsgpackDecoder[Renewal](Renewal)
_to_json = msgspec.json.Encoder().encode


class Renewals(Endpoints):
    """The endpoint for renewals in the framework."""

    @internal_route(f"PUT {PATH}", needs=BY_HANDLER)
    async def renew(self, request: web.Request) -> Reply:
        """Renew the leases of nodes and sessions, up to `BATCH_MAX` of them.

        The response tells for each whether it exists, and for a node whether its agent must
        register again.
        """
        body = await read_body(request)
        context, access = self._context, authorization_of(request)
        renewal = _permitted(context.machine.state, access, body, request.content_type == MSGPACK)
        answer = await context.renewals.renew(renewal)
        return Reply(_response(context.machine.state, access, renewal, answer))


class RenewRoute:
    """The same endpoint on the fast path, for JSON. A renewal needs no task.

    Args:
        shared: Parts that all requests of the fast path share.
        context: The parts of the server.
        gate: Confirms the tables of access control, which a follower needs for renewals. It
            should be paced: each confirmation costs a round of Raft messages.
        early: Gets the renewals that wait at the gate.
    """

    __slots__ = (
        "_body_bytes_max",
        "_confirmed_s",
        "_context",
        "_early",
        "_gate",
        "_joined_s",
        "_shared",
    )

    def __init__(
        self, shared: ReadContext, context: Context, gate: ReadGate, early: EarlyRenewals
    ) -> None:
        self._early = early
        self._gate = gate
        #: Start of the last renewal that has asked for a confirmation, and of one that got it.
        self._joined_s = self._confirmed_s = -math.inf
        self._shared = shared
        self._context = context
        self._body_bytes_max = context.settings.http.body_bytes_max

    def make(self, rest: str, query: str) -> RenewRoute | None:
        """Return this route for its exact path; see `MakeRoute`."""
        return None if rest or query else self

    def serve(self, caller: Caller) -> bool:
        """Answer later. Return False to leave the request to aiohttp."""
        access = self._shared.authorizer.find(caller.token)
        if access is None or caller.fields.is_msgpack or len(caller.body) > self._body_bytes_max:
            return False
        authorizer = self._context.authorizer
        if (
            access is not UNCHECKED
            and not self._is_confirmed(caller.began_s)
            and authorizer.lags()
            and authorizer.mode is Mode.ENFORCE
        ):
            self._joined_s = caller.began_s
            self._gate.join(self, caller)  # see `Authorizer.catch_up`
            if access.principal is not None and len(caller.body) <= _AGENT_BODY_BYTES_MAX:
                with suppress(msgspec.DecodeError):  # `_submit` reports it
                    self._early.add(_from_json.decode(caller.body).nodes, access.principal)
        else:
            self._submit(caller, access)
        return True

    def _is_confirmed(self, now_s: float) -> bool:
        """Return whether a renewal needs no confirmation. Some get one early, for the others."""
        is_recent = now_s - self._confirmed_s < CONFIRMED_S
        is_due = now_s - self._joined_s >= CONFIRMED_S / 4
        return is_recent and not is_due and self._context.renewals.is_busy

    def confirmed(self, caller: Caller, error: RaftregError | None) -> None:
        """Go on with up-to-date tables of access control; see `Confirmed.confirmed`."""
        if error is None:
            self._confirmed_s = caller.began_s
            self._submit(caller, None)
        else:
            self._refuse(caller, error)

    def _submit(self, caller: Caller, access: Authorization | None) -> None:
        """Queue a renewal, or refuse it. `access` is None if the token must be looked up again."""
        context, authorizer = self._context, self._shared.authorizer
        try:
            access = access or authorizer.find(caller.token) or authorizer.stale(caller.token)
            renewal = _permitted(context.machine.state, access, caller.body, is_msgpack=False)
            context.renewals.submit(renewal, partial(self._answer, caller, access, renewal))
            self._early.discard(renewal.nodes)
        except RaftregError as error:
            self._refuse(caller, error)

    def _answer(
        self,
        caller: Caller,
        access: Authorization,
        renewal: Renewal,
        answer: RenewalResponse | RaftregError,
    ) -> None:
        if isinstance(answer, RenewalResponse):
            body = _response(self._context.machine.state, access, renewal, answer)
            send_json(self._shared, PATH, "PUT", caller, body)
        else:
            self._refuse(caller, answer)

    def _refuse(self, caller: Caller, error: RaftregError) -> None:
        send_written(self._shared, PATH, caller, error_response(caller, error))


def _permitted(state: State, access: Authorization, body: bytes, is_msgpack: bool) -> Renewal:
    """Decode a renewal, and check the permissions for its leases.

    Raises:
        InvalidRequest: The body is invalid, or names too many leases.
        PermissionDenied: The caller may not renew one of them.
    """
    try:
        renewal = (_from_msgpack if is_msgpack else _from_json).decode(body)
    except msgspec.DecodeError as error:
        raise InvalidRequest(f"Request decode failed: {error}") from error
    if len(renewal) > BATCH_MAX:
        raise InvalidRequest(f"at most {BATCH_MAX} renewals per request")
    for claim in renewal.nodes:
        access.require(Resource.NODE, claim.name, Level.WRITE)
    for session_id in renewal.sessions:
        if session := state.sessions.get(session_id):
            require_session(access, session)
    return renewal


def _response(
    state: State, access: Authorization, renewal: Renewal, answer: RenewalResponse
) -> bytes:
    """Encode the part of a batch's result that a renewal has asked for.

    `orders`, `drains`, `twins` (clones) and `id_taken` are for agents.
    """
    nodes: dict[str, str] = {}
    sessions: dict[str, bool] = {}
    body: dict[str, Any] = {"nodes": nodes, "sessions": sessions, "index": answer.index}
    for session_id in renewal.sessions:
        sessions[session_id] = answer.sessions.get(session_id, False)
    for claim in renewal.nodes:
        name = claim.name
        status = nodes[name] = answer.nodes.get(name, "unknown")
        if name in answer.orders:
            body.setdefault("orders", []).extend(answer.orders[name])
        if name in answer.drains:
            body["drains"] = answer.drains[name]
        if name in answer.clones:
            body["twins"] = answer.clones[name]
        elif status == "unknown" and _is_id_taken(state, access, claim):
            body["id_taken"] = True
    return _to_json(body)


def _is_id_taken(state: State, access: Authorization, claim: NodeRenewal) -> bool:
    """Return whether the id in a renewal is that of a node which the caller may not replace."""
    holder = state.catalog.node_by_id(claim.id) if claim.id else None
    return holder is not None and not access.allows(Resource.NODE, holder.name, Level.WRITE)
