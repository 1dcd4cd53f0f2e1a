"""The catalog of nodes, service instances and checks, with the last change of each part.

A server has one in its `State`. Agents have copies, which they update with deltas (`apply_deltas`).
`put_*` and `delete_*` apply the rules: writing an identical row changes nothing, and rows that
belong to a deleted row are deleted too. They record each change in a `Changes`.

The last change is stored by topic, as a registry index. A name without rows has no entry. It gets
the index at which any name of its kind was last removed (Consul's "last extinction index"), which
is never lower. So indexes do not decrease, and removed names need no memory.

Names that only differ in letter case are one name for readers and share their last change.
Snapshots store it for each spelling.
"""

from collections.abc import Iterable, Iterator
from functools import partial
from itertools import chain, groupby

import msgspec

from raftreg.core.catalog.rows import CatalogRows, mesh_service
from raftreg.core.changes import Changes, Topic, fold
from raftreg.core.view.delta import CatalogDelta
from raftreg.model import Check, Node, ServiceInstance

#: Kinds of topics whose last change is stored here.
_KINDS = frozenset(
    {
        "service",
        "checks",
        "connect",
        "connect-checks",
        "services",
        "instances",
        "node",
        "nodes",
        "node-checks",
        "check-state",
    }
)

#: Kinds whose topics name a service or a node.
_NAMED = frozenset({"service", "checks", "connect", "connect-checks", "node", "node-checks"})


