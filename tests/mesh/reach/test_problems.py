"""Calls that the state cuts off are problems, with their cause; deliberate states are none."""

import pytest
from msgspec.structs import replace

from raftreg.core.commands import Deregister
from raftreg.mesh.advice import missing
from raftreg.mesh.proxy_config import outbound_table
from raftreg.mesh.reach.cuts import Kept, Reach
from raftreg.mesh.reach.problems import reach_problems
from raftreg.mesh.stats.callers import FAILING_S, KEPT_S, Called, RecentCallers
from raftreg.mesh.stats.traffic import Traffic
from raftreg.mesh.types import Outcome
from raftreg.model import Check, Status, Weights
from raftreg.problems import SETTLE_S
from raftreg.runtime.steps import at_once
from tests.agent.mesh.test_compile import Mesh, instance, sidecar_of

SUBSETS = {name: {"Filter": f"Service.Meta.version == {name}"} for name in ("v1", "v2")}
API = instance(meta={"version": "v1"})
BY_ROLE = {"Header": [{"Name": "x-role", "Exact": "guest"}]}


class Rig(Mesh):
    """A registry in which web calls api."""

    def __init__(self):
        super().__init__()
        self.kept = Kept()
        self.host("n1", API)
        self.declare("api")

    def declare(self, name, checks=(), **more):
        """Register the sidecar of web with an upstream."""
        row = sidecar_of(instance(9, name="web", id="web"), id="proxy")
        row.proxy["Upstreams"] = [{"DestinationName": name, "LocalBindPort": 1, **more}]
        self.host("n9", row, checks=checks)

    def problems(self, *calls):
        """Return the problems, which must not depend on kept results."""
        found, anew = (
            list(filter(None, reach_problems(Reach(self.state, "dc1", {}, kept), calls)))
            for kept in (self.kept, Kept())
        )
        assert found == anew
        return found

    def route(self, to, name="api", path="/admin"):
        """Write a router with one route."""
        route = {"Match": {"HTTP": {"PathPrefix": path}}, "Destination": {"Service": to}}
        self.configure("service-router", name, Routes=[route])

    def deny(self, source):
        """Deny calls to api."""
        self.configure("service-intentions", "api", Sources=[{"Name": source, "Action": "deny"}])


@pytest.fixture
def rig():
    found = Rig()
    assert found.problems() == []
    return found


def failing(check_id, service_id=API.id):
    return (Check(node="n1", check_id=check_id, service_id=service_id, status=Status.CRITICAL),)


@pytest.mark.parametrize(
    ("rows", "checks", "text"),
    [
        ([], (), "no instance of api is registered"),
        ([replace(API, port=0)], (), "without a port"),
        ([replace(API, weights=Weights(0, 0))], (), "weight 0"),
        ([API], failing("http"), "the check 'http' of api-1 on n1 is critical"),
        ([API], failing("_node_maintenance", ""), "Run `raftreg maint --disable --node=n1`"),
        ([API], failing("_service_maintenance:api-1"), "--node=n1 --service=api-1`"),
        ([API, sidecar_of(API, id="p")], failing("ttl", "p"), "the sidecar on n1 is down"),
    ],
)
def test_a_cause_in_the_instances_is_named_and_ends(rig, rows, checks, text):
    rig.run(Deregister(node="n1"))
    rig.host("n1", *rows, checks=checks)
    (found,) = rig.problems(Called("web", "api", is_failing=True))
    assert (found.key[:2], found.after_s) == (("no_usable_instance", "service api"), SETTLE_S)
    assert found.fact.startswith("Calls from web to api fail: ")
    assert text in str(found)
    assert not any(each.weight for each in rig.api())
    rig.host("n2", instance(2))
    assert rig.problems() == []


@pytest.mark.parametrize(
    ("kind", "changes", "tested"),
    [
        ("service-router", {"PrefixRewrite": "/v1/"}, {"PathPrefix": "/admin"}),
        ("service-router", {"RequestHeaders": {"Remove": ["X-Role"]}}, BY_ROLE),
        ("service-splitter", {"RequestHeaders": {"Set": {"X-Role": "a"}}}, BY_ROLE),
    ],
)
def test_a_route_that_changes_what_permissions_test_needs_a_sidecar(rig, kind, changes, tested):
    def permit(source, http):
        sources = [{"Name": source, "Permissions": [{"Action": "deny", "HTTP": http}]}]
        rig.configure("service-intentions", "api", Sources=sources)

    def refusals():
        return list(rig.config("api", service="web").refusals.values())

    rig.configure("service-defaults", "api", Protocol="http")
    permit("web", tested)
    route = {"Match": {"HTTP": {"PathPrefix": "/"}}, "Destination": changes}
    body = {"Routes": [route]} if "router" in kind else {"Splits": [{"Weight": 100, **changes}]}
    rig.configure(kind, "api", **body)
    (found,) = rig.problems(Called("job", "api", is_failing=True))
    assert (found.code, found.warning, found.after_s) == ("no_usable_instance", False, 0)
    assert found.fact.startswith("Calls from web to api fail: api needs a sidecar, as a route")
    assert (kind in found.remedy, ("intention", "api") in found.reads) == (True, True)
    assert "start one, or remove that change" in refusals()[0]
    for source, http in (("job", tested), ("web", {"Methods": ["PUT"]})):
        permit(source, http)
        assert (rig.problems(), refusals()) == ([], [])
    permit("web", tested)
    sidecar = sidecar_of(API)
    rig.host("n1", API, replace(sidecar, proxy={**sidecar.proxy, "Config": {"steps_aside": True}}))
    assert "needs a sidecar" in rig.problems()[0].fact
    rig.host("n1", API, sidecar)
    assert (rig.problems(), refusals()) == ([], [])
    rig.run(Deregister(node="n1"))
    rig.host("n1", API, instance(2, node="n1", name="spare", id="spare"))
    assert rig.problems()
    rig.configure("service-resolver", "api", Failover={"*": {"Service": "spare"}})
    assert rig.problems() == []


