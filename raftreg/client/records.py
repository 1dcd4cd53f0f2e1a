"""Converts the JSON of Consul's API to the types of `raftreg.model`.

The private structs have the fields of the JSON objects. They accept more than raftreg's servers
send (`raftreg.schema.catalog.json`): fields may be missing, as in responses of Consul or of other
versions, and lists and maps may be null.
"""

import base64
import binascii
from collections.abc import Iterator
from typing import Any

import msgspec

from raftreg.client.http import Response
from raftreg.durations import parse_duration
from raftreg.errors import BadAnswer, InvalidRequest
from raftreg.model import (
    Check,
    Coordinate,
    KVEntry,
    Node,
    NodeCoordinate,
    ServiceAddress,
    ServiceInstance,
    Session,
    SessionBehavior,
    Status,
    Weights,
    worst_status,
)


class HealthEntry(msgspec.Struct, frozen=True, kw_only=True):
    """An instance with its node and the checks of both."""

    node: Node
    service: ServiceInstance
    checks: tuple[Check, ...] = ()

    @property
    def status(self) -> Status:
        """The worst status of the checks; passing if there are none."""
        return worst_status(self.checks)

    @property
    def address(self) -> str:
        """The address to connect to: that of the instance, or else of its node."""
        return self.service.address or self.node.address


class NodeEntry(msgspec.Struct, frozen=True, kw_only=True):
    """A node with its instances."""

    node: Node
    services: tuple[ServiceInstance, ...] = ()


class QueryResult(msgspec.Struct, frozen=True, kw_only=True):
    """Result of a prepared query.

    Attributes:
        service: Name of the service.
        entries: Healthy instances, nearest first or shuffled.
        dns_ttl: TTL of DNS answers, as a duration; "" if the query does not set it.
        datacenter: Datacenter of the instances.
        failovers: Number of other datacenters tried.
    """

    service: str
    entries: tuple[HealthEntry, ...] = ()
    dns_ttl: str = ""
    datacenter: str = ""
    failovers: int = 0


class TxnOutcome(msgspec.Struct, frozen=True, kw_only=True):
    """Result of a transaction. It took effect if `errors` is empty. Consul sends no `index`."""

    results: tuple[dict[str, Any], ...] = ()
    errors: tuple[tuple[int, str], ...] = ()
    index: int = 0

    @property
    def ok(self) -> bool:
        """The transaction took effect."""
        return not self.errors


