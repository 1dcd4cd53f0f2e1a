"""The lists of sidecars and proxies at an agent show only what their caller may read."""

import asyncio

import aiohttp

from raftreg.core.commands import Register
from raftreg.mesh.reach import endpoints
from raftreg.model import Node, ServiceInstance
from raftreg.runtime import slices
from tests.agent.registry import registry
from tests.server.access_rig import MANAGEMENT, by, token, turn_on

RULES = """agent_prefix "" { policy = "read" }
service "web" { policy = "read" } node "n1" { policy = "read" }"""


async def register(found, node, name):
    row = ServiceInstance(node=node, id=name, name=name, port=80)
    await found.server.write(Register(node=Node(name=node, address="10.0.0.1"), service=row))


async def test_hidden_services_and_hosts_are_left_out():
    async with registry() as found, aiohttp.ClientSession(f"http://{found.address}") as http:
        for node, name in (("n1", "web"), ("n2", "web"), ("n1", "hidden")):
            await register(found, node, name)
            async with http.post("/v1/agent/mesh/config", json={"Service": name}) as response:
                assert response.status == 200
        await turn_on(found)
        shown = {}
        for who, secret in (("all", MANAGEMENT), ("some", await token(found, RULES))):
            for path in ("sidecars", "proxies"):
                async with http.get(f"/v1/agent/mesh/{path}", **by(secret)) as response:
                    filtered = "X-Consul-Results-Filtered-By-ACLs" in response.headers
                    assert filtered is (who == "some")
                    rows = await response.json()
                shown[who, path] = {row["Service"]: row.get("InTheClear") for row in rows}
    assert shown == {
        ("all", "sidecars"): {"hidden": 1, "web": 2},
        ("all", "proxies"): {"hidden": None, "web": None},
        ("some", "sidecars"): {"web": 1},
        ("some", "proxies"): {"web": None},
    }


async def test_the_event_loop_runs_between_the_services_of_the_list(monkeypatch):
    monkeypatch.setattr(slices, "SLICE_S", 0.0)
    events, instances = [], endpoints.callable_instances

    def noted(*args):
        events.append("service")
        asyncio.get_running_loop().call_soon(events.append, "loop")
        return instances(*args)

    monkeypatch.setattr(endpoints, "callable_instances", noted)
    async with registry() as found, aiohttp.ClientSession(f"http://{found.address}") as http:
        for name in "abc":
            await register(found, "n1", name)
        async with http.get("/v1/agent/mesh/sidecars") as response:
            assert len(await response.json()) == 3
    assert events == ["service", "loop"] * 3