def test_only_running_sidecars_and_failing_calls_are_callers(rig):
    rig.declare("apii", checks=(Check(node="n9", check_id="ttl", service_id="proxy"),))
    assert rig.problems(Called("job", "apii")) == []
    (found,) = rig.problems(Called("job", "apii", is_failing=True))
    assert found.fact == "Calls from job to apii fail: no instance of apii is registered."
    assert found.after_s > FAILING_S + 5


def test_an_upstream_may_name_a_subset_or_a_datacenter(rig):
    rig.configure("service-resolver", "api", Subsets=SUBSETS)
    rig.declare("v1.api.service.dc1")
    assert rig.problems() == []
    rig.declare("api", Datacenter="eats")
    assert "no datacenter eats is joined" in rig.problems()[0].fact


def test_an_empty_subset_counts_if_it_gets_calls_and_has_no_failover(rig):
    def split(percent):
        shares = {"v1": 100 - percent, "v2": percent}
        splits = [{"Weight": share, "ServiceSubset": name} for name, share in shares.items()]
        rig.configure("service-splitter", "api", Splits=splits)

    rig.configure("service-resolver", "api", Subsets=SUBSETS)
    split(0)
    assert rig.problems() == []
    split(10)
    (found,) = rig.problems()
    assert found.fact.startswith("10 % of the calls from web to api fail: subset v2 of api is")
    failover = {"v2": {"ServiceSubset": "v1"}}
    rig.configure("service-resolver", "api", Subsets=SUBSETS, Failover=failover)
    assert rig.problems() == []


def test_a_retired_service_is_a_warning_until_a_declared_caller_fails(rig):
    rig.run(Deregister(node="n1"))
    assert rig.problems(Called("web", "api"), Called("job", "api", has_failed=True))[0].warning
    assert not rig.problems(Called("web", "api", has_failed=True))[0].warning


def test_a_route_that_may_be_unused_is_a_warning(rig):
    rig.route("admn")
    assert rig.problems()[0].warning
    assert not rig.problems(Called("web", "api", is_failing=True))[0].warning


@pytest.mark.parametrize("path", ["/", "/api"])
def test_a_name_that_only_routes_needs_no_instance(rig, path):
    rig.route("api", "front", path)
    rig.declare("front")
    assert rig.problems() == []


def test_intentions_count_without_a_sidecar_too_and_not_for_strangers(rig):
    rig.deny("*")
    assert [each.code for each in rig.problems()] == ["calls_denied"]
    rig.host("n1", API, sidecar_of(API))
    (found,) = rig.problems(Called("job", "api", True), Called("stranger", "api", True, False))
    assert found.code == "calls_denied"
    assert found.fact.startswith("Calls from job, web to api fail: an intention")
    assert {("service", "job"), ("intention", "api")} < set(found.reads)
    rig.deny("web")
    assert rig.problems()[0].warning
    rig.deny("stranger")
    assert rig.problems(Called("stranger", "api", True, False)) == []


def test_a_forgotten_intention_under_a_default_that_denies(rig):
    rig.run(Deregister(node="n9"))
    rig.host("n1", API, sidecar_of(API))
    rig.configure("service-intentions", "*", Sources=[{"Name": "*", "Action": "deny"}])
    call = Called("job", "api", is_failing=True, was_allowed=False)
    assert "(* => *)" in rig.problems(call)[0].fact
    rig.configure("service-intentions", "api", Sources=[{"Name": "web", "Action": "allow"}])
    assert rig.problems(call) == []
    rig.host("n2", instance(2, name="job"))
    assert "`raftreg intention create --replace job api`" in rig.problems(call)[0].remedy


def test_the_error_of_a_proxy_names_strict(rig):
    rig.configure("service-defaults", "api", MutualTLSMode="strict")
    routes = at_once(outbound_table(rig.config("api"))).upstreams["api"].routes
    assert "its MutualTLSMode is strict" in missing(list(routes.targets.values()))


def test_failures_and_callers_are_forgotten():
    traffic, callers = Traffic(), RecentCallers()
    traffic.count("web", "api", "", Outcome(status=200, duration_s=0.1))
    (good,) = traffic.report(1, 2.0).rows
    denied = replace(good, denied=1)
    callers.add([good], 0.0)
    callers.add([denied, replace(denied, key=replace(good.key, source="x"))], 10.0)
    assert list(callers.recent(11)) == [
        Called("web", "api", True, True, True),
        Called("x", "api", True, False, True),
    ]
    assert [each.is_failing for each in callers.recent(11 + FAILING_S)] == [False, False]
    assert list(callers.recent(11 + KEPT_S)) == []