class ServiceSummary(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """A service in /v1/health/services.

    Attributes:
        status: The best status of its instances.
        tags: Tags of all instances.
        meta: Metadata of all instances: the values of each key.
        nodes: Number of nodes with an instance.
        passing, warning, critical: Numbers of instances.
    """

    name: str
    status: Status
    tags: tuple[str, ...] = ()
    meta: dict[str, tuple[str, ...]] = {}
    nodes: int = 0
    passing: int = 0
    warning: int = 0
    critical: int = 0


class ServicePage(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """A page of services, sorted by name.

    `after` is the cursor for the next page; "" on the last one.
    """

    services: tuple[ServiceSummary, ...]
    after: str = ""


class _Wire(msgspec.Struct, frozen=True, rename="pascal"):
    """Base class of the JSON objects. Names are CamelCase, and unknown fields are ignored.

    The method `row` of a subclass returns the object as its type in `raftreg.model`, or as one of
    the types above.
    """

    def values(self) -> dict[str, Any]:
        """Return the fields that are not null, by name."""
        fields = msgspec.structs.asdict(self)
        return {name: value for name, value in fields.items() if value is not None}


class _Kv(_Wire, frozen=True, kw_only=True):
    key: str
    value: str | None = None
    flags: int = 0
    session: str = ""
    lock_index: int = 0
    create_index: int = 0
    modify_index: int = 0
    ttl: str = msgspec.field(name="TTL", default="")

    def row(self) -> KVEntry:
        try:
            value = base64.b64decode(self.value or "", validate=True)
        except binascii.Error as error:
            raise BadAnswer(f"the value of key {self.key!r} is not base64: {error}") from error
        return KVEntry(
            key=self.key,
            value=value,
            flags=self.flags,
            session=self.session or None,
            lock_index=self.lock_index,
            create_index=self.create_index,
            modify_index=self.modify_index,
            ttl_ms=round(seconds(self.ttl) * 1000) if self.ttl else 0,
        )


class _Node(_Wire, frozen=True, kw_only=True):
    id: str = msgspec.field(name="ID", default="")
    name: str = msgspec.field(name="Node")
    address: str = ""
    datacenter: str = ""
    tagged_addresses: dict[str, str] | None = None
    meta: dict[str, str] | None = None
    create_index: int = 0
    modify_index: int = 0

    def row(self) -> Node:
        return Node(**self.values())


class _Address(_Wire, frozen=True):
    address: str = ""
    port: int = 0


class _Weights(_Wire, frozen=True):
    passing: int = 1
    warning: int = 1


class _Service(_Wire, frozen=True, kw_only=True):
    id: str = msgspec.field(name="ID")
    name: str = msgspec.field(name="Service")
    tags: tuple[str, ...] | None = None
    address: str = ""
    port: int = 0
    meta: dict[str, str] | None = None
    tagged_addresses: dict[str, _Address] | None = None
    weights: _Weights | None = None
    enable_tag_override: bool = False
    kind: str = ""
    proxy: dict[str, Any] | None = None
    connect: dict[str, Any] | None = None
    create_index: int = 0
    modify_index: int = 0

    def row(self, node: str) -> ServiceInstance:
        values = self.values()
        if self.weights is not None:
            values["weights"] = Weights(self.weights.passing, self.weights.warning)
        if self.tagged_addresses is not None:
            values["tagged_addresses"] = {
                tag: ServiceAddress(each.address, each.port)
                for tag, each in self.tagged_addresses.items()
            }
        return ServiceInstance(node=node, **values)


class _CatalogService(_Wire, frozen=True, kw_only=True):
    """A row of /v1/catalog/service/:name: node and instance in one object."""

    id: str = msgspec.field(name="ID", default="")
    node: str
    address: str = ""
    datacenter: str = ""
    tagged_addresses: dict[str, str] | None = None
    node_meta: dict[str, str] | None = None
    service_id: str = msgspec.field(name="ServiceID")
    service_name: str
    service_tags: tuple[str, ...] | None = None
    service_address: str = ""
    service_tagged_addresses: dict[str, _Address] | None = None
    service_weights: _Weights | None = None
    service_meta: dict[str, str] | None = None
    service_port: int = 0
    service_enable_tag_override: bool = False
    service_kind: str = ""
    service_proxy: dict[str, Any] | None = None
    service_connect: dict[str, Any] | None = None
    create_index: int = 0
    modify_index: int = 0

    def row(self) -> HealthEntry:
        node = _Node(
            id=self.id,
            name=self.node,
            address=self.address,
            datacenter=self.datacenter,
            tagged_addresses=self.tagged_addresses,
            meta=self.node_meta,
        )
        service = _Service(
            id=self.service_id,
            name=self.service_name,
            tags=self.service_tags,
            address=self.service_address,
            port=self.service_port,
            meta=self.service_meta,
            tagged_addresses=self.service_tagged_addresses,
            weights=self.service_weights,
            enable_tag_override=self.service_enable_tag_override,
            kind=self.service_kind,
            proxy=self.service_proxy,
            connect=self.service_connect,
            create_index=self.create_index,
            modify_index=self.modify_index,
        )
        return HealthEntry(node=node.row(), service=service.row(self.node))


class _Check(_Wire, frozen=True, kw_only=True):
    node: str = ""
    check_id: str = msgspec.field(name="CheckID")
    name: str = ""
    status: Status = Status.CRITICAL
    notes: str = ""
    output: str = ""
    service_id: str = msgspec.field(name="ServiceID", default="")
    service_name: str = ""
    service_tags: tuple[str, ...] | None = None
    type: str = ""
    definition: dict[str, Any] | None = None
    create_index: int = 0
    modify_index: int = 0

    def row(self) -> Check:
        return Check(**self.values())


class _Session(_Wire, frozen=True, kw_only=True):
    id: str = msgspec.field(name="ID")
    node: str = ""
    name: str = ""
    behavior: SessionBehavior = SessionBehavior.RELEASE
    ttl: str = msgspec.field(name="TTL", default="")
    lock_delay: float = 0
    node_checks: tuple[str, ...] | None = None
    service_checks: tuple[Any, ...] | None = None
    create_index: int = 0
    modify_index: int = 0

    def row(self) -> Session:
        values = self.values()
        values["lock_delay_s"] = values.pop("lock_delay") / 1e9
        values["service_checks"] = tuple(_check_id(each) for each in self.service_checks or ())
        return Session(ttl_s=seconds(self.ttl) if self.ttl else 0.0, **values)


class _HealthEntry(_Wire, frozen=True, kw_only=True):
    node: _Node
    service: _Service
    checks: tuple[_Check, ...] | None = None

    def row(self) -> HealthEntry:
        return HealthEntry(
            node=self.node.row(),
            service=self.service.row(self.node.name),
            checks=tuple(check.row() for check in self.checks or ()),
        )


class _QueryDns(_Wire, frozen=True):
    ttl: str = msgspec.field(name="TTL", default="")


class _Executed(_Wire, frozen=True, kw_only=True):
    service: str
    nodes: list[_HealthEntry] | None = None
    dns: _QueryDns = msgspec.field(name="DNS", default=_QueryDns())
    datacenter: str = ""
    failovers: int = 0


class _Coord(_Wire, frozen=True, kw_only=True):
    vec: tuple[float, ...]
    error: float = 0.0
    adjustment: float = 0.0
    height: float = 0.0


class _NodeCoordinate(_Wire, frozen=True, kw_only=True):
    node: str
    segment: str = ""
    coord: _Coord

    def row(self) -> NodeCoordinate:
        return NodeCoordinate(
            node=self.node,
            segment=self.segment,
            coordinate=Coordinate(**msgspec.structs.asdict(self.coord)),
        )


class _NodeEntry(_Wire, frozen=True, kw_only=True):
    node: _Node
    services: dict[str, _Service] | None = None

    def row(self) -> NodeEntry:
        services = (self.services or {}).values()
        return NodeEntry(
            node=self.node.row(),
            services=tuple(service.row(self.node.name) for service in services),
        )


class _ServiceInstances(_Wire, frozen=True):
    instances: list[_HealthEntry]


class _InstancePage(_Wire, frozen=True):
    services: list[_ServiceInstances]
    after: str = ""


class _TxnError(_Wire, frozen=True):
    op_index: int = 0
    what: str = ""


class _TxnAnswer(_Wire, frozen=True):
    results: list[dict[str, Any]] | None = None
    errors: list[_TxnError] | None = None


def seconds(duration: str) -> float:
    """Parse a duration as Go writes it ("1m30s", "10.0s").

    Raises:
        BadAnswer: It is malformed.
    """
    try:
        return parse_duration(duration)
    except InvalidRequest:
        raise BadAnswer(f"{duration!r} is no duration") from None


def duration_text(value_s: float) -> str:
    """Format seconds as a duration that Go parses, rounded to milliseconds."""
    return f"{round(value_s * 1000)}ms" if value_s % 1 else f"{int(value_s)}s"


def _check_id(value: Any) -> str:
    """Return the id of a session's check, which is an object or a string."""
    return str(value.get("ID", "")) if isinstance(value, dict) else str(value)


def kv_entries(response: Response) -> list[KVEntry]:
    """Read the response of /v1/kv. Status 404 means that there are no entries."""
    if response.status == 404:
        return []
    return [one.row() for one in response.json(list[_Kv])]


def kv_keys(response: Response) -> list[str]:
    """Read the response of /v1/kv with `keys`. Status 404 means that there are no keys."""
    return [] if response.status == 404 else response.json(list[str] | None) or []


def service_page(response: Response) -> ServicePage:
    """Read the response of /v1/health/services."""
    page: ServicePage = response.json(ServicePage)
    return page


def instance_page(response: Response) -> tuple[list[HealthEntry], str]:
    """Read the response of /v1/health/services?instances: the instances, and the cursor."""
    page: _InstancePage = response.json(_InstancePage)
    return [one.row() for service in page.services for one in service.instances], page.after


def kv_entry(row: Any) -> KVEntry:
    """Read a key in a stream of deltas."""
    return _converted(row, _Kv).row()


def health_entry(row: Any) -> HealthEntry:
    """Read an instance in a stream of deltas."""
    return _converted(row, _HealthEntry).row()


def _converted[R: _Wire](row: Any, kind: type[R]) -> R:
    """Convert a JSON row to its struct. Raises `BadAnswer` if it does not match."""
    try:
        return msgspec.convert(row, kind)
    except msgspec.ValidationError as error:
        raise BadAnswer(f"a row is not what was asked: {error}") from error


def nodes(response: Response) -> list[Node]:
    """Read the response of /v1/catalog/nodes."""
    return [one.row() for one in response.json(list[_Node] | None) or ()]


def node_entry(response: Response) -> NodeEntry | None:
    """Read the response of /v1/catalog/node/:node; None for an unknown node."""
    found = response.json(_NodeEntry | None)
    return None if found is None else found.row()


def catalog_services(response: Response) -> list[HealthEntry]:
    """Read the response of /v1/catalog/service/:name. The entries have no checks."""
    return [one.row() for one in response.json(list[_CatalogService] | None) or ()]


def health_entries(response: Response) -> list[HealthEntry]:
    """Read the response of /v1/health/service/:name."""
    return [one.row() for one in response.json(list[_HealthEntry] | None) or ()]


def query_result(response: Response) -> QueryResult:
    """Read the response of /v1/query/:name/execute."""
    result, entries = query_parts(response)
    return msgspec.structs.replace(result, entries=tuple(entries))


def query_parts(response: Response) -> tuple[QueryResult, Iterator[HealthEntry]]:
    """Read the same response: the result without entries, and the entries, made on demand."""
    found: _Executed = response.json(_Executed)
    result = QueryResult(
        service=found.service,
        dns_ttl=found.dns.ttl,
        datacenter=found.datacenter,
        failovers=found.failovers,
    )
    return result, (one.row() for one in found.nodes or ())


def node_coordinates(response: Response) -> list[NodeCoordinate]:
    """Read the response of /v1/coordinate/nodes or /v1/coordinate/node/:name."""
    return [one.row() for one in response.json(list[_NodeCoordinate] | None) or ()]


def checks(response: Response) -> list[Check]:
    """Read a list of checks of /v1/health."""
    return [one.row() for one in response.json(list[_Check] | None) or ()]


def agent_checks(response: Response) -> dict[str, Check]:
    """Read the response of /v1/agent/checks: checks by id."""
    found = response.json(dict[str, _Check] | None) or {}
    return {check_id: check.row() for check_id, check in found.items()}


def agent_services(response: Response) -> dict[str, ServiceInstance]:
    """Read the response of /v1/agent/services: instances by id. Their `node` is ""."""
    found = response.json(dict[str, _Service] | None) or {}
    return {service_id: service.row("") for service_id, service in found.items()}


def sessions(response: Response) -> list[Session]:
    """Read a list of sessions."""
    return [one.row() for one in response.json(list[_Session] | None) or ()]


def txn_outcome(response: Response) -> TxnOutcome:
    """Read the response of /v1/txn, also of a transaction that was rolled back (409)."""
    found = response.json(_TxnAnswer)
    return TxnOutcome(
        results=tuple(found.results or ()),
        errors=tuple((error.op_index, error.what) for error in found.errors or ()),
        index=response.index,
    )


class RestoreReport(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """The report of a restore.

    Attributes:
        took_mesh_ca: The CA and the trust domain of the mesh are now those of the snapshot.
        server: Name of the server that has `UndoFile`.
        undo_file: Snapshot of the state before the restore; "" if none was saved.
        undo_error: Why none was saved.
        took_tokens: The tokens of the snapshot have replaced those of the cluster.
        lacked_tokens: Accessor and description of the first tokens that only the snapshot had.
            They were left out, unless it took the tokens.
        lacked_token_count: Number of all those tokens.
        kept_protections: The first protections that the snapshot lacks, if the present
            configuration entries stayed.
        adds_protections: The restored entries have protections that the former ones lacked.
    """

    took_mesh_ca: bool = msgspec.field(name="TookMeshCA")
    server: str
    undo_file: str = ""
    undo_error: str = ""
    took_tokens: bool = False
    lacked_tokens: tuple[str, ...] = ()
    lacked_token_count: int = 0
    kept_protections: tuple[str, ...] = ()
    adds_protections: bool = False
