"""Prepared queries: writes, reads, and execution.

Semantics are Consul's (https://developer.hashicorp.com/consul/api-docs/query). Templates are
rendered in `raftreg.server.prepared_queries.templates` before a query is executed here.
"""

from collections.abc import Iterable, Mapping

import msgspec

from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import Cause, Changes, Note, Topic, action_of, fold
from raftreg.core.commands import QueryDelete, QuerySet
from raftreg.core.prepared_queries.table import PreparedQueryTable
from raftreg.core.reads import Found, ServiceEntry, has_meta, has_tags
from raftreg.core.results import Refused, quoted
from raftreg.core.state import State
from raftreg.model import (
    Check,
    Node,
    PreparedQuery,
    QueryFailover,
    QueryService,
    QueryTarget,
    ServiceInstance,
    Status,
    worst_status,
)

QUERIES_MAX = 10_000

# -- writes ----------------------------------------------------------------------------------------


def write(state: State, command: QuerySet, changes: Changes) -> str | Refused:
    """Create or update a query and return its id.

    Refused if the query exists (or, for an update, does not), if its name is taken, or if its
    session does not exist.
    """
    query, table = command.query, state.queries
    old = table.rows.get(query.id)
    if command.update and old is None:
        return missing_query(query.id)
    if old is not None and command.keep_name:
        query = msgspec.structs.replace(query, name=old.name)
    refused = _refusal(state, query, old, update=command.update)
    if refused is not None:
        return refused
    index = state.index
    created = index if old is None else old.create_index
    table.put(msgspec.structs.replace(query, create_index=created, modify_index=index))
    table.changed = index
    _publish(query.id, changes)
    changes.replaced.append(Note("query", action_of(old, query), query.name))
    return query.id


def delete(state: State, command: QueryDelete, changes: Changes) -> bool | Refused:
    """Delete a query. A missing one is refused, as in Consul."""
    if command.id not in state.queries.rows:
        return missing_query(command.id)
    _delete(state, command.id, changes)
    return True


def delete_of_session(state: State, session_id: str, changes: Changes) -> None:
    """Delete the queries that belong to a session."""
    for query_id in state.queries.of_session(session_id):
        with changes.because(Cause("its session ended")):
            _delete(state, query_id, changes)


def missing_query(query_id: str) -> Refused:
    """Return the refusal for a change of a query that does not exist."""
    text = f"Cannot modify non-existent prepared query: '{quoted(query_id)[1:-1]}'"
    return Refused("not_found", text, 404)


def _delete(state: State, query_id: str, changes: Changes) -> None:
    """Delete an existing query and publish its topics."""
    table = state.queries
    changes.replaced.append(Note("query", "deleted", table.rows[query_id].name))
    table.remove(query_id)
    table.changed = table.deleted = state.index
    _publish(query_id, changes)


def _publish(query_id: str, changes: Changes) -> None:
    changes.topics["query", query_id] = None
    changes.topics["queries", ""] = None


def _refusal(
    state: State, query: PreparedQuery, old: PreparedQuery | None, *, update: bool
) -> Refused | None:
    """Return the reason why a query can't be written now; None if it can."""
    table = state.queries
    if not query.id:
        return _invalid("Missing Query ID")
    if old is None and len(table.rows) >= QUERIES_MAX:
        return Refused("too_many", f"there are {QUERIES_MAX} prepared queries already", 400)
    if old is not None and not update:
        return Refused("query_exists", f"prepared query {quoted(query.id)} already exists")
    if not (query.name or query.session or query.template.type):
        return _invalid("Invalid prepared query: Must be bound to a session")
    if query.session and query.session not in state.sessions:
        return Refused("invalid_session", f"invalid session {quoted(query.session)}")
    return _name_refusal(table, query)


def _name_refusal(table: PreparedQueryTable, query: PreparedQuery) -> Refused | None:
    """Refuse a name that is the id or the name of another query; None if the name is free."""
    shown = f"name '{quoted(query.name)[1:-1]}'"
    if query.name in table.rows:
        return _invalid(f"{shown} aliases an existing query ID")
    if table.holder(query) in (None, query.id):
        return None
    if query.name:
        return _invalid(f"{shown} aliases an existing query name")
    return _invalid("a query template with an empty name already exists")


def _invalid(message: str) -> Refused:
    return Refused("invalid_request", message, 400)


# -- reads -----------------------------------------------------------------------------------------


def query_get(state: State, query_id: str) -> Found[PreparedQuery | None]:
    """Return a query; the value is None if it does not exist."""
    row = state.queries.rows.get(query_id)
    index = state.queries.deleted if row is None else row.modify_index
    return Found(max(index, state.index_floor, 1), row)


