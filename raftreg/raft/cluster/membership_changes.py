"""Changes of the cluster's configuration, made by the leader on its own or on request.

The leader adds servers that want to join, first as non-voters, and promotes them once they have
caught up. A server whose data was lost returns with a new id (ADR 5), so the leader removes its
old id first. The leader records new names and addresses of members. It also raises the feature
level once every member supports a higher one, and as far as no member holds it (ADR 21).
A level below the oldest one of this version is raised before any other change, whoever is absent or
holds it.
"""

import asyncio
from collections.abc import Callable
from functools import partial

import msgspec
import structlog

from raftreg.decoding import MsgpackDecoder
from raftreg.errors import InvalidRequest, NoLeader, NotFound, NotProposed, RaftregError, Rejected
from raftreg.raft.api import Server
from raftreg.raft.cluster.membership import Configuration
from raftreg.raft.cluster.state import Cluster, server_of
from raftreg.raft.network.hello import number
from raftreg.raft.network.leader_requests import LeaderRequests, RemoteError
from raftreg.raft.network.transport import PeerTransport
from raftreg.raft.node import CAUGHT_UP_ENTRIES
from raftreg.raft.node_runner import NodeRunner

log = structlog.get_logger(__name__)

#: Channel of the requests for membership changes.
CHANNEL = "cluster"
_COMMIT_S = 10.0
_CATCH_UP_S = 30.0
_TRANSFER_S = 5.0
_RETRY_S = 0.25


class _Request(msgspec.Struct, frozen=True, kw_only=True):
    """Request for a change, sent to the leader. `former` is the leader that should hand over."""

    operation: str
    server: Server | None = None
    server_id: str = ""
    former: str | None = None


#: A server to add or promote, members with new names or addresses, or a feature level to set.
type _Change = Server | Configuration | int

_requests = MsgpackDecoder[_Request](_Request)


