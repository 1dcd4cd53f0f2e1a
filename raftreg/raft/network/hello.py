"""Hello messages: the description of itself that each server sends on a connection.

Required fields are `id`, `name`, `datacenter`, `host`, `port` and `version`. A server also sends
`members`, the addresses of its cluster's servers by id, once that configuration is committed,
the ids of its `non_voters`, and `members_at`, a log index that is higher for a later
configuration. A server without a cluster sends `met`, the addresses of the servers it is connected
to, so that new servers find each other through any one of them. `lineage` tells which clusters its
own has replaced; a recovered cluster adds `led` (it has a leader) and `alone` (it has one member).
`level` is the feature level that a peer must support, and `oldest_level` and `newest_level` are the
range of the server's version. `cluster/clones.py` adds fields of its own.
"""

import contextlib
import enum
from collections.abc import Callable, Mapping
from typing import Any, Final

import msgspec

from raftreg.errors import ConfigurationError
from raftreg.model import Lineage
from raftreg.raft.network.connection import Connection
from raftreg.raft.network.handshake import MAC_BYTES, PROTOCOL_VERSION, AuthenticationFailed, Side
from raftreg.raft.network.peer_errors import Refused
from raftreg.raft.network.peers import Address
from raftreg.raft.network.security import Security
from raftreg.raft.network.wire import Kind, OversizeFrame, WireError, encode_map

_REQUIRED_FIELDS: Final[Mapping[str, type]] = {
    "id": str,
    "name": str,
    "datacenter": str,
    "host": str,
    "port": int,
    "version": int,
}
_WILDCARD_HOSTS: Final = frozenset({"", "0.0.0.0", "::"})
#: For a peer that lacks `oldest_level`. The release is the first one with that level.
UPGRADE_FIRST: Final = "upgrade to 0.5 first, or stop all servers and upgrade them together"


class HelloExchange:
    """Encodes this server's hello and checks the hellos of peers.

    `PeerTransport` calls it for each connection.

    Args:
        describe: Returns the fields of this server's hello.
        refusal: Returns why a peer is refused because of its hello, or None to accept it.
        security: Checks the peer's certificate against the name in its hello.
        size_bytes_max: Largest encoded hello, including the MAC.
        on_error: Receives each exception that `describe` or `refusal` raises.
    """

    def __init__(
        self,
        *,
        describe: Callable[[], dict[str, Any]],
        refusal: Callable[[dict[str, Any]], str | None],
        security: Security,
        size_bytes_max: int,
        on_error: Callable[[BaseException], None],
    ) -> None:
        self._describe = describe
        self._refusal = refusal
        self._security = security
        self._size_bytes_max = size_bytes_max
        self._on_error = on_error

    def encode(self) -> bytes | None:
        """Encode this server's hello; report the error and return None if that fails."""
        try:
            body = encode_map(self._describe())
            if len(body) >= self._size_bytes_max - MAC_BYTES:
                raise OversizeFrame(f"own hello has {len(body)} bytes")  # noqa: TRY301 - one exit
        except Exception as error:  # noqa: BLE001 - the callback may raise anything
            self._on_error(error)
            return None
        return body

    def check(self, connection: Connection, hello: dict[str, Any]) -> None:
        """Check a peer's hello.

        Raises:
            WireError: A required field is missing or invalid.
            AuthenticationFailed: Id or name differ from those that the peer has proved.
            Refused: The peer has another protocol version, or `refusal` rejects it.
        """
        _check_fields(hello)
        if hello["id"] != connection.peer_id:
            raise AuthenticationFailed("hello names another id than the handshake")
        self._security.check_certificate(connection.certificate, hello["name"])
        if hello["version"] != PROTOCOL_VERSION:
            raise Refused(f"peer has version {hello['version']}, this server {PROTOCOL_VERSION}")
        try:
            reason = self._refusal({**hello, "remote": connection.remote})
        except Exception as error:
            self._on_error(error)
            raise Refused("the hello could not be checked") from error
        if reason is not None:
            self._explain_refusal(connection, hello)
            raise Refused(reason)

    def _explain_refusal(self, connection: Connection, hello: dict[str, Any]) -> None:
        """Send a hello to a refused listener that must act. A dialler has received one already.

        A server whose cluster was replaced stops at it. A server that is too old logs the remedy:
        the protocol has no frame for a reason, but every version quotes a datacenter that differs.
        """
        if connection.side is not Side.DIALLER:
            return
        own = self._describe()
        if succession(own, hello) is not None:
            body = self.encode()
        elif _is_outdated(own, hello):
            remedy = f"{own['datacenter']}, but its version is too new: {UPGRADE_FIRST}"
            body = encode_map(own | {"datacenter": remedy})
        else:
            return
        if body is not None:
            connection.write(Kind.HELLO, body)


