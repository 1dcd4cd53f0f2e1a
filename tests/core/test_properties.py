"""What must hold after any sequence of commands."""

from collections import Counter
from collections.abc import Callable, Iterable
from copy import deepcopy
from functools import partial
from hashlib import sha256
from itertools import product
from typing import Any

import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st

from raftreg.core import levels, reads
from raftreg.core.apply import Applied, apply
from raftreg.core.catalog import frozen
from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import ALL, Topic
from raftreg.core.commands import Command, RestoreChunk, decode, encode
from raftreg.core.config.entry_history import body_of
from raftreg.core.coordinates import operations as coordinates
from raftreg.core.identity import IDENTITY
from raftreg.core.prepared_queries import operations as prepared_queries
from raftreg.core.results import Refused, TxnResult
from raftreg.core.snapshots.decoding import restore
from raftreg.core.snapshots.encoding import snapshot
from raftreg.core.state import State
from raftreg.core.view.delta import decode_deltas
from raftreg.model import NodeCoordinate, Status
from tests.core import strategies as world
from tests.core.plain_model import PlainModel
from tests.core.topic_rule import covers
from tests.support.properties import examples
from tests.support.views import encode_deltas

scripts = world.scripts
#: Feature levels of a cluster that is being upgraded, and of one that has been.
feature_levels = st.sampled_from((levels.OLDEST, levels.NEWEST))
#: The state space is large and an example is cheap: more of them than the profile says.
often = settings(max_examples=examples(300))


def visible(state: State) -> tuple[dict[Any, Any], ...]:
    """The content of a state, in the form of `PlainModel.content`; a restore gives it a name."""
    catalog = state.catalog
    return (
        state.kv.rows,
        catalog.nodes,
        {(row.node, row.id): row for row in catalog.all_services()},
        {(row.node, row.check_id): row for row in catalog.all_checks()},
        state.sessions,
        {key: row for key, row in state.config.items() if key != IDENTITY},
        state.queries.rows,
        {(row.node, row.segment): row for row in places(state)},
        versions(state),
    )


def versions(state: State) -> dict[Any, Any]:
    """Index, body, author and origin of all versions of each entry, the newest first."""
    found = {}
    for kind, name in product(("service-defaults", "service-resolver"), ("web", "global")):
        entry = state.config.get((kind, name))
        rows = [
            (each.revision, body_of(each, entry), each.stamp.author, each.restored)
            for each in reads.config_versions(state, kind, name).value
        ]
        if rows:
            found[kind, name] = rows
    return found


def places(state: State) -> list[NodeCoordinate]:
    """All coordinates."""
    return coordinates.coordinates(state).value


def outcome(applied: Applied) -> Any:
    """A result in the form of `PlainModel.run`."""
    match applied.result:
        case Refused():
            return "refused"
        case TxnResult() as txn:
            return (txn.ok, [number for number, _ in txn.errors])
        case result:
            return result


def fresh(level: int) -> State:
    """An empty state at a feature level."""
    state = State()
    state.level = level
    return state


def run(state: State, script: Iterable[tuple[int, Command]]) -> None:
    """Applies all commands of a script."""
    for passed_ms, command in script:
        apply(state, command, state.time_ms + passed_ms)


@often
@given(scripts, feature_levels)
def test_every_command_does_what_plain_dicts_do(
    script: list[tuple[int, Command]], level: int
) -> None:
    """Results and all visible rows, with their indexes, are those of the plain model."""
    state, model, now = fresh(level), PlainModel(), 0
    for passed_ms, command in script:
        now += passed_ms
        applied = apply(state, command, now)
        assert outcome(applied) == model.run(command, now)
        assert visible(state) == model.content()
        assert state.kv.deadlines == model.deadlines
        if outcome(applied) in ("refused", False) or (
            isinstance(applied.result, TxnResult) and not applied.result.ok
        ):
            assert applied.topics == ()
            assert applied.deltas == ()


@often
@given(scripts, st.integers(0, 20), feature_levels)
def test_the_same_commands_give_the_same_bytes(
    script: list[tuple[int, Command]], cut: int, level: int
) -> None:
    """And the same answers, over the wire, and from a snapshot in the middle too."""
    one, other = fresh(level), fresh(level)
    run(one, script)
    run(other, script[:cut])
    other = restore(snapshot(other))
    run(other, [(ms, decode(encode(command))) for ms, command in script[cut:]])
    assert visible(one) == visible(other)
    assert list(snapshot(one)) == list(snapshot(other))
    locked = (row.session for row in one.kv.rows.values() if row.session)
    assert (
        one.sessions.locks == other.sessions.locks == Counter(one.sessions[s].node for s in locked)
    )
    assert one.size_bytes == other.size_bytes == restore(snapshot(one)).size_bytes
    asked = [answers(catalog_watches(s.catalog) | state_watches(s)) for s in (one, other)]
    assert asked[0] == asked[1]


