"""Endpoints of a service, as proxies call them. Pure.

An instance with a sidecar, or with TLS of the mesh itself, is only called over TLS. Other instances
are called without TLS, unless the service is strict; the caller then applies the intentions. So the
instances of a service can join the mesh one by one. If a sidecar was stopped in order and its
service stays, that is called without TLS again, at first only if there are no other instances, as
it may be about to stop, too.

A sidecar represents its instance: its health is the worst status of both, and metadata, tags and
weights come from the instance unless the sidecar has its own.

This module decides for all proxies which instances get calls (ADR 14):

* An instance that is deregistered or in maintenance is *withdrawn*: it is left out, and proxies
  drain its connections.
* An instance with failing checks has weight 0: it gets no calls, keeps its connections, and counts
  for the health of its zone. Under a panic threshold that a user wrote, it keeps its weight.
  So does an outside service by default: callers may reach it although the servers don't.
* Instances of hosts whose lease has ended are left out, as they stay registered for days. If no
  live host has an instance, they count as failing: callers may reach hosts that the servers don't.
"""

import ipaddress
from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from typing import Any, Final, TypedDict

import msgspec

from raftreg.caches import weigh_rows
from raftreg.core.catalog import sidecars
from raftreg.core.catalog.reserved_checks import is_maintenance
from raftreg.core.catalog.rows import mesh_service
from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import Topic, fold
from raftreg.core.config.chain_graph import ChainTarget
from raftreg.core.config.entries.gateways import LinkedService
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.config.outside_services import listed_services, wants_tls
from raftreg.mesh.outside import needs_tls
from raftreg.mesh.proxy_config import Endpoint, Health
from raftreg.mesh.settings_reader import merged
from raftreg.model import (
    SERF_HEALTH,
    SERVER_SERVICE,
    Check,
    Node,
    ServiceInstance,
    Status,
    Weights,
    worst_status,
)
from raftreg.runtime.steps import Steps
from raftreg.schema.catalog.json import health_entry_json
from raftreg.schema.catalog.proxies import CONNECT_PROXY, inheriting, steps_aside
from raftreg.schema.catalog.zones import ZONE
from raftreg.schema.filter import stored_filter
from raftreg.schema.filter_fields import HEALTH_ENTRY

#: `MutualTLSMode` of a service that is only called over TLS.
STRICT: Final = "strict"
_HEALTH: Final = {status: Health(status.value) for status in Status}
_EVEN: Final = Weights()


def topics_endpoints(service: str) -> tuple[Topic, ...]:
    """Return the topics of changes that affect a service's endpoints."""
    return sidecars.topics_health_service(service)


def zone_of(service: ServiceInstance | None, node: Node | None) -> str:
    """Return the zone of an instance, or else of its node; "" if it is unknown."""
    own = service.meta.get(ZONE, "") if service is not None else ""
    return own or (node.meta.get(ZONE, "") if node is not None else "")


class Instances(msgspec.Struct, frozen=True):
    """Selects the instances of a target.

    Attributes:
        service: Name of the service.
        filter: Filter expression for their health entries; "" selects all.
        only_passing: Instances with a warning get no calls.
        strict: Leave out instances without TLS.
        panics: Instances with failing checks may get calls, by the panic threshold.
        outside_tls: The instances themselves are called, with the TLS of an outside service.
    """

    service: str
    filter: str = ""
    only_passing: bool = False
    strict: bool = False
    panics: bool = False
    outside_tls: bool = False


def instances_of(
    target: ChainTarget,
    entries: ConfigTable,
    blocks: Sequence[Mapping[str, Any]],
    linked: LinkedService | None = None,
) -> Instances:
    """Return the selection for a target.

    Args:
        target: The target.
        entries: All configuration entries.
        blocks: `settings_blocks` of its service.
        linked: Its entry among `listed_services`, which are never strict.
    """
    return Instances(
        service=target["Service"],
        filter=target["Subset"].get("Filter", ""),
        only_passing=target["Subset"].get("OnlyPassing", False),
        strict=linked is None and entries.mutual_tls(target["Service"]) == STRICT,
        outside_tls=linked is not None and wants_tls(linked),
        panics=bool(merged(blocks).get("Balance", {}).get("PanicThreshold", linked is not None)),
    )