def _check_fields(hello: Mapping[str, Any]) -> None:
    """Check the required fields. Raises `WireError` for a missing or invalid one."""
    for field, kind in _REQUIRED_FIELDS.items():
        if type(hello.get(field)) is not kind:
            raise WireError(f'hello has no "{field}" of type {kind.__name__}')
    if not 0 < hello["port"] <= 65535:
        raise WireError(f"hello has port {hello['port']}")


def advertised_address(remote: str, hello: Mapping[str, Any]) -> Address:
    """Return the address in a hello, with a wildcard host replaced by the host of `remote`."""
    host = str(hello["host"])
    if host in _WILDCARD_HOSTS:
        host = Address.parse(remote, 0).host
    return Address(host, int(hello["port"]))


def number(hello: Mapping[str, Any], field: str) -> int:
    """Return an integer field of a hello; 0 if it is missing or invalid."""
    value = hello.get(field)
    return value if type(value) is int else 0


def members_of(hello: Mapping[str, Any]) -> dict[str, Address]:
    """Return the addresses of the servers in a peer's cluster, by id; empty if it sends none."""
    return _addresses(hello.get("members"))


def voters_of(hello: Mapping[str, Any]) -> set[str]:
    """Return the ids of the voters in a peer's cluster."""
    others = hello.get("non_voters")
    return {each for each in members_of(hello) if not (isinstance(others, list) and each in others)}


def known_to(hello: Mapping[str, Any]) -> dict[str, Address]:
    """Return the addresses of all servers that a peer names in its hello, by id."""
    return _addresses(hello.get("met")) | members_of(hello)


def _addresses(values: object) -> dict[str, Address]:
    """Parse addresses by server id. Invalid ones are left out."""
    found: dict[str, Address] = {}
    for server_id, address in values.items() if isinstance(values, dict) else ():
        with contextlib.suppress(ConfigurationError):
            found[str(server_id)] = Address.parse(str(address), 0)
    return found


class Relation(enum.Enum):
    """Relation between this server's cluster and a peer."""

    #: Same cluster, or one of the two has no cluster, or their member lists are unknown.
    FRIEND = "friend"
    #: The peer's cluster has removed this server.
    REMOVED = "removed"
    #: The two servers are members of different clusters.
    STRANGER = "stranger"


def relation(own: Mapping[str, Any], theirs: Mapping[str, Any]) -> Relation:
    """Compare the member lists in this server's hello and a peer's."""
    members = members_of(theirs)
    # A server that joins replays configurations that are older than itself and do not contain it.
    if own["id"] not in own["members"] or not members or own["id"] in members:
        return Relation.FRIEND
    # The peer may have joined while this server was away.
    if {theirs.get("id"), *members}.isdisjoint(own["members"]):
        return Relation.STRANGER
    # A peer with an older configuration may not know yet that this server was added.
    removed = number(theirs, "members_at") > number(own, "members_at")
    return Relation.REMOVED if removed else Relation.FRIEND


class Succession(enum.Enum):
    """Relation between two clusters of which at least one comes from a recovery (ADR 31)."""

    #: This server's cluster has replaced the peer's.
    REPLACES = "replaces"
    #: The peer's cluster has replaced this server's, which must stop.
    REPLACED = "replaced"
    #: Both are recoveries of one cluster, and this server need not stop.
    RIVAL = "rival"


