"""Registry queries of templates, and the types of their results."""

import asyncio
from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing
from typing import Any, Self, assert_never

import msgspec

from raftreg.client import records
from raftreg.client.api import RegistryClient
from raftreg.client.http import FILTERED_HEADER, Response
from raftreg.client.options import Consistency, Read, flag, key_path, segment
from raftreg.client.records import HealthEntry
from raftreg.client.watch import Change
from raftreg.model import Node
from raftreg.read_scopes import UNREADABLE_HEADER
from raftreg_cli.watch.plan import BlockingRead

#: Stale reads are enough: the watch delivers newer data later.
_READ = Read(consistency=Consistency.STALE)

_FOUND_OR_NOT = (200, 404)
_PAGES = "/v1/health/services"
_PAGE_SIZE = 1_000
#: A read of the whole catalog is followed by a pause of so many times its duration, so that a
#: catalog that changes all the time does not keep a server busy.
_PAUSE_TIMES = 9
_PAUSE_S_MAX = 5.0


class Services(msgspec.Struct, frozen=True, tag=True):
    """The names of all services."""


class Service(msgspec.Struct, frozen=True, tag=True):
    """The instances of a service, as `HealthAPI.service`."""

    name: str
    passing: bool = True
    tags: tuple[str, ...] = ()
    near: str = ""


class Nodes(msgspec.Struct, frozen=True, tag=True):
    """All nodes: by name, or the nearest first."""

    near: str = ""


class Catalog(msgspec.Struct, frozen=True, tag=True):
    """All services with their instances."""


class Key(msgspec.Struct, frozen=True, tag=True):
    """The value of a key."""

    key: str


class Tree(msgspec.Struct, frozen=True, tag=True):
    """All keys under a prefix."""

    prefix: str


Query = Services | Service | Nodes | Catalog | Key | Tree


class ServiceName(msgspec.Struct, frozen=True):
    """A service with the tags of all its instances."""

    name: str
    tags: tuple[str, ...]


class Weights(msgspec.Struct, frozen=True):
    """Weights of an instance for DNS and load balancers, by its status."""

    passing: int
    warning: int


class Instance(msgspec.Struct, frozen=True, kw_only=True):
    """An instance of a service, as templates see it.

    Attributes:
        id: Id, unique on its node.
        name: Name of the service.
        address: Address to connect to: its own, or that of its node.
        port: Port; 0 when it has none.
        tags: Tags.
        meta: Metadata.
        weights: Weights.
        weight: The weight for its present status.
        status: "passing", "warning" or "critical".
        node: Name of its node.
        node_address: Address of its node.
        node_meta: Metadata of its node.
        datacenter: Datacenter of its node.
    """

    id: str
    name: str
    address: str
    port: int
    tags: tuple[str, ...]
    meta: dict[str, str]
    weights: Weights
    weight: int
    status: str
    node: str
    node_address: str
    node_meta: dict[str, str]
    datacenter: str


class NodeView(msgspec.Struct, frozen=True, kw_only=True):
    """A node, as templates see it."""

    name: str
    id: str
    address: str
    meta: dict[str, str]
    datacenter: str


class CatalogRows(msgspec.Struct, frozen=True):
    """The result of `Catalog`.

    Attributes:
        services: The result of `Services`.
        instances: The instances of each of these, by its name in lower case.
        hides_services, hides_nodes: The token may not read some of them.
    """

    services: tuple[ServiceName, ...]
    instances: dict[str, list[Instance]]
    hides_services: bool
    hides_nodes: bool


class Keys(msgspec.Struct, frozen=True):
    """The result of `Tree`: values by whole name, the sorted names, and whether some are hidden."""

    values: dict[str, bytes]
    names: list[str]
    is_partial: bool

    @classmethod
    def of(cls, values: dict[str, bytes], is_partial: bool = False) -> Self:
        """Return the result with these values."""
        return cls(values, sorted(values), is_partial)


def watch(client: RegistryClient, query: Query, patience_s: float) -> AsyncGenerator[Change[Any]]:
    """Yield the result of a query now and after each change, as `RegistryClient.watch`."""
    if isinstance(query, Catalog):
        return _watch_catalog(client, patience_s)
    return _blocking_read(query).watch(client, patience_s)


async def _watch_catalog(
    client: RegistryClient, patience_s: float
) -> AsyncGenerator[Change[CatalogRows]]:
    """Read the catalog after each change. End if a page is from a server that lacks the change."""
    params = _READ.params(**{"page-size": 1})  # any change of the catalog wakes a page
    async with aclosing(client.watch(_PAGES, id, params=params, patience_s=patience_s)) as changes:
        async for change in changes:
            began = client.clock.monotonic()
            found = await _read_catalog(client)
            if found.index < change.index:
                return
            yield found
            await asyncio.sleep(
                min(_PAUSE_TIMES * (client.clock.monotonic() - began), _PAUSE_S_MAX)
            )


