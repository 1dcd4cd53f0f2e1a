"""Edges and outside services in the list of problems. The agent's compilation must agree."""

import pytest
from msgspec.structs import replace

from raftreg.core.commands import Deregister
from raftreg.core.config.entries.gateway_effects import EDGE_MARK
from raftreg.mesh.advice import missing
from raftreg.mesh.chaos.findings import findings
from raftreg.mesh.proxy_config import Health, outbound_table
from raftreg.mesh.reach.endpoints import coverage
from raftreg.mesh.stats.callers import Called
from raftreg.model import SERF_HEALTH, TLS_MARK, Check, ServiceInstance, Status
from raftreg.problems import SETTLE_S
from raftreg.runtime.steps import at_once
from tests.agent.mesh.test_compile import instance, sidecar_of
from tests.mesh.reach.test_problems import API, Rig

EDGE = ServiceInstance(node="e1", id="edge", name="edge", kind="ingress-gateway", port=8480)
DB = ServiceInstance(node="external-db", id="db", name="db", address="db.example", port=443)
MARKED = replace(DB, meta={TLS_MARK: "true"}, connect={"Native": True})
MARK = {EDGE_MARK: "true"}


def critical(row):
    return (Check(node=row.node, check_id="own", service_id=row.id, status=Status.CRITICAL),)


class Gateways(Rig):
    """A registry with the entries of gateways."""

    def site(self, service="api", **more):
        """Write the entry of the edge, with one site."""
        services = [{"Name": service, "Hosts": ["shop.example"]}]
        listeners = [{"Port": 8480, "Protocol": "http", "Services": services}]
        self.configure("ingress-gateway", "edge", Listeners=listeners, **more)

    def list_db(self, **more):
        """List db as an outside service."""
        self.configure("terminating-gateway", "external", Services=[{"Name": "db", **more}])

    def codes(self, *calls):
        """Return the code of each problem, and whether it is a warning."""
        return [(each.code, each.warning) for each in self.problems(*calls)]

    def db(self):
        """Return the endpoints that the sidecar of web gets."""
        return self.config("db", service="web").endpoints["db.default.default.dc1"]


@pytest.fixture
def edge():
    rig = Gateways()
    rig.run(Deregister(node="n9"))
    rig.host("e1", EDGE)
    rig.site(Meta=MARK)
    assert rig.problems() == []
    return rig


@pytest.fixture
def outside():
    rig = Gateways()
    rig.declare("db")
    rig.host(DB.node, DB)
    return rig


def test_a_dead_edge_is_a_problem_unless_nobody_meant_to_run_it(edge):
    edge.host("e1", EDGE, checks=critical(EDGE))
    (found,) = edge.problems()
    assert (found.code, found.warning, found.after_s) == ("edge_down", False, SETTLE_S)
    edge.host("e2", replace(EDGE, node="e2"))
    assert edge.problems() == []
    edge.run(Deregister(node="e2"))
    edge.site()
    assert "has no healthy instance" in edge.problems()[0].fact
    edge.run(Deregister(node="e1"))
    edge.site("gone")
    assert edge.problems() == []
    edge.site("gone", Meta=MARK)
    (found,) = edge.problems()
    assert "does not run" in found.fact


def test_a_running_edge_needs_sites_that_it_can_serve(edge):
    edge.site(TLS={"Enabled": True})
    (found,) = edge.problems()
    assert "does not open port 8480: it has TLS" in found.fact
    edge.site()
    edge.configure("service-defaults", "edge", UpstreamConfig={"Defaults": {"Protocol": "tcp"}})
    assert "protocol tcp for api" in edge.problems()[0].fact
    edge.configure("ingress-gateway", "edge")
    edge.host("e2", replace(EDGE, node="e2", name="other"))
    assert edge.codes() == [("edge_without_sites", True)] * 2
    assert "`raftreg edge add --name=other HOST SERVICE`" in edge.problems()[1].remedy


def test_a_site_without_instances_fails_before_a_customer_comes(edge):
    edge.run(Deregister(node="n1"))
    (found,) = edge.problems()
    assert found.fact == "Calls from edge to api fail: no instance of api is registered."
    assert not found.warning


