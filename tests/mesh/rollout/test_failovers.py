"""The failover of all subsets has effect, whether it is written before or after a rollout."""

import pytest

from raftreg.core.config.entries.rollout import RolloutState
from raftreg.mesh.reach.paths import Routing
from raftreg.mesh.reach.upstreams import Upstream
from raftreg.mesh.rollout.machine import Event, after
from tests.mesh.rollout.registry import RolloutRegistry

EAST = {"Datacenters": ["east"]}


def add(registry, failovers):
    """Add failovers to the stored resolver."""
    stored = registry.table.resolver("api") or {}
    registry.put(
        "service-resolver", **{**stored, "Failover": stored.get("Failover", {}) | failovers}
    )


def undone(first=None):
    """Return a registry in which a rollout of v2 was undone."""
    registry = RolloutRegistry()
    if first:
        add(registry, {"*": first})
    registry.start()
    old = registry.stored
    assert registry.write(after(old.rollout, Event.UNDO, "", 0), old)
    assert registry.stored.rollout.state is RolloutState.UNDONE
    return registry


def places(registry, subset=""):
    """Return service, subset and datacenter of the targets that calls try."""
    upstream = Upstream(key="", service="api", subset=subset)
    (path,) = Routing(registry.table, "dc1").paths(upstream)
    return [place[:3] for place in path.places]


@pytest.mark.parametrize("failover", [EAST, {"Targets": [{"Datacenter": "east"}]}])
@pytest.mark.parametrize("subset", ["", "v2"])
def test_the_order_of_the_writes_does_not_matter(failover, subset):
    registry = undone()
    add(registry, {"*": failover})
    assert places(registry, subset) == places(undone(failover), subset)
    assert places(registry, subset)[2:] == [("api", "others", "east"), ("api", "v2", "east")]


def test_a_further_datacenter_has_effect():
    registry = undone(EAST)
    add(registry, {"*": {"Datacenters": ["east", "south"]}})
    assert [place[2] for place in places(registry)] == ["", "", "east", "east", "south", "south"]


@pytest.mark.parametrize(("protocol", "added"), [("http", [("backup", "", "")]), ("tcp", [])])
def test_another_service_follows_the_versions_unless_it_would_break_the_chain(protocol, added):
    registry = undone()
    registry.put("service-defaults", "backup", Protocol=protocol)
    add(registry, {"*": {"Service": "backup"}})
    assert places(registry) == [("api", "others", ""), ("api", "v2", ""), *added]


@pytest.mark.parametrize("own", [{"ServiceSubset": "v2"}, {"Datacenters": ["south"]}])
def test_a_failover_that_a_person_wrote_for_a_subset_overrides_it(own):
    registry = undone()
    add(registry, {"*": EAST, "others": own})
    assert len(places(registry)) == 2