async def _read_catalog(client: RegistryClient) -> Change[CatalogRows]:
    """Read all pages. The index is that of the oldest one."""
    names = await client.request("GET", "/v1/catalog/services", params=_READ.params())
    nodes = await client.request("GET", "/v1/catalog/nodes", params=_READ.params())
    entries: list[HealthEntry] = []
    indexes: list[int] = []
    after = ""
    while after or not indexes:
        params = _READ.params(**{"page-size": _PAGE_SIZE}, instances="", after=after or None)
        response = await client.request("GET", _PAGES, params=params)
        page, after = records.instance_page(response)
        entries += page
        indexes.append(response.index)
    services = _service_names(names)
    instances: dict[str, list[Instance]] = {service.name.lower(): [] for service in services}
    for instance in _sorted(map(_instance, entries)):
        instances.setdefault(instance.name.lower(), []).append(instance)
    return Change(min(indexes), CatalogRows(services, instances, _hides(names), _hides(nodes)))


def _hides(response: Response) -> bool:
    """Return whether a list may lack rows because of the token."""
    return FILTERED_HEADER in response.headers or UNREADABLE_HEADER in response.headers


def _blocking_read(query: Services | Service | Nodes | Key | Tree) -> BlockingRead:
    """Return the API read for a query."""
    match query:
        case Services():
            return BlockingRead("/v1/catalog/services", _READ.params(), _service_names)
        case Service():
            return _service_request(query)
        case Nodes():
            params = _READ.params(near=query.near or None)
            return BlockingRead(
                "/v1/catalog/nodes", params, _nodes if query.near else _sorted_nodes
            )
        case Key():
            return BlockingRead(key_path(query.key), _READ.params(), _value, _FOUND_OR_NOT)
        case Tree():
            params = _READ.params(recurse="")
            return BlockingRead(key_path(query.prefix), params, _keys, _FOUND_OR_NOT)
        case _:
            assert_never(query)


def _service_request(query: Service) -> BlockingRead:
    """Return the read for the instances of a service."""
    params = _READ.params(passing=flag(query.passing), tag=query.tags, near=query.near or None)
    # Without `near` the order is random: sorting gives the same file for the same instances.
    decode = _instances if query.near else _sorted_instances
    return BlockingRead(f"/v1/health/service/{segment(query.name)}", params, decode)


def empty_result(query: Query) -> Any:
    """Return the placeholder for a result that has not arrived yet."""
    match query:
        case Key():
            return None
        case Tree():
            return Keys.of({})
        case Services() | Service() | Nodes() | Catalog():
            return ()
        case _:
            assert_never(query)


def _service_names(response: Response) -> tuple[ServiceName, ...]:
    found: dict[str, list[str] | None] = response.json(dict[str, list[str] | None])
    return tuple(
        ServiceName(name, tuple(sorted(tags or ()))) for name, tags in sorted(found.items())
    )


def _instances(response: Response) -> tuple[Instance, ...]:
    return tuple(_instance(entry) for entry in records.health_entries(response))


def _sorted_instances(response: Response) -> tuple[Instance, ...]:
    return _sorted(_instances(response))


def _sorted(instances: Iterable[Instance]) -> tuple[Instance, ...]:
    return tuple(sorted(instances, key=lambda instance: (instance.node, instance.id)))


def _instance(entry: HealthEntry) -> Instance:
    service, node = entry.service, entry.node
    weights = Weights(service.weights.passing, service.weights.warning)
    status = entry.status.value
    return Instance(
        id=service.id,
        name=service.name,
        address=entry.address,
        port=service.port,
        tags=service.tags,
        meta=dict(service.meta),
        weights=weights,
        weight=weights.warning if status == "warning" else weights.passing,
        status=status,
        node=node.name,
        node_address=node.address,
        node_meta=dict(node.meta),
        datacenter=node.datacenter,
    )


def _nodes(response: Response) -> tuple[NodeView, ...]:
    return tuple(_node(node) for node in records.nodes(response))


def _sorted_nodes(response: Response) -> tuple[NodeView, ...]:
    return tuple(sorted(_nodes(response), key=lambda node: node.name))


def _node(node: Node) -> NodeView:
    return NodeView(
        name=node.name,
        id=node.id,
        address=node.address,
        meta=dict(node.meta),
        datacenter=node.datacenter,
    )


def _value(response: Response) -> bytes | None:
    """Return the value of a key; None if the key does not exist."""
    entries = records.kv_entries(response)
    return entries[0].value if entries else None


def _keys(response: Response) -> Keys:
    values = {entry.key: entry.value for entry in records.kv_entries(response)}
    return Keys.of(values, _hides(response))