class Endpoints:
    """The endpoints of a target.

    After a change, only those of changed instances are computed again.

    Args:
        wanted: Selects the instances.
    """

    def __init__(self, wanted: Instances) -> None:
        self._wanted = wanted
        expression = wanted.filter
        self._admits = stored_filter(expression, HEALTH_ENTRY) if expression else None
        self._known: dict[tuple[str, str], tuple[Rows, Endpoint | None]] = {}

    @cached_property
    def size_bytes(self) -> int:
        """Estimated memory of the rows of the last `read`."""
        return weigh_rows(self._known.values()) + 100 * len(self._known)

    def read(self, catalog: Catalog) -> Steps[tuple[Endpoint, ...]]:
        """Return the endpoints at the time of the first step, sorted by node and id."""
        pinned, called = catalog.pinned(self._wanted.service), []
        for each in called_rows(pinned or catalog, self._wanted):
            called.append(each)
            if pinned:
                yield
        before, after = self._known, {}
        live: list[Endpoint] = []
        dead: list[Endpoint] = []
        for rows in sorted(filter(None, called), key=_place):
            key = _place(rows)
            known = before.get(key)
            if known is None or known[0] != rows:
                known = (rows, self.endpoint(*rows))
            after[key] = known
            if (found := known[1]) is not None:
                ended = found.health is Health.CRITICAL and _lease_has_ended(rows[3])
                (dead if ended else live).append(found)
            yield
        self._known = after
        vars(self).pop("size_bytes", None)
        return tuple(live or dead)

    def endpoint(
        self,
        node: Node,
        row: ServiceInstance,
        other: ServiceInstance | None,
        checks: tuple[Check, ...],
    ) -> Endpoint | None:
        """Return the endpoint of an instance; None if it does not belong to the target."""
        if _is_withdrawn(row, other, checks):
            return None
        own = status = worst_status(checks)
        if other is not None and row.kind == CONNECT_PROXY:
            row = _with_defaults(row, other)
        elif other is not None:  # a stopped sidecar makes it critical, but leaves it its weight
            own = worst_status([each for each in checks if each.service_id != other.id])
            status = Status.CRITICAL
        if self._admits is not None and not self._admits(health_entry_json(node, row, checks)):
            return None
        weight = row.weights.warning if own is Status.WARNING else row.weights.passing
        is_failing = own is Status.CRITICAL and not self._wanted.panics
        is_excluded = self._wanted.only_passing and status is not Status.PASSING
        return Endpoint(
            key=f"{row.node}/{row.id}",
            address=row.address or node.address,
            port=row.port,
            weight=0 if is_failing or is_excluded else weight,
            zone=zone_of(row, node),
            health=_HEALTH[status],
            secure=speaks_tls(row) or self._wanted.outside_tls,
        )


#: The row that is called, and its counterpart: a sidecar's instance, or the stopped sidecar of an
#: instance.
Pair = tuple[ServiceInstance, ServiceInstance | None]
#: Node, row that is called, its counterpart, and the checks that determine its health.
Rows = tuple[Node, ServiceInstance, ServiceInstance | None, tuple[Check, ...]]


def _place(rows: Rows) -> tuple[str, str]:
    return rows[1].node, rows[1].id


def called_rows(catalog: Catalog, wanted: Instances) -> Iterator[Rows | None]:
    """Yield the instances that calls to a service reach, those with TLS first; None for a step."""
    for pair in callable_instances(catalog, wanted):
        if pair and (node := catalog.nodes.get(pair[0].node)) and pair[0].port:
            yield node, *pair, checks_of(catalog, *pair)
        else:
            yield None


def remote_rows(catalog: Catalog, row: ServiceInstance) -> Rows | None:
    """Return the rows of a mesh endpoint in another datacenter; None if its node is missing.

    They are untrusted, so fields that may hold values of any type are dropped.
    """
    node, named = catalog.nodes.get(row.node), row.proxy.get("DestinationServiceID")
    if node is None:
        return None
    named = named if isinstance(named, str) and row.kind == CONNECT_PROXY else ""
    other = catalog.service(row.node, named) if named else None
    row = msgspec.structs.replace(row, proxy={"DestinationServiceID": named}, connect={})
    return node, row, other, checks_of(catalog, row, other)