@given(scripts, st.integers(0, 20), st.integers(0, 2))
def test_no_command_changes_a_frozen_catalog(
    script: list[tuple[int, Command]], cut: int, shared_max: int
) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(frozen, "SHARED_ROWS_MAX", shared_max)
        state = fresh(levels.NEWEST)
        run(state, script[:cut])
        kept, tables = frozen.frozen(state.catalog), deepcopy(vars(state.catalog))
        run(state, script[cut:])
    assert vars(kept) == tables


# -- watches -------------------------------------------------------------------------------------

Watch = tuple[Callable[[], reads.Found[Any]], tuple[Topic, ...]]


def catalog_watches(catalog: Catalog) -> dict[str, Watch]:
    """Every query over the catalog, with what its watchers wait on."""
    found: dict[str, Watch] = {}
    for name in (*world.NODES, *world.NODE_IDS, "none"):
        found[f"node {name}"] = (partial(reads.node, catalog, name), reads.topics_node(name))
        found[f"checks of node {name}"] = (
            partial(reads.checks_of_node, catalog, name),
            reads.topics_checks_of_node(name),
        )
    for meta in ((), (("env", "prod"),)):
        found |= filtered_watches(catalog, meta)
    return found


def filtered_watches(catalog: Catalog, meta: reads.MetaFilter) -> dict[str, Watch]:
    """The queries that can be restricted to some nodes."""
    found: dict[str, Watch] = {
        f"nodes {meta}": (partial(reads.nodes, catalog, meta), reads.topics_nodes()),
        "services": (partial(reads.services, catalog), reads.topics_services()),
    }
    for state in ("any", *Status):
        found[f"state {state} {meta}"] = (
            partial(checks_in_state, catalog, state, meta),
            reads.topics_checks_in_state(state, meta),
        )
    for name in (*world.SERVICES, "none"):
        found[f"service {name} {meta}"] = (
            partial(reads.service_instances, catalog, name, ("blue",), meta),
            reads.topics_service(name),
        )
        found[f"checks of {name} {meta}"] = (
            partial(reads.checks_of_service, catalog, name, meta),
            reads.topics_checks_of_service(name),
        )
        for passing in (False, True):
            found[f"health {name} {passing} {meta}"] = (
                partial(reads.health_service, catalog, name, (), passing, meta),
                reads.topics_health_service(name),
            )
    return found


def checks_in_state(catalog: Catalog, state: Any, meta: reads.MetaFilter) -> reads.Found[Any]:
    """The checks with a status, as a list."""
    found = reads.checks_in_state(catalog, state, meta)
    return reads.Found(found.index, list(filter(None, found.value)))


def tree(state: State, prefix: str) -> reads.Found[Any]:
    """The keys with a prefix, as a list."""
    found = reads.kv_list(state, prefix)
    return reads.Found(found.index, list(found.value))


def state_watches(state: State) -> dict[str, Watch]:
    """Every other query, likewise."""
    found: dict[str, Watch] = {
        "sessions": (partial(reads.sessions, state), reads.topics_sessions())
    }
    for key in (*world.KEYS, "none"):
        found[f"key {key}"] = (partial(reads.kv_get, state, key), reads.topics_kv(key))
    for prefix in world.PREFIXES:
        topics = reads.topics_kv_prefix(prefix)
        found[f"tree {prefix}"] = (partial(tree, state, prefix), topics)
    for name in (*world.SESSIONS, "none"):
        found[f"session {name}"] = (
            partial(reads.session_info, state, name),
            reads.topics_session(name),
        )
    for name in (*world.NODES, "none"):
        found[f"sessions of {name}"] = (
            partial(reads.sessions_of_node, state, name),
            reads.topics_sessions_of_node(name),
        )
    found["queries"] = (
        partial(prepared_queries.query_list, state),
        prepared_queries.topics_queries(),
    )
    for name in (*world.QUERIES, "none"):
        found[f"query {name}"] = (
            partial(prepared_queries.query_get, state, name),
            prepared_queries.topics_query(name),
        )
    places = coordinates.topics_coordinates()
    found["coordinates"] = (partial(coordinates.coordinates, state), places)
    for name in (*world.NODES, "none"):
        found[f"coordinates of {name}"] = (
            partial(coordinates.coordinates_of_node, state, name),
            coordinates.topics_coordinates_of_node(name),
        )
    for kind in ("service-defaults", "service-resolver", "none"):
        topics = reads.topics_config(kind)
        found[f"config {kind}"] = (partial(reads.config_list, state, kind), topics)
        found[f"config web {kind}"] = (partial(reads.config_get, state, kind, "web"), topics)
        found[f"versions {kind}"] = (partial(reads.config_versions, state, kind, "web"), topics)
    return found


def answers(watches: dict[str, Watch]) -> dict[str, reads.Found[Any]]:
    """What every query answers now."""
    return {name: ask() for name, (ask, _) in watches.items()}


