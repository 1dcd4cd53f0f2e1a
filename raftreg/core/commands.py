"""All commands that can change the registry, and their encoding.

A command has no hidden inputs: ids and lengths are chosen before it is proposed, and the time comes
with the log entry. Servers of two versions share one log during an upgrade, so a new field needs a
default and a new command a new tag (`raftreg.core.levels`). Names of fields and tags are part of
the log format. ADR 3 explains how commands advance the registry index.
"""

import enum
from typing import Any, get_args

import msgspec

from raftreg.core.access.commands import (
    AclBootstrap,
    AclConfigure,
    AclPolicyDelete,
    AclPolicySet,
    AclRoleDelete,
    AclRoleSet,
    AclTokenDelete,
    AclTokenRotate,
    AclTokenSet,
)
from raftreg.core.access.invitations import (
    AbsentForget,
    AbsentSuspend,
    GrantSet,
    HostAdmit,
    HostForget,
    HostPoliciesTrim,
    InvitationCreate,
    InvitationRevoke,
    PersonAdmit,
)
from raftreg.core.config.entry_history import UNSIGNED, Stamp
from raftreg.core.datacenters.records import (
    DatacenterAdd,
    DatacenterGrant,
    DatacenterRefresh,
    DatacenterRemove,
)
from raftreg.core.events import Event
from raftreg.core.history.rules import HistoryConfigure, HistoryErase, HistoryEraseCatalog
from raftreg.core.login.records import LoginCommand
from raftreg.core.mesh.connect_ca import AuthoritySet
from raftreg.core.migration.shared_keys import KeyCopies, SharedKeys
from raftreg.decoding import MsgpackDecoder
from raftreg.model import (
    Check,
    ConfigEntry,
    Node,
    NodeCoordinate,
    PreparedQuery,
    ServiceInstance,
    Session,
)


class KVVerb(enum.Enum):
    """Operations on one key, or on all keys with a prefix, as in Consul's transactions.

    `renew` is an extension: it sets a new deadline for a key with a TTL and keeps everything else.
    """

    SET = "set"
    CAS = "cas"
    LOCK = "lock"
    UNLOCK = "unlock"
    GET = "get"
    GET_OR_EMPTY = "get-or-empty"
    GET_TREE = "get-tree"
    CHECK_INDEX = "check-index"
    CHECK_SESSION = "check-session"
    CHECK_NOT_EXISTS = "check-not-exists"
    DELETE = "delete"
    DELETE_TREE = "delete-tree"
    DELETE_CAS = "delete-cas"
    RENEW = "renew"

    #: Members are unique. The hash of `Enum` is a Python function, which each write would call.
    __hash__ = object.__hash__


class CatalogVerb(enum.Enum):
    """Operations of a transaction on nodes, services and checks."""

    SET = "set"
    CAS = "cas"
    GET = "get"
    DELETE = "delete"
    DELETE_CAS = "delete-cas"


class KVOp(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="kv"):
    """A KV operation: a command by itself, or a part of a `Txn`.

    Attributes:
        verb: The operation. Outside of `Txn` only verbs that write are allowed.
        key: The key, or the prefix for the tree verbs.
        value: New value for `set`, `cas`, `lock` and `unlock`.
        flags: Opaque 64-bit number that is stored with the value.
        index: Expected ModifyIndex for `cas`, `delete-cas`, `check-index` and `renew`. 0 means
            "create only" for `cas`, and "any" for `renew`.
        session: Session id for `lock`, `unlock` and `check-session`.
        ttl_ms: Time to live from now on, in milliseconds of cluster time; 0: no limit. For `renew`,
            0 keeps the TTL of the key.
        ranges: Half-open ranges (start, end) of the keys that `get-tree` may read; "" as the end
            means no end. None: all keys.
    """

    verb: KVVerb
    key: str
    value: bytes = b""
    flags: int = 0
    index: int = 0
    session: str = ""
    ttl_ms: int = 0
    ranges: tuple[tuple[str, str], ...] | None = None


class NodeOp(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="node"):
    """Operation of a transaction on a node. `get` finds it by id, if the id is given.

    Attributes:
        index: Expected ModifyIndex for `cas` and `delete-cas`. 0 means "create only" for `cas`.
    """

    verb: CatalogVerb
    node: Node
    index: int = 0


class ServiceOp(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="service"):
    """Operation of a transaction on a service instance. `index` is as in `NodeOp`."""

    verb: CatalogVerb
    service: ServiceInstance
    index: int = 0


class CheckOp(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="check"):
    """Operation of a transaction on a check. `index` is as in `NodeOp`."""

    verb: CatalogVerb
    check: Check
    index: int = 0


class Txn(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="txn"):
    """Applies all operations, or none. `core.txn.OPERATIONS_MAX` limits their number."""

    operations: tuple[KVOp | NodeOp | ServiceOp | CheckOp, ...]


