"""Catalog reads for DNS: healthy instances, and names by address.

The tables by address are computed on first use after a change of nodes or instances.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Callable, Collection, Iterable
from typing import Generic, TypeVar

from raftreg.core.catalog import Catalog
from raftreg.core.changes import Topic
from raftreg.core.reads import aggregate
from raftreg.dns.question import IPAddress
from raftreg.model import Node, ServiceInstance, Status

T = TypeVar("T")
_NamesByAddress = dict[str, dict[str, None]]

#: Consul's names for the tagged addresses that hold a virtual address.
VIRTUAL_TAGS = frozenset({"virtual", "consul-virtual"})


class _Derived(Generic[T]):
    """A value computed from a catalog, cached until one of its topics changes."""

    def __init__(self, topics: tuple[Topic, ...], compute: Callable[[Catalog], T]) -> None:
        self._topics = topics
        self._compute = compute
        self._of: Catalog | None = None
        self._index = 0
        self._value: T

    def get(self, view: Catalog) -> T:
        """Return the value for this catalog, computed again if a topic has changed."""
        index = view.last_change(self._topics)
        if view is not self._of or index != self._index:
            self._value = self._compute(view)
            self._of, self._index = view, index
        return self._value


Row = tuple[ServiceInstance, Node, Status]  #: an instance, its node, and the health of both


class CatalogLookup:
    """Looks up instances and addresses in a catalog.

    The address tables of the last catalog are cached.
    """

    def __init__(self) -> None:
        self._node_of = _Derived((("nodes", ""),), _nodes_by_address)
        self._service_of = _Derived((("instances", ""),), _services_by_address)

    def instances(self, view: Catalog, name: str, tag: str, *, only_passing: bool) -> list[Row]:
        """Return the instances of a service that are healthy enough for an answer.

        Args:
            view: The catalog.
            name: Name of the service.
            tag: A tag in lower case; "" for any.
            only_passing: Exclude instances in state warning.
        """
        tagged = (row for row in view.instances(name) if _has_tag(row, tag))
        return _healthy(view, tagged, only_passing=only_passing)

    def connect_instances(self, view: Catalog, name: str, *, only_passing: bool) -> list[Row]:
        """Return the proxies and native instances that accept mesh connections for a service."""
        return _healthy(view, view.connected(name), only_passing=only_passing)

    def virtual(self, view: Catalog, name: str) -> list[IPAddress] | None:
        """Return the virtual addresses of a service; None if the service does not exist."""
        rows = [*view.instances(name), *view.connected(name)]
        texts = {
            tagged.address
            for row in rows
            for tag, tagged in row.tagged_addresses.items()
            if tag in VIRTUAL_TAGS
        }
        found = [one for one in map(as_ip, sorted(texts)) if one is not None]
        return found if rows else None

    def nodes_at(self, view: Catalog, address: IPAddress) -> Collection[str]:
        """Return the names of the nodes with this address."""
        return self._node_of.get(view).get(str(address), ())

    def services_at(self, view: Catalog, address: IPAddress) -> Collection[str]:
        """Return the names of the services that have an instance with this address of its own."""
        return self._service_of.get(view).get(str(address), ())


def is_served(status: Status, *, only_passing: bool) -> bool:
    """Report whether answers contain instances of this status."""
    return status is Status.PASSING or (status is Status.WARNING and not only_passing)


def _healthy(view: Catalog, rows: Iterable[ServiceInstance], *, only_passing: bool) -> list[Row]:
    """Return the instances that are healthy enough for an answer, with their nodes and health."""
    found = []
    for instance in rows:
        node = view.nodes.get(instance.node)
        status = health(view, instance)
        if node is not None and is_served(status, only_passing=only_passing):
            found.append((instance, node, status))
    return found


def health(view: Catalog, instance: ServiceInstance) -> Status:
    """Return the worst status among the checks of an instance and of its node."""
    own = view.checks_of_instance(instance.node, instance.id)
    return aggregate((*view.checks_of_node_itself(instance.node), *own))


def _has_tag(instance: ServiceInstance, tag: str) -> bool:
    """Return True if an instance has a tag (in lower case), or if the tag is ""."""
    return not tag or any(tag == one.lower() for one in instance.tags)


def as_ip(text: str) -> IPAddress | None:
    """Parse an IP address.

    None for a host name, and for an address with a zone, which DNS can't carry.
    """
    try:
        return None if "%" in text else ipaddress.ip_address(text)
    except ValueError:
        return None


def canonical(address: str) -> str:
    """Return the same text for all forms of an address or a host name."""
    return str(as_ip(address) or address) if ":" in address else address.lower().rstrip(".")


def _nodes_by_address(view: Catalog) -> _NamesByAddress:
    return _by_address((node.address, node.name) for node in view.nodes.values())


def _services_by_address(view: Catalog) -> _NamesByAddress:
    """Return the names of services by the addresses that their instances have of their own."""
    return _by_address((row.address, row.name) for row in view.all_services() if row.address)


def _by_address(pairs: Iterable[tuple[str, str]]) -> _NamesByAddress:
    found: _NamesByAddress = {}
    for address, name in pairs:
        found.setdefault(canonical(address), {})[name] = None
    return found
