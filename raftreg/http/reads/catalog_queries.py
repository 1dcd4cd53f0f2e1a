"""Queries for the read endpoints of /v1/catalog and /v1/health.

Servers and agents run them on a `Catalog`. `raftreg.http.reads.discovery` has the endpoints.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable, Iterable, Mapping, Sequence
from typing import Any

import msgspec

from raftreg.core import mesh_reads, reads
from raftreg.core.catalog import Catalog
from raftreg.core.changes import Topic
from raftreg.core.reads import Found, MetaFilter, ServiceEntry
from raftreg.errors import InvalidRequest
from raftreg.http.params import ReadOptions
from raftreg.model import Check, Status
from raftreg.schema import catalog_json
from raftreg.schema.catalog_json import CheckJson, NodeServicesJson
from raftreg.schema.filter import Predicate, compile_filter
from raftreg.schema.filter_fields import CATALOG_SERVICE, CHECK, HEALTH_ENTRY, NODE, SERVICE

FindInstances = Callable[[Catalog, str, Sequence[str], MetaFilter], Found[list[ServiceEntry]]]
FindHealth = Callable[[Catalog, str, Sequence[str], bool, MetaFilter], Found[list[ServiceEntry]]]


class Rows(msgspec.Struct, frozen=True):
    """Rows of a query's result before they are rendered. Clients can follow their changes.

    Attributes:
        find: Finds the rows.
        key: Returns the key of a row, unique in the result.
        render: Converts a row to JSON.
        holds: Returns whether the filter selects a rendered row; None if there is no filter.
        prepare: See `DeltaQuery`. It gets a function that returns the present catalog.
    """

    find: Callable[[Catalog], Iterable[Any]]
    key: Callable[[Any], Hashable]
    render: Callable[[Any], Mapping[str, Any]]
    holds: Predicate | None = None
    prepare: Callable[[Callable[[], Catalog]], Awaitable[None]] | None = None

    def json(self, catalog: Catalog) -> list[Mapping[str, Any]]:
        """Return the rendered rows that the filter selects."""
        found = [self.render(row) for row in self.find(catalog)]
        return found if self.holds is None else [row for row in found if self.holds(row)]


class CatalogQuery(msgspec.Struct, frozen=True):
    """A query of the catalog.

    Attributes:
        key: Identifies the query. Equal queries share rendered responses.
        topics: Topics that the result depends on. Their last change is its index.
        json: Runs the query and returns the result as JSON.
        rows: The rows of the result; None if clients can't follow them.
    """

    key: Hashable
    topics: tuple[Topic, ...]
    json: Callable[[Catalog], Any]
    rows: Rows | None = None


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
        lambda catalog: find(catalog, name, options.tags, options.passing, meta).value,
        _instance_key,
        lambda entry: catalog_json.health_entry_json(entry.node, entry.service, entry.checks),
        compile_filter(options.filter, HEALTH_ENTRY) if options.filter else None,
    )
    key = (kind, name, options.tags, options.passing, meta, options.filter)
    return CatalogQuery(key, topics, rows.json, rows)


def _instance_key(entry: ServiceEntry) -> Hashable:
    return entry.node.name, entry.service.id


def nodes_query(options: ReadOptions) -> CatalogQuery:
    """/v1/catalog/nodes."""
    meta, holds = options.node_meta, compile_filter(options.filter, NODE)
    return CatalogQuery(
        ("nodes", options.node_meta, options.filter),
        reads.topics_nodes(),
        lambda catalog: [
            row
            for node in reads.nodes(catalog, meta).value
            if holds(row := catalog_json.node_json(node))
        ],
    )


def services_query(options: ReadOptions) -> CatalogQuery:
    """/v1/catalog/services: tags by name of the service.

    A filter selects among the instances. Services without a selected instance are left out.
    """
    meta, topics = options.node_meta, reads.topics_services(options.node_meta)
    if not options.filter:
        return _names_query(
            ("services", meta), topics, lambda catalog: reads.services(catalog, meta).value
        )
    holds = compile_filter(options.filter, CATALOG_SERVICE)

    def json(catalog: Catalog) -> dict[str, list[str]]:
        tags: dict[str, set[str]] = {}
        for name in reads.services(catalog, meta).value:
            for entry in reads.service_instances(catalog, name, (), meta).value:
                row = entry.service
                if row.name == name and holds(catalog_json.catalog_service_json(entry.node, row)):
                    tags.setdefault(name, set()).update(row.tags)
        return {name: sorted(found) for name, found in tags.items()}

    # The filter may select by any field of an instance, so the result can change without a change
    # in the list of names.
    return _names_query(("services", meta, options.filter), reads.topics_instances(), json)


def _names_query(
    key: Hashable, topics: tuple[Topic, ...], json: Callable[[Catalog], dict[str, list[str]]]
) -> CatalogQuery:
    """Return a query whose rows consist of a name and its tags."""
    rows = Rows(
        lambda catalog: json(catalog).items(),
        lambda row: row[0],
        lambda row: {"Name": row[0], "Tags": row[1]},
    )
    return CatalogQuery(key, topics, json, rows)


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
        row = catalog_json.catalog_node_json(entry.node, entry.services)
        row["Services"] = {id_: each for id_, each in row["Services"].items() if holds(each)}
        return row

    return CatalogQuery(("node", name, options.filter), reads.topics_node(name), json)


def health_service_query(name: str, options: ReadOptions) -> CatalogQuery:
    """/v1/health/service/{name}."""
    topics = reads.topics_health_service(name)
    return health_query("health-service", name, options, topics, reads.health_service)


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
    )


_STATES = frozenset({reads.ANY_STATE, *(status.value for status in Status)})


def _checks(options: ReadOptions) -> Callable[[Iterable[Check]], list[CheckJson]]:
    """Return a function that renders the checks selected by the filter."""
    holds = compile_filter(options.filter, CHECK)
    return lambda checks: [row for check in checks if holds(row := catalog_json.check_json(check))]


def catalog_connect_query(name: str, options: ReadOptions) -> CatalogQuery:
    """/v1/catalog/connect/{name}."""
    topics = mesh_reads.topics_connected(name)
    return instances_query("connect", name, options, topics, mesh_reads.connected)


def health_connect_query(name: str, options: ReadOptions) -> CatalogQuery:
    """/v1/health/connect/{name}."""
    topics = mesh_reads.topics_health_connected(name)
    return health_query("health-connect", name, options, topics, mesh_reads.health_connected)


def node_services_query(name: str, options: ReadOptions) -> CatalogQuery:
    """/v1/catalog/node-services/{name or id}. Like /v1/catalog/node, with a list of instances."""
    holds = compile_filter(options.filter, SERVICE)

    def json(catalog: Catalog) -> Any:
        entry = reads.node(catalog, name).value
        if entry is None:
            return {"Node": None, "Services": None}  # clients in Go expect an object
        rows = [catalog_json.node_service_json(service) for service in entry.services]
        return NodeServicesJson(
            Node=catalog_json.node_json(entry.node), Services=[row for row in rows if holds(row)]
        )

    return CatalogQuery(("node-services", name, options.filter), reads.topics_node(name), json)
