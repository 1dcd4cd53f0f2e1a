"""What a drain must leave: the minimum of each service, and a subset with callers."""

import msgspec
import pytest

from raftreg.core.access.invitations import AbsentSuspend
from raftreg.core.commands import Deregister
from raftreg.core.drains import DRAIN, Drain
from raftreg.mesh.reach.paths import Routing
from raftreg.mesh.reach.upstreams import Upstream
from raftreg.model import Check, Status
from raftreg.runtime.steps import at_once
from raftreg.server.drains import guard, remains
from tests.agent.mesh.test_compile import Mesh, instance, sidecar_of
from tests.core.access.test_grants import joined

SUBSETS = {name: {"Filter": f"Service.Meta.version == {name}"} for name in ("v1", "v2")}


class Fleet(Mesh):
    """Hosts n1, n2, … with an instance of `api` each."""

    def __init__(self, *versions):
        super().__init__()
        for number, version in enumerate(versions, 1):
            self.host(f"n{number}", instance(number, meta={"version": version}))

    def wanted(self, node, service_id=""):
        """Return a new drain."""
        drain = Drain(node=node, service_id=service_id)
        return msgspec.structs.replace(drain, services=guard.services_of(self.state, drain))

    def drain(self, node):
        """Store the drain of a host."""
        self.configure(DRAIN, self.wanted(node).name, **msgspec.to_builtins(self.wanted(node)))

    def needs(self, count):
        """Write the minimum of `api`."""
        self.configure("service-defaults", "api", Raftreg={"Availability": {"HealthyMin": count}})

    def refusals(self, *wanted, is_called=False):
        """Return the obstacles of a drain."""
        paths = Routing(self.state.config, "dc1").paths(Upstream(key="", service="api"))
        called = {"api": {path.places for path in paths}} if is_called else {}
        found = at_once(guard.shortages(self.state, self.wanted(*wanted), called))
        return [each.text for each in found]


def test_a_single_instance_is_needed_only_with_callers():
    fleet = Fleet("v1")
    assert fleet.refusals("n1") == []
    assert "It has 0 other instances" in fleet.refusals("n1", is_called=True)[0]
    fleet.needs(0)
    assert fleet.refusals("n1", is_called=True) == []


@pytest.mark.parametrize("service_id", ["", "api-1"])
def test_the_last_instance_is_kept_also_while_the_other_host_reboots(service_id):
    fleet = Fleet("v1", "v1")
    assert fleet.refusals("n1", service_id) == []
    fleet.drain("n2")
    expected = ["api would have 0 healthy instances, and needs 1. In maintenance: n2."]
    assert fleet.refusals("n1", service_id) == expected
    fleet.run(Deregister(node="n2"))
    assert fleet.refusals("n1", service_id) == expected


def test_a_single_instance_is_kept_while_a_host_is_missing():
    fleet = Fleet()
    fleet.state = joined().state  # with n1, which is not registered
    fleet.host("n2", instance(2))
    assert fleet.refusals("n2") == [
        "api would have 0 healthy instances, and needs 1. n1 is missing, and may have had another: "
        "start it, or forget it."
    ]
    fleet.run(AbsentSuspend(nodes=("n1",), absent_ms=0))
    assert fleet.refusals("n2") == []


def test_an_instance_whose_sidecar_fails_is_no_replacement():
    fleet, second = Fleet("v1"), instance(2)
    check = Check(node="n2", check_id="c", service_id=sidecar_of(second).id, status=Status.CRITICAL)
    fleet.host("n2", second, sidecar_of(second), checks=[check])
    assert fleet.refusals("n1") == [
        "api would have 0 healthy instances, and needs 1. `raftreg why api` shows the others."
    ]


def test_a_failing_instance_may_go_although_its_service_lacks_some():
    fleet = Fleet("v1")
    check = Check(node="n2", check_id="c", service_id="api-2", status=Status.CRITICAL)
    fleet.host("n2", instance(2), checks=[check])
    fleet.needs(2)
    assert fleet.refusals("n2") == []
    assert fleet.refusals("n1") == [
        "api would have 0 healthy instances, and needs 2. It has 1 other instance: add one, or "
        "lower Availability.HealthyMin."
    ]


def test_the_last_instance_of_a_called_subset_is_kept():
    fleet = Fleet("v1", "v2", "v2")
    fleet.configure("service-resolver", "api", Subsets=SUBSETS, DefaultSubset="v1")
    assert fleet.refusals("n1", is_called=True) == [
        "The subset v1 of api has callers, and no other instance."
    ]
    assert fleet.refusals("n2", is_called=True) == []


def test_only_connections_to_a_sidecar_are_waited_for_beyond_the_grace_period():
    fleet, row = Fleet(), instance()
    fleet.host("n1", row, sidecar_of(row))

    def waits(connections, age_s):
        found = remains.in_use(fleet.state, Drain(node="n1"), connections, age_s)
        return [each.text.split()[0] for helps, each in found if helps]

    both = {"api-1": 1, "api-1-sidecar-proxy": 2}
    assert waits({}, 5) == []
    assert waits(both, 5) == list(both)
    assert set(waits(None, 5)) == {"Its"}
    assert waits(both, 31) == ["api-1-sidecar-proxy"]
    assert waits(None, 31) == []


def test_a_caller_without_an_instance_has_returned_with_its_sidecar():
    fleet = Fleet()
    fleet.host("n1", sidecar_of(instance()))
    assert fleet.wanted("n1").services == ("api",)
    assert guard.awaited(fleet.state, fleet.wanted("n1")) == ()
