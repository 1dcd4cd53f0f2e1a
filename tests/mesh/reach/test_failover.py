"""A failover that can't work is named while the local instances still take all calls."""

import pytest
from msgspec.structs import replace

from raftreg.core.datacenters.directory import ENTRY, Directory, Peer
from raftreg.mesh.reach.cuts import Kept, Other, Reach
from raftreg.mesh.reach.problems import reach_problems
from raftreg.model import Weights
from raftreg.problems import SETTLE_S
from tests.agent.mesh.test_compile import Mesh, instance, sidecar_of
from tests.agent.mesh.test_datacenters import rows
from tests.mesh.reach.test_problems import API, SUBSETS, Rig

EAST = {"Datacenters": ["east"]}
SIDECAR = sidecar_of(API, meta=API.meta)


def problems(rig, *remote, **resolver):
    """Return the problems of west with a resolver of api, and with these instances in east."""
    rig.configure("service-resolver", "api", Subsets=SUBSETS, **resolver)
    east = Peer(id="1", setting="dc1", trust_domain="east.consul")
    rig.state.config[ENTRY] = Directory(name="west", peers={"east": east}).entry(1)
    reach = Reach(rig.state, "dc1", {"east": Other(rows(*remote).catalog, ("*",))}, Kept())
    return list(filter(None, reach_problems(reach, ())))


@pytest.mark.parametrize("has_callers", [True, False])
@pytest.mark.parametrize(
    ("remote", "reason"),
    [
        ([], "no instance of api in east is registered"),
        ([API], "no instance of subset v1 of api in east has a sidecar"),
        ([API, replace(SIDECAR, address="a.example")], "has a sidecar with an IP address"),
        ([API, replace(SIDECAR, meta={"version": "v3"})], "no instance matches its filter"),
        ([API, replace(SIDECAR, weights=Weights(0, 0))], "have the weight 0"),
    ],
)
def test_nothing_is_callable_there(remote, reason, has_callers):
    rig = Rig() if has_callers else Mesh()
    rig.host("n1", API)
    resolver = {"DefaultSubset": "v1", "Failover": {"*": EAST}}
    (found,) = problems(rig, *remote, **resolver)
    assert (found.key[0], found.warning, found.after_s) == ("datacenter_unusable", True, SETTLE_S)
    assert found.fact.startswith("The failover of api can't work: ")
    assert reason in found.fact
    assert problems(rig, API, SIDECAR, **resolver) == []


def test_one_version_there_is_enough():
    targets = [{"Datacenter": "east", "ServiceSubset": name} for name in ("v2", "v1")]
    assert problems(Rig(), API, SIDECAR, Failover={"*": {"Targets": targets}}) == []


@pytest.mark.parametrize(
    "resolver",
    [
        {"Failover": {"v1": EAST}},
        {"DefaultSubset": "v1", "Failover": {"*": EAST, "v1": {"ServiceSubset": "v2"}}},
    ],
)
def test_no_call_gets_to_the_failover(resolver):
    (found,) = problems(Rig(), API, SIDECAR, **resolver)
    assert (found.key[0], found.warning, found.after_s) == ("datacenter_unusable", True, 0)
    assert found.fact == "The resolver of api names east without effect: no call is routed there."


@pytest.mark.parametrize("own", ["dc1", "west"])
def test_a_failover_only_to_this_datacenter(own):
    (found,) = problems(Rig(), API, SIDECAR, Failover={"*": {"Datacenters": [own]}})
    assert found.fact == f"The resolver of api names {own} without effect: that is this datacenter."
    assert "raftreg datacenter list" in found.remedy
    assert problems(Rig(), API, SIDECAR, Failover={"*": {"Datacenters": ["dc1", "east"]}}) == []
    local = {"Targets": [{"Datacenter": "dc1", "ServiceSubset": "v1"}]}
    assert problems(Rig(), API, SIDECAR, Failover={"*": local}) == []


def test_a_split_may_bypass_a_redirect():
    rig = Rig()
    rig.host("n2", instance(2, name="next"))
    rig.configure("service-splitter", "api", Splits=[{"Weight": 100, "Service": "next"}])
    (found,) = problems(rig, API, SIDECAR, Redirect={"Datacenter": "east"})
    assert "names east without effect" in found.fact


def test_the_own_name_and_a_subset_that_is_called_by_name_are_no_problem():
    rig = Rig()
    rig.declare("v1.api")
    failover = {"v1": EAST, "*": {"Datacenters": ["west"]}}
    assert problems(rig, API, SIDECAR, Failover=failover) == []
