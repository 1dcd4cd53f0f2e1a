"""Configurations with targets in other datacenters, and the decisions of proxies by them."""

from itertools import groupby
from operator import itemgetter
from random import Random
from typing import Any

import msgspec
import pytest

from raftreg.core.catalog.table import Catalog
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.datacenters.directory import Directory, Peer
from raftreg.core.datacenters.rows import CallTerms
from raftreg.dataplane.agent_client import AgentClient
from raftreg.dataplane.engine import MeshEngine
from raftreg.dataplane.follower import ConfigFollower
from raftreg.mesh.proxy_config import ConfigRequest, ProxyConfig, Wanted, outbound_table
from raftreg.mesh.rollout.routing import _failovers
from raftreg.mesh.steps import Send, Wait
from raftreg.mesh.types import Call, Failure, Outcome
from raftreg.model import ConfigEntry, Node, ServiceInstance, Weights
from raftreg.runtime.clock import SystemClock
from raftreg.runtime.steps import at_once
from raftreg_agent.datacenters.remote_names import RemoteRows
from raftreg_agent.mesh.compile import Compiler
from raftreg_agent.mesh.proxy_context import ProxyContext
from raftreg_agent.mesh.remote_endpoints import ENDPOINTS_MAX
from raftreg_agent.mesh.xds.resources.build import Kind, resources
from raftreg_agent.mesh.xds.update_order import DiscoveryRequest, UpdateOrder
from tests.agent.mesh.test_compile import HERE, instance, sidecar_of

EAST = "api.default.default.east"
FAILOVER = {"Failover": {"*": {"Datacenters": ["west", "east", "south"]}}}
REDIRECT = {"Redirect": {"Datacenter": "east"}}
REFUSED = Outcome(failure=Failure.CONNECT)


def rows(*services: ServiceInstance, is_down: bool = False) -> RemoteRows:
    """Return the rows of instances, with their nodes."""
    catalog = Catalog(1)
    nodes = {row.node: Node(name=row.node, address="10.1.0.1") for row in services}
    catalog.load(list(nodes.values()), services, [])
    return RemoteRows(catalog, is_down, 1)


def sidecars(*ports: int, is_down: bool = False) -> RemoteRows:
    """Return the rows of sidecars of `api`."""
    return rows(*(sidecar_of(instance(port), port=port) for port in ports), is_down=is_down)


def config_of(resolver: dict[str, Any], *, is_new: bool = True, **found: RemoteRows) -> ProxyConfig:
    """Compile the configuration of a caller in west, from the rows of each datacenter."""
    peers = {
        name: Peer(id=name, setting="dc1", trust_domain=f"{name}.consul", trusted="PEM")
        for name in ("east", "south")
    }
    entry = ConfigEntry(kind="service-resolver", name="api", body=resolver)
    entries = ConfigTable([entry, Directory(name="west", peers=peers).entry(1)])
    catalog = found.get("west", rows()).catalog
    context = ProxyContext(catalog, entries, HERE, "dc1", "t", remote=lambda dc, _: found.get(dc))
    wanted = (Wanted(name="api", protocol="http"),)
    request = ConfigRequest(service="web", upstreams=wanted, datacenters=is_new)
    compiled = at_once(Compiler().compile(context, request, None))
    assert not compiled.errors
    return compiled.config


def new_engine() -> MeshEngine:
    """Return an engine without a configuration."""
    return MeshEngine(SystemClock(), Random(1), lambda _: None, lambda _: None)


def attempts(config: ProxyConfig, outcome: Outcome, method: str = "GET") -> list[str]:
    """Return the datacenters of the attempts of a call, which all have the same result."""
    engine, now_s, found = new_engine(), 0.0, []
    engine.apply(config)
    machine = engine.outbound.begin("api", Call(method=method), now_s)
    while isinstance(step := machine.step, Send | Wait):
        if isinstance(step, Wait):
            machine.resume(now_s := step.until_s)
        else:
            found.append(step.target.datacenter)
            machine.finished(outcome, now_s := now_s + outcome.duration_s)
    return found


def test_a_call_continues_in_the_next_datacenter_if_that_is_safe() -> None:
    config = config_of(FAILOVER, west=sidecars(1, 2, 3, 4), east=sidecars(1), south=sidecars(1))
    assert attempts(config, REFUSED, "POST") == ["dc1", "dc1", "dc1", "east", "south"]
    assert attempts(config, Outcome(failure=Failure.RESET), "POST") == ["dc1"]
    assert attempts(config, Outcome(status=500)) == ["dc1"]
    assert "east" in attempts(config, Outcome(failure=Failure.CONNECT, duration_s=5.0))


def test_a_datacenter_that_is_down_comes_last() -> None:
    east = sidecars(1, 2, is_down=True)
    assert attempts(config_of(FAILOVER, east=east, south=sidecars(3)), REFUSED)[0] == "south"
    assert attempts(config_of(FAILOVER, east=east), REFUSED)[0] == "east"
    assert set(attempts(config_of(FAILOVER, west=sidecars(1), east=east), REFUSED)) == {"dc1"}
    config = config_of(FAILOVER, west=sidecars(1), east=east, south=sidecars(3))
    (found,) = at_once(resources(config, None, {}, 0.0)).by_kind[Kind.ENDPOINTS].values()
    hosts = [each["endpoint"] for level in found["endpoints"] for each in level["lb_endpoints"]]
    assert [each["address"]["socket_address"]["port_value"] for each in hosts] == [1, 3, 2]