class MembershipChanges:
    """Requests membership changes, and makes them one at a time while this server leads.

    `Replica` calls `start_due` whenever the cluster may have changed.

    Args:
        cluster: Hellos of the other servers.
        transport: Connections to them.
        runner: Runs this server's node.
        leader: Sends requests to the leader.

    Attributes:
        level_holds: The members that hold the feature level below the newest one of this server:
            the highest level that each allows, by id.
    """

    def __init__(
        self,
        cluster: Cluster,
        transport: PeerTransport,
        runner: NodeRunner,
        leader: LeaderRequests,
    ) -> None:
        self._cluster = cluster
        self._transport = transport
        self._runner = runner
        self._node = runner.node
        self._leader = leader
        self._changing = False
        self._logged_failure = ""
        self._logged_older: list[str] = []
        self._commit_lock = asyncio.Lock()
        self._level_max: int | None = None
        self._logged_hold: tuple[int, dict[str, int]] | None = None
        self.level_holds: dict[str, int] = {}

    # --- the hold on the feature level

    def hold_level(self, level_max: int | None) -> None:
        """Keep the cluster from rising above a feature level; None lifts this server's hold."""
        self._level_max = level_max
        self._transport.announce()
        self.start_due()

    def hello_fields(self) -> dict[str, int]:
        """Return the fields that this server adds to its hello.

        The hold is apart from `newest_level`, by which peers refuse a server that is too old.
        """
        return {} if self._level_max is None else {"level_max": self._level_max}

    def _find_holds(self) -> None:
        """Update `level_holds` from the last hello of each member, and log a change."""
        node = self._node
        hellos = self._cluster.hellos | {node.server.id: self.hello_fields()}
        limits = {
            server: number(hellos[server.id], "level_max")
            for server in node.configuration.servers
            if "level_max" in hellos.get(server.id, {})
        }
        holds = {server: limit for server, limit in limits.items() if limit < node.newest_level}
        self.level_holds = {server.id: limit for server, limit in holds.items()}
        level = node.configuration.level
        if self._logged_hold != (level, self.level_holds):
            self._logged_hold = (level, self.level_holds)
            _log_holds(level, {server.name: limit for server, limit in holds.items()})

    # --- changes that the leader makes on its own

    def start_due(self) -> None:
        """Start the changes that are due, if this server leads and makes none already."""
        self._find_holds()
        if not self._node.leads or self._changing:
            return
        if self._next_change() is not None:
            self._changing = True
            self._runner.spawn(self._change_all())
        else:
            self._log_older_servers()

    def _next_change(self) -> _Change | None:
        """Return the change that is due; None if there is none."""
        now = self._node.configuration
        # Writes wait for the oldest level, and a server may need long to catch up.
        if now.level >= self._node.oldest_level:
            if (described := self._described(now)) != now:
                return described
            if (server := self._next_server()) is not None:
                return server
        level = self._due_level()
        return level if level > now.level else None

    def _running(self) -> dict[str, Server]:
        """Return the connected servers, as their hellos describe them, by id."""
        hellos = sorted(self._cluster.hellos.items())
        return {peer: server_of(it) for peer, it in hellos if self._transport.connected(peer)}

    def _described(self, now: Configuration) -> Configuration:
        """Return a configuration with the present names and addresses of its running members."""
        return now.described([self._node.server, *self._running().values()])

    def _next_server(self) -> Server | None:
        """Return a server that wants to join or can be promoted; None if there is none."""
        for peer, server in self._running().items():
            known, hello = self._node.configuration.get(peer), self._cluster.hellos[peer]
            if known is None and hello.get("joins") and self._cluster.refusal(hello) is None:
                return server
            if known is not None and not known.voter:
                return known
        return None

    def _due_level(self) -> int:
        """Return the feature level that the cluster should have; never a lower one than it has."""
        return max(self._node.configuration.level, self._node.oldest_level, self._common_level())

    def _common_level(self) -> int:
        """Return the highest feature level that all members support and allow.

        While a member is not connected, this is the current level.
        """
        configuration = self._node.configuration
        self._find_holds()
        levels = [self._node.newest_level, *self.level_holds.values()]
        for server in configuration.servers:
            if server.id == self._node.server.id:
                continue
            if not self._transport.connected(server.id):
                return configuration.level
            levels.append(self._newest_level_of(server))
        return min(levels)

    def _newest_level_of(self, server: Server) -> int:
        """Return the highest feature level that a member supports; 0 if it has sent no hello."""
        return number(self._cluster.hellos.get(server.id, {}), "newest_level")

    def _log_older_servers(self) -> None:
        """Log the members that prevent a higher feature level, whenever they change."""
        newest, configuration = self._node.newest_level, self._node.configuration
        older = [
            server.name
            for server in configuration.servers
            if self._transport.connected(server.id) and self._newest_level_of(server) < newest
        ]
        if older != self._logged_older:
            self._logged_older = older
            if older:
                log.info(
                    "feature_level_waits",
                    feature_level=configuration.level,
                    newest=newest,
                    older_servers=older,
                    next="upgrade them: until then the cluster keeps the rules of their version",
                )

    async def _change_all(self) -> None:
        """Make all due changes, and retry those that fail, while this server leads."""
        try:
            while self._node.leads and (change := self._next_change()) is not None:
                try:
                    await self._make(change)
                except (RaftregError, TimeoutError) as error:
                    self._log_failure(change, str(error) or "it was not committed in time")
                    await asyncio.sleep(_RETRY_S)
                else:
                    self._logged_failure = ""
        finally:
            self._changing = False

    async def _make(self, change: _Change) -> None:
        """Make one change. The members may change while the previous one is being committed."""
        if isinstance(change, Server):
            await self._remove_former_self(change)
            await self._add(change)
        elif isinstance(change, Configuration):
            moved = set(change.servers) - set(self._node.configuration.servers)
            await self._commit(self._described)
            for server in sorted(moved, key=lambda it: it.name):
                log.info("server_moved", server=server.name, address=server.address)
        else:
            await self._commit(lambda now: now.at_level(self._due_level()))

    def _log_failure(self, change: _Change, reason: str) -> None:
        """Log the reason of a failure, but not again for each retry."""
        if reason == self._logged_failure:
            return
        self._logged_failure = reason
        if isinstance(change, Server):
            log.warning("server_not_admitted", server=change.name, reason=reason)
        elif isinstance(change, Configuration):
            log.warning("server_not_moved", reason=reason)
        else:
            log.warning("feature_level_not_raised", feature_level=change, reason=reason)

    # --- steps

    async def _remove_former_self(self, server: Server) -> None:
        """Remove the member whose place a new server takes, if there is one.

        Raises:
            InvalidRequest: A connected member has the name of the new server.
        """
        now = self._node.configuration
        if now.get(server.id) is not None:
            return
        if (former := self._cluster.replaced_by(server.id)) is not None:
            log.warning("replacing_server", server=former.name, former_id=former.id, by=server.name)
            await self._remove(former.id)
        elif named := [known.address for known in now.servers if known.name == server.name]:
            raise InvalidRequest(
                f"a server named {server.name!r} is already connected (at {named[0]})"
            )

    async def _add(self, server: Server) -> None:
        """Add a server as a non-voter, and promote it once it has caught up."""
        node = self._node
        if node.configuration.get(server.id) is None:
            non_voter = msgspec.structs.replace(server, voter=False)
            await self._commit(lambda now: self._with_new(now, non_voter))
            log.info("server_added", server=server.name, address=server.address)
        self._cluster.connect_known()

        def caught_up() -> bool:
            missing = node.last_log_index - node.match_index(server.id)
            return not node.leads or missing <= CAUGHT_UP_ENTRIES

        await self._runner.until(caught_up, _CATCH_UP_S)
        voter = msgspec.structs.replace(server, voter=True)
        await self._commit(lambda now: now.with_server(voter))
        log.info("server_promoted", server=server.name)

    def _with_new(self, now: Configuration, server: Server) -> Configuration:
        """Return a configuration with a new server.

        Raises:
            InvalidRequest: The hello of the server shows that it can't join.
        """
        hello = self._cluster.hellos.get(server.id, {})
        # A server that an operator adds by its address may not have sent a hello yet.
        reason = self._cluster.refusal(hello) if "datacenter" in hello else None
        if reason is not None:
            raise InvalidRequest(reason)
        return now.with_server(server)

    async def _remove(self, server_id: str) -> None:
        """Remove a server if it is a member. It stays connected: it may wait for the response."""
        await self._commit(lambda now: now.without(server_id) if now.get(server_id) else now)
        log.info("server_removed", server_id=server_id)

    async def _commit(self, change: Callable[[Configuration], Configuration]) -> None:
        """Append the changed configuration and wait until it is committed.

        Raises:
            TimeoutError: It was not committed in time.
            RaftregError: The change is not allowed, or leadership was lost.
        """
        tracker = self._node.configuration_tracker
        async with self._commit_lock, asyncio.timeout(_COMMIT_S):
            while True:
                future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
                try:
                    after = change(self._node.configuration)
                    if self._node.leads and after == tracker.current and tracker.committed:
                        return  # by an earlier attempt of the request
                    self._node.change_configuration(after, partial(_settle, future))
                    break
                except NotProposed:
                    await asyncio.sleep(0.01)  # the previous change is not committed yet
            self._runner.wake()
            await future

    async def _transfer(self, server_id: str | None) -> str:
        """Transfer leadership to a server, or to the follower with the longest log.

        Returns:
            Id of the new leader.

        Raises:
            NotFound: There is no voter with this id.
            Rejected: No other voter is connected.
            TimeoutError: The server did not take over in time.
        """
        node = self._node
        target = server_id or self._best_follower()
        if target == node.server.id:
            return target
        if target not in node.configuration.voters():
            raise NotFound(f"no voter with id {target!r}")
        step_s = _TRANSFER_S / 2 + 2 * node.commit_s()
        await self._runner.until(lambda: not node.leads or node.transfer_to(target), step_s)
        await self._runner.until(lambda: not node.leads and node.leader_id is not None, step_s)
        return node.leader_id or ""

    def _best_follower(self) -> str:
        """Return the id of the connected voter with the longest log.

        Raises:
            Rejected: No other voter is connected.
        """
        node = self._node
        others = [
            (node.match_index(server_id), server_id)
            for server_id in node.configuration.voters()
            if server_id != node.server.id and self._transport.connected(server_id)
        ]
        if not others:
            raise Rejected("no other voter is connected: nobody can take over")
        return max(others)[1]

    # --- requests to the leader

    async def add_server(self, server: Server, timeout_s: float) -> None:
        """See `ReplicaAPI.add_server`."""
        await self._request(_Request(operation="add", server=server), timeout_s)

    async def remove_server(self, server_id: str, timeout_s: float) -> None:
        """See `ReplicaAPI.remove_server`."""
        # The leader can't tell an unknown server from one that the first attempt has removed.
        if self._node.configuration.get(server_id) is None:
            raise NotFound(f"no server with id {server_id!r} in the configuration")
        await self._request(_Request(operation="remove", server_id=server_id), timeout_s)

    async def transfer_leadership(self, server_id: str | None) -> str:
        """See `ReplicaAPI.transfer_leadership`."""
        former = None if server_id else self._node.leader_id
        request = _Request(operation="transfer", server_id=server_id or "", former=former)
        return (await self._request(request, _TRANSFER_S + 4 * self._node.commit_s())).decode()

    async def _request(self, request: _Request, timeout_s: float) -> bytes:
        """Send a request to the leader.

        Its errors are raised here with the same type, if it is known.
        """
        payload = msgspec.msgpack.encode(request)
        try:
            return await self._leader.request(CHANNEL, payload, timeout_s)
        except RemoteError as error:
            raise _ERRORS.get(error.remote_code, RaftregError)(error.message) from error

    async def handle(self, payload: bytes) -> bytes:
        """Make a requested change as the leader.

        Raises:
            NoLeader: This server does not lead, or has just handed over leadership.
            NotProposed: The request is malformed, or the change was not committed in time.
            RaftregError: The change is not allowed.
        """
        try:
            request = _requests.decode(payload)
        except msgspec.DecodeError as error:
            raise NotProposed(f"the request can't be decoded: {error}") from error
        if not self._node.leads:
            raise NoLeader
        try:
            return await self._handle(request)
        except TimeoutError:
            raise NotProposed("the change was not committed in time; check the peers") from None

    async def _handle(self, request: _Request) -> bytes:
        """Make a requested change.

        The result is the id of the new leader for a transfer, else empty.

        To remove itself, the leader hands over and raises `NoLeader`: the caller repeats the
        request.
        """
        if request.operation == "transfer":
            me = self._node.server.id
            is_repeated = request.former not in {None, me}
            return (me if is_repeated else await self._transfer(request.server_id)).encode()
        if request.operation == "remove":
            if request.server_id == self._node.server.id:
                self._node.configuration.without(request.server_id)  # raises for the last voter
                await self._transfer(None)
                raise NoLeader("leadership was handed over; the new leader removes this server")
            await self._remove(request.server_id)
        elif request.operation == "add" and request.server is not None:
            server = request.server
            hello = {"id": server.id, "name": server.name, "address": server.address}
            self._cluster.hellos.setdefault(server.id, hello)
            await self._add(server)
        else:
            raise InvalidRequest(f"unknown operation {request.operation!r}")
        return b""


#: Errors of the leader that callers receive unchanged.
_ERRORS: dict[str, type[RaftregError]] = {
    kind.code: kind for kind in (InvalidRequest, NotFound, NotProposed, Rejected)
}


def _log_holds(level: int, holds: dict[str, int]) -> None:
    """Log the members that hold the feature level, given with the level that each allows."""
    if late := sorted(name for name, limit in holds.items() if limit < level):
        log.warning(
            "feature_level_above_max",
            feature_level=level,
            servers=late,
            next="a level is never lowered, so there is no way back: remove feature_level_max",
        )
    elif holders := sorted(name for name, limit in holds.items() if limit == level):
        log.info(
            "feature_level_held",
            feature_level=level,
            servers=holders,
            next="remove feature_level_max there once you will not go back to the older version",
        )


def _settle(future: asyncio.Future[None], error: RaftregError | None) -> None:
    """Resolve a future with the outcome of a change, unless its caller gave up."""
    if future.done():
        return
    if error is None:
        future.set_result(None)
    else:
        future.set_exception(error)
