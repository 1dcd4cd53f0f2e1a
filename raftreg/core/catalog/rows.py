"""The tables of the catalog with their secondary indexes.

The primitive writes `_set_*` take a row, or None to delete it, and only update the tables.
Cascades, registry indexes and topics are the job of `raftreg.core.catalog.table`.

Rows are stored under the names that they were registered with. Names are compared without letter
case, as in DNS (RFC 4343): `instances`, `connected`, `node_named` and `find_node` accept any
spelling. All other methods expect a name as it is stored.
"""

from collections.abc import Iterable, Iterator, Mapping
from itertools import islice
from typing import Self

import msgspec

from raftreg.core.catalog.addresses import bucket, canonical
from raftreg.core.catalog.frozen import writable
from raftreg.core.catalog.interning import intern_check, intern_instance, intern_node
from raftreg.core.changes import fold
from raftreg.core.limits.sizes import size_of
from raftreg.model import Check, Node, ServiceInstance, Status
from raftreg.runtime.steps import Steps

_Spellings = dict[tuple[str, str], set[str]]
_NO_KEYS: dict[tuple[str, str], ServiceInstance] = {}


class CatalogRows:
    """Nodes, service instances and checks.

    Rows are immutable, and tables keep the order of insertion. So a snapshot in table order
    restores the same tables. Empty inner tables are removed for the same reason. `Catalog` adds the
    rules of writes.

    Attributes:
        nodes: Nodes by name.
        size_bytes: Size of all rows (`raftreg.core.limits.sizes`).
    """

    def __init__(self) -> None:
        self.nodes: dict[str, Node] = {}
        self.size_bytes = 0
        self._services: dict[str, dict[str, ServiceInstance]] = {}
        self._checks: dict[str, dict[str, Check]] = {}
        #: Node names by node id.
        self._name_of_id: dict[str, str] = {}
        #: Instances by service name, then by (node, id).
        self._instances: dict[str, dict[tuple[str, str], ServiceInstance]] = {}
        #: Mesh endpoints by the service that they serve (`mesh_service`), then by (node, id).
        self._connected: dict[str, dict[tuple[str, str], ServiceInstance]] = {}
        #: Instances with an address of their own, by its `bucket`, then by (node, id).
        self._at_address: dict[int, dict[tuple[str, str], ServiceInstance]] = {}
        #: Number of instances with each tag, by service name.
        self._tag_counts: dict[str, dict[str, int]] = {}
        #: Checks by (node, instance id); the id is "" for checks of the node itself. Most instances
        #: have one check, which is stored directly; only several checks need a dict.
        self._checks_of: dict[tuple[str, str], Check | dict[str, Check]] = {}
        self._by_status: dict[Status, dict[tuple[str, str], Check]] = {s: {} for s in Status}
        #: Node names, node ids and service names with capital letters, by their lower-case form.
        self._spellings: dict[str, set[str]] = {}
        #: Ids of instances, and of checks, with capital letters, by node and lower-case form.
        self._service_ids: _Spellings = {}
        self._check_ids: _Spellings = {}

    # -- reads -------------------------------------------------------------------------------

    def find_node(self, name_or_id: str) -> Node | None:
        """Return the node with a name or, if there is none, with an id; letter case is ignored.

        None if there is neither.
        """
        found = self.node_named(name_or_id) or self.node_by_id(name_or_id)
        if found is not None:
            return found
        return next(filter(None, map(self.node_by_id, self.spellings(name_or_id))), None)

    def node_named(self, name: str) -> Node | None:
        """Return the node with exactly this name, else one that only differs in letter case.

        None if there is neither.
        """
        found = self.nodes.get(name)
        if found is not None:
            return found
        return next(filter(None, map(self.nodes.get, self.spellings(name))), None)

    def spellings(self, name: str) -> list[str]:
        """Return the forms in which a name may be stored: lower case, then the others."""
        folded = fold(name)
        return [folded, *sorted(self._spellings.get(folded, ()))]

    def node_by_id(self, node_id: str) -> Node | None:
        """Return the node with this id; None if there is none."""
        name = self._name_of_id.get(node_id)
        return None if name is None else self.nodes[name]

    def service_names(self) -> Iterable[str]:
        """Return the names of all services with an instance, unordered."""
        return self._instances.keys()

    def tags_of(self, name: str) -> list[str]:
        """Return the tags of all instances of a service, sorted."""
        return sorted(self._tag_counts.get(name, ()))

    def instances(self, name: str) -> list[ServiceInstance]:
        """Return the instances of a service by node and id; letter case is ignored."""
        return self._in_any_case(self._instances, name)

    def iter_instances(self, name: str) -> Iterator[ServiceInstance]:
        """Yield the same rows in any order, for a reader that may need only the first."""
        for spelling in self.spellings(name):
            yield from self._instances.get(spelling, _NO_KEYS).values()

    def _in_any_case(
        self, table: dict[str, dict[tuple[str, str], ServiceInstance]], name: str
    ) -> list[ServiceInstance]:
        """Return the rows of a service in any letter case of its name, by node and id."""
        folded = fold(name)
        rows = table.get(folded, _NO_KEYS)
        if folded in self._spellings:
            rows = dict(rows)
            for spelling in self._spellings[folded]:
                rows |= table.get(spelling, _NO_KEYS)
        return [rows[key] for key in sorted(rows)]

    def connected_names(self) -> Iterable[str]:
        """Return the names of the services that have mesh endpoints, in no order."""
        return self._connected.keys()

    def connected(self, name: str) -> list[ServiceInstance]:
        """Return the mesh endpoints of a service by node and id; letter case is ignored.

        These are its sidecar proxies, and its instances that support mTLS themselves.
        """
        return self._in_any_case(self._connected, name)

    def service(self, node: str, service_id: str) -> ServiceInstance | None:
        """Return the instance with this node and id; None if there is none."""
        return self._services.get(node, {}).get(service_id)

    def services_of(self, node: str) -> list[ServiceInstance]:
        """Return the instances on a node, by id."""
        return sorted(self._instances_on(node), key=lambda row: row.id)

    def services_named(self, node: str, name: str) -> list[ServiceInstance]:
        """Return the instances of a service on a node, by id; the name's letter case is ignored."""
        return [row for row in self.services_of(node) if fold(row.name) == fold(name)]

    def _instances_on(self, node: str) -> Iterable[ServiceInstance]:
        return self._services.get(node, {}).values()

    def instances_at(self, address: str, count_max: int) -> list[ServiceInstance]:
        """Return at most `count_max` instances with a `canonical` address, in no order."""
        rows = self._at_address.get(bucket(address), _NO_KEYS).values()
        return list(islice((row for row in rows if canonical(row.address) == address), count_max))

    def row_counts(self, node: str) -> tuple[int, int]:
        """Return the number of instances on a node, and that of all checks on it."""
        return len(self._services.get(node, ())), len(self._checks.get(node, ()))

    def instance_counts(self) -> Iterator[tuple[str, int]]:
        """Iterate over the nodes that have instances, with the number of these."""
        return zip(self._services, map(len, self._services.values()), strict=True)

    def check_counts(self) -> Iterator[tuple[str, int]]:
        """Iterate over the nodes that have checks, with the number of all checks on each."""
        return zip(self._checks, map(len, self._checks.values()), strict=True)

    def own_check_counts(self) -> Iterator[tuple[str, int]]:
        """Yield node and number of checks of each instance, and each node itself, that has any."""
        for (node, _), rows in self._checks_of.items():
            yield node, len(rows) if isinstance(rows, dict) else 1

    def stored_service_id(self, node: str, service_id: str) -> str:
        """Return the id of an instance on a node that differs in letter case at most.

        `service_id` itself if there is none.
        """
        return _stored_id(self._services.get(node, {}), self._service_ids, node, service_id)

    def stored_check_id(self, node: str, check_id: str) -> str:
        """Return the id of a check on a node that differs in letter case at most.

        `check_id` itself if there is none.
        """
        return _stored_id(self._checks.get(node, {}), self._check_ids, node, check_id)

    def check(self, node: str, check_id: str) -> Check | None:
        """Return the check with this node and id; None if there is none."""
        return self._checks.get(node, {}).get(check_id)

    def checks_of(self, node: str) -> list[Check]:
        """Return the checks of a node and of its instances, by id."""
        rows = self._checks.get(node)
        return [rows[key] for key in sorted(rows)] if rows else []

    def checks_of_node_itself(self, node: str) -> list[Check]:
        """Return the checks of a node that belong to no instance, by id."""
        return self.checks_of_instance(node, "")

    def checks_of_instance(self, node: str, service_id: str) -> list[Check]:
        """Return the checks of an instance, without those of its node, by id."""
        rows = self._checks_of.get((node, service_id))
        if rows is None:
            return []
        return [rows[key] for key in sorted(rows)] if isinstance(rows, dict) else [rows]

    def check_count(self, node: str, service_id: str) -> int:
        """Return the number of checks of an instance; for the id "", of the node itself."""
        rows = self._checks_of.get((node, service_id))
        return len(rows) if isinstance(rows, dict) else int(rows is not None)

    def health_checks(self, instance: ServiceInstance) -> tuple[Check, ...]:
        """Return the checks that decide the health of an instance: its node's, then its own."""
        return (
            *self.checks_of_node_itself(instance.node),
            *self.checks_of_instance(instance.node, instance.id),
        )

    def checks_by_state(self, status: Status) -> list[Check]:
        """Return all checks with a status, by node and id."""
        rows = self._by_status[status]
        return [rows[key] for key in sorted(rows)]

    def count_by_state(self, status: Status) -> int:
        """Return the number of checks with a status."""
        return len(self._by_status[status])

    def all_services(self) -> list[ServiceInstance]:
        """Return all instances, in table order."""
        return [row for rows in self._services.values() for row in rows.values()]

    def all_checks(self) -> list[Check]:
        """Return all checks, in table order."""
        return [row for rows in self._checks.values() for row in rows.values()]

    def scan_services(self) -> Iterator[ServiceInstance | None]:
        """Return all present instances, to be read in slices. None is a step without a row."""
        return iter(self.all_services())

    def scan_checks(self, status: Status | None) -> Iterator[Check | None]:
        """Return the checks with a status (None: any) by node and id, like `scan_services`."""
        if status is not None:
            return iter(self.checks_by_state(status))
        return iter(sorted(self.all_checks(), key=lambda row: (row.node, row.check_id)))

    def scan_instances(self, name: str, *, connected: bool = False) -> Steps[list[ServiceInstance]]:
        """Return `instances` or `connected` in steps. Only a packed catalog needs any."""
        yield from ()
        return self.connected(name) if connected else self.instances(name)

    def pinned(self, name: str) -> Self | None:
        """Return a copy in which a service no longer changes, if it has to be read in slices.

        That covers its instances and mesh endpoints, with their nodes and checks. It costs far less
        than `frozen`. None: read the service at once.
        """
        del name
        return None

    def load(
        self, nodes: Iterable[Node], services: Iterable[ServiceInstance], checks: Iterable[Check]
    ) -> None:
        """Fill an empty catalog with stored rows.

        Raises:
            ValueError: The node or instance of a row is missing.
        """
        for node in nodes:
            self._set_node(node.name, node)
        for service in services:
            if service.node not in self.nodes:
                raise ValueError(f"service {service.id!r} is on node {service.node!r}, missing")
            self._set_service(service.node, service.id, service)
        for check in checks:
            owner = self.service(check.node, check.service_id) if check.service_id else True
            if check.node not in self.nodes or owner is None:
                raise ValueError(
                    f"check {check.check_id!r} of {check.node!r} has no node or service"
                )
            self._set_check(check.node, check.check_id, self._with_copies(check))

    def _with_copies(self, row: Check) -> Check:
        """Return a check with the name and the tags of its instance; all checks share one tuple."""
        instance = self.service(row.node, row.service_id) if row.service_id else None
        name, tags = ("", ()) if instance is None else (instance.name, instance.tags)
        if row.service_name == name and row.service_tags is tags:
            return row
        return msgspec.structs.replace(row, service_name=name, service_tags=tags)

    # -- primitive writes --------------------------------------------------------------------

    def _set_node(self, name: str, row: Node | None) -> None:
        """Write or delete a node, and update the indexes by id and by spelling."""
        old = self.nodes.get(name)
        self.size_bytes += size_of(row) - size_of(old)
        if old is not None and self._name_of_id.get(old.id) == name:
            del self._name_of_id[old.id]
            self._note_spelling(old.id)
        if row is None:
            self.nodes.pop(name, None)
            self._note_spelling(name)
            return
        intern_node(row, old or next(reversed(self.nodes.values()), None))
        self.nodes[row.name] = row
        self._note_spelling(name)
        if row.id:
            self._name_of_id[row.id] = name
            self._note_spelling(row.id)

    def _note_spelling(self, name: str) -> None:
        """Update the known spellings after a node name, node id or service name came or went."""
        folded = fold(name)
        if folded == name:
            return
        if any(name in t for t in (self._instances, self._connected, self.nodes, self._name_of_id)):
            self._spellings.setdefault(folded, set()).add(name)
        elif folded in self._spellings:
            self._spellings[folded].discard(name)
            if not self._spellings[folded]:
                del self._spellings[folded]

    def _set_service(self, node: str, service_id: str, row: ServiceInstance | None) -> bool:
        """Write or delete an instance.

        Returns:
            True if the set of service names changed, or the set of tags of a service.
        """
        old = self._services.get(node, {}).get(service_id)
        self.size_bytes += size_of(row) - size_of(old)
        if row is not None:
            intern_instance(row, self.nodes.get(node), old or self._neighbour(row.name))
            node, service_id = row.node, row.id
        _put(self._services, node, service_id, row)
        _note_id(self._service_ids, node, service_id, exists=row is not None)
        key = (node, service_id)
        if old is not None and (row is None or row.name != old.name):
            _put(self._instances, old.name, key, None)
            self._note_spelling(old.name)
        if row is not None:
            _put(self._instances, row.name, key, row)
            self._note_spelling(row.name)
        self._set_connected(key, old, row)
        if old is not None and old.address:
            _put(self._at_address, bucket(old.address), key, None)
        if row is not None and row.address:
            _put(self._at_address, bucket(row.address), key, row)
        tag_added = row is not None and self._count_tags(row.name, row.tags, 1)
        tag_gone = old is not None and self._count_tags(old.name, old.tags, -1)
        name_gone = old is not None and old.name not in self._instances
        name_added = (
            row is not None
            and (old is None or old.name != row.name)
            and len(self._instances[row.name]) == 1
        )
        return tag_added or tag_gone or name_gone or name_added

    def _set_connected(
        self, key: tuple[str, str], old: ServiceInstance | None, row: ServiceInstance | None
    ) -> None:
        """Update the mesh endpoints after an instance was written or deleted."""
        before = "" if old is None else mesh_service(old)
        after = "" if row is None else mesh_service(row)
        if before and before != after:
            _put(self._connected, before, key, None)
            self._note_spelling(before)
        if row is not None and after:
            _put(self._connected, after, key, row)
            self._note_spelling(after)

    def _count_tags(self, name: str, tags: tuple[str, ...], by: int) -> bool:
        """Add 1 or -1 to the number of instances with each tag; True if the set of tags changed."""
        if not tags:
            return False
        counts = writable(self._tag_counts, name)
        changed = False
        for tag in dict.fromkeys(tags):
            count = counts.get(tag, 0) + by
            changed |= count == max(by, 0)  # the first instance with this tag, or none left
            if count:
                counts[tag] = count
            else:
                del counts[tag]
        if not counts:
            del self._tag_counts[name]
        return changed

    def _set_check(self, node: str, check_id: str, row: Check | None) -> None:
        """Write or delete a check, and update the indexes by instance and by status."""
        old = self._checks.get(node, {}).get(check_id)
        self.size_bytes += size_of(row) - size_of(old)
        if row is not None:
            instance = self.service(node, row.service_id) if row.service_id else None
            intern_check(row, instance, old or self._neighbouring_check(row))
            node, check_id = row.node, row.check_id
        _put(self._checks, node, check_id, row)
        _note_id(self._check_ids, node, check_id, exists=row is not None)
        if old is not None:
            if row is None or row.service_id != old.service_id:
                self._unlink_check((node, old.service_id), check_id)
            if row is None or row.status is not old.status:
                del writable(self._by_status, old.status)[node, check_id]
        if row is not None:
            self._link_check((node, row.service_id), row)
            writable(self._by_status, row.status)[node, check_id] = row

    def _link_check(self, key: tuple[str, str], row: Check) -> None:
        """Add or replace a check in the index by instance.

        Args:
            key: Node and id of the instance; the id is "" for checks of the node itself.
            row: The check.
        """
        held = self._checks_of.get(key)
        if isinstance(held, dict):
            writable(self._checks_of, key)[row.check_id] = row
        elif held is None or held.check_id == row.check_id:
            self._checks_of[key] = row
        else:
            self._checks_of[key] = {held.check_id: held, row.check_id: row}

    def _unlink_check(self, key: tuple[str, str], check_id: str) -> None:
        """Remove a check from the index by instance. `key` is as in `_link_check`."""
        held = self._checks_of[key]
        if not isinstance(held, dict):
            del self._checks_of[key]
            return
        held = writable(self._checks_of, key)
        del held[check_id]
        if len(held) == 1:
            (self._checks_of[key],) = held.values()

    def _neighbour(self, name: str) -> ServiceInstance | None:
        """Return the instance of a service that was added last; None if there is none."""
        rows = self._instances.get(name)
        return next(reversed(rows.values())) if rows else None

    def _neighbouring_check(self, row: Check) -> Check | None:
        """Return a check that probably has equal values; None if there is none.

        This is a check of one of the last two other instances of the service, else the last check
        with the same status.
        """
        for key in islice(reversed(self._instances.get(row.service_name, _NO_KEYS)), 2):
            if key != (row.node, row.service_id) and (checks := self._checks_of.get(key)):
                return next(iter(checks.values())) if isinstance(checks, dict) else checks
        return next(reversed(self._by_status[row.status].values()), None)


