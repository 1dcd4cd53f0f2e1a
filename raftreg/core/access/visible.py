"""The part of the catalog that a caller may read.

The rules are Consul's (`agent/structs/aclfilter`): a node needs `node:read`; an instance needs
`service:read` on its name and `node:read` on its node; a check needs the same as its instance, or
as its node if it belongs to none. Only the list of service names does without `node:read`.
"""

from collections.abc import Iterable, Iterator, Mapping
from copy import copy
from itertools import filterfalse
from typing import Final

from msgspec.structs import replace

from raftreg.core.access.rights import Level, Resource, Rights
from raftreg.core.catalog.frozen import frozen
from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import Topic
from raftreg.model import Check, Node, ServiceInstance, Status
from raftreg.runtime.steps import Steps

#: Names of services, and of nodes, whose decisions a catalog remembers.
NAMES_MAX: Final = 65_536
#: Topics with the name of a service, and of a node (or its id).
_SERVICE_TOPICS: Final = frozenset({"service", "checks", "connect", "connect-checks"})
_NODE_TOPICS: Final = frozenset({"node", "node-checks"})
#: No service or node has this name.
_MISSING: Final = "\0"


def visible(catalog: Catalog, rights: Rights, *, only_notes: bool = False) -> Catalog:
    """Return a catalog as callers with certain rights may read it.

    Make one for each response: it remembers what it hid (`forbidden`).

    Args:
        catalog: The complete catalog, which must not change while the result is in use.
        rights: The caller's rights. If they cover all services and nodes, the result is `catalog`
            itself.
        only_notes: Show all rows, but remember those that the caller may not read (audit mode).
    """
    return catalog if rights.reads_catalog else VisibleCatalog(catalog, rights, only_notes)


def without_headers(row: Check) -> Check:
    """Return a check for other datacenters: the headers in its definition may hold secrets."""
    if "Header" not in row.definition:
        return row
    return replace(row, definition={k: v for k, v in row.definition.items() if k != "Header"})


def unnoted(catalog: Catalog) -> Catalog:
    """Return the same rows for reads that no client has asked for: they are not `forbidden`."""
    return catalog.anew() if isinstance(catalog, VisibleCatalog) else catalog


def forbidden(catalog: Catalog) -> Iterator[tuple[Resource, str]]:
    """Return the services and nodes that reads of a `visible` catalog met and may not show."""
    return catalog.forbidden() if isinstance(catalog, VisibleCatalog) else iter(())


def forbidden_ends(catalog: Catalog) -> Iterator[tuple[Resource, str]]:
    """Return only the first and the last name of each kind in `forbidden`."""
    for names in catalog.decided if isinstance(catalog, VisibleCatalog) else ():
        if hidden := list(filterfalse(names.__getitem__, names)):
            yield from ((names.resource, min(hidden)), (names.resource, max(hidden)))


def named_by(catalog: Catalog, topic: Topic) -> tuple[Resource, str] | None:
    """Return the service or node that a topic names, existing or not; None for other topics."""
    kind, name = topic
    if kind in _SERVICE_TOPICS:
        return Resource.SERVICE, name
    if kind in _NODE_TOPICS:
        node = catalog.find_node(name)
        return Resource.NODE, name if node is None else node.name
    return None


