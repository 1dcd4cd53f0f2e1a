"""Queries over the state. Each result has the registry index of the data that the query covers.

Rules for indexes (implemented here and in `Catalog.last_change`):

* An index is at least 1 and never decreases, not even after a restore (`index_floor`).
* When the result of a query changes, its index rises.
* An index may rise without a change of the result. A watcher then returns early.
* Key: its ModifyIndex. Missing key: the index of its deletion, else `KVStore.floor`.
* Prefix: the highest ModifyIndex, deletion index and floor.
* Catalog: the last change of the query's topics. A name without rows has the index at which any
  name of its kind was last removed, so watchers of a service see its end and its return.
* Session: its CreateIndex. Missing session: the index at which a session last ended.

For each query, a function `topics_…` returns the topics that a watcher of the query waits for
(`raftreg.core.changes`). Queries that take a `Catalog` also run on agents.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

import msgspec

from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import Topic, fold
from raftreg.core.config.entries import DATACENTERS
from raftreg.core.config.entry_history import Version
from raftreg.core.config.entry_table import CHAIN_KINDS
from raftreg.core.events import Event
from raftreg.core.kv.key_ranges import KeyRange, prefix_range
from raftreg.core.kv.sorted_entries import Selection
from raftreg.core.mesh import connect_ca
from raftreg.core.mesh.connect_ca import Authority
from raftreg.core.state import State
from raftreg.model import (
    Check,
    ConfigEntry,
    KVEntry,
    Node,
    ServiceInstance,
    Session,
    Status,
    worst_status,
)

#: (key, value) pairs that the metadata of a node must contain.
MetaFilter = Sequence[tuple[str, str]]
ANY_STATE = "any"


class Found[T](msgspec.Struct, frozen=True):
    """Result of a query.

    Attributes:
        index: Registry index of the covered data (X-Consul-Index).
        value: The data.
    """

    index: int
    value: T


class ServiceEntry(msgspec.Struct, frozen=True):
    """An instance with its node. Queries about health add the checks that decide its health."""

    node: Node
    service: ServiceInstance
    checks: tuple[Check, ...] = ()

    @property
    def status(self) -> Status:
        """The worst status of the checks."""
        return worst_status(self.checks)


class NodeEntry(msgspec.Struct, frozen=True):
    """A node with its instances."""

    node: Node
    services: tuple[ServiceInstance, ...]


# -- keys ------------------------------------------------------------------------------------------


def kv_get(state: State, key: str) -> Found[KVEntry | None]:
    """Return an entry; the value is None if the key does not exist."""
    entry = state.kv.rows.get(key)
    if entry is not None:
        index, floor = entry.modify_index, state.catalog.index_floor
        return Found(index if index > floor else floor, entry)  # faster than `max`
    index = state.kv.tombstones.get(key, state.kv.floor)
    return Found(max(index, state.catalog.index_floor, 1), None)


def topics_kv(key: str) -> tuple[Topic, ...]:
    """Return the topics of `kv_get`."""
    return (("kv", key),)


def kv_list(
    state: State, prefix: str, ranges: Sequence[KeyRange] | None = None
) -> Found[Selection]:
    """Return the entries with a prefix, by key.

    Args:
        state: The state.
        prefix: The prefix.
        ranges: The parts of the prefix's range that count, also for the index; None for all of it.
    """
    if ranges is None:
        ranges = (prefix_range(prefix),)
    entries = state.kv.select(ranges)
    index = max(entries.newest(), state.kv.last_deletion(ranges), state.index_floor, 1)
    return Found(index, entries)


def topics_kv_prefix(prefix: str) -> tuple[Topic, ...]:
    """Return the topics of `kv_list`."""
    return (("kv-prefix", prefix),)


# -- nodes -----------------------------------------------------------------------------------------


def has_meta(meta: Mapping[str, str], wanted: Iterable[tuple[str, str]]) -> bool:
    """Return True if metadata contains all of these pairs."""
    return all(meta.get(key) == value for key, value in wanted)


def nodes(catalog: Catalog, node_meta: MetaFilter = ()) -> Found[list[Node]]:
    """Return the nodes with this metadata, by name."""
    index = catalog.last_change(topics_nodes())
    rows = [catalog.nodes[name] for name in sorted(catalog.nodes)]
    return Found(index, [row for row in rows if not node_meta or has_meta(row.meta, node_meta)])


def topics_nodes() -> tuple[Topic, ...]:
    """Return the topics of `nodes`."""
    return (("nodes", ""),)


def node(catalog: Catalog, name_or_id: str) -> Found[NodeEntry | None]:
    """Return a node by name or id, with its instances; the value is None if it does not exist."""
    index = catalog.last_change(topics_node(name_or_id))
    row = catalog.find_node(name_or_id)
    if row is None:
        return Found(index, None)
    return Found(index, NodeEntry(row, tuple(catalog.services_of(row.name))))


def topics_node(name_or_id: str) -> tuple[Topic, ...]:
    """Return the topics of `node`."""
    return (("node", fold(name_or_id)),)


# -- services --------------------------------------------------------------------------------------


def services(catalog: Catalog) -> Found[dict[str, list[str]]]:
    """Return the names of all services with the sorted tags of their instances."""
    index = catalog.last_change(topics_services())
    return Found(index, {name: catalog.tags_of(name) for name in sorted(catalog.service_names())})


def topics_services() -> tuple[Topic, ...]:
    """Return the topics of `services`."""
    return (("services", ""),)


def topics_instances() -> tuple[Topic, ...]:
    """Return the topics of queries that depend on any field of any instance or node."""
    return (("services", ""), ("instances", ""), ("nodes", ""))


def look_up[T](
    catalog: Catalog,
    name: str,
    read: Callable[[Catalog, Sequence[ServiceInstance]], Sequence[T]],
    *,
    connected: bool = False,
) -> Iterable[T | None]:
    """Return what `read` finds for the present instances of a service, or its mesh endpoints.

    If the service has to be read in slices (`CatalogRows.pinned`), the result is an iterator. Then
    `read` gets one row at a time, and None is a step without a result.
    """
    pinned = catalog.pinned(name)
    if pinned is None:
        return read(catalog, catalog.connected(name) if connected else catalog.instances(name))

    def steps() -> Iterator[T | None]:
        for row in (yield from pinned.scan_instances(name, connected=connected)):
            yield from read(pinned, (row,)) or (None,)

    return steps()


def service_instances(
    catalog: Catalog,
    name: str,
    tags: Sequence[str] = (),
    node_meta: MetaFilter = (),
) -> Found[Iterable[ServiceEntry | None]]:
    """`look_up` the instances with all of these tags, without checks, by node and id."""
    index = catalog.last_change(topics_service(name))
    return Found(
        index, look_up(catalog, name, lambda at, rows: entries_of(at, rows, tags, node_meta))
    )


def topics_service(name: str) -> tuple[Topic, ...]:
    """Return the topics of `service_instances`."""
    return (("service", fold(name)),)


def entries_of(
    catalog: Catalog,
    instances: Iterable[ServiceInstance],
    tags: Sequence[str] = (),
    node_meta: MetaFilter = (),
) -> list[ServiceEntry]:
    """Return instances with their nodes, without checks; only those that match all filters."""
    found, wanted = [], frozenset(map(fold, tags))
    for row in instances:
        owner = catalog.nodes.get(row.node)
        if owner is None or (wanted and not has_tags(row, wanted)):
            continue
        if not node_meta or has_meta(owner.meta, node_meta):
            found.append(ServiceEntry(owner, row))
    return found


def with_checks(
    catalog: Catalog, entries: Iterable[ServiceEntry], *, passing_only: bool
) -> list[ServiceEntry]:
    """Add to each entry the checks that decide its health.

    Args:
        catalog: Holds the checks.
        entries: Instances with their nodes.
        passing_only: Leave out entries with a check that is not passing.
    """
    found = []
    for entry in entries:
        checks = catalog.health_checks(entry.service)
        if not passing_only or worst_status(checks) is Status.PASSING:
            found.append(ServiceEntry(entry.node, entry.service, checks))
    return found


def has_tags(row: ServiceInstance, tags: frozenset[str]) -> bool:
    """Return True if an instance has all of these lower-case tags in any case, as in Consul."""
    return tags.issubset(row.tags) or tags.issubset(map(fold, row.tags))


def health_service(
    catalog: Catalog,
    name: str,
    tags: Sequence[str] = (),
    passing_only: bool = False,
    node_meta: MetaFilter = (),
) -> Found[list[ServiceEntry]]:
    """Return instances with the checks that decide their health: the node's, then their own.

    Args:
        catalog: The catalog.
        name: The service.
        tags: Required tags.
        passing_only: Exclude instances with a check that is not passing, also with a warning.
        node_meta: Required metadata of the node.
    """
    index = catalog.last_change(topics_health_service(name))
    entries = entries_of(catalog, catalog.instances(name), tags, node_meta)
    return Found(index, with_checks(catalog, entries, passing_only=passing_only))


def topics_health_service(name: str) -> tuple[Topic, ...]:
    """Return the topics of `health_service`."""
    return (("service", fold(name)), ("checks", fold(name)))


# -- checks ----------------------------------------------------------------------------------------


def checks_of_node(catalog: Catalog, name: str) -> Found[list[Check]]:
    """Return the checks of a node and of its instances, by id."""
    index = catalog.last_change(topics_checks_of_node(name))
    row = catalog.node_named(name)
    return Found(index, [] if row is None else catalog.checks_of(row.name))


def topics_checks_of_node(name: str) -> tuple[Topic, ...]:
    """Return the topics of `checks_of_node`."""
    return (("node-checks", fold(name)),)


def checks_of_service(
    catalog: Catalog, name: str, node_meta: MetaFilter = ()
) -> Found[Iterable[Check | None]]:
    """`look_up` the checks of a service, without those of its nodes, by node and id."""

    def checks(at: Catalog, rows: Iterable[ServiceInstance]) -> list[Check]:
        return [
            check
            for entry in entries_of(at, rows, (), node_meta)
            for check in at.checks_of_instance(entry.node.name, entry.service.id)
        ]

    index = catalog.last_change(topics_checks_of_service(name))
    return Found(index, look_up(catalog, name, checks))


def topics_checks_of_service(name: str) -> tuple[Topic, ...]:
    """Return the topics of `checks_of_service`."""
    return (("service", fold(name)), ("checks", fold(name)))


def checks_in_state(
    catalog: Catalog, status: Status | str, node_meta: MetaFilter = ()
) -> Found[Iterator[Check | None]]:
    """Return the checks with a status, by node and id; see `CatalogRows.scan_checks`.

    Args:
        catalog: The catalog.
        status: A `Status`, its value, or "any".
        node_meta: Required metadata of the node.

    Raises:
        ValueError: The status is unknown.
    """
    index = catalog.last_change(topics_checks_in_state(status, node_meta))
    checks = catalog.scan_checks(None if status == ANY_STATE else Status(status))
    if node_meta:
        names = {row.name for row in catalog.nodes.values() if has_meta(row.meta, node_meta)}
        checks = (row if row and row.node in names else None for row in checks)
    return Found(index, checks)


def topics_checks_in_state(status: Status | str, node_meta: MetaFilter = ()) -> tuple[Topic, ...]:
    """Return the topics of `checks_in_state`.

    Raises:
        ValueError: The status is unknown.
    """
    name = "" if status == ANY_STATE else Status(status).value
    return (("check-state", name), *(topics_nodes() if node_meta else ()))


# -- sessions and configuration --------------------------------------------------------------------


def session_info(state: State, session_id: str) -> Found[Session | None]:
    """Return a session; the value is None if it does not exist."""
    session = state.sessions.get(session_id)
    index = state.sessions_ended if session is None else session.create_index
    return Found(max(index, state.index_floor, 1), session)


def topics_session(session_id: str) -> tuple[Topic, ...]:
    """Return the topics of `session_info`."""
    return (("session", session_id),)


def sessions(state: State) -> Found[list[Session]]:
    """Return all sessions, by id."""
    rows = [state.sessions[session_id] for session_id in sorted(state.sessions)]
    return Found(max(state.sessions_changed, state.index_floor, 1), rows)


def topics_sessions() -> tuple[Topic, ...]:
    """Return the topics of `sessions`."""
    return (("sessions", ""),)


def sessions_of_node(state: State, name: str) -> Found[list[Session]]:
    """Return the sessions of a node, by id."""
    ids = {id_ for node in state.catalog.spellings(name) for id_ in state.sessions_of.get(node, ())}
    rows = [state.sessions[session_id] for session_id in sorted(ids)]
    created = max((row.create_index for row in rows), default=0)
    return Found(max(created, state.sessions_ended, state.index_floor, 1), rows)


def topics_sessions_of_node(name: str) -> tuple[Topic, ...]:
    """Return the topics of `sessions_of_node`."""
    return (("session-node", fold(name)),)


def config_get(state: State, kind: str, name: str) -> Found[ConfigEntry | None]:
    """Return a configuration entry; the value is None if it does not exist."""
    entry = state.config.get((kind, name))
    index = state.config_deleted if entry is None else entry.modify_index
    return Found(max(index, state.index_floor, 1), entry)


def config_list(state: State, kind: str) -> Found[list[ConfigEntry]]:
    """Return the configuration entries of a kind, by name."""
    return Found(config_index(state, kind), list(state.config.of_kind(kind)))


def config_index(state: State, *kinds: str) -> int:
    """Return the index of the last change that may affect the entries of some kinds."""
    return max(*map(state.config.last_change, kinds), state.config_deleted, state.index_floor, 1)


def config_versions(state: State, kind: str, name: str) -> Found[list[Version]]:
    """Return the stored versions of a configuration entry, the newest first.

    Dropping old versions raises no index and wakes no watcher.
    """
    found = config_get(state, kind, name)
    return Found(found.index, state.config_history.versions((kind, name), found.value))


def topics_config(kind: str) -> tuple[Topic, ...]:
    """Return the topics of `config_get`, `config_list` and `config_versions`."""
    return (("config", kind),)


def topics_chain() -> tuple[Topic, ...]:
    """Return the topics of everything that affects a compiled discovery chain."""
    kinds = ("service-defaults", "proxy-defaults", DATACENTERS, *CHAIN_KINDS)
    return (*(("config", kind) for kind in kinds), connect_ca.TOPIC)


def chain_index(state: State) -> int:
    """Return the index of the last change that may affect a compiled discovery chain."""
    kinds = (kind for _, kind in topics_chain() if kind)
    return max(config_index(state, *kinds), state.connect.index)


def authority(state: State) -> Found[Authority]:
    """Return the certificate authority of the mesh, including its secret keys."""
    return Found(max(state.connect.index, state.index_floor, 1), state.connect)


def topics_authority() -> tuple[Topic, ...]:
    """Return the topics of `authority`."""
    return (connect_ca.TOPIC,)


def events(state: State) -> list[Event]:
    """Return the stored user events, the oldest first.

    There is no registry index for them: the HTTP API derives an index from the id of the last
    event.
    """
    return state.events.all()


def topics_events() -> tuple[Topic, ...]:
    """Return the topics of `events`."""
    return (("events", ""),)