def lineage_in(hello: Mapping[str, Any]) -> Lineage:
    """Return the lineage in a hello; an empty one if it has no valid one."""
    try:
        return msgspec.convert(hello.get("lineage", {}), Lineage)
    except msgspec.ValidationError:
        return Lineage()


def succession(own: Mapping[str, Any], theirs: Mapping[str, Any]) -> Succession | None:
    """Compare the lineages in two hellos; None for one cluster, and for unrelated ones.

    Of two recoveries of one cluster, one with several members or a forced one outranks one with a
    single member, and then the later one the earlier one. A cluster without a leader stops no
    rival.
    """
    ours, other = lineage_in(own), lineage_in(theirs)
    if ours.id == other.id or not (ours.replaces or other.replaces):
        return None
    if own["id"] in members_of(theirs) and theirs["id"] in members_of(own):
        return None
    if not set(other.replaces).isdisjoint(ours.marks((own["id"], *members_of(own)))):
        return Succession.REPLACED
    if not set(ours.replaces).isdisjoint(other.marks((theirs["id"], *members_of(theirs)))):
        return Succession.REPLACES
    if set(ours.replaces).isdisjoint(other.replaces):
        return None
    is_outranked = _rank(own, ours) < _rank(theirs, other)
    return Succession.REPLACED if is_outranked and theirs.get("led") else Succession.RIVAL


def _rank(hello: Mapping[str, Any], lineage: Lineage) -> tuple[bool, int, str]:
    return not hello.get("alone"), lineage.recovered_ms, lineage.id


_SUCCESSION_REFUSALS: Final = {
    Succession.REPLACES: "is of the cluster that this one has replaced: stop it, move its raft "
    "directory away, and let it join again",
    Succession.REPLACED: "is of a recovered cluster that has replaced this one",
    Succession.RIVAL: "is of another recovery of the same cluster: stop one of the two clusters",
}


def is_same_datacenter(own: Mapping[str, Any], theirs: Mapping[str, Any]) -> bool:
    """Return whether two hellos name the same datacenter, in any letter case."""
    return str(own["datacenter"]).lower() == str(theirs.get("datacenter", "")).lower()


def _is_outdated(own: Mapping[str, Any], theirs: Mapping[str, Any]) -> bool:
    """Return whether a peer's version is older than every version that this one works with."""
    return number(theirs, "newest_level") < number(own, "oldest_level")


def refusal(own: Mapping[str, Any], theirs: Mapping[str, Any]) -> str | None:
    """Return why a peer must be refused, as a sentence for the log; None to accept it.

    Args:
        own: This server's hello.
        theirs: The peer's hello.
    """
    name = theirs.get("name")
    if not is_same_datacenter(own, theirs):
        return (
            f"server {name!r} is in datacenter {theirs.get('datacenter')!r}, this server "
            f"({own['name']!r}) in {own['datacenter']!r}"
        )
    if (found := succession(own, theirs)) is not None:
        return f"server {name!r} {_SUCCESSION_REFUSALS[found]}"
    if relation(own, theirs) is Relation.STRANGER:
        return f"server {name!r} belongs to another cluster than this server ({own['name']!r})"
    if _is_outdated(own, theirs):
        return f"server {name!r} runs a version that is too old for this one: {UPGRADE_FIRST}"
    needed, known = number(own, "level"), number(theirs, "newest_level")
    if known < needed:
        return (
            f"server {name!r} runs a version that is too old for this cluster: it supports feature "
            f"level {known}, the cluster uses {needed}. Install a newer version there"
        )
    needed, known = number(theirs, "level"), number(own, "newest_level")
    if known < needed:
        return (
            f"this version is too old for the cluster of server {name!r}: it supports feature "
            f"level {known}, the cluster uses {needed}. Install a newer version here"
        )
    return None
