"""Random commands for property tests against the plain model. They have few names, to collide."""

from hypothesis import strategies as st

from raftreg.core.commands import (
    CatalogVerb,
    CheckOp,
    Command,
    ConfigBatch,
    ConfigDelete,
    ConfigSet,
    CoordinateUpdate,
    Deregister,
    KVExpire,
    KVOp,
    KVVerb,
    NodeOp,
    NodeSync,
    QueryDelete,
    QuerySet,
    ReapTombstones,
    Register,
    ServiceOp,
    SessionCreate,
    SessionDestroy,
    SetLiveness,
    Txn,
)
from raftreg.core.config.entry_history import Stamp
from raftreg.model import (
    Check,
    ConfigEntry,
    Coordinate,
    Node,
    NodeCoordinate,
    PreparedQuery,
    QueryService,
    QueryTemplate,
    ServiceInstance,
    Session,
    SessionBehavior,
    Status,
)

KEYS = ("a", "a/", "a/b", "a/b/c", "a\U0010ffff", "b", "é")
PREFIXES = ("", "a", "a/", "a/b", "a\U0010ffff", "zz")
QUERIES = ("q1", "q2", "q3")
SESSIONS = ("s1", "s2", "s3")
NODES = ("n1", "n2", "N2")
NODE_IDS = ("u1", "u2")
SERVICE_IDS = ("w1", "w2")
SERVICES = ("api", "web", "Web")
CHECKS = ("c1", "c2", "serfHealth")
TAGS = ("blue", "green")

# Two keys come often, so that a sequence does several things to one key.
_WRITES_OFTEN = (KVVerb.SET, KVVerb.SET, KVVerb.DELETE, KVVerb.LOCK, KVVerb.LOCK)

keys = st.sampled_from((*KEYS, "a/b", "a/b", "a/b", "b", "b"))
node_names = st.sampled_from(NODES)
indexes = st.integers(0, 12)
statuses = st.sampled_from(list(Status))

kv_ops = st.builds(
    KVOp,
    verb=st.sampled_from([*KVVerb, *_WRITES_OFTEN]),
    key=keys,
    value=st.sampled_from([b"", b"x", b"y"]),
    flags=st.integers(0, 2),
    index=indexes,
    session=st.sampled_from(["", *SESSIONS]),
    ttl_ms=st.sampled_from([0, 0, 0, 1_000, 15_000, 1, -1]),
)
expiries = st.builds(KVExpire, keys_max=st.sampled_from([0, 1, 2, 100]))
nodes = st.builds(
    Node,
    name=node_names,
    id=st.sampled_from(["", *NODE_IDS]),
    address=st.sampled_from(["10.0.0.1", "10.0.0.2"]),
    meta=st.sampled_from([{}, {"env": "prod"}]),
)
services = st.builds(
    ServiceInstance,
    node=node_names,
    id=st.sampled_from(SERVICE_IDS),
    name=st.sampled_from(SERVICES),
    tags=st.lists(st.sampled_from(TAGS), max_size=2).map(tuple),
    port=st.sampled_from([0, 80]),
)
checks = st.builds(
    Check,
    node=node_names,
    check_id=st.sampled_from(CHECKS),
    status=statuses,
    output=st.sampled_from(["", "ok"]),
    service_id=st.sampled_from(["", "", *SERVICE_IDS]),
)
registers = st.builds(
    Register,
    node=nodes,
    service=st.none() | services,
    checks=st.lists(checks, max_size=2).map(tuple),
    skip_node_update=st.booleans(),
)
deregisters = st.builds(
    Deregister,
    node=node_names,
    service_id=st.sampled_from(["", *SERVICE_IDS]),
    check_id=st.sampled_from(["", *CHECKS]),
)
syncs = st.builds(
    NodeSync,
    node=nodes,
    services=st.lists(services, max_size=2).map(tuple),
    checks=st.lists(checks, max_size=2).map(tuple),
    remove_services=st.lists(st.sampled_from(SERVICE_IDS), max_size=1).map(tuple),
    remove_checks=st.lists(st.sampled_from(CHECKS), max_size=1).map(tuple),
    full=st.booleans(),
)
liveness = st.builds(SetLiveness, node=node_names, alive=st.booleans())
session_rows = st.builds(
    Session,
    id=st.sampled_from(SESSIONS),
    node=node_names,
    behavior=st.sampled_from(list(SessionBehavior)),
    lock_delay_s=st.sampled_from([0.0, 15.0]),
    node_checks=st.sampled_from([(), ("serfHealth",)]),
    service_checks=st.sampled_from([(), (), ("c1",)]),
)
catalog_verbs = st.sampled_from(list(CatalogVerb))
operations = st.one_of(
    kv_ops,
    kv_ops,
    st.builds(NodeOp, verb=catalog_verbs, node=nodes, index=indexes),
    st.builds(ServiceOp, verb=catalog_verbs, service=services, index=indexes),
    st.builds(CheckOp, verb=catalog_verbs, check=checks, index=indexes),
)
txns = st.builds(Txn, operations=st.lists(operations, min_size=1, max_size=5).map(tuple))
stamps = st.builds(Stamp, author=st.sampled_from(["", "ann", "bob"]), written_ms=st.just(1))
config_sets = st.builds(
    ConfigSet,
    stamp=stamps,
    restored=st.sampled_from([None, None, 0, 3]),
    entry=st.builds(
        ConfigEntry,
        kind=st.sampled_from(["service-defaults", "service-resolver"]),
        name=st.sampled_from(["web", "global"]),
        body=st.sampled_from([{}, {"Protocol": "http"}]),
    ),
    cas=st.none() | indexes,
)
config_deletes = st.builds(
    ConfigDelete,
    stamp=stamps,
    kind=st.sampled_from(["service-defaults", "service-resolver"]),
    name=st.sampled_from(["web", "global"]),
    cas=st.none() | indexes,
)
config_batches = st.builds(
    ConfigBatch,
    operations=st.lists(config_sets | config_deletes, max_size=3).map(tuple),
    stamp=stamps,
)
prepared_queries = st.builds(
    PreparedQuery,
    id=st.sampled_from(["", *QUERIES]),
    name=st.sampled_from(["", "a", "A", "ab", "q1"]),
    session=st.sampled_from(["", "", *SESSIONS]),
    template=st.sampled_from([QueryTemplate(), QueryTemplate(type="name_prefix_match")]),
    service=st.builds(QueryService, service=st.sampled_from(SERVICES)),
)
query_sets = st.builds(
    QuerySet,
    query=prepared_queries.filter(lambda query: query.id),
    update=st.booleans(),
    keep_name=st.booleans(),
)
query_deletes = st.builds(QueryDelete, id=st.sampled_from([*QUERIES, "none"]))
points = st.sampled_from([0.0, 0.5, -1.0, 1e9, float("nan")]).map(
    lambda part: Coordinate(vec=(part,) * 8, error=1.5, adjustment=0.0, height=1e-5)
)
coordinate_updates = st.builds(
    CoordinateUpdate,
    rows=st.lists(
        st.builds(
            NodeCoordinate,
            node=st.sampled_from([*NODES, "none"]),
            segment=st.sampled_from(["", "", "alpha"]),
            coordinate=points,
        ),
        max_size=2,
    ).map(tuple),
)
reaps = st.builds(ReapTombstones, up_to_index=st.integers(0, 40))

