"""Queries for the read endpoints of /v1/catalog and /v1/health.

Servers and agents run them on a `Catalog`. `raftreg.http.reads.discovery` has the endpoints.
"""

from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any

import msgspec

from raftreg.core import reads
from raftreg.core.catalog import sidecars
from raftreg.core.catalog.frozen import frozen
from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import Topic
from raftreg.core.mesh import reads as mesh_reads
from raftreg.core.reads import Found, MetaFilter, ServiceEntry
from raftreg.errors import InvalidRequest
from raftreg.http.params import ReadOptions
from raftreg.model import Check, Node, ServiceInstance, Status
from raftreg.schema.catalog import json as catalog_json
from raftreg.schema.catalog.json import CheckJson, HealthEntryJson, SidecarEntryJson
from raftreg.schema.filter import Predicate, compile_filter, required_value, selected
from raftreg.schema.filter_fields import CATALOG_SERVICE, CHECK, HEALTH_ENTRY, NODE, SERVICE
from raftreg.schema.json import Members

_INSTANCES: tuple[Topic, ...] = (("instances", ""),)
_Name = tuple[str, list[str]]
_Entries = Iterable[ServiceEntry | None]
FindInstances = Callable[[Catalog, str, Sequence[str], MetaFilter], Found[_Entries]]
FindHealth = Callable[[Catalog, str, Sequence[str], bool, MetaFilter], _Entries]


class Rows(msgspec.Struct, frozen=True):
    """Rows of a query's result before they are rendered. Clients can follow their changes.

    Attributes:
        find: Finds the rows; see `CatalogQuery.json`. It may return None in place of a row.
        key: Returns the key of a row, unique in the result.
        render: Converts a row to JSON.
        holds: Returns whether the filter selects a rendered row; None if there is no filter.
    """

    find: Callable[[Catalog], Iterable[Any]]
    key: Callable[[Any], Hashable]
    render: Callable[[Any], Mapping[str, Any]]
    holds: Predicate | None = None

    def json(self, catalog: Catalog) -> Iterator[Mapping[str, Any] | None]:
        """Return the rows that the filter selects, rendered on demand."""
        found = self.find(catalog)
        if self.holds is None and isinstance(found, list):
            return map(self.render, found)
        return selected(found, self.render, self.holds or (lambda _: True))


class CatalogQuery(msgspec.Struct, frozen=True):
    """A query of the catalog.

    Attributes:
        key: Identifies the query. Equal queries share rendered responses.
        topics: Topics that the result depends on. Their last change is its version.
        json: Runs the query and returns the result as JSON, which may make its rows on demand
            (`raftreg.schema.json.pieces`). The catalog changes meanwhile, so these come from rows
            that were found at once, or from a `frozen` copy.
        rows: The rows of the result; None if clients can't follow them.
        signals: Further topics that raise the index and end a blocking query, although the result
            stays the same. Gateways watch a list to learn when to read the instances again, since
            Consul's index of a list is that of a whole table.
    """

    key: Hashable
    topics: tuple[Topic, ...]
    json: Callable[[Catalog], Any]
    rows: Rows | None = None
    signals: tuple[Topic, ...] = ()


def instances_query(
    kind: str,
    name: str,
    options: ReadOptions,
    topics: tuple[Topic, ...],
    find: FindInstances,
) -> CatalogQuery:
    """Query the instances of a service, in the form of /v1/catalog/service.

    Args:
        kind: Distinguishes queries with different `find` functions.
        name: Name of the service.
        options: Select instances by tags, metadata and filter.
        topics: Topics that the result of `find` depends on.
        find: Finds the instances.
    """
    meta = options.node_meta
    rows = Rows(
        lambda catalog: find(catalog, name, options.tags, meta).value,
        _instance_key,
        lambda entry: catalog_json.catalog_service_json(entry.node, entry.service),
        compile_filter(options.filter, CATALOG_SERVICE) if options.filter else None,
    )
    return CatalogQuery((kind, name, options.tags, meta, options.filter), topics, rows.json, rows)


