"""Data types of the registry: immutable values that all packages share.

Field names are Consul's in snake case; `raftreg.schema.catalog.json` makes the JSON for clients.
`create_index` and `modify_index` are registry indexes (ADR 3): the registry index grows by one
with each applied command.

Rows that exist in large numbers have `gc=False`, since they form no cycles. Otherwise each full
collection would read all of them, and hold the event loop meanwhile.
"""

import enum
from collections.abc import Iterable
from typing import Any

import msgspec

KV_VALUE_BYTES_MAX = 512 * 1024
KV_KEY_BYTES_MAX = 8 * 1024
#: Marks the keys of a semaphore (Consul's value).
SEMAPHORE_FLAGS = 0xE0F69A2BAA414DE0
LOCK_DELAY_S_MAX = 60.0
KV_TTL_MS_MIN = 1_000
KV_TTL_MS_MAX = 366 * 86_400 * 1_000
META_PAIRS_MAX = 64
META_KEY_CHARS_MAX = 128
META_VALUE_CHARS_MAX = 512
NAME_BYTES_MAX = 1024  #: of names, ids and addresses in the catalog
KV_FLAGS_MAX = 2**64 - 1
TXN_OPERATIONS_MAX = 64  #: as in Consul
SERF_HEALTH = "serfHealth"
SERVER_SERVICE = "consul"  #: service under which the servers register
#: An outside service `db` is the instance `db` of the node `external-db`.
OUTSIDE_NODE_PREFIX = "external-"
#: Key in the metadata of an instance that may only be called with verified TLS.
TLS_MARK = "raftreg-tls"
#: Each key below has the name of a bridge to Consul, and as its value the time (seconds since 1970)
#: at which both registries were last equal.
BRIDGE_TIMES = "raftreg/bridge/.equal/"
#: The same for the node of each Kubernetes registrar, with the time of its last comparison.
KUBERNETES_TIMES = "raftreg/kubernetes/compared/"
#: Metadata of a registrar's node: the id of its cluster, which is the UID of `kube-system`.
CLUSTER_META = "raftreg-kubernetes-cluster"
#: Node metadata: seconds from the end of the host's lease until the servers remove the host.
FORGET_AFTER_META = "raftreg-forget-after-s"
#: Node metadata: "true" for a node without an agent, whose checks the servers run.
EXTERNAL_META = "external-node"
#: Node metadata of an agent that replaces Consul's. A bridge then copies its services to Consul,
#: although Consul's agent has them, too.
REPLACES_META = "raftreg-replaces"
#: The counterpart of `SERF_HEALTH` for a node without an agent.
EXTERNAL_HEALTH = "externalNodeHealth"
NODE_MAINTENANCE = "_node_maintenance"
SERVICE_MAINTENANCE_PREFIX = "_service_maintenance:"
SIDECAR_PORT_MIN = 21_000
SIDECAR_PORT_MAX = 21_255
#: Start of the id of the TTL check that a sidecar keeps passing.
SIDECAR_CHECK_PREFIX = "raftreg-proxy:"
#: Name of that check after an orderly stop, until the agent removes the registration.
SIDECAR_STOPPED = "Sidecar stopped"
#: Start of the output of that check while the sidecar can't connect to its program.
PROGRAM_AWAY = "the service takes no connections"


class Status(enum.Enum):
    """Health of a check. The health of an instance is the worst status of its checks."""

    PASSING = "passing"
    WARNING = "warning"
    CRITICAL = "critical"


class SessionBehavior(enum.Enum):
    """Effect of a session's end on the keys that it has locked."""

    RELEASE = "release"
    DELETE = "delete"


