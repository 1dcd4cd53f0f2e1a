"""JSON objects of nodes, services and checks, as servers and agents return them. Pure.

Fields have the names of Consul's API (https://developer.hashicorp.com/consul/api-docs). Nulls and
empty lists are those of Consul 1.8. They differ between endpoints, and clients rely on them.
"""

from collections.abc import Iterable
from typing import Any, Final, Literal, NotRequired, TypedDict

from raftreg.model import Check, Node, ServiceAddress, ServiceInstance, Weights

Json = dict[str, Any]
StatusName = Literal["passing", "warning", "critical"]
Meta = dict[str, str]

_TIMES: Final = frozenset({"Interval", "Timeout"})


class WeightsJson(TypedDict):
    """Weights of an instance for load balancing, while it is passing or has a warning."""

    Passing: int
    Warning: int


class ServiceAddressJson(TypedDict):
    """An additional address of an instance, with a tag such as `lan` or `virtual`."""

    Address: str
    Port: int


class NodeJson(TypedDict):
    """A node (host)."""

    ID: str
    Node: str
    Address: str
    Datacenter: str
    TaggedAddresses: Meta | None
    Meta: Meta | None
    CreateIndex: int
    ModifyIndex: int


class NodeServiceJson(TypedDict):
    """An instance, in health entries and in /v1/catalog/node."""

    Kind: NotRequired[str]
    ID: str
    Service: str
    Tags: list[str]
    Address: str
    Meta: Meta | None
    Port: int
    Weights: WeightsJson
    EnableTagOverride: bool
    Proxy: dict[str, Any]
    Connect: dict[str, Any]
    CreateIndex: int
    ModifyIndex: int
    TaggedAddresses: NotRequired[dict[str, ServiceAddressJson]]


class CatalogServiceJson(TypedDict):
    """An instance with its node, in /v1/catalog/service."""

    ID: str
    Node: str
    Address: str
    Datacenter: str
    TaggedAddresses: Meta | None
    NodeMeta: Meta | None
    ServiceKind: str
    ServiceID: str
    ServiceName: str
    ServiceTags: list[str]
    ServiceAddress: str
    ServiceWeights: WeightsJson
    ServiceMeta: Meta
    ServicePort: int
    ServiceEnableTagOverride: bool
    ServiceProxy: dict[str, Any]
    ServiceConnect: dict[str, Any]
    CreateIndex: int
    ModifyIndex: int
    ServiceTaggedAddresses: NotRequired[dict[str, ServiceAddressJson]]


class CheckJson(TypedDict):
    """A health check. `Interval` and `Timeout` are "" for checks without probes."""

    Node: str
    CheckID: str
    Name: str
    Status: StatusName
    Notes: str
    Output: str
    ServiceID: str
    ServiceName: str
    ServiceTags: list[str]
    Type: str
    Interval: str
    Timeout: str
    ExposedPort: int
    Definition: dict[str, Any]
    CreateIndex: int
    ModifyIndex: int


class HealthEntryJson(TypedDict):
    """An instance with its node and the checks of both."""

    Node: NodeJson
    Service: NodeServiceJson
    Checks: list[CheckJson]


class SidecarEntryJson(HealthEntryJson, total=False):
    """An instance with its node and checks. `?sidecars` adds the id of its sidecar; "": none."""

    Sidecar: str


class CatalogNodeJson(TypedDict):
    """A node with its instances by id."""

    Node: NodeJson
    Services: dict[str, NodeServiceJson]


class NodeServicesJson(TypedDict):
    """A node with a list of its instances. Both are null for an unknown node."""

    Node: NodeJson | None
    Services: list[NodeServiceJson] | None


class AgentServiceJson(TypedDict):
    """An instance, as the agent on its node returns it."""

    Kind: NotRequired[str]
    ID: str
    Service: str
    Tags: list[str]
    Meta: Meta
    Port: int
    Address: str
    Weights: WeightsJson
    EnableTagOverride: bool
    TaggedAddresses: NotRequired[dict[str, ServiceAddressJson]]
    Proxy: NotRequired[dict[str, Any]]
    Connect: NotRequired[dict[str, Any]]
    Datacenter: NotRequired[str]


class AgentServiceHashJson(AgentServiceJson):
    """An instance with the hash of its content. A blocking query waits for another hash."""

    ContentHash: str


class AgentHealthJson(TypedDict):
    """Health of an instance of this agent."""

    AggregatedStatus: Literal["passing", "warning", "critical", "maintenance"]
    Service: AgentServiceJson | None
    Checks: list[CheckJson] | None


def node_json(node: Node) -> NodeJson:
    """Return a node, for /v1/catalog/nodes and the `Node` of health entries."""
    return {
        "ID": node.id,
        "Node": node.name,
        "Address": node.address,
        "Datacenter": node.datacenter,
        "TaggedAddresses": node.tagged_addresses or None,
        "Meta": node.meta or None,
        "CreateIndex": node.create_index,
        "ModifyIndex": node.modify_index,
    }