class Catalog(CatalogRows):
    """Catalog rows with their last changes.

    Args:
        index_floor: Lowest index of any response. A view sets it to the index of its first content.

    Attributes:
        index: The last registry index seen.
        index_floor: See the argument; a restore raises it.
    """

    def __init__(self, index_floor: int = 0) -> None:
        super().__init__()
        self.index = index_floor
        self.index_floor = index_floor
        self._changed: dict[Topic, int] = {}
        self._removed: dict[str, int] = {}

    # -- last changes ------------------------------------------------------------------------

    def last_change(self, topics: Iterable[Topic]) -> int:
        """Return the index of the last change of any of these topics.

        It is at least 1 and never decreases. Lower-case names, as `raftreg.core.reads` uses them,
        are found fastest.
        """
        index = self.index_floor or 1
        for topic in topics:
            changed = self._changed.get(topic)
            if changed is None:
                changed = self._unlisted_change(_folded(topic))
            index = changed if changed > index else index  # faster than `max`
        return index

    def _unlisted_change(self, folded: Topic) -> int:
        """Return the last change of a topic that was not found as it was spelled."""
        return self._changed.get(folded, self._removed.get(folded[0], 0))

    def commit(self, changes: Changes, index: int) -> None:
        """Set the last change of all changed topics to an index.

        A name without rows loses its entry, and the index counts for all removed names of its kind.
        For each name with capital letters, this adds the topic in lower case to `changes`.
        """
        self.index = max(self.index, index)
        spelled: dict[Topic, bool] = {}  # whether any spelling of a name has rows
        for topic in list(changes.topics):
            if topic[0] not in _KINDS:
                continue  # the tables of keys and sessions have indexes of their own
            folded = _folded(topic)
            has_rows = self._has_rows(topic)
            if not has_rows:
                self._removed[topic[0]] = max(index, self._removed.get(topic[0], 0))
                if folded not in spelled:
                    spelled[folded] = bool(self._topics_with_rows(folded))
            if not has_rows and not spelled[folded]:
                self._changed.pop(folded, None)
            elif self._changed.get(folded, -1) < index:
                self._changed[folded] = index
            if folded is not topic:
                changes.topics[folded] = None

    def _topics_with_rows(self, topic: Topic) -> list[Topic]:
        """Return the topics of all spellings of a name that have rows."""
        kind, name = topic
        return [
            found for spelling in self.spellings(name) if self._has_rows(found := (kind, spelling))
        ]

    def _has_rows(self, topic: Topic) -> bool:
        """Return True if the name of a topic has rows."""
        kind, name = topic
        if kind in ("service", "checks"):
            return name in self._instances
        if kind in ("connect", "connect-checks"):
            return name in self._connected
        if kind in ("node", "node-checks"):
            return name in self.nodes or name in self._name_of_id
        return True

    def last_changes(self) -> Iterator[tuple[str, str, int]]:
        """Return the last change of each topic, for a snapshot. Later writes do not affect it."""
        named = ((kind, name) for name in self._spellings for kind in _NAMED)
        spelled = {each: self._topics_with_rows(each) for each in named if each in self._changed}
        changed = self._changed.copy().items()
        return ((*each, index) for topic, index in changed for each in spelled.get(topic, (topic,)))

    def newest_change(self) -> int:
        """Return the highest index among all last changes and removals; 0 if there are none."""
        return max(chain(self._changed.values(), self._removed.values()), default=0)

    def last_removals(self) -> dict[str, int]:
        """Return the index at which a name of each kind was last removed."""
        return dict(self._removed)

    def adopt_last_changes(
        self, changed: Iterable[tuple[str, str, int]], gone: dict[str, int]
    ) -> None:
        """Add some last changes of a snapshot to a new catalog, and take all its removals."""
        for kind, name, index in changed:
            topic = _folded((kind, name))
            self._changed[topic] = max(index, self._changed.get(topic, 0))
        self._removed = dict(gone)

    # -- changes -----------------------------------------------------------------------------

    def put_node(self, row: Node, index: int, changes: Changes) -> Node:
        """Write a node and return the stored row.

        If another node has the same id, this node was renamed: the old one is deleted with its
        instances and checks. A row without an id keeps the known id.
        """
        old = self.nodes.get(row.name)
        if not row.id and old is not None:
            row = msgspec.structs.replace(row, id=old.id)
        former = self._name_of_id.get(row.id)
        if former is not None and former != row.name:
            self.delete_node(former, index, changes)
        stamped = _stamp(row, old, index)
        if stamped is not old:
            self._write_node(row.name, stamped, index, changes)
        return stamped

    def put_service(self, row: ServiceInstance, index: int, changes: Changes) -> ServiceInstance:
        """Write an instance on an existing node, and copy its name and tags to its checks."""
        old = self.service(row.node, row.id)
        stamped = _stamp(row, old, index)
        if stamped is not old:
            self._write_service(row.node, row.id, stamped, index, changes)
        if old is not None and (old.name, old.tags) != (stamped.name, stamped.tags):
            for check in self.checks_of_instance(row.node, row.id):
                copy = msgspec.structs.replace(
                    check, service_name=stamped.name, service_tags=stamped.tags, modify_index=index
                )
                self._write_check(row.node, check.check_id, copy, index, changes)
        return stamped

    def put_check(self, row: Check, index: int, changes: Changes) -> Check:
        """Write a check with the service name and tags of its instance."""
        old = self.check(row.node, row.check_id)
        stamped = _stamp(self._with_copies(row), old, index)
        if stamped is not old:
            self._write_check(row.node, row.check_id, stamped, index, changes)
        return stamped

    def delete_node(self, name: str, index: int, changes: Changes) -> bool:
        """Delete a node with its instances and checks; False if it does not exist."""
        if name not in self.nodes:
            return False
        for check in self.checks_of(name):
            self._write_check(name, check.check_id, None, index, changes)
        for instance in self.services_of(name):
            self._write_service(name, instance.id, None, index, changes)
        self._write_node(name, None, index, changes)
        return True

    def delete_service(self, node: str, service_id: str, index: int, changes: Changes) -> bool:
        """Delete an instance with its checks; False if it does not exist."""
        if self.service(node, service_id) is None:
            return False
        for check in self.checks_of_instance(node, service_id):
            self.delete_check(node, check.check_id, index, changes)
        self._write_service(node, service_id, None, index, changes)
        return True

    def delete_check(self, node: str, check_id: str, index: int, changes: Changes) -> bool:
        """Delete a check; False if it does not exist."""
        if self.check(node, check_id) is None:
            return False
        self._write_check(node, check_id, None, index, changes)
        return True

    # -- deltas ------------------------------------------------------------------------------

    def apply_deltas(self, deltas: Iterable[CatalogDelta]) -> tuple[Topic, ...]:
        """Apply changed rows of another catalog, and return the topics that changed here."""
        return tuple(dict.fromkeys(chain.from_iterable(self.applying(deltas))))

    def applying(self, deltas: Iterable[CatalogDelta]) -> Iterator[Iterable[Topic]]:
        """Do the same as `apply_deltas`, in steps. The last step of a command yields its topics."""
        for index, together in groupby(deltas, lambda delta: max(delta.index, self.index_floor)):
            changes = Changes()
            for delta in together:
                if delta.kind == "node" and delta.row is None:
                    yield from self._drop_rows_of(delta.node, delta.index, changes)
                self._apply_row(delta, changes)
                yield ()
            self.commit(changes, index)
            yield changes.topics

    def _drop_rows_of(self, node: str, index: int, changes: Changes) -> Iterable[tuple[()]]:
        """Return the steps before the deletion of a node. Only a packed catalog needs any."""
        del node, index, changes
        return ()

    def apply_delta(self, delta: CatalogDelta) -> tuple[Topic, ...]:
        """Apply one changed row; see `apply_deltas`."""
        return self.apply_deltas((delta,))

    def _apply_row(self, delta: CatalogDelta, changes: Changes) -> None:
        """Write or delete a row. A check gets the tags of its instance: deltas may omit them."""
        match delta.row:
            case None:
                self._apply_deletion(delta, changes)
            case Node():
                self._write_node(delta.row.name, delta.row, delta.index, changes)
            case ServiceInstance():
                self._write_service(delta.node, delta.id, delta.row, delta.index, changes)
            case Check():
                row = self._with_copies(delta.row)
                self._write_check(delta.node, delta.id, row, delta.index, changes)

    def _apply_deletion(self, delta: CatalogDelta, changes: Changes) -> None:
        """Delete a row with all rows that belong to it. A missing row is no error."""
        match delta.kind:
            case "node":
                self.delete_node(delta.node, delta.index, changes)
            case "service":
                self.delete_service(delta.node, delta.id, delta.index, changes)
            case "check":
                self.delete_check(delta.node, delta.id, delta.index, changes)

    def rows(self) -> Iterator[CatalogDelta]:
        """Return the whole content as deltas, which produce it again in an empty catalog."""
        for node in self.nodes.values():
            yield _delta("node", node.name, "", node, node.modify_index)
        for service in self.all_services():
            yield _delta("service", service.node, service.id, service, service.modify_index)
        for check in self.all_checks():
            yield _delta("check", check.node, check.check_id, check, check.modify_index)

    # -- writes of one row with its topics, delta and rollback step ------------------------------

    def _write_node(self, name: str, row: Node | None, index: int, changes: Changes) -> None:
        """Write a node, or delete it (None). Records its topics, delta and rollback step."""
        old = self.nodes.get(name)
        self._set_node(name, row)
        topics = changes.topics
        topics["nodes", ""] = topics["node", name] = None
        for version in (old, row):
            if version is not None and version.id:
                topics["node", version.id] = None
        # Readers of another spelling's checks may get those of this node from now on.
        if row is None or (old is None and len(self._topics_with_rows(("node", name))) > 1):
            topics["node-checks", name] = None
        for instance in self._sweep("node", name, changes):
            topics["service", instance.name] = None
            if served := mesh_service(instance):
                topics["connect", served] = None
        if changes.undo is not None:
            changes.undo.append(partial(self._set_node, name, old))
        changes.replaced.append((old, row))
        changes.deltas.append(_delta("node", name, "", row, index))

    def _write_service(
        self, node: str, service_id: str, row: ServiceInstance | None, index: int, changes: Changes
    ) -> None:
        """Write an instance, or delete it (None), with the same records as `_write_node`."""
        old = self.service(node, service_id)
        list_changed = self._set_service(node, service_id, row)
        self._publish_instance(node, (old, row), list_changed, changes)
        if changes.undo is not None:
            changes.undo.append(partial(self._set_service, node, service_id, old))
        changes.replaced.append((old, row))
        changes.deltas.append(_delta("service", node, service_id, row, index))

    def _publish_instance(
        self,
        node: str,
        versions: Iterable[ServiceInstance | None],
        list_changed: bool,
        changes: Changes,
    ) -> None:
        """Add the topics of an instance that was just written or deleted."""
        changes.swept.discard(("check", node))
        topics = changes.topics
        for version in versions:
            if version is not None:
                topics["service", version.name] = None
                if version.name not in self._instances:
                    topics["checks", version.name] = None
                if served := mesh_service(version):
                    topics["connect", served] = topics["connect-checks", served] = None
        topics["instances", ""] = topics["node", node] = None
        owner = self.nodes.get(node)
        if owner is not None and owner.id:
            topics["node", owner.id] = None
        if list_changed:
            topics["services", ""] = None

    def _write_check(
        self, node: str, check_id: str, row: Check | None, index: int, changes: Changes
    ) -> None:
        """Write a check, or delete it (None), with the same records as `_write_node`."""
        old = self.check(node, check_id)
        self._set_check(node, check_id, row)
        self._publish_check(node, (old, row), changes)
        if changes.undo is not None:
            changes.undo.append(partial(self._set_check, node, check_id, old))
        changes.replaced.append((old, row))
        changes.deltas.append(_delta("check", node, check_id, row, index))

    def _publish_check(self, node: str, versions: Iterable[Check | None], changes: Changes) -> None:
        """Add the topics of a check that was just written or deleted."""
        topics = changes.topics
        topics["node-checks", node] = topics["check-state", ""] = None
        for version in versions:
            if version is not None:
                topics["check-state", version.status.value] = None
                self._publish_health(version, changes)

    def _publish_health(self, check: Check, changes: Changes) -> None:
        """Add the topics of the services and mesh endpoints whose health a check decides."""
        rows: Iterable[ServiceInstance]
        if not check.service_id:
            rows = self._sweep("check", check.node, changes)
            changes.topics.update((("checks", row.name), None) for row in rows)
        else:
            instance = self.service(check.node, check.service_id) if self._connected else None
            rows = () if instance is None else (instance,)
            if check.service_name:
                changes.topics["checks", check.service_name] = None
        for row in rows if self._connected else ():
            if served := mesh_service(row):
                changes.topics["connect-checks", served] = None

    def _sweep(self, kind: str, node: str, changes: Changes) -> Iterable[ServiceInstance]:
        """Return the instances on a node; none if their topics are in `changes` already."""
        if (kind, node) in changes.swept:
            return ()
        changes.swept.add((kind, node))
        return self._instances_on(node)


def _folded(topic: Topic) -> Topic:
    """Return a topic with its name in lower case; the same object if that changes nothing."""
    folded = fold(topic[1])
    return topic if folded == topic[1] else (topic[0], folded)


def _delta(kind: str, node: str, row_id: str, row: object, index: int) -> CatalogDelta:
    return CatalogDelta(kind=kind, node=node, id=row_id, row=row, index=index)  # type: ignore[arg-type]


def _stamp[R: (Node, ServiceInstance, Check)](row: R, old: R | None, index: int) -> R:
    """Return a row with its indexes; the old row itself if the content is equal."""
    if old is None:
        return msgspec.structs.replace(row, create_index=index, modify_index=index)
    replace = msgspec.structs.replace
    same = replace(row, create_index=old.create_index, modify_index=old.modify_index) == old
    return old if same else replace(row, create_index=old.create_index, modify_index=index)
