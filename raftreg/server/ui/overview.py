"""Summaries of the catalog for /v1/internal/ui, which Consul's web interface and other tools use.

Pure.

Consul does not document these endpoints. Fields and rules are those of its `agent/ui_endpoint.go`
(https://github.com/hashicorp/consul/blob/main/agent/ui_endpoint.go).
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any, NotRequired, TypedDict

from raftreg.core.catalog.table import Catalog
from raftreg.core.reads import ServiceEntry
from raftreg.model import Check, Node, ServiceInstance, Status, worst_status
from raftreg.runtime.steps import Steps
from raftreg.schema.catalog.json import (
    CheckJson,
    Meta,
    NodeServiceJson,
    check_json,
    node_service_json,
)
from raftreg.schema.json import Members

PROXY_KIND = "connect-proxy"
#: Kinds that a topology includes.
_SHOWN_IN_TOPOLOGY = frozenset({"", "ingress-gateway"})
_EXTERNAL_SOURCE = "external-source"

CheckKey = tuple[str, str]


class NodeDumpJson(TypedDict):
    """A node with all its instances and checks."""

    ID: str
    Node: str
    Address: str
    TaggedAddresses: Meta | None
    Meta: Meta | None
    Services: list[NodeServiceJson]
    Checks: list[CheckJson]


class GatewayConfigJson(TypedDict, total=False):
    """Gateway settings of a service."""

    AssociatedServiceCount: int
    Addresses: list[str]


class SummaryJson(TypedDict):
    """Summary of a service, with the numbers of its instances and checks."""

    Kind: NotRequired[str]
    Name: str
    Datacenter: str
    Tags: list[str] | None
    Nodes: list[str] | None
    ExternalSources: list[str] | None
    InstanceCount: int
    ChecksPassing: int
    ChecksWarning: int
    ChecksCritical: int
    GatewayConfig: GatewayConfigJson
    TransparentProxy: bool
    ConnectNative: bool


class ListedServiceJson(SummaryJson):
    """Summary of a service in the list of all services."""

    ConnectedWithProxy: bool
    ConnectedWithGateway: bool


class HealthCountJson(TypedDict):
    """Numbers of nodes, instances or checks by status."""

    Name: NotRequired[str]
    Total: int
    Passing: int
    Warning: int
    Critical: int


class CatalogOverviewJson(TypedDict):
    """Numbers of nodes, of instances by service, and of checks by name."""

    Nodes: list[HealthCountJson]
    Services: list[HealthCountJson]
    Checks: list[HealthCountJson]


def node_dump_json(catalog: Catalog, node: Node) -> dict[str, Any]:
    """Return a `NodeDumpJson`, whose instances and checks are rendered on demand."""
    return {
        "ID": node.id,
        "Node": node.name,
        "Address": node.address,
        "TaggedAddresses": node.tagged_addresses or None,
        "Meta": node.meta or None,
        "Services": map(node_service_json, catalog.services_of(node.name)),
        "Checks": map(check_json, catalog.checks_of(node.name)),
    }


def entries(catalog: Catalog, rows: Iterable[ServiceInstance]) -> Iterator[ServiceEntry]:
    """Yield instances with their nodes, and the checks of both."""
    for row in rows:
        node = catalog.nodes.get(row.node)
        if node is not None:
            yield ServiceEntry(node, row, catalog.health_checks(row))


# -- services --------------------------------------------------------------------------------------


class Summary:
    """Collects the instances of a service.

    Args:
        name: Name of the service.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        self.kind = ""
        self.datacenter = ""
        self.instances = 0
        self.native = False
        self.connected_with_proxy = False
        self._tags: set[str] = set()
        self._nodes: set[str] = set()
        self._sources: dict[str, None] = {}
        self._checks: dict[CheckKey, Check] = {}
        #: One value for each of its proxies.
        self._transparent: list[bool] = []

    def add(self, entry: ServiceEntry) -> None:
        """Add an instance."""
        row = entry.service
        self.kind, self.datacenter = row.kind, entry.node.datacenter
        self.instances += 1
        self.native |= row.connect.get("Native") is True
        self._nodes.add(entry.node.name)
        self._tags.update(row.tags)
        source = row.meta.get(_EXTERNAL_SOURCE)
        if source:
            self._sources[source] = None
        self._add_checks(entry.checks)

    def add_proxy(self, entry: ServiceEntry) -> None:
        """Add a proxy of this service. Its checks count for the service too."""
        self.connected_with_proxy = True
        self._transparent.append(entry.service.proxy.get("Mode") == "transparent")
        self._add_checks(entry.checks)

    def _add_checks(self, checks: Iterable[Check]) -> None:
        self._checks.update({(check.node, check.check_id): check for check in checks})

    def json(self) -> SummaryJson:
        """Return the JSON object. Empty lists are null."""
        counts = Counter(check.status for check in self._checks.values())
        out: SummaryJson = {
            "Name": self.name,
            "Datacenter": self.datacenter,
            "Tags": sorted(self._tags) or None,
            "Nodes": sorted(self._nodes) or None,
            "ExternalSources": list(self._sources) or None,
            "InstanceCount": self.instances,
            "ChecksPassing": counts[Status.PASSING],
            "ChecksWarning": counts[Status.WARNING],
            "ChecksCritical": counts[Status.CRITICAL],
            "GatewayConfig": {},
            "TransparentProxy": bool(self._transparent) and all(self._transparent),
            "ConnectNative": self.native,
        }
        if self.kind:
            out["Kind"] = self.kind
        return out


