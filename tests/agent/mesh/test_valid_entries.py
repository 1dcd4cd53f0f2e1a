"""Whatever may be written as configuration, proxies can work by."""

from random import Random
from typing import Any

from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from raftreg.core.commands import ConfigSet
from raftreg.dataplane.engine import MeshEngine
from raftreg.errors import InvalidRequest
from raftreg.mesh.proxy_config import ConfigRequest, Wanted
from raftreg.model import Node, ServiceInstance
from raftreg.runtime.clock import ManualClock
from raftreg.runtime.steps import at_once
from raftreg.schema.config.body import config_entry
from raftreg_agent.mesh.compile import Compiler
from raftreg_agent.mesh.proxy_context import ProxyContext
from tests.agent.mesh.entry_values import entries
from tests.core.registry_rig import Registry
from tests.support.properties import examples

NODE = Node(name="n1", address="10.0.0.1")
SIDECAR = ServiceInstance(
    node="n1",
    id="a-proxy",
    name="a-proxy",
    port=21_000,
    kind="connect-proxy",
    proxy={
        "DestinationServiceName": "a",
        "LocalServicePort": 80,
        "Upstreams": [{"DestinationName": "b", "LocalBindPort": 9000}],
    },
)
HTTP = {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}


def written(registry: Registry, body: dict[str, Any]) -> bool:
    """Return whether an entry passes all validation."""
    try:
        entry = config_entry(body)
    except InvalidRequest:
        return False
    return registry.run(ConfigSet(entry=entry)) is True


@settings(max_examples=examples(200), deadline=None, suppress_health_check=list(HealthCheck))
@given(st.lists(entries, min_size=1, max_size=4))
def test_what_is_accepted_can_be_worked_by(bodies: list[dict[str, Any]]) -> None:
    """No entry that may be written, nor several of them together, is refused by a proxy."""
    registry = Registry()
    registry.host("n1", SIDECAR, ServiceInstance(node="n1", id="b", name="b", port=81))
    assert written(registry, HTTP)
    for body in bodies:
        written(registry, body)
    state = registry.state
    context = ProxyContext(state.catalog, state.config, NODE, "dc1")
    asked = ConfigRequest(service="a", upstreams=(Wanted(name="a"), Wanted(name="v1.b")))
    compiled = at_once(Compiler().compile(context, asked, SIDECAR))
    assert compiled.errors == {}
    engine = MeshEngine(ManualClock(), Random(1), lambda event: None, lambda event: None)
    engine.apply(compiled.config)