def node_service_json(service: ServiceInstance) -> NodeServiceJson:
    """Return an instance, for health entries and /v1/catalog/node."""
    out: NodeServiceJson = {
        "ID": service.id,
        "Service": service.name,
        "Tags": list(service.tags),
        "Address": service.address,
        "Meta": service.meta or None,
        "Port": service.port,
        "Weights": weights_json(service.weights),
        "EnableTagOverride": service.enable_tag_override,
        "Proxy": service.proxy or {"MeshGateway": {}, "Expose": {}},
        "Connect": service.connect,
        "CreateIndex": service.create_index,
        "ModifyIndex": service.modify_index,
    }
    if service.kind:
        out["Kind"] = service.kind
    if service.tagged_addresses:
        out["TaggedAddresses"] = service_addresses_json(service.tagged_addresses)
    return out


def catalog_service_json(node: Node, service: ServiceInstance) -> CatalogServiceJson:
    """Return an entry of /v1/catalog/service."""
    out: CatalogServiceJson = {
        "ID": node.id,
        "Node": node.name,
        "Address": node.address,
        "Datacenter": node.datacenter,
        "TaggedAddresses": node.tagged_addresses or None,
        "NodeMeta": node.meta or None,
        "ServiceKind": service.kind,
        "ServiceID": service.id,
        "ServiceName": service.name,
        "ServiceTags": list(service.tags),
        "ServiceAddress": service.address,
        "ServiceWeights": weights_json(service.weights),
        "ServiceMeta": service.meta,
        "ServicePort": service.port,
        "ServiceEnableTagOverride": service.enable_tag_override,
        "ServiceProxy": service.proxy or {"MeshGateway": {}, "Expose": {}},
        "ServiceConnect": service.connect,
        "CreateIndex": service.create_index,
        "ModifyIndex": service.modify_index,
    }
    if service.tagged_addresses:
        out["ServiceTaggedAddresses"] = service_addresses_json(service.tagged_addresses)
    return out


def check_json(check: Check) -> CheckJson:
    """Return a check, for /v1/health/* and /v1/agent/checks.

    Agents store `Interval` and `Timeout` of their checks in the `Definition`. A `Definition` with
    nothing else is shown empty, as in Consul, since programs run checks that have a definition.
    """
    definition = check.definition
    return {
        "Node": check.node,
        "CheckID": check.check_id,
        "Name": check.name,
        "Status": check.status.value,
        "Notes": check.notes,
        "Output": check.output,
        "ServiceID": check.service_id,
        "ServiceName": check.service_name,
        "ServiceTags": list(check.service_tags),
        "Type": check.type,
        "Interval": definition.get("Interval", ""),
        "Timeout": definition.get("Timeout", ""),
        "ExposedPort": 0,  # port of a path that a proxy exposes for checks, which none does here
        "Definition": {} if definition.keys() <= _TIMES else definition,
        "CreateIndex": check.create_index,
        "ModifyIndex": check.modify_index,
    }


def health_entry_json(
    node: Node, service: ServiceInstance, checks: Iterable[Check]
) -> HealthEntryJson:
    """Return an entry of /v1/health/service."""
    return {
        "Node": node_json(node),
        "Service": node_service_json(service),
        "Checks": [check_json(check) for check in checks],
    }


def agent_service_json(service: ServiceInstance, *, datacenter: str = "") -> AgentServiceJson:
    """Return an instance for /v1/agent/services, where `Tags` and `Meta` are never null."""
    out: AgentServiceJson = {
        "ID": service.id,
        "Service": service.name,
        "Tags": list(service.tags),
        "Meta": service.meta,
        "Port": service.port,
        "Address": service.address,
        "Weights": weights_json(service.weights),
        "EnableTagOverride": service.enable_tag_override,
    }
    if service.kind:
        out["Kind"] = service.kind
    if service.tagged_addresses:
        out["TaggedAddresses"] = service_addresses_json(service.tagged_addresses)
    if service.proxy:
        out["Proxy"] = service.proxy
    if service.connect:
        out["Connect"] = service.connect
    if datacenter:
        out["Datacenter"] = datacenter
    return out


def weights_json(weights: Weights) -> WeightsJson:
    """Return the `Weights` of an instance."""
    return {"Passing": weights.passing, "Warning": weights.warning}


def service_addresses_json(addresses: dict[str, ServiceAddress]) -> dict[str, ServiceAddressJson]:
    """Return the `TaggedAddresses` of an instance."""
    return {
        tag: {"Address": address.address, "Port": address.port}
        for tag, address in addresses.items()
    }
