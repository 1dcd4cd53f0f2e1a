"""Catalog reads for DNS: healthy instances, and names by address.

The table of nodes by address is computed on first use after a change of nodes.
"""

import ipaddress
from collections.abc import Collection, Iterable
from functools import partial

from raftreg.core.catalog.addresses import canonical
from raftreg.core.catalog.table import Catalog
from raftreg.core.reads import look_up, topics_nodes
from raftreg.dns.question import IPAddress
from raftreg.model import Node, ServiceInstance, Status, worst_status
from raftreg.runtime.steps import Steps

#: Instances with one address that are read for a reverse query.
REVERSE_INSTANCES_MAX = 2048
#: Consul's names for the tagged addresses that hold a virtual address.
VIRTUAL_TAGS = frozenset({"virtual", "consul-virtual"})

Row = tuple[ServiceInstance, Node, Status]  #: an instance, its node, and the health of both


class CatalogLookup:
    """Looks up instances and addresses in a catalog.

    The addresses of the last catalog's nodes are cached.
    """

    def __init__(self) -> None:
        self._version: tuple[Catalog, int] | None = None
        self._nodes: dict[str, list[str]] = {}

    def instances(
        self, view: Catalog, name: str, tag: str, *, only_passing: bool
    ) -> Iterable[Row | None]:
        """`look_up` the instances of a service that are healthy enough for an answer.

        Args:
            view: The catalog.
            name: Name of the service.
            tag: A tag in lower case; "" for any.
            only_passing: Exclude instances in state warning.
        """
        return look_up(view, name, partial(_healthy, tag=tag, only_passing=only_passing))

    def connect_instances(
        self, view: Catalog, name: str, *, only_passing: bool
    ) -> Iterable[Row | None]:
        """`look_up` the proxies and native instances that accept mesh connections for a service."""
        return look_up(view, name, partial(_healthy, only_passing=only_passing), connected=True)

    def virtual(self, view: Catalog, name: str) -> Steps[list[IPAddress] | None]:
        """Return the virtual addresses of a service; None if the service does not exist."""
        view = view.pinned(name) or view
        rows = yield from view.scan_instances(name)
        rows += yield from view.scan_instances(name, connected=True)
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
        version = view, view.last_change(topics_nodes())
        if version != self._version:
            self._version, self._nodes = version, {}
            for node in view.nodes.values():
                self._nodes.setdefault(canonical(node.address), []).append(node.name)
        return self._nodes.get(str(address), ())

    def services_at(self, view: Catalog, address: IPAddress) -> Collection[str]:
        """Return the names of the services that have an instance with this address of its own."""
        return sorted({row.name for row in view.instances_at(str(address), REVERSE_INSTANCES_MAX)})


def is_served(status: Status, *, only_passing: bool) -> bool:
    """Report whether answers contain instances of this status."""
    return status is Status.PASSING or (status is Status.WARNING and not only_passing)


def _healthy(
    view: Catalog, rows: Iterable[ServiceInstance], *, tag: str = "", only_passing: bool
) -> list[Row]:
    """Return the instances that are healthy enough for an answer, with their nodes and health."""
    found = []
    for instance in rows:
        if tag and not any(tag == one.lower() for one in instance.tags):
            continue
        node = view.nodes.get(instance.node)
        status = health(view, instance)
        if node is not None and is_served(status, only_passing=only_passing):
            found.append((instance, node, status))
    return found


def health(view: Catalog, instance: ServiceInstance) -> Status:
    """Return the worst status among the checks of an instance and of its node."""
    own = view.checks_of_instance(instance.node, instance.id)
    return worst_status((*view.checks_of_node_itself(instance.node), *own))


def as_ip(text: str) -> IPAddress | None:
    """Parse an IP address.

    None for a host name, and for an address with a zone, which DNS can't carry.
    """
    try:
        return None if "%" in text else ipaddress.ip_address(text)
    except ValueError:
        return None
