"""A catalog that hides rows answers like one in which these rows do not exist."""

import json

from hypothesis import given, settings
from hypothesis import strategies as st

from raftreg.core.access.rights import EVERYTHING, Level, Resource, Rights, Rule
from raftreg.core.access.visible import VisibleCatalog, forbidden, visible
from raftreg.core.catalog.rows import CatalogRows
from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import Changes
from raftreg.http.params import ReadOptions
from raftreg.http.reads import catalog_queries as queries
from raftreg.model import Check, Node, ServiceInstance, Status
from raftreg.schema.json import pieces
from tests.support.properties import examples

NODES = ("n1", "n2", "N2", "prod-1")
SERVICES = ("api", "web", "Web", "web-proxy")
READABLE = Level.READ

services = st.builds(
    ServiceInstance,
    node=st.sampled_from(NODES),
    id=st.sampled_from(("s1", "s2", "s3")),
    name=st.sampled_from(SERVICES),
    tags=st.sampled_from([(), ("blue",), ("blue", "green")]),
    connect=st.sampled_from([{}, {"Native": True}]),
) | st.builds(
    ServiceInstance,
    node=st.sampled_from(NODES),
    id=st.just("proxy"),
    name=st.just("web-proxy"),
    kind=st.just("connect-proxy"),
    proxy=st.sampled_from([{"DestinationServiceName": name} for name in ("web", "api")]),
)
checks = st.builds(
    Check,
    node=st.sampled_from(NODES),
    check_id=st.sampled_from(("c1", "c2", "c3")),
    status=st.sampled_from(list(Status)),
    service_id=st.sampled_from(["", "s1", "s2", "proxy"]),
)
rules = st.builds(
    Rule,
    resource=st.sampled_from([Resource.SERVICE, Resource.NODE]),
    name=st.sampled_from(["", "n", "n1", "N2", "web", "w", "api"]),
    is_prefix=st.booleans(),
    level=st.sampled_from(list(Level)),
)
rights_of_callers = st.builds(
    Rights, st.lists(rules, max_size=6), st.sampled_from([Level.DENY, Level.WRITE])
)


def result(query, catalog):
    """Return the JSON that a query makes on demand."""
    return json.loads(b"".join(pieces(query.json(catalog))))


@st.composite
def catalogs(draw):
    """Return a catalog with random rows."""
    catalog, changes = Catalog(), Changes()
    for name in draw(st.sets(st.sampled_from(NODES), min_size=1)):
        meta = draw(st.sampled_from([{}, {"env": "prod"}]))
        catalog.put_node(
            Node(name=name, id=f"ID-{name}", address="10.0.0.1", meta=meta), 2, changes
        )
    for row in draw(st.lists(services, max_size=8)):
        if row.node in catalog.nodes:
            catalog.put_service(row, 3, changes)
    for row in draw(st.lists(checks, max_size=8)):
        known = not row.service_id or catalog.service(row.node, row.service_id) is not None
        if row.node in catalog.nodes and known:
            catalog.put_check(row, 4, changes)
    catalog.commit(changes, 5)
    return catalog


def folded(names):
    """Return names of services and nodes without letter case, which look-ups ignore."""
    return {(resource, name.lower()) for resource, name in names}


def without_forbidden_rows(catalog, rights):
    """Return a catalog with the rows that the rights allow to read."""

    def is_readable(node, service):
        return rights.allows(Resource.NODE, node, READABLE) and (
            not service or rights.allows(Resource.SERVICE, service, READABLE)
        )

    rest = Catalog()
    rest.load(
        [row for row in catalog.nodes.values() if is_readable(row.name, "")],
        [row for row in catalog.all_services() if is_readable(row.node, row.name)],
        [row for row in catalog.all_checks() if is_readable(row.node, row.service_name)],
    )
    return rest


def all_queries(options):
    """Return every query of the module, with each name that its path may have."""
    of_services = (
        queries.service_query,
        queries.health_service_query,
        queries.health_checks_query,
    )
    of_nodes = (queries.node_query, queries.node_services_query, queries.health_node_query)
    yield queries.nodes_query(options)
    for make in of_services:
        yield from (make(name, options) for name in ("web", "WEB", "api", "web-proxy", "none"))
    for make in of_nodes:
        yield from (make(name, options) for name in (*NODES, "PROD-1", "id-n1", "ID-N2", "none"))
    for state in ("any", "passing", "warning", "critical"):
        yield queries.health_state_query(state, options)