def remote_ip(address: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """Return the IP address of an instance in another datacenter; None if it must not be called.

    A host name would make Envoy's whole cluster, with its local instances, wait for DNS.
    """
    try:
        ip = ipaddress.ip_address(address)
    except ValueError:
        return None
    is_special = ip.is_unspecified or ip.is_multicast or ip.is_link_local
    is_alias = isinstance(ip, ipaddress.IPv6Address) and bool(ip.scope_id or ip.ipv4_mapped)
    return None if is_special or is_alias else ip


def checks_of(
    catalog: Catalog, row: ServiceInstance, other: ServiceInstance | None
) -> tuple[Check, ...]:
    """Return the checks of a row, of its node, and of its counterpart (see `Pair`)."""
    return (
        *catalog.checks_of_node_itself(row.node),
        *catalog.checks_of_instance(row.node, row.id),
        *(catalog.checks_of_instance(other.node, other.id) if other is not None else ()),
    )


def is_withdrawn(catalog: Catalog, sidecar: ServiceInstance) -> bool:
    """Return whether the instance behind a sidecar is deregistered or in maintenance."""
    found = sidecars.represented(catalog, sidecar, sidecar.proxy["DestinationServiceName"], ())
    other = found[0] if len(found) == 1 else None
    return _is_withdrawn(sidecar, other, checks_of(catalog, sidecar, other))


def _is_withdrawn(
    row: ServiceInstance, other: ServiceInstance | None, checks: tuple[Check, ...]
) -> bool:
    # A sidecar outlives the registration of its instance, with a failing alias check.
    is_alone = other is None and bool(row.proxy.get("DestinationServiceID"))
    return any(
        is_maintenance(each.check_id) or (is_alone and each.type == "alias")
        for each in checks
        if each.status is Status.CRITICAL
    )


def _lease_has_ended(checks: tuple[Check, ...]) -> bool:
    return any(each.check_id == SERF_HEALTH and each.status is Status.CRITICAL for each in checks)


def speaks_tls(row: ServiceInstance) -> bool:
    """Return whether the instance or sidecar accepts TLS of the mesh."""
    return row.kind == CONNECT_PROXY or row.connect.get("Native") is True


def callable_instances(catalog: Catalog, wanted: Instances) -> Iterator[Pair | None]:
    """Yield the sidecars of a service with their instances, and instances without a sidecar.

    None marks a step without a result.
    """
    instances = yield from catalog.scan_instances(wanted.service)
    if wanted.outside_tls:
        yield from ((row, None) for row in instances)
        return
    plain = {(row.node, row.id): row for row in instances}
    stopped: dict[tuple[str, str], ServiceInstance] = {}
    connected = yield from catalog.scan_instances(wanted.service, connected=True)
    named = sidecars.named_instances(connected)
    for row in connected:
        if row.kind != CONNECT_PROXY:
            yield row, None
            plain.pop((row.node, row.id), None)
            continue
        represented = sidecars.represented(catalog, row, wanted.service, named)
        if steps_aside(row) and not wanted.strict and row.proxy.get("MutualTLSMode") != STRICT:
            stopped |= {(each.node, each.id): row for each in represented}
            yield None
            continue
        yield row, represented[0] if len(represented) == 1 else None
        for each in represented:
            plain.pop((each.node, each.id), None)
    if not wanted.strict:
        yield from ((row, stopped.get(key)) for key, row in plain.items())


def _with_defaults(row: ServiceInstance, represented: ServiceInstance) -> ServiceInstance:
    """Return a sidecar's row; tags, metadata and weights default to those of its instance."""
    weights = represented.weights if row.weights == _EVEN else row.weights
    return msgspec.structs.replace(inheriting(row, represented), weights=weights)


class CoverageJson(TypedDict):
    """TLS coverage of a service.

    `Secured` instances have a sidecar or TLS of their own, others are `InTheClear`.

    With a strict `MutualTLSMode`, plaintext instances are not called.
    """

    Service: str
    Secured: int
    InTheClear: int
    MutualTLSMode: str


def coverage(catalog: Catalog, entries: ConfigTable) -> Iterator[CoverageJson | None]:
    """Yield the TLS coverage of each service, sorted by name, without the servers' own service.

    Outside services are left out, too: they get no sidecar, and `strict` exempts them. The catalog
    is `frozen`. None marks a step without a result.
    """
    listed = listed_services(entries)
    for name in sorted({*catalog.service_names(), *catalog.connected_names()} - {SERVER_SERVICE}):
        rows = yield from catalog.scan_instances(name)
        rows += yield from catalog.scan_instances(name, connected=True)
        yield None
        if name not in (mesh_service(row) or ("" if row.kind else row.name) for row in rows):
            continue
        if fold(name) in listed or needs_tls(listed, catalog, name):
            continue
        called = []
        for pair in callable_instances(catalog, Instances(name)):
            called.append(pair and speaks_tls(pair[0]))
            yield None
        yield CoverageJson(
            Service=name,
            Secured=called.count(True),
            InTheClear=called.count(False),
            MutualTLSMode=entries.mutual_tls(name),
        )
