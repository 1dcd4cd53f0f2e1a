"""Registry queries of templates, and the types of their results."""

from collections.abc import Callable
from typing import Any, assert_never

import msgspec

from raftreg.client import records
from raftreg.client.http import Response
from raftreg.client.options import Consistency, Read, flag, key_path, segment
from raftreg.client.records import HealthEntry
from raftreg.model import Node
from raftreg_cli.watch.plan import BlockingRead

#: Stale reads are enough: the watch delivers newer data later.
_READ = Read(consistency=Consistency.STALE)

_FOUND_OR_NOT = (200, 404)


class Services(msgspec.Struct, frozen=True, tag=True):
    """The names of all services."""


class Service(msgspec.Struct, frozen=True, tag=True):
    """The instances of a service, as `HealthAPI.service`."""

    name: str
    passing: bool = True
    tags: tuple[str, ...] = ()
    near: str = ""


class Nodes(msgspec.Struct, frozen=True, tag=True):
    """All nodes."""


class Key(msgspec.Struct, frozen=True, tag=True):
    """The value of a key."""

    key: str


class Tree(msgspec.Struct, frozen=True, tag=True):
    """All keys under a prefix."""

    prefix: str


Query = Services | Service | Nodes | Key | Tree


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


def blocking_read(query: Query) -> BlockingRead:
    """Return the API read for a query."""
    match query:
        case Services():
            return BlockingRead("/v1/catalog/services", _READ.params(), _service_names)
        case Service():
            return _service_request(query)
        case Nodes():
            return BlockingRead("/v1/catalog/nodes", _READ.params(), _nodes)
        case Key():
            return BlockingRead(key_path(query.key), _READ.params(), _value, _FOUND_OR_NOT)
        case Tree():
            params = _READ.params(recurse="")
            return BlockingRead(key_path(query.prefix), params, _tree(query.prefix), _FOUND_OR_NOT)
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
            return {}
        case Services() | Service() | Nodes():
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
    return tuple(sorted(_instances(response), key=lambda instance: (instance.node, instance.id)))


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
    found = sorted(records.nodes(response), key=lambda node: node.name)
    return tuple(_node(node) for node in found)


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


def _tree(prefix: str) -> Callable[[Response], dict[str, bytes]]:
    """Return the decoder for keys under a prefix, which it removes from their names."""

    def decode(response: Response) -> dict[str, bytes]:
        return {
            entry.key.removeprefix(prefix): entry.value for entry in records.kv_entries(response)
        }

    return decode