class VisibleCatalog(Catalog):
    """A catalog for reading that hides rows; see `visible`.

    The class has no tables of its own, so that a method of `Catalog` that is not adapted here fails
    instead of showing too much.
    """

    def __init__(  # no tables: no super().__init__
        self, catalog: Catalog, rights: Rights, only_notes: bool = False
    ) -> None:
        self._complete = catalog
        self._rights = rights
        self._readable_services = _Readable(rights, Resource.SERVICE)
        self._readable_nodes = _Readable(rights, Resource.NODE)
        self.decided = (self._readable_services, self._readable_nodes)
        self._only_notes = only_notes
        self.index = catalog.index
        self.index_floor = catalog.index_floor
        self.nodes = _Nodes(self)  # type: ignore[assignment] # readers need no more than a Mapping

    def over(self, catalog: Catalog) -> VisibleCatalog:
        """Return another catalog by the same rights. This one remembers what that one hides."""
        found = copy(self)
        found._complete = catalog  # noqa: SLF001 - a copy of this object
        found.nodes = _Nodes(found)  # type: ignore[assignment] # as above
        return found

    def anew(self) -> VisibleCatalog:
        """See the function `unnoted`."""
        return type(self)(self._complete, self._rights, self._only_notes)

    def freeze(self) -> None:
        """Read a copy of the complete catalog from now on; see `raftreg.core.catalog.frozen`."""
        self._complete = frozen(self._complete)
        self.nodes = _Nodes(self)  # type: ignore[assignment] # as above

    def forbidden(self) -> Iterator[tuple[Resource, str]]:
        """See the function `forbidden`."""
        for names in self.decided:
            yield from ((names.resource, name) for name, allowed in names.items() if not allowed)

    def last_change(self, topics: Iterable[Topic]) -> int:
        """See `Catalog.last_change`. A hidden service or node has the index of a missing one.

        Changes of instances that are hidden because of their node count for their service.
        """
        return self._complete.last_change(
            topic if self._shows_topic(topic) else (topic[0], _MISSING) for topic in topics
        )

    def _shows_topic(self, topic: Topic) -> bool:
        named = named_by(self._complete, topic)
        return self._only_notes or named is None or self._rights.allows(*named, Level.READ)

    # -- what may be seen --------------------------------------------------------------------

    def shows_node(self, name: str) -> bool:
        """Return whether the caller sees a node."""
        return self._readable_nodes[name] or self._only_notes

    def shows_service(self, name: str) -> bool:
        """Return whether the caller sees that a service exists."""
        return self._readable_services[name] or self._only_notes

    def _shows(self, row: Check | ServiceInstance) -> bool:
        service = row.name if isinstance(row, ServiceInstance) else row.service_name
        return self.shows_node(row.node) and (not service or self.shows_service(service))

    def _only[R: (Check, ServiceInstance)](self, rows: Iterable[R]) -> list[R]:
        return [row for row in rows if self._shows(row)]

    # -- reads of CatalogRows ----------------------------------------------------------------

    def spellings(self, name: str) -> list[str]:
        """See `CatalogRows.spellings`."""
        return self._complete.spellings(name)

    def node_by_id(self, node_id: str) -> Node | None:
        """See `CatalogRows.node_by_id`."""
        found = self._complete.node_by_id(node_id)
        return found if found is not None and self.shows_node(found.name) else None

    def service_names(self) -> Iterable[str]:
        """See `CatalogRows.service_names`."""
        return [name for name in self._complete.service_names() if self.shows_service(name)]

    def tags_of(self, name: str) -> list[str]:
        """See `CatalogRows.tags_of`."""
        return self._complete.tags_of(name) if self.shows_service(name) else []

    def instances(self, name: str) -> list[ServiceInstance]:
        """See `CatalogRows.instances`."""
        return self._only(self._complete.instances(name))

    def iter_instances(self, name: str) -> Iterator[ServiceInstance]:
        """See `CatalogRows.iter_instances`."""
        return filter(self._shows, self._complete.iter_instances(name))

    def connected_names(self) -> Iterable[str]:
        """See `CatalogRows.connected_names`."""
        return [name for name in self._complete.connected_names() if self.shows_service(name)]

    def connected(self, name: str) -> list[ServiceInstance]:
        """See `CatalogRows.connected`. This also needs the right to read the service itself."""
        rows = self._complete.connected(name)
        return self._only(rows) if rows and self.shows_service(name) else []

    def service(self, node: str, service_id: str) -> ServiceInstance | None:
        """See `CatalogRows.service`."""
        found = self._complete.service(node, service_id)
        return found if found is not None and self._shows(found) else None

    def services_of(self, node: str) -> list[ServiceInstance]:
        """See `CatalogRows.services_of`."""
        return self._only(self._complete.services_of(node))

    def services_named(self, node: str, name: str) -> list[ServiceInstance]:
        """See `CatalogRows.services_named`."""
        return self._only(self._complete.services_named(node, name))

    def stored_service_id(self, node: str, service_id: str) -> str:
        """See `CatalogRows.stored_service_id`."""
        found = self._complete.stored_service_id(node, service_id)
        return service_id if self.service(node, found) is None else found

    def stored_check_id(self, node: str, check_id: str) -> str:
        """See `CatalogRows.stored_check_id`."""
        found = self._complete.stored_check_id(node, check_id)
        return check_id if self.check(node, found) is None else found

    def check(self, node: str, check_id: str) -> Check | None:
        """See `CatalogRows.check`."""
        found = self._complete.check(node, check_id)
        return found if found is not None and self._shows(found) else None

    def checks_of(self, node: str) -> list[Check]:
        """See `CatalogRows.checks_of`."""
        return self._only(self._complete.checks_of(node))

    def checks_of_instance(self, node: str, service_id: str) -> list[Check]:
        """See `CatalogRows.checks_of_instance`."""
        rows = self._complete.checks_of_instance(node, service_id)
        return rows if rows and self._shows(rows[0]) else []

    def health_checks(self, instance: ServiceInstance) -> tuple[Check, ...]:
        """See `CatalogRows.health_checks`. A visible instance has no hidden check."""
        return self._complete.health_checks(instance) if self._shows(instance) else ()

    def instances_at(self, address: str, count_max: int) -> list[ServiceInstance]:
        """See `CatalogRows.instances_at`. Hidden instances count for the limit."""
        return self._only(self._complete.instances_at(address, count_max))

    def scan_services(self) -> Iterator[ServiceInstance | None]:
        """See `CatalogRows.scan_services`."""
        return (row if row and self._shows(row) else None for row in self._complete.scan_services())

    def scan_checks(self, status: Status | None) -> Iterator[Check | None]:
        """See `CatalogRows.scan_checks`."""
        rows = self._complete.scan_checks(status)
        return (row if row and self._shows(row) else None for row in rows)

    def scan_instances(self, name: str, *, connected: bool = False) -> Steps[list[ServiceInstance]]:
        """See `CatalogRows.scan_instances`."""
        rows = yield from self._complete.scan_instances(name, connected=connected)
        return [] if connected and rows and not self.shows_service(name) else self._only(rows)

    def pinned(self, name: str) -> VisibleCatalog | None:
        """See `CatalogRows.pinned`."""
        found = self._complete.pinned(name)
        return None if found is None else self.over(found)

    def all_services(self) -> list[ServiceInstance]:
        """See `CatalogRows.all_services`."""
        return self._only(self._complete.all_services())

    def all_checks(self) -> list[Check]:
        """See `CatalogRows.all_checks`."""
        return self._only(self._complete.all_checks())


