"""The grants and the rollbacks of east decide where the proxies of west send their calls."""

import msgspec
import pytest

from raftreg.mesh.advice import advice
from raftreg.mesh.proxy_config import ProxyConfig, outbound_table
from raftreg.mesh.types import Call
from raftreg.runtime.steps import at_once
from tests.agent.mesh.test_datacenters import new_engine
from tests.server.mesh.test_reach import sidecar
from tests.support.waiting import eventually

SUBSETS = {name: {"Filter": f"Service.Meta.version == {name}"} for name in ("v1", "v2")}
HTTP = {"Kind": "service-defaults", "Name": "api", "Protocol": "http"}
RESOLVER = {"Kind": "service-resolver", "Name": "api", "Subsets": SUBSETS}


@pytest.fixture
async def config(pair, host):
    """Return a function that reads the configuration of a caller of api, which fails over."""
    west, east = pair
    for version in SUBSETS:
        await east.add(version, "", Service=sidecar("api") | {"Meta": {"version": version}})
    for site, more in ((east, {}), (west, {"Failover": {"*": {"Datacenters": ["east"]}}})):
        await site.admin("PUT", "/v1/config", HTTP)
        await site.admin("PUT", "/v1/config", RESOLVER | more)

    async def read():
        request = {"Service": "web", "Upstreams": [{"Name": "api"}], "Datacenters": True}
        async with host.http.post("/v1/agent/mesh/config", json=request) as response:
            return msgspec.json.decode(await response.read(), type=ProxyConfig)

    return read


async def becomes(config, *expected):
    """Wait until calls try these nodes, target by target."""

    async def check():
        found = await config()
        (leg,) = at_once(outbound_table(found)).upstreams["api"].routes.legs()
        rows = filter(None, (found.endpoints[each.id] for each in leg.destination.targets))
        return tuple({it.key.split("/")[1] for it in each} for each in rows) == expected

    await eventually(check)


async def test_a_call_names_the_missing_grant(pair, config):
    west, east = pair

    async def error():
        engine = new_engine()
        engine.apply(await config())
        step = engine.outbound.begin("api", Call(method="GET"), 0.0).step
        return hasattr(step, "reason") and "east does not grant api to west" in advice(step)

    await eventually(error)
    await east.admin("PUT", "/v1/datacenter/west", {"Services": ["a*"]})
    await becomes(config, {"v1", "v2"})
    await east.admin("PUT", "/v1/datacenter/west", {"Services": []})
    await eventually(error)
    west.lose(east)  # a grant could no longer arrive, so calls try
    await becomes(config, {"v1", "v2"})


async def test_instances_without_calls_in_east_come_last(pair, config):
    _, east = pair

    async def split(**shares):
        splits = [{"ServiceSubset": name, "Weight": share} for name, share in shares.items()]
        body = {"Kind": "service-splitter", "Name": "api", "Splits": splits}
        await east.admin("PUT", "/v1/config", body)

    await east.admin("PUT", "/v1/datacenter/west", {"Services": ["api"]})
    await split(v1=100, v2=0)
    await becomes(config, {"v1"}, {"v2"})
    await split(v1=90, v2=10)
    await becomes(config, {"v1", "v2"})