class Register(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="register"):
    """Registers a node, and with it an instance and checks.

    Attributes:
        skip_node_update: Keep the row of an existing node as it is.
    """

    node: Node
    service: ServiceInstance | None = None
    checks: tuple[Check, ...] = ()
    skip_node_update: bool = False


class Deregister(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="deregister"):
    """Removes an instance, a check, or (if both ids are empty) the node with everything on it."""

    node: str
    service_id: str = ""
    check_id: str = ""


class NodeSync(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="node-sync"):
    """Writes the state of a host as its agent reports it, in one atomic step.

    Agents send it when a check changes its status, and for anti-entropy.

    Attributes:
        node: The node row.
        services, checks: Rows to create or replace.
        remove_services, remove_checks: Ids of rows to delete.
        full: The lists are complete: delete all other rows of the node, except its `serfHealth`
            check, which the servers maintain.
    """

    node: Node
    services: tuple[ServiceInstance, ...] = ()
    checks: tuple[Check, ...] = ()
    remove_services: tuple[str, ...] = ()
    remove_checks: tuple[str, ...] = ()
    full: bool = False


class SetLiveness(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="liveness"):
    """Sets the `serfHealth` check of a node after its lease has expired or was renewed.

    The leader proposes it, and only in its own term (`Replica.propose(in_term=…)`).
    """

    node: str
    alive: bool
    output: str = ""


class SessionCreate(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="session-create"
):
    """Creates a session. Refused if its node or a check is missing, or a check is critical."""

    session: Session


class SessionDestroy(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="session-destroy"
):
    """Ends a session: its keys are released or deleted, and their lock delay starts.

    Attributes:
        expired: The TTL ran out; False if a client ended it. The effect is the same.
    """

    id: str
    expired: bool = False


class ConfigSet(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="config-set"):
    """Writes a configuration entry.

    Attributes:
        cas: Expected ModifyIndex; 0: create only; None: no condition.
        stamp: Author and reason, for the history.
        restored: The older revision that this write restores, for the history.
    """

    entry: ConfigEntry
    cas: int | None = None
    stamp: Stamp = UNSIGNED
    restored: int | None = None


class ConfigDelete(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="config-delete"
):
    """Deletes a configuration entry. The last three fields are as in `ConfigSet`."""

    kind: str
    name: str
    cas: int | None = None
    stamp: Stamp = UNSIGNED
    restored: int | None = None


class ConfigBatch(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="config-batch"
):
    """Writes and deletes configuration entries: all of them, or none.

    The result is validated as a whole, so the order of the operations does not matter.

    Attributes:
        operations: At most one for each entry. Their own stamps are ignored.
        stamp: Author and reason, for the history.
    """

    operations: tuple[ConfigSet | ConfigDelete, ...]
    stamp: Stamp = UNSIGNED


class IntentionSet(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="intention-set"
):
    """Writes one intention into the service-intentions entry of its destination.

    Attributes:
        source, destination: Service names, or "*".
        peer: `Peer` of the source; "" for all datacenters.
        id: Id of an intention written through the older API by id; "" otherwise.
        update: An intention with this id must exist; if False, none may exist.
        action: "allow" or "deny"; "" if `permissions` decide.
        permissions: As `raftreg.core.config.entries.access.Permission`.
        written_ms: Time of the request, in milliseconds since the Unix epoch; for display only.
        stamp: Author and reason, for the history.
    """

    source: str
    destination: str
    peer: str = ""
    id: str = ""
    update: bool = False
    action: str = ""
    permissions: tuple[dict[str, Any], ...] = ()
    description: str = ""
    meta: dict[str, str] = {}
    written_ms: int = 0
    stamp: Stamp = UNSIGNED


class IntentionDelete(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="intention-delete"
):
    """Deletes an intention, by its id or by its pair. The result is False if there is none."""

    id: str = ""
    source: str = ""
    destination: str = ""
    peer: str = ""
    stamp: Stamp = UNSIGNED


class QuerySet(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="query-set"):
    """Writes a prepared query. The result is its id.

    Attributes:
        query: The row; its id is chosen before the command is proposed.
        update: The query must exist; if False, it must not.
        keep_name: Keep the name of the existing query, because the request has no `Name`.
    """

    query: PreparedQuery
    update: bool = False
    keep_name: bool = False


class QueryDelete(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="query-delete"
):
    """Deletes a prepared query. Refused if there is none."""

    id: str


class CoordinateUpdate(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="coordinate-update"
):
    """Writes network coordinates. Rows of unregistered nodes are ignored."""

    rows: tuple[NodeCoordinate, ...]


class ReapTombstones(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="reap"):
    """Drops the tombstones of keys that were deleted at this index or before."""

    up_to_index: int


class VersionsTrim(msgspec.Struct, frozen=True, kw_only=True, tag="versions-trim"):
    """Drops the oldest former versions of configuration entries beyond a size."""

    bytes_max: int