class GuestCatalog(VisibleCatalog):
    """The same for a caller in another datacenter, whose checks are `without_headers`."""

    def all_checks(self) -> list[Check]:
        """See `CatalogRows.all_checks`."""
        return list(map(without_headers, super().all_checks()))

    def checks_of(self, node: str) -> list[Check]:
        """See `CatalogRows.checks_of`."""
        return list(map(without_headers, super().checks_of(node)))

    def check(self, node: str, check_id: str) -> Check | None:
        """See `CatalogRows.check`."""
        found = super().check(node, check_id)
        return found and without_headers(found)

    def checks_of_instance(self, node: str, service_id: str) -> list[Check]:
        """See `CatalogRows.checks_of_instance`."""
        return list(map(without_headers, super().checks_of_instance(node, service_id)))

    def health_checks(self, instance: ServiceInstance) -> tuple[Check, ...]:
        """See `CatalogRows.health_checks`."""
        return tuple(map(without_headers, super().health_checks(instance)))

    def scan_checks(self, status: Status | None) -> Iterator[Check | None]:
        """See `CatalogRows.scan_checks`."""
        return (row and without_headers(row) for row in super().scan_checks(status))


class _Readable(dict[str, bool]):
    """Results of the rights for reading, by name of an existing object.

    Each name is decided when it is first asked. Beyond a limit, all are forgotten but one that is
    forbidden.
    """

    def __init__(self, rights: Rights, resource: Resource) -> None:
        super().__init__()
        self._rights = rights
        self.resource = resource

    def __missing__(self, name: str) -> bool:
        if len(self) >= NAMES_MAX:
            known = next((name for name, allowed in self.items() if not allowed), None)
            self.clear()
            if known is not None:
                self[known] = False
        found = self[name] = self._rights.allows(self.resource, name, Level.READ)
        return found


class _Nodes(Mapping[str, Node]):
    """The visible nodes by name."""

    def __init__(self, catalog: VisibleCatalog) -> None:
        self._catalog = catalog
        self._rows = catalog._complete.nodes  # noqa: SLF001 - one module

    def __getitem__(self, name: str) -> Node:
        row = self._rows[name]
        if not self._catalog.shows_node(name):
            raise KeyError(name)
        return row

    def __iter__(self) -> Iterator[str]:
        return filter(self._catalog.shows_node, self._rows)

    def __len__(self) -> int:
        return sum(1 for _ in self)