OPTIONS = (
    ReadOptions(),
    ReadOptions(passing=True, tags=("blue",)),
    ReadOptions(node_meta=(("env", "prod"),)),
)


@settings(max_examples=examples(60), deadline=None)
@given(catalogs(), rights_of_callers)
def test_every_query_answers_as_if_forbidden_rows_did_not_exist(catalog, rights):
    rest = without_forbidden_rows(catalog, rights)
    for options in OPTIONS:
        for query in all_queries(options):
            shown = visible(catalog, rights)
            assert result(query, shown) == result(query, rest), query.key
            if result(query, catalog) != result(query, rest):
                assert list(forbidden(shown)), query.key
        for name in ("web", "api"):
            for make in (queries.catalog_connect_query, queries.health_connect_query):
                query = make(name, options)
                readable = rights.allows(Resource.SERVICE, name, READABLE)
                expected = result(query, rest) if readable else []
                assert result(query, visible(catalog, rights)) == expected


@settings(max_examples=examples(60), deadline=None)
@given(catalogs(), rights_of_callers)
def test_a_hidden_name_has_the_index_of_a_missing_one(catalog, rights):
    shown = visible(catalog, rights)
    for resource, kind, names in (
        (Resource.SERVICE, "service", SERVICES),
        (Resource.NODE, "node", NODES),
    ):
        for name in names:
            readable = rights.allows(resource, name, READABLE)
            expected = catalog.last_change([(kind, name if readable else "none")])
            assert shown.last_change([(kind, name)]) == expected


@settings(max_examples=examples(60), deadline=None)
@given(catalogs(), rights_of_callers)
def test_audit_mode_shows_everything_and_notes_what_is_forbidden(catalog, rights):
    for query in all_queries(ReadOptions()):
        shown, noted = visible(catalog, rights), visible(catalog, rights, only_notes=True)
        assert result(query, noted) == result(query, catalog)
        result(query, shown)
        assert folded(forbidden(shown)) <= folded(forbidden(noted))


@settings(max_examples=examples(60), deadline=None)
@given(catalogs(), rights_of_callers)
def test_service_names_need_no_right_to_nodes(catalog, rights):
    """As in Consul: only details of instances need `node:read`."""
    query = queries.services_query(ReadOptions())
    found = result(query, visible(catalog, rights))
    assert found == {
        name: tags
        for name, tags in result(query, catalog).items()
        if rights.allows(Resource.SERVICE, name, READABLE)
    }
    for options in (ReadOptions(node_meta=(("env", "prod"),)), ReadOptions(filter="Node != n1")):
        query = queries.services_query(options)
        rest = without_forbidden_rows(catalog, rights)
        assert result(query, visible(catalog, rights)) == result(query, rest)


def test_whoever_may_read_everything_gets_the_catalog_itself():
    catalog = Catalog()
    reader = [Rule(kind, "", True, READABLE) for kind in (Resource.SERVICE, Resource.NODE)]
    assert visible(catalog, EVERYTHING) is catalog
    assert visible(catalog, Rights(reader, Level.DENY)) is catalog
    assert not list(forbidden(catalog))
    hidden = Rule(Resource.SERVICE, "secret", False, Level.DENY)
    assert visible(catalog, Rights([*reader, hidden], Level.DENY)) is not catalog


def test_every_method_that_reads_tables_is_adapted():
    """The others use adapted methods, or write: those fail, as a visible catalog has no tables."""
    composed = {
        "find_node",
        "node_named",
        "checks_of_node_itself",
        "health_checks",
        "rows",
    }
    writes = {"commit", "load", "apply_delta", "adopt_last_changes", "last_changes"}
    writes |= {"last_removals", "instance_counts", "check_counts", "own_check_counts"}
    writes |= {"applying", "newest_change"}
    writes |= {"apply_deltas", "row_counts", "check_count", "count_by_state", "checks_by_state"}
    for name in {*vars(Catalog), *vars(CatalogRows)}:
        if not name.startswith(("_", "put_", "delete_")) and name not in composed | writes:
            assert name in vars(VisibleCatalog), name