def health_query(
    kind: str,
    name: str,
    options: ReadOptions,
    topics: tuple[Topic, ...],
    find: FindHealth,
) -> CatalogQuery:
    """Query the instances of a service with their checks, in the form of /v1/health/service.

    The arguments are those of `instances_query`.
    """
    meta = options.node_meta
    rows = Rows(
        lambda catalog: find(catalog, name, options.tags, options.passing, meta),
        _instance_key,
        health_json,
        compile_filter(options.filter, HEALTH_ENTRY) if options.filter else None,
    )
    key = (kind, name, options.tags, options.passing, meta, options.filter)
    return CatalogQuery(key, topics, rows.json, rows)


def _health(
    catalog: Catalog,
    name: str,
    tags: Sequence[str],
    passing: bool,
    meta: MetaFilter,
    *,
    connected: bool = False,
) -> _Entries:
    def entries(at: Catalog, rows: Iterable[ServiceInstance]) -> list[ServiceEntry]:
        return reads.with_checks(at, reads.entries_of(at, rows, tags, meta), passing_only=passing)

    return reads.look_up(catalog, name, entries, connected=connected)


def health_json(entry: ServiceEntry) -> HealthEntryJson:
    """Return an instance with its node and checks, and with its sidecar if that was asked for."""
    found = catalog_json.health_entry_json(entry.node, entry.service, entry.checks)
    if type(entry) is sidecars.SidecarEntry:
        return SidecarEntryJson(**found, Sidecar=entry.sidecar)
    return found


def _instance_key(entry: ServiceEntry) -> Hashable:
    return entry.node.name, entry.service.id


def nodes_query(options: ReadOptions) -> CatalogQuery:
    """/v1/catalog/nodes. A filter by id, as each new agent sends it, reads only that node."""
    meta, holds = options.node_meta, compile_filter(options.filter, NODE)
    node_id = required_value(options.filter, "ID")

    def find(catalog: Catalog) -> list[Node]:
        if not node_id or meta:
            return reads.nodes(catalog, meta).value
        found = catalog.node_by_id(node_id)
        return [] if found is None else [found]

    return CatalogQuery(
        ("nodes", options.node_meta, options.filter),
        reads.topics_nodes(),
        lambda catalog: selected(find(catalog), catalog_json.node_json, holds),
    )


def services_query(options: ReadOptions) -> CatalogQuery:
    """/v1/catalog/services: tags by name of the service.

    A filter selects among the instances. Services without a selected instance are left out.
    """
    meta = options.node_meta
    if not options.filter and not meta:
        topics = reads.topics_services()
        return _names_query("services", topics, lambda rows: reads.services(rows).value.items())
    holds = compile_filter(options.filter, CATALOG_SERVICE) if options.filter else None

    def find(catalog: Catalog) -> Iterator[_Name | None]:
        tags: dict[str, set[str]] = {}
        for row in catalog.scan_services():
            yield None
            if row is None or not reads.has_meta((node := catalog.nodes[row.node]).meta, meta):
                continue
            if holds is None or holds(catalog_json.catalog_service_json(node, row)):
                tags.setdefault(row.name, set()).update(row.tags)
        yield from ((name, sorted(tags[name])) for name in sorted(tags))

    # The filter may select by any field of an instance, so the result can change without a change
    # in the list of names.
    key = ("services", meta, options.filter)
    return _names_query(key, reads.topics_instances(), lambda catalog: find(frozen(catalog)))


def _names_query(
    key: Hashable, topics: tuple[Topic, ...], find: Callable[[Catalog], Iterable[_Name | None]]
) -> CatalogQuery:
    """Return a query whose rows consist of a name and its tags."""
    rows = Rows(find, lambda row: row[0], lambda row: {"Name": row[0], "Tags": row[1]})
    return CatalogQuery(key, topics, lambda catalog: Members(find(catalog)), rows, _INSTANCES)


def service_query(name: str, options: ReadOptions) -> CatalogQuery:
    """/v1/catalog/service/{name}."""
    topics = reads.topics_service(name)
    return instances_query("service", name, options, topics, reads.service_instances)


