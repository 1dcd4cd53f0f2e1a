"""Intentions that name datacenters, from the entry to the decisions of proxies of two versions."""

import itertools
import subprocess
from typing import Any

import msgspec
import pytest

from bench.earlier import Earlier
from raftreg.core.access.table import AclTable
from raftreg.core.catalog.table import Catalog
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.datacenters.directory import Directory, Peer, callers_by_domain
from raftreg.core.view.delta import ConfigDelta, decode_config
from raftreg.mesh.intention import Intentions
from raftreg.mesh.proxy_config import ConfigRequest, ProxyConfig
from raftreg.mesh.types import Call
from raftreg.model import ConfigEntry
from raftreg.runtime.slices import at_once
from raftreg.schema.view_frames import config_frames, content_frames
from raftreg_agent.mesh.compile import Compiler
from raftreg_agent.mesh.proxy_context import ProxyContext
from tests.agent.mesh.test_compile import HERE, instance, sidecar_of
from tests.released.versions import V0_4
from tests.support.callers import CALLERS, CASES, source

#: Prints the names that version 0.4 admits, by each entry of a view and by each configuration.
_RELEASED = """
import sys, msgspec
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.config.intentions import matching_destination
from raftreg.core.view.delta import decode_config
from raftreg.mesh.intention import Intentions
from raftreg.mesh.proxy_config import read_config
from raftreg.mesh.types import Call
frame, configs = msgspec.msgpack.decode(sys.stdin.buffer.read())
rules = [matching_destination(ConfigTable([d.entry]), "api") for d in decode_config(frame)]
rules += [read_config.decode(each).inbound.intentions for each in configs]
call = Call(method="GET")
found = [[n for n in ("admin", "web") if Intentions(r).decide(n, call).allowed] for r in rules]
sys.stdout.buffer.write(msgspec.json.encode(found))
"""
Sources = list[dict[str, Any]]


def entry(sources: Sources) -> ConfigEntry:
    """Return the intentions of `api`."""
    return ConfigEntry(kind="service-intentions", name="api", body={"Sources": sources})


def in_view(sources: Sources) -> Any:
    """Return the delta of an entry as an agent receives it, and saves it."""
    table, delta = ConfigTable(), ConfigDelta("service-intentions", "api", entry(sources))
    (frame,) = config_frames(1, [delta])
    (sent,) = msgspec.msgpack.decode(frame[4:])["entries"]
    table.apply_delta(*decode_config(msgspec.msgpack.encode([sent])))
    assert list(table.values()) == [delta.entry]
    assert frame in content_frames(1, Catalog(1), table, AclTable())
    return sent


def config_of(sources: Sources, *, is_new: bool = True) -> ProxyConfig:
    """Compile the configuration of the sidecar of `api` in west."""
    east = Peer(id="1", setting="dc1", trust_domain="east.consul", trusted="PEM", services=("api",))
    entries = ConfigTable([entry(sources), Directory(name="west", peers={"east": east}).entry(1)])
    own = instance(8080)
    context = ProxyContext(Catalog(1), entries, HERE, "dc1", "west.consul", own={own.id: own})
    request = ConfigRequest(service="api", datacenters=True, source_peers=is_new)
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


def test_agents_and_sidecars_of_0_4_admit_no_caller_that_is_denied() -> None:
    """They ignore `Peer`, so they may admit only a name that is allowed in all datacenters."""
    single = [
        made
        for name, peer in itertools.product(("web", "Web", "*"), ("", "local", "east"))
        for action in ("allow", "deny")
        for made in (source(name, peer, action), some(name, peer, action, "GET"))
    ]
    cases = [each for each, _ in CASES] + [list(two) for two in itertools.combinations(single, 2)]
    frame = msgspec.msgpack.encode([in_view(each) for each in cases])
    configs = [msgspec.json.encode(config_of(each, is_new=False)) for each in cases]
    ran = subprocess.run(
        [*Earlier(V0_4.commit, V0_4.sources()).python, "-c", _RELEASED],
        input=msgspec.msgpack.encode((frame, configs)),
        capture_output=True,
        check=True,
    )
    for sources, names in zip(cases * 2, msgspec.json.decode(ran.stdout), strict=True):
        found = {f"{name}@{at}" for name, at in CALLERS if name in names}
        assert found <= admitted(sources), sources
        if not any(each.get("Peer") for each in sources):
            assert found == admitted(sources), sources