class KVExpire(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="kv-expire"):
    """Deletes keys whose TTL has run out, those with the earliest deadline first.

    The keys are chosen when the command is applied, by cluster time. A key that was renewed before
    this log entry therefore stays.

    Attributes:
        keys_max: Most keys to delete, at most `kv.table.EXPIRED_TOGETHER_MAX`.
    """

    keys_max: int


class EventFire(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="event-fire"):
    """Adds a user event. Its logical time is assigned when the command is applied."""

    event: Event


class RestoreChunk(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="restore"):
    """Part of a snapshot that an operator restores through the log.

    The state collects the parts. The last one verifies the digest and replaces all tables.

    Attributes:
        restore_id: Names one restore. A part with another id drops all parts collected so far.
        sequence: 0, 1, 2, … without a gap.
        sha256: Hex digest of all parts together; only read with the last part.
        keep_acl: Keep the present settings, tokens, policies and roles. This and the following
            attributes are only read with the last part.
        keep_entries: Keep the present configuration entries of users, with their versions.
        take_mesh_ca: Take the CA and the trust domain of the snapshot's mesh.
        is_copy: The snapshot is of another cluster, so its hosts don't report here.
        caller: Accessor of a token that must be able to undo the restore.
        caller_until_ms: Wall time at which that token expires, if it gets more rights for this.
    """

    restore_id: str
    sequence: int
    data: bytes
    last: bool = False
    sha256: str = ""
    keep_acl: bool = False
    take_mesh_ca: bool = False
    is_copy: bool = False
    caller: str = ""
    caller_until_ms: int = 0
    keep_entries: bool = False


class SharedKeysSet(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="shared-keys-set"
):
    """Changes the owners of keys that are shared with Consul. False if `cas` does not match.

    Attributes:
        shared: The new owners; None to end the sharing.
        cas: ModifyIndex of the present entry; 0: there is none.
        index_min: The registry index rises above this one. With Consul's index, no ModifyIndex of
            a key in Consul can equal a later one here, and blocking queries miss no change.
    """

    shared: SharedKeys | None
    cas: int
    index_min: int = 0


class KeysCopy(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="keys-copy"):
    """Copies keys that belong to Consul, to prepare a change of their owner.

    `cas` and `index_min` are as in `SharedKeysSet`.
    """

    copies: KeyCopies
    cas: int
    index_min: int = 0


class RequestClaim(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="request-claim"
):
    """Gives a request to the server that is about to forward it to Consul.

    The result is the claim. A repeated request gets the claim of the first attempt, which may have
    taken effect.
    """

    claim: str


Command = (
    KVOp
    | Txn
    | Register
    | Deregister
    | NodeSync
    | SetLiveness
    | SessionCreate
    | SessionDestroy
    | ConfigSet
    | ConfigDelete
    | ConfigBatch
    | IntentionSet
    | IntentionDelete
    | AuthoritySet
    | QuerySet
    | QueryDelete
    | CoordinateUpdate
    | ReapTombstones
    | VersionsTrim
    | RestoreChunk
    | EventFire
    | KVExpire
    | AclConfigure
    | AclBootstrap
    | AclTokenSet
    | AclTokenRotate
    | AclTokenDelete
    | AclPolicySet
    | AclPolicyDelete
    | AclRoleSet
    | AclRoleDelete
    | SharedKeysSet
    | KeysCopy
    | RequestClaim
    | LoginCommand
    | InvitationCreate
    | InvitationRevoke
    | HostPoliciesTrim
    | HostAdmit
    | PersonAdmit
    | GrantSet
    | HostForget
    | AbsentSuspend
    | AbsentForget
    | HistoryErase
    | HistoryEraseCatalog
    | HistoryConfigure
    | DatacenterAdd
    | DatacenterGrant
    | DatacenterRefresh
    | DatacenterRemove
)


class _Tagged(msgspec.Struct, frozen=True):
    """The field of an encoded command that names its type."""

    type: str


_encoder = msgspec.msgpack.Encoder()
_decoder: MsgpackDecoder[Command] = MsgpackDecoder(Command)
_tagged_decoder = MsgpackDecoder[_Tagged](_Tagged)
_TAGS = frozenset(str(kind.__struct_config__.tag) for kind in get_args(Command))


def encode(command: Command) -> bytes:
    """Encode a command as msgpack, tagged with its type."""
    return _encoder.encode(command)


def decode(data: bytes) -> Command:
    """Decode a command.

    Raises:
        msgspec.DecodeError: The bytes are no command that this version knows.
    """
    return _decoder.decode(data)


def unknown_kind(data: bytes) -> str | None:
    """Return the tag of a command that only a newer version knows; None for all other bytes."""
    try:
        kind = _tagged_decoder.decode(data).type
    except msgspec.DecodeError:
        return None
    return None if kind in _TAGS else kind
