"""State of the cluster as this server sees it: hellos and addresses of the others, membership.

`Cluster` also agrees with the other servers on the first configuration of a new cluster (the rules
are in `bootstrap.py`). `membership_changes.py` changes the configuration of an existing one.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

import msgspec
import structlog

from raftreg.errors import ConfigurationError, Excluded, NoLeader
from raftreg.model import Lineage
from raftreg.raft.api import Server
from raftreg.raft.cluster.bootstrap import Begin, Candidate, Pin, Wait, next_step
from raftreg.raft.cluster.clones import REMEDY, ServerClones
from raftreg.raft.cluster.membership import (
    Configuration,
    decode_configuration,
    encode_configuration,
)
from raftreg.raft.cluster.superseded import Successor, Superseded, write_successor
from raftreg.raft.network.handshake import PROTOCOL_VERSION
from raftreg.raft.network.hello import (
    Relation,
    Succession,
    advertised_address,
    is_same_datacenter,
    known_to,
    lineage_in,
    number,
    refusal,
    relation,
    succession,
)
from raftreg.raft.network.peers import Address
from raftreg.raft.network.transport import PeerTransport
from raftreg.raft.node_runner import NodeRunner
from raftreg.raft.settings import RAFT_PORT, ReplicaSettings
from raftreg.raft.storage.disk import Disk

log = structlog.get_logger(__name__)

PIN_FILE = "bootstrap"
#: Time after the start in which a server of another cluster means a wrong --join.
_STARTING_S = 60.0
#: A healthy majority elects a leader long before this.
_NO_LEADER_LOGGED_S = 3.0
PEERS_MAX = 64
#: Only for evidence that data are gone: a recovery loses the writes that the survivor lacks.
_RECOVERY = (
    "if the majority is lost for good, use `raftreg operator recover` on a survivor, or "
    "`--restore` with a backup (docs/operations/recovery.md)"
)


class OtherCluster(ConfigurationError):
    """The data directory belongs to another cluster than the one that this server should join."""

    code = "other_cluster"


class _Pinned(msgspec.Struct, frozen=True):
    """Content of the pin file."""

    configuration: bytes
    begun: bool


class PinFile:
    """The first configuration that this server has agreed to, in the file `bootstrap`.

    Args:
        disk: The data directory.

    Attributes:
        configuration: None if this server has not agreed to any.
        begun: All servers of the configuration have agreed to it: it is in force.
    """

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self.configuration: Configuration | None = None
        self.begun = False
        if PIN_FILE in disk.list():
            pinned = msgspec.msgpack.decode(disk.read(PIN_FILE), type=_Pinned)
            self.configuration = decode_configuration(pinned.configuration)
            self.begun = pinned.begun

    def write(self, configuration: Configuration, *, begun: bool) -> None:
        """Replace the content durably."""
        pinned = _Pinned(encode_configuration(configuration), begun)
        self._disk.write_durably(PIN_FILE, msgspec.msgpack.encode(pinned))
        self.configuration, self.begun = configuration, begun


class Cluster:
    """Knowledge of one server about the others.

    `Replica` calls it for each hello and after each tick.

    Args:
        settings: Settings of this server.
        pin: The pin file.
        clones: Knows the clones of servers.
        transport: Connections to the other servers.
        runner: Runs this server's node.
        disk: The data directory.
        lineage: Returns the lineage of this server's cluster.

    Attributes:
        hellos: Last hello of each peer, by id, with its advertised address in "address".
        may_begin: This server may form or join a cluster.
        copies_at, replacements: See `ReplicaStatus`; updated about every second.
    """

    def __init__(
        self,
        settings: ReplicaSettings,
        pin: PinFile,
        clones: ServerClones,
        transport: PeerTransport,
        runner: NodeRunner,
        *,
        disk: Disk,
        lineage: Callable[[], Lineage],
    ) -> None:
        self._disk = disk
        self._lineage = lineage
        self._settings = settings
        self._pin = pin
        self._clones = clones
        self._transport = transport
        self._runner = runner
        self._node = runner.node
        self.hellos: dict[str, dict[str, Any]] = {}
        self.may_begin = False
        self.copies_at: dict[str, list[str]] = {}
        self.replacements: dict[str, str] = {}
        self._opened_s = runner.now()
        self._seen_configuration: Configuration | None = None
        self._seen_committed = False
        self._seen_leader_id: str | None = None
        self._leader_log = LeaderLog()
        self._waiting_for = ""
        self._announced: dict[str, Any] = {}
        self._removed_at = 0
        self._sweep_at_s = 0.0

    # --- hellos

    def hello(self) -> dict[str, Any]:
        """Return the hello that this server sends to its peers."""
        hello = self._own_hello() | self._clones.hello_fields()
        # Peers must not act on a configuration that may never be committed.
        committed = self._node.configuration_tracker.committed
        return hello if committed else {**hello, "members": {}}

    def _own_hello(self) -> dict[str, Any]:
        """Return this server's hello with the newest configuration, committed or not."""
        node, settings, member = self._node, self._settings, self._is_member()
        pinned = self._pin.configuration
        fresh = not member and pinned is None and self.may_begin
        return {
            "id": node.server.id,
            "name": settings.name,
            "datacenter": settings.datacenter,
            "host": settings.advertise_host or settings.bind_host,
            "port": self._transport.address.port,
            "version": PROTOCOL_VERSION,
            "http": settings.http_address,
            "expect": settings.expect if fresh or pinned else 0,
            "pinned": [server.id for server in pinned.servers] if pinned else [],
            "member": member,
            "joins": fresh and (settings.expect == 0 or self._sees_member()),
            "members": {server.id: server.address for server in node.configuration.servers},
            "non_voters": [server.id for server in node.configuration.servers if not server.voter],
            "members_at": node.configuration_tracker.position,
            "met": {} if member else self._met(),
            "level": max(node.configuration.level, node.oldest_level),
            "oldest_level": node.oldest_level,
            "newest_level": node.newest_level,
            **self._lineage_fields(),
        }

    def _lineage_fields(self) -> dict[str, Any]:
        lineage, node = self._lineage(), self._node
        told = msgspec.structs.replace(lineage, addresses=(), paused=())
        fields = {"lineage": msgspec.to_builtins(told)}
        if not lineage.recovered_ms:
            return fields
        return fields | {
            "led": node.leader_id is not None,
            "alone": len(node.configuration.servers) == 1 and not lineage.is_forced,
        }

    def _is_member(self) -> bool:
        return bool(self._node.configuration.servers)

    def _sees_member(self) -> bool:
        return any(hello.get("member") for hello in self.hellos.values())

    def _met(self) -> dict[str, str]:
        """Return the addresses of connected servers without a cluster, by id."""
        return {
            peer: hello["address"]
            for peer, hello in sorted(self.hellos.items())
            if self._transport.connected(peer) and not hello.get("member")
        }

    def announce(self) -> None:
        """Send this server's hello to all peers if it has changed."""
        hello = self.hello()
        if hello != self._announced:
            self._announced = hello
            self._transport.announce()

    def refusal(self, hello: dict[str, Any]) -> str | None:
        """Return why a peer is refused because of its hello; None to accept it.

        If the hello shows that this server's data belongs to another cluster than the one it was
        told to join, or to one that a recovery has replaced, this server stops.

        Raises:
            OSError: The data directory can't be marked as replaced.
        """
        own = self._own_hello()
        same_datacenter = is_same_datacenter(own, hello)
        if same_datacenter and succession(own, hello) is Succession.REPLACED:
            address = advertised_address(hello.get("remote") or hello["address"], hello)
            successor = Successor(hello["name"], str(address), lineage_in(hello).id)
            write_successor(self._disk, successor)
            self._runner.fail(Superseded(successor, self._settings.data_dir))
        elif same_datacenter and relation(own, hello) is Relation.STRANGER:
            self._check_joins_other_cluster(own, hello)
        return refusal(own, hello)

    def _check_joins_other_cluster(self, own: dict[str, Any], hello: dict[str, Any]) -> None:
        """Stop this server if it should join a cluster but is the only member of another one.

        This happens if it was once started without --join: services registered there would not be
        found in the cluster. Some time after the start it is no reason to stop, since another
        server may by then have got one of the addresses in --join. A cluster that was founded
        offline is meant to have one member.
        """
        settings = self._settings
        starting = self._runner.now() - self._opened_s < _STARTING_S
        by_itself = own["pinned"] and not self._lineage().recovered_ms
        if starting and by_itself and settings.seeds and set(own["members"]) == {own["id"]}:
            address = Address(str(hello["host"]), int(hello["port"]))
            self._runner.fail(
                OtherCluster(
                    f"{settings.data_dir} belongs to another cluster (only member: "
                    f"{settings.name}) than {hello['name']} at {address}. To join that one, move "
                    f"{settings.data_dir} away and start again"
                )
            )

    def on_hello(self, peer: str, hello: dict[str, Any], address: Address) -> None:
        """Store the hello of a peer."""
        if peer not in self.hellos and len(self.hellos) >= PEERS_MAX:
            log.warning("too_many_peers", peer=peer)
            return
        before = self.hellos.get(peer)
        self.hellos[peer] = {**hello, "address": str(address)}
        if relation(self._own_hello(), hello) is Relation.REMOVED:
            if not self.removed:
                log.error("server_removed", told_by=hello["name"], remedy=self._rejoin_advice())
            self._removed_at = max(self._removed_at, number(hello, "members_at"))
        self._clones.on_hello(hello)
        if before != self.hellos[peer]:
            self.connect_known()

    def connect_known(self) -> None:
        """Pass the addresses of all known servers to the transport."""
        servers = self._node.configuration.servers
        addresses = {server.id: Address.parse(server.address, 0) for server in servers}
        # A server that joins or has moved may know only a follower, but needs the leader. The first
        # servers of a new cluster may all know only one of them.
        position = self._node.configuration_tracker.position
        for hello in sorted(self.hellos.values(), key=lambda hello: number(hello, "members_at")):
            if not servers or number(hello, "members_at") > position:
                addresses |= known_to(hello)
        addresses |= {
            peer: Address.parse(hello["address"], 0) for peer, hello in self.hellos.items()
        }
        addresses.pop(self._node.server.id, None)
        self._transport.set_peers(addresses, seeks=not servers)

    def connect_seeds(self) -> None:
        """Dial the addresses of --join, and those of former clusters, whose servers must stop."""
        seeds = [Address.parse(seed, RAFT_PORT) for seed in self._settings.seeds]
        for address in self._lineage().addresses:
            with suppress(ConfigurationError):
                seeds.append(Address.parse(address, RAFT_PORT))
        self._transport.set_seeds(seeds)

    # --- bootstrap

    def bootstrap(self) -> None:
        """Take the next step towards a new cluster, if this server has no configuration."""
        if self._is_member() or not self.may_begin:
            return
        hello = self.hello()
        me = _candidate({**hello, "address": str(Address(hello["host"], hello["port"]))})
        peers = {
            peer: _candidate(hello)
            for peer, hello in self.hellos.items()
            if self._transport.connected(peer)
        }
        match next_step(me, peers):
            case Pin(configuration):
                self._pin.write(configuration, begun=False)
                log.info("cluster_pinned", servers=[s.name for s in configuration.servers])
                self.announce()
                self.bootstrap()
            case Begin():
                assert self._pin.configuration is not None
                self._pin.write(self._pin.configuration, begun=True)
                self._node.set_base(self._pin.configuration)
                log.info("cluster_begins")
            case Wait(reason):
                if reason != self._waiting_for:
                    log.info("waiting_for_cluster", reason=reason)
                    self._waiting_for = reason

    # --- membership and leader

    def observe(self) -> bool:
        """Follow a change of the configuration or leader; called after each whole tick of the node.

        Returns:
            True if the configuration has changed or was committed: this server's hello differs,
            and membership changes may be due.
        """
        configuration = self._node.configuration
        committed = self._node.configuration_tracker.committed
        seen = self._seen_configuration
        changed = configuration is not seen or committed != self._seen_committed
        self._seen_committed = committed
        if configuration is not seen:
            if seen is not None and configuration.level > seen.level:
                log.info("feature_level_raised", feature_level=configuration.level)
            self._seen_configuration = configuration
            self.connect_seeds()
            self.connect_known()
        if self._runner.now() >= self._sweep_at_s:
            self._sweep()
        leader_id = self._node.leader_id
        # Ticks are frequent, and the leader is usually the same.
        if leader_id is None or leader_id != self._seen_leader_id:
            self._seen_leader_id = leader_id
            if configuration.servers and not self.removed:
                leader = self._name_of(leader_id)
                self._leader_log.observe(self._runner.now(), leader, self.why_no_leader)
        return changed

    def _sweep(self) -> None:
        """Forget clones that have gone, and servers that are neither members nor connected."""
        self._sweep_at_s = self._runner.now() + self._settings.transport.ping_s
        self._clones.sweep()
        self.copies_at, self.replacements = self._clones.addresses(), self._find_replacements()
        self.announce()
        configuration, in_contact = self._node.configuration, self._transport.hellos()
        for peer in list(self.hellos) if configuration.servers else ():
            if configuration.get(peer) is None and peer not in in_contact:
                del self.hellos[peer]
                self.connect_known()

    def _name_of(self, server_id: str | None) -> str | None:
        """Return the name of a member; for an unknown server its id, and None for None."""
        server = self._node.configuration.get(server_id or "")
        return server.name if server is not None else server_id

    @property
    def removed(self) -> bool:
        """True if the cluster has removed this server and not added it again."""
        return self._removed_at > self._node.configuration_tracker.position

    def check_not_removed(self) -> None:
        """Refuse an operation that this server could never complete.

        Raises:
            Excluded: The cluster has removed this server, or it is a copy.
        """
        if self.removed or self._clones.is_clone:
            raise Excluded(self.why_no_leader())

    def no_leader(self) -> NoLeader:
        """Create the error for a missing leader, with the reason if it is known."""
        return NoLeader(self.why_no_leader())

    def why_no_leader(self) -> str:
        """Return the reason for a missing leader; "" if an election should succeed."""
        if self.removed:
            return f"this server was removed from the cluster; {self._rejoin_advice()}"
        if self._clones.is_clone:
            return f"{self._settings.data_dir} is a copy of another server's data: {REMEDY}"
        if not self._is_member():
            return self._why_no_cluster()
        configuration, own_id = self._node.configuration, self._node.server.id
        voters = [server for server in configuration.servers if server.voter]
        missing = [
            server.name
            for server in voters
            if server.id != own_id and not self._transport.connected(server.id)
        ]
        connected = len(voters) - len(missing)
        if connected >= configuration.majority():
            return ""
        names = ", ".join(sorted(missing))
        reason = f"{connected} of {len(voters)} servers are connected; missing: {names}"
        replaced = self._find_replacements()
        if empty := ", ".join(sorted(server.name for server in voters if server.id in replaced)):
            return f"{reason}; started again without data, and can't vote: {empty}; {_RECOVERY}"
        return reason

    def _why_no_cluster(self) -> str:
        """Return what this server waits for before it belongs to a cluster."""
        if members := [peer for peer, it in self._transport.hellos().items() if it.get("member")]:
            if any(map(self._transport.is_reached_by, members)):
                return self._waiting_for
            return (
                f"{self._waiting_for}; this server reaches the members, but none of them reaches "
                f"its Raft port {self._node.server.address}: open that port to them"
            )
        addresses = ", ".join(map(str, self._transport.unanswered_seeds()))
        return (
            f"{self._waiting_for}; no connection to {addresses}" if addresses else self._waiting_for
        )

    def replaced_by(self, peer: str) -> Server | None:
        """Return the missing member whose place a peer without data takes, or None."""
        hello, own_id = self.hellos[peer], self._node.server.id
        return self._node.configuration.replaced_by(
            server_of(hello),
            number(hello, "expect"),
            lambda member: member == own_id or self._transport.connected(member),
        )

    def _find_replacements(self) -> dict[str, str]:
        """Return the addresses of new servers that replace a missing member, by its id."""
        return {
            former.id: address
            for peer, address in self._met().items()
            if self._node.configuration.get(peer) is None and (former := self.replaced_by(peer))
        }

    def _rejoin_advice(self) -> str:
        return (
            "to let this server join again, stop it, move "
            f"{self._settings.data_dir} away, and start it with --join"
        )