def topics_query(query_id: str) -> tuple[Topic, ...]:
    """Return the topics of `query_get`."""
    return (("query", query_id),)


def query_list(state: State) -> Found[list[PreparedQuery]]:
    """Return all queries, by id."""
    rows = [state.queries.rows[query_id] for query_id in sorted(state.queries.rows)]
    return Found(max(state.queries.changed, state.index_floor, 1), rows)


def topics_queries() -> tuple[Topic, ...]:
    """Return the topics of `query_list`."""
    return (("queries", ""),)


# -- execution -------------------------------------------------------------------------------------


class Selection(msgspec.Struct, frozen=True):
    """Result of an executed query.

    Attributes:
        service: Name of the service that the entries belong to.
        entries: Healthy instances, by node and id.
        failovers: Number of alternatives that were tried.
        datacenter: That of the entries; "" for the local one.
        searched: The datacenters that were read, if there are no entries.
    """

    service: str
    entries: list[ServiceEntry]
    failovers: int = 0
    datacenter: str = ""
    searched: tuple[str, ...] = ()


def run(
    catalog: Catalog,
    service: QueryService,
    *own_names: str,
    connect: bool = False,
    others: Mapping[str, tuple[Catalog, bool]] = {},
) -> Selection:
    """Return the healthy instances, else those of the first failover target that has any.

    Args:
        catalog: The catalog.
        service: The rendered query.
        own_names: Names of the local datacenter.
        connect: Select mesh endpoints, even if the query does not.
        others: The other datacenters, the nearest first: the copy, and whether it is down. Those
            that are down are tried last. An unknown one counts as a failed attempt.
    """
    own = {"", *map(fold, own_names)}
    targets = _failover_targets(service.failover, own, list(others))
    targets.sort(key=lambda target: others.get(fold(target.datacenter), (None, False))[1])
    selectors = {"": _Selector(catalog, service, connect=connect)}
    for failovers, target in enumerate((QueryTarget(), *targets)):
        name, where = target.service or service.service, fold(target.datacenter)
        where = "" if where in own else where
        if where in others and where not in selectors:
            selectors[where] = _Selector(others[where][0], service, connect=connect)
        if not target.peer and where in selectors and (entries := selectors[where](name)):
            return Selection(name, entries, failovers, where)
    return Selection(service.service, [], failovers, searched=tuple(filter(None, selectors)))


def _failover_targets(
    failover: QueryFailover, own: set[str], nearest: list[str]
) -> list[QueryTarget]:
    """Return the targets to try next. The local datacenter in `datacenters` was tried already."""
    names = dict.fromkeys((*nearest[: failover.nearest_n], *map(fold, failover.datacenters)))
    return [*(QueryTarget(datacenter=name) for name in names if name not in own), *failover.targets]


class _Selector:
    """Selects the healthy instances that match a query; see `run` for the arguments."""

    def __init__(self, catalog: Catalog, query: QueryService, *, connect: bool) -> None:
        self._catalog = catalog
        self._query = query
        self._rows = catalog.connected if connect or query.connect else catalog.instances
        self._tags = frozenset(fold(tag) for tag in query.tags if not tag.startswith("!"))
        self._not_tags = frozenset(fold(tag[1:]) for tag in query.tags if tag.startswith("!"))
        self._ignored = frozenset(query.ignore_check_ids)
        self._tried: set[str] = set()

    def __call__(self, service: str) -> list[ServiceEntry]:
        """Return the instances of a service with their checks; none if it was tried before."""
        if fold(service) in self._tried:
            return []
        self._tried.add(fold(service))
        found = []
        for row in self._rows(service):
            node = self._catalog.nodes.get(row.node)
            if node is not None and self._fits(node, row):
                checks = self._catalog.health_checks(row)
                if self._is_healthy(checks):
                    found.append(ServiceEntry(node, row, checks))
        return found

    def _fits(self, node: Node, row: ServiceInstance) -> bool:
        """Return True if an instance has the metadata and tags, and no tag with a leading `!`."""
        query = self._query
        return (
            (not query.node_meta or has_meta(node.meta, query.node_meta.items()))
            and (not query.service_meta or has_meta(row.meta, query.service_meta.items()))
            and has_tags(row, self._tags)
            and (not self._not_tags or self._not_tags.isdisjoint(map(fold, row.tags)))
        )

    def _is_healthy(self, checks: Iterable[Check]) -> bool:
        status = worst_status(check for check in checks if check.check_id not in self._ignored)
        return (
            status is Status.PASSING if self._query.only_passing else status is not Status.CRITICAL
        )