def test_a_proxy_gets_nothing_of_other_datacenters_unless_it_asks() -> None:
    config = config_of(FAILOVER, is_new=False, east=sidecars(1))
    assert (config.peers, config.endpoints[EAST]) == ({}, ())


def test_unusable_remote_rows_are_left_out() -> None:
    addresses = ("a.example", "/run/a.sock", "127.0.0.1", "::", "::ffff:127.0.0.1", "fd00::1%lo")
    unusable = [{"address": each} for each in addresses] + [{"port": 0}, {"port": 70_000}]
    proxy = {"DestinationServiceName": "api", "DestinationServiceID": [1], "Config": 7}
    odd = sidecar_of(instance(), proxy=proxy, weights=Weights(passing=2**40), meta={"zone": "z9"})
    others = (sidecar_of(instance(at), **each) for at, each in enumerate(unusable, 3))
    subset = {"Subsets": {"a": {"Filter": "Service.Port != 1"}}, "DefaultSubset": "a"}
    config = config_of(FAILOVER | subset, east=rows(odd, instance(2), *others))
    (found,) = config.endpoints[f"a.{EAST}"]
    assert found.key == "@east/n1/api-1-sidecar-proxy"
    assert (found.weight, found.zone, found.secure) == (65_535, "", True)


def test_a_large_remote_service_is_sampled() -> None:
    assert len(config_of(REDIRECT, east=sidecars(*range(1, 900))).endpoints[EAST]) == ENDPOINTS_MAX


def test_a_sidecar_keeps_its_endpoints_until_the_agent_knows_them() -> None:
    engine = new_engine()
    request = ConfigRequest(service="web")
    follower = ConfigFollower(AgentClient("127.0.0.1:1"), engine, request, Random(1))

    def take(**found: RemoteRows) -> tuple[bool, int]:
        follower._take(msgspec.json.encode(config_of(REDIRECT, **found)))
        return follower.want("api"), len(engine.config.endpoints[EAST])

    follower.want("api")
    assert take() == (False, 0)
    assert take(east=sidecars(1)) == take() == (True, 1)
    assert take(east=rows()) == (True, 0)


@pytest.mark.parametrize(("version", "is_sent"), [("", True), ("earlier", False)])
def test_envoy_keeps_its_endpoints_likewise(version: str, is_sent: bool) -> None:
    order = UpdateOrder()
    request = DiscoveryRequest(kind=Kind.ENDPOINTS, names=(f"api/{EAST}",), version=version)
    for config, expected in (
        (config_of(REDIRECT), is_sent),
        (config_of(REDIRECT, east=rows()), True),
    ):
        at_once(order.update(at_once(resources(config, None, {}, 0.0)), 0.0))
        assert (order.answer(request, 0.0) is not None) is expected


def test_a_rollout_tries_the_other_local_version_first() -> None:
    first = _failovers({"*": {"Datacenters": ["east"]}}, [], ["v1", "v2"])
    second = _failovers(first, ["v1", "v2"], ["v2", "v3"])
    assert second["v2"]["Targets"] == [
        {"ServiceSubset": "v3"},
        {"ServiceSubset": "v2", "Datacenter": "east"},
        {"ServiceSubset": "v3", "Datacenter": "east"},
    ]


def test_prioritize_by_locality_prefers_the_own_zone() -> None:
    config = config_of({"PrioritizeByLocality": {"Mode": "failover"}})
    assert at_once(outbound_table(config)).settings["api"].near_first
    assert not config_of({"PrioritizeByLocality": {"Mode": "none"}}).settings


def with_terms(found: RemoteRows, **terms: Any) -> RemoteRows:
    """Return rows with `CallTerms`."""
    return RemoteRows(found.catalog, found.is_down, 1, CallTerms(**terms))


def test_a_datacenter_without_a_grant_is_skipped() -> None:
    east = with_terms(sidecars(1), is_granted=False)
    assert set(attempts(config_of(FAILOVER, east=east, south=sidecars(3)), REFUSED)) == {"south"}


def test_a_standby_instance_comes_after_all_datacenters() -> None:
    east = with_terms(sidecars(1, 2), serving="Service.Port == 2")
    config = config_of(FAILOVER, east=east, south=sidecars(3))
    assert list(map(itemgetter(0), groupby(attempts(config, REFUSED)))) == ["east", "south", "east"]
    (found,) = at_once(resources(config, None, {}, 0.0)).by_kind[Kind.ENDPOINTS].values()
    hosts = [each["endpoint"] for level in found["endpoints"] for each in level["lb_endpoints"]]
    assert [each["address"]["socket_address"]["port_value"] for each in hosts] == [2, 3, 1]


@pytest.mark.parametrize(
    "text", ["(", "No.Field == 1", "Service.Port == 1) or (Service.Port == 2", "x" * 20_000]
)
def test_an_invalid_filter_of_another_datacenter_is_ignored(text: str) -> None:
    config = config_of(REDIRECT, east=with_terms(sidecars(1, 2), serving=text))
    assert config.endpoints == config_of(REDIRECT, east=sidecars(1, 2)).endpoints