def node_query(name: str, options: ReadOptions) -> CatalogQuery:
    """/v1/catalog/node/{name or id}; null for an unknown node.

    A filter selects among the instances.
    """
    holds = compile_filter(options.filter, SERVICE)

    def json(catalog: Catalog) -> Any:
        entry = reads.node(catalog, name).value
        if entry is None:
            return None
        rows = selected(entry.services, catalog_json.node_service_json, holds)
        by_id = Members(None if row is None else (row["ID"], row) for row in rows)
        return {"Node": catalog_json.node_json(entry.node), "Services": by_id}

    return CatalogQuery(("node", name, options.filter), reads.topics_node(name), json)


def health_service_query(name: str, options: ReadOptions) -> CatalogQuery:
    """/v1/health/service/{name}."""
    if options.sidecars:
        topics = sidecars.topics_health_service(name)
        return health_query("health-sidecars", name, options, topics, sidecars.scan_health)
    topics = reads.topics_health_service(name)
    return health_query("health-service", name, options, topics, _health)


def health_checks_query(name: str, options: ReadOptions) -> CatalogQuery:
    """/v1/health/checks/{service}."""
    meta, checks = options.node_meta, _checks(options)
    return CatalogQuery(
        ("health-checks", name, options.node_meta, options.filter),
        reads.topics_checks_of_service(name),
        lambda catalog: checks(reads.checks_of_service(catalog, name, meta).value),
    )


def health_node_query(name: str, options: ReadOptions) -> CatalogQuery:
    """/v1/health/node/{name}."""
    checks = _checks(options)
    return CatalogQuery(
        ("health-node", name, options.filter),
        reads.topics_checks_of_node(name),
        lambda catalog: checks(reads.checks_of_node(catalog, name).value),
        signals=reads.topics_node(name),
    )


def health_state_query(state: str, options: ReadOptions) -> CatalogQuery:
    """/v1/health/state/{any, passing, warning or critical}.

    Raises:
        InvalidRequest: The state has another name.
    """
    if state not in _STATES:
        raise InvalidRequest(f"Invalid state {state[:32]!r}: any, passing, warning or critical")
    meta, checks = options.node_meta, _checks(options)
    return CatalogQuery(
        ("health-state", state, options.node_meta, options.filter),
        reads.topics_checks_in_state(state, meta),
        lambda catalog: checks(reads.checks_in_state(catalog, state, meta).value),
        signals=(*reads.topics_instances(), *reads.topics_checks_in_state(reads.ANY_STATE)),
    )


_STATES = frozenset({reads.ANY_STATE, *(status.value for status in Status)})


def _checks(options: ReadOptions) -> Callable[[Iterable[Check | None]], Iterator[CheckJson | None]]:
    """Return a function that renders the checks selected by the filter."""
    holds = compile_filter(options.filter, CHECK)
    return lambda checks: selected(checks, catalog_json.check_json, holds)


def catalog_connect_query(name: str, options: ReadOptions) -> CatalogQuery:
    """/v1/catalog/connect/{name}."""
    topics = mesh_reads.topics_connected(name)
    return instances_query("connect", name, options, topics, mesh_reads.connected)


def health_connect_query(name: str, options: ReadOptions) -> CatalogQuery:
    """/v1/health/connect/{name}."""
    topics = mesh_reads.topics_health_connected(name)
    return health_query("health-connect", name, options, topics, partial(_health, connected=True))


def node_services_query(name: str, options: ReadOptions) -> CatalogQuery:
    """/v1/catalog/node-services/{name or id}. Like /v1/catalog/node, with a list of instances."""
    holds = compile_filter(options.filter, SERVICE)

    def json(catalog: Catalog) -> Any:
        entry = reads.node(catalog, name).value
        if entry is None:
            return {"Node": None, "Services": None}  # clients in Go expect an object
        rows = selected(entry.services, catalog_json.node_service_json, holds)
        return {"Node": catalog_json.node_json(entry.node), "Services": rows}

    return CatalogQuery(("node-services", name, options.filter), reads.topics_node(name), json)
