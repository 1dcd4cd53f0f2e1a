"""The name of a datacenter compares in any letter case."""

from raftreg.client import RegistryClient
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running
from tests.support.waiting import eventually


async def test_an_agent_works_with_servers_of_another_spelling() -> None:
    async with (
        registry() as found,
        running(agent_of(found, datacenter="DC1")) as agent,
        RegistryClient(agent.http_address) as client,
    ):
        await client.agent.register_service({"Name": "web", "Port": 80})
        await eventually(lambda: found.machine.state.catalog.instances("web"))
        await client.request("PUT", f"/v1/agent/join/{found.address}")
        leaf = await client.request("GET", "/v1/agent/connect/ca/leaf/web", params={"dc": "Dc1"})
        assert leaf.json()["ServiceURI"].endswith("/dc/DC1/svc/web")
        failover = {"Targets": [{"Service": "web", "Datacenter": "Dc1"}]}
        query = {"Name": "q", "Service": {"Service": "gone", "Failover": failover}}
        await client.request("POST", "/v1/query", json=query)
        result = (await client.request("GET", "/v1/query/q/execute")).json()
        assert (len(result["Nodes"]), result["Datacenter"]) == (1, "dc1")