def summarize(found: Iterable[ServiceEntry | None]) -> Steps[dict[str, Summary]]:
    """Return the summaries of services by name. None in place of an entry is left out."""
    summaries: dict[str, Summary] = {}

    def of(name: str) -> Summary:
        return summaries.get(name) or summaries.setdefault(name, Summary(name))

    for entry in found:
        if entry is not None:
            of(entry.service.name).add(entry)
            if destination := destination_of(entry.service):
                of(destination).add_proxy(entry)
        yield
    return summaries


def summarize_named(catalog: Catalog, names: Collection[str]) -> Steps[dict[str, Summary]]:
    """Return the summaries of some services. The result may have incomplete ones of others."""
    rows: dict[tuple[str, str], ServiceInstance] = {}
    for name in sorted(names):
        for row in (*catalog.instances(name), *catalog.connected(name)):
            rows[row.node, row.id] = row
        yield
    return (yield from summarize(entries(catalog, rows.values())))


def listed_services(found: Iterable[ServiceEntry | None]) -> Iterator[ListedServiceJson | None]:
    """Yield the list of all services, sorted by name, with None while it is summarized."""
    summaries = yield from summarize(found)
    for name in sorted(summaries):
        summary = summaries.pop(name)
        yield ListedServiceJson(
            **summary.json(),
            ConnectedWithProxy=summary.connected_with_proxy,
            ConnectedWithGateway=False,
        )


# -- health ----------------------------------------------------------------------------------------


def overview(catalog: Catalog) -> Members:
    """Return a `CatalogOverviewJson`, made on demand."""

    def pairs() -> Iterator[tuple[str, Iterable[HealthCountJson | None]] | None]:
        of_nodes: Counter[Status] = Counter()
        for name in catalog.nodes:
            of_nodes[worst_status(catalog.checks_of_node_itself(name))] += 1
            yield None
        yield "Nodes", [_count(of_nodes)]
        instances = entries(catalog, catalog.all_services())
        yield "Services", _by_name((entry.service.name, entry.status) for entry in instances)
        yield "Checks", _by_name((check.name, check.status) for check in catalog.all_checks())

    return Members(pairs())


def _by_name(rows: Iterable[tuple[str, Status]]) -> Iterator[HealthCountJson | None]:
    """Yield the numbers of statuses for each name, with None while they are counted."""
    counts: defaultdict[str, Counter[Status]] = defaultdict(Counter)
    for name, status in rows:
        counts[name][status] += 1
        yield None
    for name in sorted(counts):
        yield {"Name": name, **_count(counts.pop(name))}


def _count(counts: Counter[Status]) -> HealthCountJson:
    """Return the counters of statuses with their total."""
    return {
        "Total": counts.total(),
        "Passing": counts[Status.PASSING],
        "Warning": counts[Status.WARNING],
        "Critical": counts[Status.CRITICAL],
    }


# -- topology --------------------------------------------------------------------------------------


def destination_of(instance: ServiceInstance) -> str:
    """Return the service that an instance is a proxy of; "" for an instance that is no proxy."""
    if instance.kind != PROXY_KIND:
        return ""
    name = _field(instance.proxy, "DestinationServiceName", "destination_service_name")
    return name if isinstance(name, str) else ""


def upstreams_of(instance: ServiceInstance) -> set[str]:
    """Return the services in the upstreams of an instance; empty for one that is no proxy."""
    listed = _field(instance.proxy, "Upstreams", "upstreams")
    names = [
        _field(each, "DestinationName", "destination_name")
        for each in (listed if isinstance(listed, list) else [])
        if isinstance(each, dict)
        and _field(each, "DestinationType", "destination_type") in {None, "", "service"}
    ]
    return {name for name in names if isinstance(name, str) and name}


def neighbours(catalog: Catalog, service: str) -> Steps[tuple[set[str], set[str]]]:
    """Return the services that a service calls, and those that call it.

    Both follow from the upstreams in the registrations of proxies.
    """
    upstreams: set[str] = set()
    downstreams: set[str] = set()
    for row in catalog.all_services():
        destination = destination_of(row)
        named = upstreams_of(row) if destination else set()
        if destination == service:
            upstreams |= named
        elif destination and service in named:
            downstreams.add(destination)
        yield
    return upstreams, downstreams


def shown_in_topology(summaries: Mapping[str, Summary], names: set[str]) -> Iterator[SummaryJson]:
    """Yield the summaries of some services, sorted by name.

    Services without instances are left out, and so are proxies and gateways except ingress
    gateways.
    """
    for name in sorted(names & summaries.keys()):
        if summaries[name].instances and summaries[name].kind in _SHOWN_IN_TOPOLOGY:
            yield summaries[name].json()


def _field(obj: dict[str, Any], *names: str) -> Any:
    return next((obj[name] for name in names if name in obj), None)
