"""Intentions that name datacenters, from the entry to the decisions of proxies."""

import itertools
from typing import Any

import msgspec
import pytest

from raftreg.core.catalog.table import Catalog
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.datacenters.directory import Directory, Peer, callers_by_domain
from raftreg.core.view.delta import ConfigDelta
from raftreg.mesh.intention import Intentions
from raftreg.mesh.proxy_config import ConfigRequest, ProxyConfig
from raftreg.mesh.types import Call
from raftreg.model import ConfigEntry
from raftreg.runtime.steps import at_once
from raftreg_agent.mesh.compile import Compiler
from raftreg_agent.mesh.proxy_context import ProxyContext
from tests.agent.mesh.test_compile import HERE, instance, sidecar_of
from tests.support.callers import CALLERS, CASES, source

Sources = list[dict[str, Any]]


def entry(sources: Sources) -> ConfigEntry:
    """Return the intentions of `api`."""
    return ConfigEntry(kind="service-intentions", name="api", body={"Sources": sources})


def config_of(sources: Sources, *, source_peers: bool = True) -> ProxyConfig:
    """Compile the configuration of the sidecar of `api` in west."""
    east = Peer(id="1", setting="dc1", trust_domain="east.consul", trusted="PEM", services=("api",))
    entries = ConfigTable([entry(sources), Directory(name="west", peers={"east": east}).entry(1)])
    own = instance(8080)
    context = ProxyContext(Catalog(1), entries, HERE, "dc1", "west.consul", own={own.id: own})
    request = ConfigRequest(service="api", datacenters=True, source_peers=source_peers)
    return at_once(Compiler().compile(context, request, sidecar_of(own))).config


def admitted(sources: Sources) -> set[str]:
    """Return the callers whose GET a sidecar allows."""
    inbound = config_of(sources).inbound
    assert inbound is not None
    rules = Intentions(inbound.intentions)
    call = Call(method="GET")
    return {f"{name}@{at}" for name, at in CALLERS if rules.decide(name, call, at).allowed}


def some(name: str, peer: str, action: str, method: str) -> dict[str, Any]:
    """Return a source with a permission."""
    permission = {"Action": action, "HTTP": {"Methods": [method]}}
    return {"Name": name, "Peer": peer, "Permissions": [permission]}


@pytest.mark.parametrize(("sources", "allowed"), CASES)
def test_a_sidecar_decides_by_name_and_datacenter(sources: Sources, allowed: set[str]) -> None:
    assert admitted(sources) == admitted(sources[::-1]) == allowed


def test_a_request_without_a_matching_permission_goes_to_the_next_intention() -> None:
    others = [source("*", "", "deny"), source("web", "", "allow")]
    assert admitted([*others, some("web", "east", "deny", "PUT")]) == {"web@local", "web@east"}
    assert admitted([*others, some("web", "east", "deny", "GET")]) == {"web@local"}


@pytest.mark.parametrize("action", ["allow", "deny"])
def test_a_caller_without_an_identity_may_be_of_any_datacenter(action: str) -> None:
    inbound = config_of([source("*", "east", action)]).inbound
    assert inbound is not None
    assert not Intentions(inbound.intentions).decide("").allowed


def test_a_datacenter_with_the_name_local_is_not_this_one() -> None:
    assert callers_by_domain("own.consul", {"local": "a.consul", "east": "b.consul"}) == {
        "own.consul": "local",
        "a.consul": "a.consul",
        "b.consul": "east",
    }


def test_a_view_of_version_0_5_gives_the_real_sources() -> None:
    real = [source("web", "east", "deny")]
    body = {"Sources": [{"Name": "web", "Action": "deny"}], "RaftregSources": real}
    table, saved = ConfigTable(), ConfigEntry(kind="service-intentions", name="api", body=body)
    table.apply_delta(ConfigDelta(saved.kind, saved.name, saved))
    assert list(table.values()) == [entry(real)]


def test_a_proxy_that_ignores_peers_admits_no_caller_that_is_denied() -> None:
    """The proxy may admit only a name that is allowed in all datacenters."""
    single = [
        made
        for name, peer in itertools.product(("web", "Web", "*"), ("", "local", "east"))
        for action in ("allow", "deny")
        for made in (source(name, peer, action), some(name, peer, action, "GET"))
    ]
    cases = [each for each, _ in CASES] + [list(two) for two in itertools.combinations(single, 2)]
    for sources in cases:
        inbound = config_of(sources, source_peers=False).inbound
        assert inbound is not None
        rules = Intentions([msgspec.structs.replace(each, peer="") for each in inbound.intentions])
        call = Call(method="GET")
        found = {f"{name}@{at}" for name, at in CALLERS if rules.decide(name, call).allowed}
        assert found <= admitted(sources), sources
        if not any(each.get("Peer") for each in sources):
            assert found == admitted(sources), sources
