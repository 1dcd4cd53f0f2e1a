"""Pings, coordinates and questions for the server's identity on the fast path.

An overloaded server refuses the first two: they can wait, and a round trip that is measured then
says nothing about the network.
"""

import re
from typing import Final

import msgspec

from raftreg.core.access.rights import Level, Resource
from raftreg.core.coordinates.vivaldi import origin
from raftreg.core.snapshots.lineage import lineage_of
from raftreg.http.access.denials import AGENT_SOURCE
from raftreg.http.fastpath.reads import ReadContext, send_error, send_json, send_written
from raftreg.http.fastpath.responses import prepared_error
from raftreg.http.fastpath.router import Caller, FastEndpoint, FastRoute
from raftreg.http.overload.signs import Overloaded
from raftreg.schema.coordinate_json import PingJson, coord_json
from raftreg.schema.json import dumps
from raftreg.schema.servers import IDENTITY_PATH, Identity
from raftreg.server.cluster.server_list import knows_leader, listed_servers
from raftreg.server.context import Context

PING_PATH: Final = "/v1/internal/ping"
UPDATE_PATH: Final = "/v1/coordinate/update"
#: A query that needs no decoding.
_PING_QUERY = re.compile(r"(?:node=([A-Za-z0-9._-]*))?")


def ping_endpoints(shared: ReadContext, context: Context) -> tuple[FastEndpoint, ...]:
    """Return the endpoints.

    Args:
        shared: Parts that all requests of the fast path share.
        context: The parts of the server.
    """

    def ping(rest: str, text: str) -> FastRoute | None:
        query = _PING_QUERY.fullmatch(text)
        return None if rest or query is None else _Ping(shared, context, query[1] or "")

    def update(rest: str, text: str) -> FastRoute | None:
        return None if rest or text else _Update(shared, context)

    def identity(rest: str, text: str) -> FastRoute | None:
        return None if rest or text else _Identity(shared, context)

    return (
        FastEndpoint(b"GET", IDENTITY_PATH.encode("ascii"), identity),
        FastEndpoint(b"GET", PING_PATH.encode("ascii"), ping),
        FastEndpoint(b"PUT", UPDATE_PATH.encode("ascii"), update),
    )


def ping_body(context: Context, client: str, *, sees_client: bool) -> bytes:
    """Return this server's coordinate, and whether the client's node has one."""
    table, own = context.machine.state.coordinates, context.settings.node
    known = table.of_node(own)
    body: PingJson = {
        "Node": own,
        "Coord": coord_json(known[0].coordinate if known else origin()),
        "Known": sees_client and client in table.rows,
    }
    return dumps(body)


def identity_body(context: Context) -> bytes:
    """Return this server's `Identity`."""
    status, lineage = context.replica.status(), lineage_of(context.machine.state)
    replaces, age_s = frozenset(lineage.replaces), status.leader_contact_age_s
    listed = listed_servers(status, context.machine.state.catalog)
    addresses = frozenset(address for each in listed for address in (each.http, each.https)) - {""}
    identity = Identity(status.id, knows_leader(status), lineage.id, replaces, age_s, addresses)
    return msgspec.json.encode(identity, order="deterministic")


class _Identity:
    """GET /v1/internal/identity."""

    __slots__ = ("_context", "_shared")

    def __init__(self, shared: ReadContext, context: Context) -> None:
        self._shared = shared
        self._context = context

    def serve(self, caller: Caller) -> bool:
        """Answer now. Return False to leave the request to aiohttp."""
        if self._shared.authorizer.find(caller.token) is None:
            return False
        send_json(self._shared, IDENTITY_PATH, "GET", caller, identity_body(self._context))
        return True


class _Ping:
    """GET /v1/internal/ping, by the agent of the node `client`."""

    __slots__ = ("_client", "_context", "_shared")

    def __init__(self, shared: ReadContext, context: Context, client: str) -> None:
        self._shared = shared
        self._context = context
        self._client = client

    def serve(self, caller: Caller) -> bool:
        """Answer now. Return False to leave the request to aiohttp."""
        if reason := self._context.overload.reason:
            send_error(self._shared, PING_PATH, caller, Overloaded(reason), timed=True)
            return True
        access = self._shared.authorizer.find(caller.token)
        if access is None:
            return False
        sees_client = access.rights.allows(Resource.NODE, self._client, Level.READ)
        body = ping_body(self._context, self._client, sees_client=sees_client)
        send_json(self._shared, PING_PATH, "GET", caller, body)
        return True


class _Update:
    """PUT /v1/coordinate/update."""

    __slots__ = ("_context", "_shared")

    def __init__(self, shared: ReadContext, context: Context) -> None:
        self._shared = shared
        self._context = context

    def serve(self, caller: Caller) -> bool:
        """Refuse an agent's own update during overload. Return False for all other requests."""
        reason = self._context.overload.reason
        if not reason or caller.token.token.source != AGENT_SOURCE:
            return False
        send_written(self._shared, UPDATE_PATH, caller, prepared_error(Overloaded(reason)))
        return True