txns_often_sound = st.builds(Txn, operations=st.lists(kv_ops, min_size=1, max_size=3).map(tuple))
session_commands: st.SearchStrategy[Command] = st.one_of(
    st.builds(SessionCreate, session=session_rows),
    st.builds(SessionCreate, session=session_rows),
    st.builds(SessionDestroy, id=st.sampled_from(SESSIONS), expired=st.booleans()),
)
#: Themes: commands that meddle with each other, so that sequences of one get somewhere.
kv_theme: st.SearchStrategy[Command] = st.one_of(kv_ops, kv_ops, txns_often_sound, reaps, expiries)
catalog_theme: st.SearchStrategy[Command] = st.one_of(registers, deregisters, syncs, liveness, txns)
lock_theme: st.SearchStrategy[Command] = st.one_of(
    kv_ops, kv_ops, session_commands, syncs, liveness, deregisters, txns, expiries
)
#: What ends with sessions and nodes.
query_theme: st.SearchStrategy[Command] = st.one_of(
    query_sets, query_sets, query_deletes, session_commands, syncs, deregisters, coordinate_updates
)
config_theme: st.SearchStrategy[Command] = st.one_of(
    config_sets, config_sets, config_deletes, config_batches
)
#: Commands of the small world, restores left out.
commands: st.SearchStrategy[Command] = st.one_of(
    kv_theme,
    catalog_theme,
    session_commands,
    config_sets,
    config_deletes,
    config_batches,
    query_sets,
    query_deletes,
    coordinate_updates,
)


def _timed(
    theme: st.SearchStrategy[Command], min_size: int, max_size: int
) -> st.SearchStrategy[list[tuple[int, Command]]]:
    passing = st.sampled_from([0, 0, 1, 14_999, 15_000])
    return st.lists(st.tuples(passing, theme), min_size=min_size, max_size=max_size)


#: Sequences of (milliseconds that pass before the command, the command).
scripts = st.one_of(
    _timed(commands, 0, 6),
    _timed(kv_theme, 8, 20),
    _timed(catalog_theme, 8, 20),
    _timed(lock_theme, 8, 20),
    _timed(query_theme, 8, 20),
    _timed(config_theme, 8, 20),
    _timed(commands, 10, 25),
)