def test_intentions_count_for_each_service_behind_a_site(edge):
    admin = instance(2, name="admin")
    edge.host("n2", admin, sidecar_of(admin))
    edge.host("n1", API, sidecar_of(API))
    edge.route("admin")
    edge.configure("service-intentions", "*", Sources=[{"Name": "*", "Action": "deny"}])
    assert edge.codes() == [("calls_denied", False)]
    edge.configure("service-intentions", "api", Sources=[{"Name": "edge", "Action": "allow"}])
    (found,) = edge.problems()
    assert "`raftreg intention create --replace edge admin`" in found.remedy
    assert edge.codes(Called("edge", "api", is_failing=True)) == [("calls_denied", False)]


def test_strict_exempts_a_listed_service(outside):
    outside.configure("proxy-defaults", "global", MutualTLSMode="strict")
    assert "external add" not in outside.problems()[0].remedy
    outside.run(Deregister(node=DB.node, check_id=SERF_HEALTH))  # a host without an agent
    assert "`raftreg external add db URL`" in outside.problems()[0].remedy
    outside.list_db()
    assert (outside.problems(), len(outside.db())) == ([], 1)


def test_intentions_count_for_a_listed_service(outside):
    outside.configure("service-intentions", "*", Sources=[{"Name": "*", "Action": "deny"}])
    outside.list_db()
    assert (outside.codes(), outside.db()) == ([("calls_denied", False)], ())


def test_a_marked_service_gets_no_calls_without_a_name_to_verify(outside):
    outside.host(DB.node, MARKED)
    (found,) = outside.problems()
    assert (found.code, found.warning, outside.db()) == ("no_usable_instance", False, ())
    assert "needs TLS" in found.fact
    assert ("service", "external") in found.reads
    outside.list_db(SNI="db.example")
    assert (outside.problems(), len(outside.db())) == ([], 1)


def test_an_incomplete_outside_service_is_a_warning_without_callers(outside):
    outside.declare("api")
    outside.list_db(CAFile="/ca.pem")
    assert "has no SNI" in outside.problems()[0].fact
    outside.run(Deregister(node=DB.node))
    outside.list_db()
    assert outside.codes() == [("outside_unusable", True)]
    outside.declare("db")
    cut, symptom = outside.problems()
    assert (symptom.effect_of, symptom.subject) == (cut.code, cut.subject)
    assert "`raftreg external remove db`" in cut.remedy
    routes = at_once(outbound_table(outside.config("db"))).upstreams["db"].routes
    assert "raftreg external list" in missing(list(routes.targets.values()))


def test_ignored_entries_are_reported_and_not_followed(outside):
    outside.route("gone", "db", "/")
    assert "no instance of gone" in outside.problems()[0].fact
    outside.host(DB.node, MARKED)  # no entry changes
    assert "needs TLS" in outside.problems()[0].fact
    outside.list_db(SNI="db.example")
    (found,) = outside.problems()
    assert (found.code, len(outside.db())) == ("outside_entry_ignored", 1)
    assert "`raftreg config read service-router db`" in found.remedy
    steps = [{"Service": {"Service": "api"}}]
    outside.configure("service-defaults", "db", Raftreg={"Fallback": {"Steps": steps}})
    assert {each.part for each in outside.problems()} == {"routing", "fallback"}


def test_an_outside_service_is_called_although_its_check_fails(outside):
    outside.host(DB.node, DB, checks=critical(DB))
    assert outside.codes() == [("no_usable_instance", False)]
    outside.list_db()
    (endpoint,) = outside.db()
    assert (outside.problems(), endpoint.weight, endpoint.health) == ([], 1, Health.CRITICAL)
    outside.configure("service-defaults", "db", Raftreg={"Balance": {"PanicThreshold": 0}})
    assert (outside.codes(), outside.db()[0].weight) == ([("no_usable_instance", False)], 0)


def test_an_outside_service_needs_no_sidecar_and_no_second_instance(outside):
    state = outside.state

    def gaps():
        covered = {each["Service"] for each in coverage(state.catalog, state.config) if each}
        kinds = {each["Kind"] for each in at_once(findings(state, (), 0, "db"))["Findings"]}
        return "db" in covered, "one-instance" in kinds

    assert gaps() == (True, True)
    outside.list_db()
    assert gaps() == (False, False)