def _note_id(spellings: _Spellings, node: str, name: str, *, exists: bool) -> None:
    """Update the ids with capital letters after one was written or deleted."""
    folded = fold(name)
    if folded == name:
        return
    names = spellings.setdefault((node, folded), set())
    if exists:
        names.add(name)
        return
    names.discard(name)
    if not names:
        del spellings[node, folded]


def _stored_id(rows: Mapping[str, object], spellings: _Spellings, node: str, name: str) -> str:
    """Return the key of `rows` that equals a name, or else differs in letter case; else `name`."""
    if name in rows:
        return name
    folded = fold(name)
    return folded if folded in rows else min(spellings.get((node, folded), ()), default=name)


def mesh_service(row: ServiceInstance) -> str:
    """Return the service for which an instance accepts mesh connections; "" for none."""
    if row.kind == "connect-proxy":
        name = row.proxy.get("DestinationServiceName")
        return name if isinstance(name, str) else ""
    return row.name if row.connect.get("Native") is True else ""


def written_services(row: ServiceInstance) -> tuple[str, ...]:
    """Return the services whose callers a write of an instance concerns.

    These are its own service, and for a proxy the one behind it.
    """
    return tuple(dict.fromkeys((row.name, mesh_service(row) or row.name)))


def _put[K, I, V](table: dict[K, dict[I, V]], outer: K, inner: I, row: V | None) -> None:
    """Write a row into a nested table; None deletes it, and the inner table if it is then empty."""
    rows = writable(table, outer)
    if row is not None:
        rows[inner] = row
        return
    del rows[inner]
    if not rows:
        del table[outer]
