"""/v1/status and /v1/operator/raft: the leader, and the members of the cluster."""

from aiohttp import web

from raftreg.core.access.rights import Level, Resource
from raftreg.core.snapshots.lineage import lineage_of
from raftreg.errors import InvalidRequest, NotFound
from raftreg.http.access.permissions import PUBLIC, Need
from raftreg.http.operation import Flag, Param, route
from raftreg.http.params import Consistency, ReadOptions
from raftreg.http.reply import TRUE, Reply
from raftreg.http.request_options import options_of, query_of
from raftreg.raft.api import ReplicaStatus, Server
from raftreg.schema.json import dumps
from raftreg.server.cluster.json import RaftConfigurationJson, RaftServerJson, TransferJson
from raftreg.server.cluster.leader_channel import STATUS
from raftreg.server.context import Context
from raftreg.server.handlers import Endpoints

PROTOCOL_VERSION = "3"

READ_PARAMS = (
    Param("stale", "the view of this server, even without a leader", Flag),
    Param("pretty", "indent the JSON", Flag),
)


class NoSuchServer(NotFound):
    """No member has this id or address. Consul answers with status 500."""

    http_status = 500


class Operator(Endpoints):
    """Endpoints of the cluster."""

    def _status(self) -> ReplicaStatus:
        return self._context.replica.status()

    @route("GET /v1/status/leader", needs=PUBLIC, answer=str)
    async def leader(self, request: web.Request) -> Reply:
        """Returns the leader's host:port; empty if there is none."""
        options_of(request)
        status = self._status()
        for server in status.servers:
            if server.id == status.leader_id:
                return Reply(dumps(server.address))
        return Reply(b'""')

    @route("GET /v1/status/cluster", needs=PUBLIC, answer=str)
    async def cluster(self, request: web.Request) -> Reply:
        """Returns the id of the cluster, which lasts through restores. Not in Consul."""
        await self._context.reads.ready(options_of(request))
        return Reply(dumps(lineage_of(self._context.reads.state).id))

    @route("GET /v1/status/peers", needs=PUBLIC, answer=list[str])
    async def peers(self, request: web.Request) -> Reply:
        """Lists host:port of all voters."""
        options_of(request)
        addresses = sorted(server.address for server in self._status().servers if server.voter)
        return Reply(dumps(addresses))

    @route(
        "GET /v1/operator/raft/configuration",
        needs=Need(Resource.OPERATOR, Level.READ),
        query=READ_PARAMS,
        answer=RaftConfigurationJson,
    )
    async def configuration(self, request: web.Request) -> Reply:
        """Lists the servers of the Raft cluster."""
        options = options_of(request)
        if options.consistency is not Consistency.STALE:  # a server without data has members too
            await self._context.reads.ready(options)
        status = await leaders_status(self._context, options)
        body = {
            "Servers": [_server_json(server, status) for server in status.servers],
            "Index": status.commit_index,
        }
        return Reply(dumps(body, pretty=options.pretty))

    @route(
        "DELETE /v1/operator/raft/peer",
        needs=Need(Resource.OPERATOR, Level.WRITE),
        query=[Param("id", "the server's id or name"), Param("address", "the server's host:port")],
        also={500: "there is no such member"},
    )
    async def remove(self, request: web.Request) -> Reply:
        """Removes a server from the Raft cluster."""
        options_of(request)
        server = self._named(request)
        await self._context.replica.remove_server(server.id)
        return Reply(b"", kind=b"text/plain; charset=utf-8")

    @route(
        "PUT /v1/operator/raft/add",
        needs=Need(Resource.OPERATOR, Level.WRITE),
        query=[
            Param("id", "the server's id", required=True),
            Param("address", "the server's host:port", required=True),
            Param("name", "the server's name"),
        ],
        answer=bool,
    )
    async def add(self, request: web.Request) -> Reply:
        """Adds a server to the Raft cluster, which votes once it has caught up."""
        # See `ReplicaAPI.add_server` for the errors.
        options_of(request)
        params = query_of(request)
        server_id, address = params.get("id", ""), params.get("address", "")
        if not server_id or not address:
            raise InvalidRequest("Must specify ?id and ?address (host:port) of the server to add")
        host, colon, port = address.rpartition(":")
        if not (host and colon and port.isascii() and port.isdigit() and 0 < int(port) < 65_536):
            raise InvalidRequest(f"Invalid address {address[:64]!r}: it must be host:port")
        name = params.get("name", "") or server_id
        await self._context.replica.add_server(Server(id=server_id, name=name, address=address))
        return Reply(TRUE)

    @route(
        "PUT /v1/operator/raft/transfer-leader",
        "POST /v1/operator/raft/transfer-leader",
        needs=Need(Resource.OPERATOR, Level.WRITE),
        query=[Param("id", "the server's id or name"), Param("address", "the server's host:port")],
        answer=TransferJson,
        also={500: "there is no such member"},
    )
    async def transfer(self, request: web.Request) -> Reply:
        """Transfers the leadership."""
        options_of(request)
        params = query_of(request)
        target = self._named(request).id if "id" in params or "address" in params else None
        leader = await self._context.replica.transfer_leadership(target)
        return Reply(dumps({"Success": True, "Leader": leader}))

    def _named(self, request: web.Request) -> Server:
        """Return the member named in the query string."""
        params = query_of(request)
        by_id, by_address = params.get("id", ""), params.get("address", "")
        if bool(by_id) == bool(by_address):
            raise InvalidRequest("Must specify either ?id with the server's ID or ?address")
        for server in self._status().servers:
            if by_id in {server.id, server.name} if by_id else server.address == by_address:
                return server
        named = f'id "{by_id[:64]}"' if by_id else f'address "{by_address[:64]}"'
        raise NoSuchServer(f"{named} was not found in the Raft configuration")


def why_not_ready(status: ReplicaStatus) -> str:
    """Return why a server can't stand in for another one that stops now; "" if it can."""
    if status.leader_id is None or status.removed:
        return f"This server hears no leader: {status.why_no_leader or 'an election is due'}."
    if not status.is_caught_up:
        return f"This server is catching up: it has applied the log up to {status.applied_index}."
    if not any(server.voter and server.id == status.id for server in status.servers):
        return "This server does not vote yet."
    return ""


async def leaders_status(context: Context, options: ReadOptions) -> ReplicaStatus:
    """Return the leader's status; this server's own for a stale read.

    Only the leader knows how far the other servers have come.

    Raises:
        NoLeader: No leader answered.
    """
    if options.consistency is Consistency.STALE:
        return context.replica.status()
    return await context.leader.send(STATUS, None)


def _server_json(server: Server, status: ReplicaStatus) -> RaftServerJson:
    return {
        "ID": server.id,
        "Node": server.name,
        "Address": server.address,
        "Leader": server.id == status.leader_id,
        "ProtocolVersion": PROTOCOL_VERSION,
        "Voter": server.voter,
        "LastContact": last_contact(server, status),
    }


def contact_age_s(server: Server, status: ReplicaStatus) -> float | None:
    """Return the seconds since the server of this status last heard from a member; None: never."""
    if server.id == status.id:
        return 0.0
    peer = status.peers.get(server.id)
    return None if peer is None else peer.contact_age_s


def last_contact(server: Server, status: ReplicaStatus) -> str:
    """Return the time since the last contact with a member, as autopilot shows it."""
    age_s = contact_age_s(server, status)
    return "never" if age_s is None else f"{age_s * 1000:.3f}ms"
