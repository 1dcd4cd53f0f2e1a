"""Rollouts as entries: they and the routing change together, and nobody's change is lost."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftreg.core import levels
from raftreg.core.commands import ConfigSet
from raftreg.core.config.entries.rollout import RolloutState
from raftreg.core.config.entry_history import UNSIGNED
from raftreg.errors import Conflict, InvalidRequest
from raftreg.mesh.rollout.entries import change, changed_kind
from raftreg.mesh.rollout.machine import Event, after, can_settle
from raftreg.model import ConfigEntry
from tests.mesh.rollout.registry import RolloutRegistry, begun

PERSON = (Event.PAUSE, Event.RESUME, Event.PROMOTE, Event.PROMOTE_FULL, Event.UNDO)
LEADER = (Event.ALIKE, Event.WORSE, Event.UNCLEAR, Event.WATCHED, Event.MISSED)


def test_a_service_without_a_split_gets_one_and_keeps_the_new_version_out_after_undo():
    registry = RolloutRegistry()
    registry.start()
    assert registry.shares() == {"others": 99, "v2": 1}
    legs = [each["Raftreg"]["Leg"] for each in registry.table.splitter("api")["Splits"]]
    assert legs == ["old", "new"]
    old = registry.stored
    assert registry.write(after(old.rollout, Event.UNDO, "", 0), old)
    assert registry.shares() == {"others": 100, "v2": 0}
    assert "Raftreg" not in str(registry.table.splitter("api"))


def test_each_version_stands_in_for_the_other():
    registry = RolloutRegistry()
    registry.start()
    failover = registry.table.resolver("api")["Failover"]
    assert failover == {
        "others": {"Targets": [{"ServiceSubset": "v2"}]},
        "v2": {"Targets": [{"ServiceSubset": "others"}]},
    }


def test_the_next_version_stands_in_for_all_earlier_ones():
    """After a failed rollout, a deployment may replace the whole old version by the next one."""
    registry = RolloutRegistry()
    registry.start()
    old = registry.stored
    assert registry.write(after(old.rollout, Event.UNDO, "", 0), old)
    registry.start(new="v3", filter='Service.Meta.version == "v3"')
    failover = registry.table.resolver("api")["Failover"]
    # The version that was undone comes last.
    assert failover["others"]["Targets"] == [{"ServiceSubset": "v3"}, {"ServiceSubset": "v2"}]
    assert failover["v2"]["Targets"] == [{"ServiceSubset": "others"}, {"ServiceSubset": "v3"}]


def test_the_failover_of_a_person_stays():
    registry = RolloutRegistry()
    subsets, backup = {"v1": {"Filter": "Service.ID == 1"}}, {"v1": {"Datacenters": ["dc2"]}}
    registry.put("service-resolver", Subsets=subsets, Failover=backup)
    registry.start()
    assert registry.table.resolver("api")["Failover"]["v1"] == {"Datacenters": ["dc2"]}


def test_versions_of_early_rollouts_leave_the_split():
    """It would grow with each rollout otherwise, until its filters are too long."""
    registry = RolloutRegistry()
    registry.put("service-resolver", Subsets={"mine": {"Filter": "Service.ID == 1"}})
    running = {"Service.ID == 7"}
    for number in range(20):
        old, expression = registry.stored, f"Service.ID == {number}"
        new = begun(registry, running, new=f"v{number}", filter=expression)
        assert registry.write(new, old)
        old = registry.stored
        assert registry.write(after(old.rollout, Event.UNDO, "", 0), old)
    last = {f"v{number}" for number in range(11, 20)}
    assert registry.shares().keys() == {"mine", "v7", *last}
    resolver = registry.table.resolver("api")
    assert resolver["Subsets"].keys() == registry.shares().keys()
    assert all(len(each["Targets"]) == len(last) + 1 for each in resolver["Failover"].values())


def test_the_next_version_follows_the_last_one():
    registry = RolloutRegistry()
    registry.start()
    old = registry.stored
    assert registry.write(after(old.rollout, Event.PROMOTE_FULL, "", 0), old)
    assert registry.shares() == {"others": 0, "v2": 100}
    registry.start(new="v3", filter='Service.Meta.version == "v3"')
    assert registry.stored.rollout.number == 2
    assert registry.shares() == {"others": 0, "v2": 99, "v3": 1}


def test_the_split_of_several_rollouts_can_be_removed():
    registry = RolloutRegistry()
    registry.put("service-resolver", ConnectTimeout="3s")
    for event in (Event.UNDO, Event.PROMOTE_FULL, Event.SETTLED):
        if event is not Event.SETTLED:
            registry.start()
        old = registry.stored
        assert can_settle(old.rollout) is (event is Event.SETTLED)
        assert registry.write(after(old.rollout, event, "", 0), old)
    assert registry.table.splitter("api") is None
    assert registry.table.resolver("api") == {"ConnectTimeout": "3s"}
    assert changed_kind(registry.table, registry.stored) is None


def test_the_split_of_others_stays():
    registry = RolloutRegistry()
    registry.start()
    old = registry.stored
    registry.write(after(old.rollout, Event.UNDO, "", 0), old)
    splitter = registry.table.splitter("api")
    registry.put("service-splitter", **splitter, Meta={"by": "others"})
    registry.start()
    old = registry.stored
    assert not can_settle(after(old.rollout, Event.PROMOTE_FULL, "", 0))


def test_a_split_that_was_taken_over_stays():
    """The next rollout does not remove it, nor restore the resolver from before the first one."""
    registry = RolloutRegistry()
    registry.start()
    registry.put("service-resolver", **registry.table.resolver("api"), ConnectTimeout="3s")
    old = registry.stored
    assert registry.write(after(old.rollout, Event.CHANGED, "", 0), old)
    registry.start()
    assert not can_settle(after(registry.stored.rollout, Event.PROMOTE_FULL, "", 0))
    assert registry.stored.rollout.own_resolver["ConnectTimeout"] == "3s"


def test_splits_among_services_are_refused():
    registry = RolloutRegistry()
    other = ConfigEntry(kind="service-defaults", name="other", body={"Protocol": "http"})
    registry.run(ConfigSet(entry=other))
    registry.put("service-splitter", Splits=[{"Weight": 100.0, "Service": "other"}])
    with pytest.raises(InvalidRequest, match="leads to another service"):
        change(registry.table, "api", begun(registry), None, UNSIGNED)


@pytest.mark.parametrize("kind", ["service-router", "service-splitter", "service-resolver"])
def test_changes_by_others_are_noticed(kind):
    registry = RolloutRegistry()
    registry.start()
    old = registry.stored
    assert changed_kind(registry.table, old) is None
    registry.write(after(old.rollout, Event.PAUSE, "", 0), old)
    assert changed_kind(registry.table, registry.stored) is None
    entry = registry.table.get((kind, "api"))
    registry.put(kind, **(entry.body if entry else {}), Meta={"by": "others"})
    assert changed_kind(registry.table, registry.stored) == kind


def test_an_entry_that_can_t_be_read_is_no_rollout():
    registry = RolloutRegistry()
    registry.put("raftreg-rollout", Number="many")
    assert registry.stored is None


operations = st.lists(
    st.one_of(
        st.tuples(st.just("person"), st.sampled_from(PERSON)),
        st.tuples(st.just("leader reads"), st.none()),
        st.tuples(st.just("leader writes"), st.sampled_from(LEADER)),
        st.tuples(st.just("others"), st.none()),
        st.tuples(st.just("start"), st.none()),
    ),
    max_size=25,
)


@given(operations, st.sampled_from([levels.FIRST, levels.NEWEST]))
def test_no_write_of_a_leader_replaces_a_command_that_it_has_not_read(operations, level):
    """Leaders change as they like: each writes what follows from what it has read last."""
    registry = RolloutRegistry(level)
    registry.start()
    known = registry.stored
    for actor, event in operations:
        present = registry.stored
        match actor:
            case "leader reads":
                known = present
            case "others":
                splitter = registry.table.splitter("api")
                registry.put(
                    "service-splitter", **(splitter | {"Meta": {"at": str(registry.state.index)}})
                )
            case "start" if not present.rollout.runs:
                registry.start()
            case "person" | "leader writes":
                base = present if actor == "person" else known
                is_taken = base.rollout.runs and changed_kind(registry.table, present)
                try:
                    new = after(base.rollout, Event.CHANGED if is_taken else event, actor, 0)
                except Conflict:
                    continue
                is_written = registry.write(new, base)
                assert is_written is (base == present)
                assert (
                    registry.stored.rollout.state is (new if is_written else present.rollout).state
                )
        _check_split(registry)


def _check_split(registry):
    """Check that the split is that of the rollout, unless others have changed it."""
    stored = registry.stored
    if stored.rollout.state is RolloutState.TAKEN_OVER or changed_kind(registry.table, stored):
        return
    assert registry.shares()["v2"] == stored.rollout.share
    assert sum(registry.shares().values()) == 100
