"""Objects of Kubernetes' API, with only the fields that the registrar reads.

https://kubernetes.io/docs/reference/kubernetes-api/service-resources/
"""

from collections.abc import Collection
from typing import Final

import msgspec

CONSUL: Final = "consul.hashicorp.com/"
OWN: Final = "raftreg/"
IMPORT: Final = f"{OWN}import"
#: Value of the label `managed-by` on the slices that the registrar writes.
MANAGER: Final = "raftreg"

#: Namespace and name of an object.
Key = tuple[str, str]


class _Json(msgspec.Struct, frozen=True, rename="camel", omit_defaults=True, gc=False):
    """Base class of all parts. Unknown fields are skipped, and take no memory."""


class Labels(_Json, frozen=True):
    """The labels of an EndpointSlice."""

    service: str = msgspec.field(name="kubernetes.io/service-name", default="")
    manager: str = msgspec.field(name="endpointslice.kubernetes.io/managed-by", default="")


class Owner(_Json, frozen=True):
    """An object whose deletion deletes another."""

    api_version: str
    kind: str
    name: str
    uid: str


class Metadata(_Json, frozen=True):
    """Metadata of an object, a list or a bookmark. `next_page` is "" on a list's last page."""

    namespace: str = ""
    name: str = ""
    uid: str = ""
    resource_version: str = ""
    creation_timestamp: str | None = None
    deletion_timestamp: str | None = None
    labels: Labels = Labels()
    annotations: dict[str, str] = {}
    owner_references: tuple[Owner, ...] = ()
    next_page: str = msgspec.field(name="continue", default="")

    def __post_init__(self) -> None:
        # Other annotations may hold a copy of the whole object.
        for key in [key for key in self.annotations if not key.startswith((CONSUL, OWN))]:
            del self.annotations[key]


class Object(_Json, frozen=True):
    """Any object."""

    metadata: Metadata

    @property
    def key(self) -> Key:
        """Namespace and name."""
        return self.metadata.namespace, self.metadata.name


class Port(_Json, frozen=True):
    """A port of a Service, or under the same name its target port in a slice."""

    name: str = ""
    port: int | None = None
    protocol: str = "TCP"
    app_protocol: str = ""
    node_port: int = 0


class ServiceSpec(_Json, frozen=True):
    """What the user has written of a Service."""

    type: str = "ClusterIP"
    ports: tuple[Port, ...] = ()
    selector: dict[str, str] = {}
    ip_families: tuple[str, ...] = ()
    publish_not_ready_addresses: bool = False


class Ingress(_Json, frozen=True):
    """An address of a load balancer."""

    ip: str = ""
    hostname: str = ""


class LoadBalancer(_Json, frozen=True):
    """The load balancer of a Service."""

    ingress: tuple[Ingress, ...] = ()


class ServiceStatus(_Json, frozen=True):
    """What controllers have written of a Service."""

    load_balancer: LoadBalancer = LoadBalancer()


class Service(Object, frozen=True):
    """A Service."""

    spec: ServiceSpec = ServiceSpec()
    status: ServiceStatus = ServiceStatus()

    @property
    def families(self) -> tuple[str, ...]:
        """The address families in which it exists, the primary one first."""
        return self.spec.ip_families or ("IPv4", "IPv6")


class Conditions(_Json, frozen=True):
    """State of an endpoint. None: unknown, which counts as ready."""

    ready: bool | None = None
    serving: bool | None = None
    terminating: bool | None = None


class Endpoint(_Json, frozen=True):
    """A pod in a slice. Only its first address has a meaning."""

    addresses: tuple[str, ...]
    conditions: Conditions = Conditions()
    node_name: str = ""
    zone: str = ""

    @property
    def is_ready(self) -> bool:
        """True if it takes new calls. With `publishNotReadyAddresses`, only `serving` tells."""
        state = self.conditions
        return state.ready is not False and state.serving is not False and not state.terminating


class Slice(Object, frozen=True):
    """An EndpointSlice."""

    address_type: str
    ports: tuple[Port, ...] | None = None
    endpoints: tuple[Endpoint, ...] | None = None

    @property
    def service(self) -> Key:
        """Namespace and name of its Service."""
        return self.metadata.namespace, self.metadata.labels.service

    @property
    def is_imported(self) -> bool:
        """True if the registrar has written it."""
        return self.metadata.labels.manager == MANAGER


class NodeAddress(_Json, frozen=True):
    """An address of a node."""

    type: str
    address: str


class NodeStatus(_Json, frozen=True):
    """What the kubelet has written of its node."""

    addresses: tuple[NodeAddress, ...] = ()


class Node(Object, frozen=True):
    """A node of Kubernetes."""

    status: NodeStatus = NodeStatus()

    def address_in(self, families: Collection[str]) -> str:
        """Return its first external address in these families, else an internal one, else ""."""
        kinds = ("ExternalIP", "InternalIP")
        rows = [row for row in self.status.addresses if family_of(row.address) in families]
        return next((row.address for kind in kinds for row in rows if row.type == kind), "")


class Cluster(msgspec.Struct, frozen=True):
    """The objects of a cluster."""

    services: dict[Key, Service] = {}
    slices: dict[Key, Slice] = {}
    nodes: dict[Key, Node] = {}


def family_of(address: str) -> str:
    """Return the family of an IP address, as Kubernetes names it."""
    return "IPv6" if ":" in address else "IPv4"


def subject(service: Key) -> str:
    """Return the name of a Service in the log."""
    return f"Service {'/'.join(service)}"
