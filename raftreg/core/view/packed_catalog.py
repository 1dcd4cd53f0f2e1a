"""The catalog of an agent, whose instances and checks are compressed (ADR 7).

Two reads of a row return equal objects, but not always the same one.
"""

from collections.abc import Iterable, Iterator
from copy import copy
from itertools import islice
from operator import attrgetter
from typing import Any, Final, Self
from weakref import WeakValueDictionary

import msgspec

from raftreg.core.catalog.addresses import bucket, canonical
from raftreg.core.catalog.frozen import frozen, frozen_table, writable
from raftreg.core.catalog.interning import intern_check
from raftreg.core.catalog.rows import mesh_service
from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import Changes, Topic, fold
from raftreg.core.view.delta import CatalogDelta
from raftreg.core.view.packed_table import ID, PackedTable
from raftreg.model import Check, Node, ServiceInstance, Status
from raftreg.runtime.steps import Steps

_id, _check_id = attrgetter("id"), attrgetter("check_id")

_NAME, _MESH_SERVICE, _ADDRESS = 1, 2, 3
_INSTANCE_COLUMNS: Final = (
    _id,
    lambda row: fold(row.name),
    lambda row: fold(mesh_service(row)),
    lambda row: canonical(row.address),
)
_INSTANCE, _STATUS = 1, 2
_CHECK_COLUMNS: Final = (_check_id, attrgetter("service_id"), attrgetter("status._value_"))

#: A check with larger tags is stored with `_TAGS_OF_INSTANCE`, and shares them when read.
TAGS_BYTES_MAX: Final = 4096
_TAGS_OF_INSTANCE: Final = ("",)
#: A service with more instances and mesh endpoints is read in steps.
AT_ONCE_MAX: Final = 200