def server_of(hello: dict[str, Any]) -> Server:
    """Return the server that a hello with the advertised address describes, as a voter."""
    return Server(id=hello["id"], name=hello["name"], address=hello["address"])


def _candidate(hello: dict[str, Any]) -> Candidate:
    """Return the state of a server for `next_step`, from its hello with the advertised address."""
    return Candidate(
        id=hello["id"],
        name=hello["name"],
        address=hello["address"],
        expect=int(hello.get("expect", 0)),
        pinned=tuple(hello.get("pinned", ())),
        member=bool(hello.get("member", False)),
    )


class LeaderLog:
    """Logs once when the leader has been missing for a while, and once when there is one again."""

    def __init__(self) -> None:
        self._missing_since_s: float | None = None
        self._warned = False
        self._had_leader = False

    def observe(self, now_s: float, leader: str | None, why: Callable[[], str]) -> None:
        """Log a change.

        Args:
            now_s: Monotonic seconds.
            leader: Name of the leader; None if there is none.
            why: Returns the reason for a missing leader; "" if it is unknown.
        """
        if leader is not None:
            if not self._had_leader:
                self._had_leader = True
                log.info("leader_found", leader=leader)
            elif self._warned and self._missing_since_s is not None:
                after_s = round(now_s - self._missing_since_s, 1)
                log.info("leader_is_back", leader=leader, after_s=after_s)
            self._missing_since_s, self._warned = None, False
        elif self._missing_since_s is None:
            self._missing_since_s = now_s
        elif not self._warned and now_s - self._missing_since_s >= _NO_LEADER_LOGGED_S:
            self._warned = True
            log.warning(
                "no_leader",
                reason=why() or "no election has succeeded",
                consequence="writes fail, and only stale reads are answered",
                remedy="start the missing servers, or check the network between them",
            )
