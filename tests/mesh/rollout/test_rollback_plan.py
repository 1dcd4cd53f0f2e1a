"""An undo restores earlier routing, and never hands calls to the instances of a new version."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftreg.core.config.owners import owner_of, with_owner
from raftreg.errors import Conflict
from raftreg.mesh.rollout.entries import ROUTING
from raftreg.mesh.rollout.rollback_plan import plan_undo
from raftreg.mesh.rollout.split_plan import plan
from raftreg.schema.filter import compile_filter
from raftreg.schema.filter_fields import HEALTH_ENTRY

ROUTER, SPLITTER, RESOLVER = ROUTING
VERSIONS = ("v1", "v2", "v3")
FILTERS = {name: f'Service.Meta.version == "{name}"' for name in VERSIONS}
BOTH = {"Subsets": {name: {"Filter": FILTERS[name]} for name in ("v1", "v2")}}


class Routing:
    """The entries of the service "api" with their versions; each version has one instance."""

    def __init__(self):
        self.bodies = dict.fromkeys(ROUTING)
        self._known = {kind: [] for kind in ROUTING}
        self._history = [dict(self.bodies)]

    def write(self, bodies, origins=None):
        """Write entries in one batch."""
        for kind, body in bodies.items():
            change = "changed" if self.bodies[kind] else "created"
            origin = {"RestoredFrom": origins[kind]} if origins else {}
            self._known[kind].insert(0, {"Revision": len(self._history), "Change": change} | origin)
            self.bodies[kind] = body
        self._history.append(dict(self.bodies))

    def split(self, version, share):
        """Do what `raftreg mesh split` does."""
        resolver, splitter = self.bodies[RESOLVER] or {}, self.bodies[SPLITTER] or {}
        filters = {version: FILTERS[version]}
        found = plan("api", {version: share}, filters, resolver=resolver, splitter=splitter)
        subsets = {RESOLVER: {**resolver, "Subsets": found.subsets}} if found.subsets else {}
        self.write({SPLITTER: {"Splits": found.splits}} | subsets)

    def undo(self):
        """Undo the last change; return False if none is left."""
        found = plan_undo("api", self._known, self.bodies, lambda kind, at: self._history[at][kind])
        if found is not None:
            self.write(found.bodies, found.origins)
        return found is not None

    def calls(self):
        """Return the percentage of the calls that each version gets."""
        resolver = self.bodies[RESOLVER] or {}
        calls = dict.fromkeys(VERSIONS, 0.0)
        for leg in (self.bodies[SPLITTER] or {"Splits": [{"Weight": 100}]})["Splits"]:
            reached = VERSIONS if "Service" not in leg else ()
            if subset := leg.get("ServiceSubset") or resolver.get("DefaultSubset"):
                holds = compile_filter(resolver["Subsets"][subset]["Filter"], HEALTH_ENTRY)
                reached = [one for one in reached if holds({"Service": {"Meta": {"version": one}}})]
            for version in reached:
                calls[version] += leg["Weight"] / len(reached)
        return calls


def splitter(**weights):
    """A splitter among subsets; `all` stands for no subset."""
    return {
        "Splits": [
            {"Weight": weight} | ({} if name == "all" else {"ServiceSubset": name})
            for name, weight in weights.items()
        ]
    }


@given(
    st.lists(st.tuples(st.sampled_from(["v2", "v3"]), st.integers(1, 49)), min_size=1, max_size=6)
)
def test_a_canary_gets_at_most_the_share_that_it_was_given(splits):
    """Each undo leads to the shares before, and the last one to no calls for any canary."""
    routing, wanted, named = Routing(), [], set()
    for version, share in splits:
        before = routing.bodies[SPLITTER]
        calls = {each: routing.calls()[each] if each in named else 0 for each in VERSIONS}
        named.add(version)
        routing.split(version, share)
        if routing.bodies[SPLITTER] != before:
            wanted.append((calls, set(named)))
    for calls, canaries in reversed(wanted):
        assert routing.undo()
        assert {each: routing.calls()[each] for each in canaries} == {
            each: calls[each] for each in canaries
        }
    assert not routing.undo()
    assert sum(routing.calls()[each] for each in named) == 0


@pytest.mark.parametrize("before", [None, splitter(all=100)])
def test_calls_to_all_instances_go_to_the_old_version(before):
    routing = Routing()
    routing.write({RESOLVER: BOTH})
    if before:
        routing.write({SPLITTER: before})
    routing.write({SPLITTER: splitter(v1=90, v2=10)})
    assert routing.undo()
    assert routing.bodies[SPLITTER] == splitter(v1=100, v2=0)


@pytest.mark.parametrize(
    ("resolver", "split"),
    [
        ({**BOTH, "DefaultSubset": "v1"}, splitter(v2=10, v1=90)),
        (BOTH, splitter(all=90, v2=10)),
        (BOTH, {"Splits": [{"Weight": 90}, {"Weight": 10, "Service": "other"}]}),
    ],
)
def test_a_split_is_deleted_if_no_version_gains_by_that(resolver, split):
    routing = Routing()
    routing.write({RESOLVER: resolver})
    routing.write({SPLITTER: split})
    assert routing.undo()
    assert routing.bodies == {ROUTER: None, SPLITTER: None, RESOLVER: resolver}


@pytest.mark.parametrize(
    "change",
    [
        {SPLITTER: splitter(v1=10, v2=90)},
        {SPLITTER: splitter(v2=10, v1=90)},
        {SPLITTER: splitter(v1=100, v2=0)},
        {RESOLVER: {**BOTH, "DefaultSubset": "v1"}},
    ],
)
def test_the_old_version_is_not_guessed(change):
    routing = Routing()
    routing.write({RESOLVER: BOTH})
    routing.write(change)
    with pytest.raises(Conflict, match="raftreg mesh split api SUBSET=0"):
        routing.undo()


def test_changes_before_the_first_split_can_be_undone():
    """The subsets stay; other fields of the resolver and the router go back."""
    routing = Routing()
    routing.write({ROUTER: {"Routes": []}})
    routing.write({RESOLVER: {"ConnectTimeout": "1s"}})
    routing.split("v2", 10)
    while routing.undo():
        assert routing.calls()["v2"] == 0
    assert routing.bodies[ROUTER] is None
    assert list(routing.bodies[RESOLVER]) == ["Subsets"]


def test_entries_that_must_stay_keep_their_owner():
    routing = Routing()
    first = {RESOLVER: {**BOTH, "ConnectTimeout": "1s"}, SPLITTER: splitter(v1=70, v2=30)}
    routing.write({kind: with_owner(body, "platform") for kind, body in first.items()})
    assert routing.undo()
    assert [owner_of(routing.bodies[kind]) for kind in first] == ["platform", "platform"]
    assert not routing.undo()