def check_watches(
    watches: dict[str, Watch], before: dict[str, reads.Found[Any]], topics: tuple[Topic, ...]
) -> dict[str, reads.Found[Any]]:
    """Asserts what watchers rely on; gives the new answers."""
    now = answers(watches)
    for name, (_, waits_on) in watches.items():
        assert now[name].index >= max(1, before[name].index), name
        if now[name].value != before[name].value:
            assert now[name].index > before[name].index, name
            assert any(covers(w, t) for w in waits_on for t in topics), name
    return now


@often
@given(scripts, feature_levels)
def test_indexes_never_go_back_and_every_change_wakes_its_watchers(
    script: list[tuple[int, Command]], level: int
) -> None:
    """A changed answer has a higher index, and one of its topics is published; on views too."""
    state, view = fresh(level), Catalog()
    seen = answers(catalog_watches(state.catalog) | state_watches(state))
    seen_by_view = answers(catalog_watches(view))
    for passed_ms, command in script:
        applied = apply(state, command, state.time_ms + passed_ms)
        watches = catalog_watches(state.catalog) | state_watches(state)
        seen = check_watches(watches, seen, applied.topics)
        published: list[Topic] = []
        for delta in decode_deltas(encode_deltas(applied.deltas)):
            published.extend(view.apply_delta(delta))
        assert set(published) <= set(applied.topics)
        seen_by_view = check_watches(catalog_watches(view), seen_by_view, tuple(published))
        assert {n: f.value for n, f in seen_by_view.items()} == {
            n: seen[n].value for n in seen_by_view
        }


def restore_chunks(image: bytes, parts: int) -> list[RestoreChunk]:
    """A snapshot as the commands that restore it."""
    size = -(-len(image) // parts)
    return [
        RestoreChunk(
            restore_id="r",
            sequence=number,
            data=image[number * size : (number + 1) * size],
            last=number == parts - 1,
            sha256=sha256(image).hexdigest(),
        )
        for number in range(parts)
    ]


@given(scripts, scripts, scripts, st.integers(1, 3))
def test_a_restore_sets_content_back_but_no_index(
    saved: list[tuple[int, Command]],
    more: list[tuple[int, Command]],
    after: list[tuple[int, Command]],
    parts: int,
) -> None:
    """Also into a cluster with a lower index than the snapshot's; watches work on after it."""
    source = fresh(levels.NEWEST)
    run(source, saved)
    image = b"".join(snapshot(source))
    state = fresh(levels.NEWEST)
    run(state, more)
    # A present holder's lock delay would take the key from a restored one.
    assume(not (source.kv.held and (state.kv.held or state.lock_delays)))
    seen = answers(catalog_watches(state.catalog) | state_watches(state))
    topics: tuple[Topic, ...] = ()
    for chunk in restore_chunks(image, parts):
        applied = apply(state, chunk, state.time_ms)
        assert applied.result is True
        topics = applied.topics
    assert topics == (ALL,)
    assert state.index > source.index
    assert visible(state) == visible(source)
    watches = catalog_watches(state.catalog) | state_watches(state)
    seen = check_watches(watches, seen, topics)
    assert {found.index for found in seen.values()} == {state.index}
    for passed_ms, command in after:
        applied = apply(state, command, state.time_ms + passed_ms)
        seen = check_watches(watches, seen, applied.topics)


@given(scripts)
def test_a_fresh_view_gets_everything(script: list[tuple[int, Command]]) -> None:
    """The rows of a catalog build up an equal one, with no lower index."""
    state = State()
    run(state, script)
    view = Catalog(index_floor=state.index)
    for delta in decode_deltas(encode_deltas(state.catalog.rows())):
        view.apply_delta(delta)
    server = answers(catalog_watches(state.catalog))
    for name, found in answers(catalog_watches(view)).items():
        assert found.value == server[name].value
        assert found.index >= server[name].index


@often
@given(scripts)
def test_names_that_are_gone_leave_nothing_behind(script: list[tuple[int, Command]]) -> None:
    """Last changes are kept for names that have rows alone, held keys for sessions alone."""
    state = State()
    run(state, script)
    catalog = state.catalog
    changed = list(catalog.last_changes())
    for kind, name, _ in changed:
        assert kind not in {"kv", "kv-tree", "session", "session-node", "config", "query"}
        if kind in {"service", "checks"}:
            assert name in catalog.service_names()
        elif kind in {"node", "node-checks"}:
            assert catalog.find_node(name) is not None
    for name in world.SERVICES:
        found = {row.name for row in catalog.instances(name)}
        assert (name in catalog.service_names()) is (name in found)
        assert {one.lower() for one in found} <= {name.lower()}
    assert state.kv.held.keys() <= state.sessions.keys()
    assert sorted(state.kv.rows) == [entry.key for entry in state.kv.under("")]
    assert not state.kv.rows.keys() & state.kv.tombstones.keys()
    assert state.kv.deadlines.keys() == {k for k, row in state.kv.rows.items() if row.ttl_ms}
    assert state.kv.next_deadline_ms() == min(state.kv.deadlines.values(), default=None)