class KVEntry(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A key with its value.

    Attributes:
        session: Id of the session that holds the lock; None if the key is not locked.
        lock_index: Number of times that the lock was acquired.
        ttl_ms: Time to live after the last write or renewal, in milliseconds; 0: no limit. The
            deadline itself is in `KVStore.deadlines`, so a renewal changes no row and wakes no
            watcher.
    """

    key: str
    value: bytes
    flags: int = 0
    session: str | None = None
    lock_index: int = 0
    create_index: int = 0
    modify_index: int = 0
    ttl_ms: int = 0


class Weights(msgspec.Struct, frozen=True, gc=False):
    """Weights of an instance in SRV records and load balancing, by its health."""

    passing: int = 1
    warning: int = 1


class ServiceAddress(msgspec.Struct, frozen=True, gc=False):
    """An address with its port, as in `TaggedAddresses` of a service."""

    address: str
    port: int


class Node(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A host.

    Attributes:
        id: UUID as text; "" if the node was registered without one.
    """

    name: str
    id: str = ""
    address: str
    datacenter: str = ""
    tagged_addresses: dict[str, str] = {}
    meta: dict[str, str] = {}
    create_index: int = 0
    modify_index: int = 0


class ServiceInstance(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """An instance of a service on a node. Its key is (`node`, `id`).

    Attributes:
        proxy, connect: JSON objects as they were registered; the mesh interprets them.
    """

    node: str
    id: str
    name: str
    tags: tuple[str, ...] = ()
    address: str = ""
    port: int = 0
    meta: dict[str, str] = {}
    tagged_addresses: dict[str, ServiceAddress] = {}
    weights: Weights = Weights()
    enable_tag_override: bool = False
    kind: str = ""
    proxy: dict[str, Any] = {}
    connect: dict[str, Any] = {}
    create_index: int = 0
    modify_index: int = 0


class Check(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A health check of a node or of an instance. Its key is (`node`, `check_id`).

    Attributes:
        service_id: The instance; "" for a check of the node, which counts for all of its instances.
        definition: JSON object with the definition, for readers. The registry does not run checks.
    """

    node: str
    check_id: str
    name: str = ""
    status: Status = Status.CRITICAL
    notes: str = ""
    output: str = ""
    service_id: str = ""
    service_name: str = ""
    service_tags: tuple[str, ...] = ()
    type: str = ""
    definition: dict[str, Any] = {}
    create_index: int = 0
    modify_index: int = 0


class Session(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A session: the holder of locks on keys.

    It ends when its node is removed, when one of its checks is removed or becomes critical, and,
    with a TTL, when it is not renewed in time.

    Attributes:
        ttl_s: Seconds without renewal after which it expires; 0: no TTL.
        ttl: The TTL as the client wrote it, for responses.
        lock_delay_s: Seconds after an invalidation during which its locks can't be acquired.
        node_checks: Ids of the node checks that the session depends on.
        service_checks: Ids of the service checks that the session depends on.
        owner: Accessor of the grant that has created it; "" for any other creator. Unset before
            version 0.5.
    """

    id: str
    node: str
    name: str = ""
    behavior: SessionBehavior = SessionBehavior.RELEASE
    ttl_s: float = 0.0
    ttl: str = ""
    lock_delay_s: float = 15.0
    node_checks: tuple[str, ...] = (SERF_HEALTH,)
    service_checks: tuple[str, ...] = ()
    create_index: int = 0
    modify_index: int = 0
    owner: str | msgspec.UnsetType = msgspec.UNSET


class ConfigEntry(msgspec.Struct, frozen=True, kw_only=True):
    """A central configuration entry. Its key is (`kind`, `name`); `body` is its JSON object."""

    kind: str
    name: str
    body: dict[str, Any]
    create_index: int = 0
    modify_index: int = 0


class QueryTarget(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An alternative target of a prepared query. Empty fields keep the values of the query."""

    service: str = ""
    datacenter: str = ""
    peer: str = ""


class QueryFailover(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Alternatives for a prepared query whose service has no healthy local instance.

    Attributes:
        nearest_n: Number of the nearest other datacenters to try first.
        datacenters: Datacenters to try after those, in order.
        targets: Targets to try in order; replaces the other two fields.
    """

    nearest_n: int = 0
    datacenters: tuple[str, ...] = ()
    targets: tuple[QueryTarget, ...] = ()


class QueryService(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Selection of instances by a prepared query.

    Attributes:
        service: Name of the service.
        only_passing: Exclude instances with a warning too.
        ignore_check_ids: Checks that do not count.
        near: Sort by distance from this node (also `_agent` or `_ip`); "" for random order.
        tags: Required tags; a tag that starts with `!` must be absent.
        node_meta, service_meta: Required metadata of the node and of the instance.
        connect: Select proxies of the service, and instances that support mTLS themselves.
    """

    service: str
    failover: QueryFailover = QueryFailover()
    only_passing: bool = False
    ignore_check_ids: tuple[str, ...] = ()
    near: str = ""
    tags: tuple[str, ...] = ()
    node_meta: dict[str, str] = {}
    service_meta: dict[str, str] = {}
    connect: bool = False


class QueryTemplate(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Makes a prepared query answer for every name that starts with the query's name.

    Attributes:
        type: `name_prefix_match`, or "" if the query is no template.
        regexp: RE2 expression that is matched with the requested name; `${match(N)}` inserts its
            groups.
        remove_empty_tags: Drop tags that are empty after rendering.
    """

    type: str = ""
    regexp: str = ""
    remove_empty_tags: bool = False


class PreparedQuery(msgspec.Struct, frozen=True, kw_only=True):
    """A stored query for instances of a service, found by id or name.

    Attributes:
        name: Unique, ignoring letter case. "" is allowed for a query with a session, and for one
            template, which then matches every name.
        session: The query is deleted with this session; "" for no session.
        token: A secret. Responses only show whether there is one.
        dns_ttl: TTL of DNS responses as a duration text; "" for the default.
    """

    id: str
    service: QueryService
    name: str = ""
    session: str = ""
    token: str = ""
    template: QueryTemplate = QueryTemplate()
    dns_ttl: str = ""
    create_index: int = 0
    modify_index: int = 0


class Coordinate(msgspec.Struct, frozen=True, kw_only=True):
    """Network coordinate of a host. All values are in seconds except `error`.

    Attributes:
        vec: Position in the Euclidean space.
        error: Uncertainty, from 0 (certain) to 1.5 (nothing measured).
        adjustment: Offset learned from the latest measurements.
        height: Latency of the host's own link to the network.
    """

    vec: tuple[float, ...]
    error: float
    adjustment: float
    height: float


class NodeCoordinate(msgspec.Struct, frozen=True, kw_only=True):
    """The coordinate of a node in a network segment; all nodes are in the segment ""."""

    node: str
    coordinate: Coordinate
    segment: str = ""


class Lineage(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Origin of a cluster (ADR 31). The state stores it, and consensus compares it with peers.

    Attributes:
        id: Id of the cluster: that of the recovery that has founded it, or else its registry's
            first identity.
        recovered_ms: Wall time of that recovery; 0 if there was none.
        replaces: Ids of the former clusters and of their members, the newest first.
        addresses: Raft addresses of these members, the newest first.
        paused: Ids of the joins with other datacenters that an operator has not resumed since.
        is_forced: The recovery undoes another one, so the size of that cluster does not count.
    """

    id: str = ""
    recovered_ms: int = 0
    replaces: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()
    paused: tuple[str, ...] = ()
    is_forced: bool = False

    def marks(self, members: Iterable[str]) -> tuple[str, ...]:
        """Return the ids of which any one in a `replaces` means this cluster.

        The members count for a cluster that was never recovered: a restore before version 0.5 may
        have changed its id.

        Args:
            members: Ids of its servers.
        """
        return (self.id,) if self.recovered_ms else tuple(filter(None, (self.id, *members)))


def worst_status(checks: Iterable[Check]) -> Status:
    """Return the worst status of the checks; passing if there are none."""
    worst = Status.PASSING
    for check in checks:
        if check.status is Status.CRITICAL:
            return Status.CRITICAL
        if check.status is Status.WARNING:
            worst = Status.WARNING
    return worst