class PackedCatalog(Catalog):
    """A catalog that is written by deltas only. Nodes and their own checks are also objects.

    It lacks what only servers need: sizes and counts, `stored_*_id`, `*_by_state`, and snapshots.

    Attributes:
        packed_instances, packed_checks: The rows.
        instance_count: Number of instances.
    """

    #: These indexes have a list with the node of each instance, in place of the rows.
    _instances: dict[str, Any]
    _connected: dict[str, Any]
    _at_address: dict[int, Any]

    def __init__(self, index_floor: int = 0) -> None:
        super().__init__(index_floor)
        del self._services, self._checks, self._by_status
        self.instance_count = 0
        self.packed_instances = PackedTable(ServiceInstance, _INSTANCE_COLUMNS, attrgetter("name"))
        self.packed_checks = PackedTable(
            Check, _CHECK_COLUMNS, lambda row: (row.service_name, row.type, not row.output)
        )
        #: The part of `_changed` for nodes, by kind and name, which takes a fifth of the memory.
        self._node_changes: dict[str, dict[str, int]] = {"node": {}, "node-checks": {}}
        #: False during writes, whose reads would fill the caches with rows that no client wants.
        self._caches = True
        self._is_copy = False
        self._scanned = ""  # the last service of `scan_instances`
        #: Results of `pinned` since the last write, for as long as they are being read.
        self._pinned: WeakValueDictionary[str, Self] = WeakValueDictionary()

    def __copy__(self) -> Self:
        found = object.__new__(type(self))
        vars(found).update(vars(self), _is_copy=True)
        found.packed_instances = copy(self.packed_instances)
        found.packed_checks = copy(self.packed_checks)
        return found

    # -- lookups -----------------------------------------------------------------------------

    def _nodes_of(self, table: dict[str, Any], name: str) -> list[str]:
        return [node for spelling in self.spellings(name) for node in table.get(spelling, ())]

    def _in_any_case(self, table: dict[str, Any], name: str) -> list[ServiceInstance]:
        return list(self._of_service(table, name))

    def _of_service(self, table: dict[str, Any], name: str) -> Iterator[ServiceInstance]:
        column, key = _NAME if table is self._instances else _MESH_SERVICE, fold(name)
        for node in sorted(dict.fromkeys(self._nodes_of(table, name))):
            yield from self.packed_instances.find(node, column, key, cache=True)

    def iter_instances(self, name: str) -> Iterator[ServiceInstance]:
        """See `CatalogRows.iter_instances`."""
        return self._of_service(self._instances, name)

    def service(self, node: str, service_id: str) -> ServiceInstance | None:
        """See `CatalogRows.service`."""
        rows = self.packed_instances.find(node, ID, service_id, cache=self._caches)
        return rows[0] if rows else None

    def services_named(self, node: str, name: str) -> list[ServiceInstance]:
        """See `CatalogRows.services_named`."""
        return list(self.packed_instances.find(node, _NAME, fold(name), cache=True))

    def _instances_on(self, node: str) -> list[ServiceInstance]:
        return list(self.packed_instances.rows(node))

    def instances_at(self, address: str, count_max: int) -> list[ServiceInstance]:
        """See `CatalogRows.instances_at`."""
        nodes = dict.fromkeys(self._at_address.get(bucket(address), ()))
        matching = self.packed_instances.matching
        rows = (row for node in nodes for row in matching(node, _ADDRESS, address))
        return list(islice(rows, count_max))

    def check(self, node: str, check_id: str) -> Check | None:
        """See `CatalogRows.check`."""
        for row in Catalog.checks_of_instance(self, node, ""):
            if row.check_id == check_id:
                return row
        rows = self.packed_checks.find(node, ID, check_id, cache=False)
        return self._tagged(rows[0]) if rows else None

    def checks_of(self, node: str) -> list[Check]:
        """See `CatalogRows.checks_of`."""
        return sorted(map(self._tagged, self.packed_checks.rows(node)), key=_check_id)

    def checks_of_instance(self, node: str, service_id: str) -> list[Check]:
        """See `CatalogRows.checks_of_instance`."""
        if not service_id:
            return Catalog.checks_of_instance(self, node, "")
        rows = self.packed_checks.find(node, _INSTANCE, service_id, cache=self._caches)
        return list(map(self._tagged, rows))

    def _tagged(self, row: Check) -> Check:
        """Return a stored check with the tags that `_stored` has left out."""
        if row.service_tags == _TAGS_OF_INSTANCE:
            for instance in self.packed_instances.find(row.node, ID, row.service_id, cache=True):
                return msgspec.structs.replace(row, service_tags=instance.tags)
        return row

    # -- scans -------------------------------------------------------------------------------

    def all_services(self) -> list[ServiceInstance]:
        """Unpack all instances at once. Agents use `scan_services`."""
        return list(self.scan_services())

    def all_checks(self) -> list[Check]:
        """Unpack all checks at once. Agents use `scan_checks`."""
        return list(filter(None, self.scan_checks(None)))

    def scan_services(self) -> Iterator[ServiceInstance]:
        """See `CatalogRows.scan_services`."""
        table = copy(self.packed_instances)
        return (row for node in table.nodes for row in table.rows(node))

    def scan_checks(self, status: Status | None) -> Iterator[Check | None]:
        """See `CatalogRows.scan_checks`."""
        return PackedCatalog._scan_checks(copy(self), status)

    def _scan_checks(self, status: Status | None) -> Iterator[Check | None]:
        table = self.packed_checks
        for node in sorted(table.nodes):
            rows = []
            for row in table.matching(node, _STATUS, status.value) if status else table.rows(node):
                rows.append(row)
                if len(rows) % AT_ONCE_MAX == 0:
                    yield None
            yield from map(self._tagged, sorted(rows, key=_check_id)) if rows else (None,)

    def scan_instances(self, name: str, *, connected: bool = False) -> Steps[list[ServiceInstance]]:
        """See `CatalogRows.scan_instances`. A `frozen` copy caches only its last service."""
        if not self._is_copy:
            return (yield from super().scan_instances(name, connected=connected))
        if name != self._scanned:
            self._scanned = name
            self.packed_instances.clear_cache()
            self.packed_checks.clear_cache()
        table, column = (self._connected, _MESH_SERVICE) if connected else (self._instances, _NAME)
        found: list[ServiceInstance] = []
        for node in sorted(dict.fromkeys(self._nodes_of(table, name))):
            found += yield from self.packed_instances.scan(node, column, fold(name))
            yield
        return found

    def pinned(self, name: str) -> Self | None:
        """See `CatalogRows.pinned`. The copy reads and fills the caches of this catalog."""
        key, count = fold(name), 0
        names = (key, *self._spellings.get(key, ()))
        for each in names:
            count += len(self._instances.get(each, ())) + len(self._connected.get(each, ()))
        if count <= AT_ONCE_MAX:
            return None
        found = self if self._is_copy else self._pinned.get(key)
        if found is None:
            found = self._pinned[key] = copy(self)
            found.packed_instances.original = self.packed_instances
            found.packed_checks.original = self.packed_checks
            vars(found).update(
                nodes=copy(self.nodes),
                _checks_of=frozen_table(self._checks_of),
                _spellings={key: set(names[1:])},
                _instances={each: list(self._instances.get(each, ())) for each in names},
                _connected={each: list(self._connected.get(each, ())) for each in names},
            )
        return found

    # -- writes ------------------------------------------------------------------------------

    def fork(self) -> Self:
        """Return a copy for writing, with empty caches."""
        found = frozen(self)
        vars(found).update(_is_copy=False, _pinned=WeakValueDictionary())
        found.packed_instances.detach()
        found.packed_checks.detach()
        return found

    def applying(self, deltas: Iterable[CatalogDelta]) -> Iterator[Iterable[Topic]]:
        """See `Catalog.applying`."""
        self._caches = False
        self._pinned.clear()
        try:
            yield from super().applying(_without_implied(deltas))
        finally:
            self._caches = True

    def _drop_rows_of(self, node: str, index: int, changes: Changes) -> Iterator[tuple[()]]:
        """Drop the pages of a node whole, instead of writing them again for each row."""
        own_checks = self.checks_of_node_itself(node)
        for row in self.packed_instances.pop(node):
            self._publish_instance(node, (row,), self._index_instance(node, row, -1), changes)
            if own_checks:
                changes.topics["checks", row.name] = None
            yield ()
        for check in own_checks:
            self.delete_check(node, check.check_id, index, changes)
        for check in self.packed_checks.pop(node):
            self._publish_check(node, (check,), changes)
            yield ()

    def commit(self, changes: Changes, index: int) -> None:
        """See `Catalog.commit`. The topics of nodes are in `_changed` only meanwhile."""
        topics = {(kind, fold(name)) for kind, name in changes.topics if kind in self._node_changes}
        for kind, name in topics:
            if name in self._node_changes[kind]:
                self._changed[kind, name] = writable(self._node_changes, kind).pop(name)
        super().commit(changes, index)
        for kind, name in topics:
            if (changed := self._changed.pop((kind, name), None)) is not None:
                node = self.node_by_id(name)
                key = self._shared_name(name) if node is None else node.id
                writable(self._node_changes, kind)[key] = changed

    def _unlisted_change(self, folded: Topic) -> int:
        found = self._node_changes.get(folded[0], {}).get(folded[1])
        return super()._unlisted_change(folded) if found is None else found

    def _with_copies(self, row: Check) -> Check:
        """Unpack the instance of a check only if the delta may have left out its tags."""
        is_whole = row.service_tags or row.service_name not in self._tag_counts
        if row.service_name and is_whole:
            return row
        return self._tagged(_stored(super()._with_copies(row)))  # shares large tags

    def _set_service(self, node: str, service_id: str, row: ServiceInstance | None) -> bool:
        node = self._shared_name(node)
        old = self.packed_instances.put(node, service_id, row)
        is_added = row is not None and self._index_instance(node, row, 1)
        return (old is not None and self._index_instance(node, old, -1)) or is_added

    def _index_instance(self, node: str, row: ServiceInstance, by: int) -> bool:
        """Add (1) or remove (-1) an instance in the indexes; the result is as in `_set_service`."""
        names = len(self._instances)
        self.instance_count += by
        _count(self._instances, row.name, node, by)
        self._note_spelling(row.name)
        if served := mesh_service(row):
            _count(self._connected, served, node, by)
            self._note_spelling(served)
        if row.address:
            _count(self._at_address, bucket(row.address), node, by)
        return self._count_tags(row.name, row.tags, by) or names != len(self._instances)

    def _set_check(self, node: str, check_id: str, row: Check | None) -> None:
        node = self._shared_name(node)
        old = self.packed_checks.put(node, check_id, row and _stored(row))
        if old is not None and not old.service_id:
            self._unlink_check((node, ""), check_id)
        if row is not None and not row.service_id:
            self._link_own_check(node, row)

    def _link_own_check(self, node: str, row: Check) -> None:
        row = msgspec.structs.replace(row, node=node)
        like = next(reversed(self._checks_of.values()), None)
        intern_check(row, None, like if isinstance(like, Check) else None)
        self._link_check((node, ""), row)

    def _shared_name(self, node: str) -> str:
        """Return the one string that all tables use for the name of a node."""
        return self.nodes[node].name if node in self.nodes else node

    # -- saved views: the last changes are those after a copy from a server --------------------

    def restore_node(self, row: Node) -> None:
        """Add a saved node."""
        self.apply_delta(CatalogDelta(kind="node", node=row.name, row=row))

    def restore_instances(self, node: str, page: bytes) -> None:
        """Add a saved page of instances, after the checks; see `PackedTable.restore`."""
        node = self._shared_name(node)
        for row in self.packed_instances.restore(node, page):
            self._index_instance(node, row, 1)
            self._note_restored("service", row.name)
            if (node, "") in self._checks_of:
                self._note_restored("checks", row.name)
            if served := mesh_service(row):
                self._note_restored("connect", served)
                self._note_restored("connect-checks", served)

    def restore_checks(self, node: str, page: bytes) -> None:
        """Add a saved page of checks, after the nodes; see `PackedTable.restore`."""
        node = self._shared_name(node)
        self._node_changes["node-checks"][self._shared_name(fold(node))] = self.index_floor
        for row in self.packed_checks.restore(node, page):
            if row.service_id:
                self._note_restored("checks", row.service_name)
            else:
                self._link_own_check(node, row)

    def _note_restored(self, kind: str, name: str) -> None:
        self._changed[kind, fold(name)] = self.index_floor


def _without_implied(deltas: Iterable[CatalogDelta]) -> list[CatalogDelta]:
    """Leave out the deletions of a node's rows that come right before that of the node."""
    found: list[CatalogDelta] = []
    for delta in deltas:
        if delta.kind == "node" and delta.row is None:
            implied = (delta.node, delta.index, None)
            while found and (found[-1].node, found[-1].index, found[-1].row) == implied:
                found.pop()
        found.append(delta)
    return found


def _stored(row: Check) -> Check:
    """Return a check as it is stored: without its tags, if their strings take much memory."""
    left_bytes = TAGS_BYTES_MAX - 64 * len(row.service_tags)
    if left_bytes >= 0 and sum(map(len, row.service_tags)) <= left_bytes:
        return row
    return msgspec.structs.replace(row, service_tags=_TAGS_OF_INSTANCE)


def _count[K](table: dict[K, list[str]], key: K, node: str, by: int) -> None:
    """Add (1) or remove (-1) a node in a list of an index. An empty list is removed."""
    if by > 0:
        table.setdefault(key, []).append(node)
    elif len(table[key]) > 1:
        table[key].remove(node)
    else:
        del table[key]
