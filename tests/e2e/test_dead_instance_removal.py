"""An instance whose agent is gone must go, wherever it was taken out, and stay gone."""

import asyncio

import pytest

from tests.e2e.api import Api
from tests.e2e.cluster import Cluster, Member
from tests.support.waiting import until


async def _gone_everywhere(api: Api, cluster: Cluster, service: str, instance: str) -> bool:
    views = await asyncio.gather(
        *(api.passing(member, service) for member in cluster.members if member.running)
    )
    return all(instance not in view for view in views)


@pytest.mark.smoke
async def test_no_ghosts_when_a_host_dies(cluster: Cluster, api: Api) -> None:
    """An agent killed with -9 takes its instance out of discovery, by HTTP and by DNS."""
    stays, dies = cluster.agents
    for agent in (stays, dies):
        await api.register(agent, "ghost")
    both = {stays.address, dies.address}

    async def known() -> bool:
        return await api.addresses(stays, "ghost") == both

    async def gone() -> bool:
        dead = await _gone_everywhere(api, cluster, "ghost", f"ghost-at-{dies.name}")
        return dead and await api.addresses(stays, "ghost") == {stays.address}

    await until("DNS knows both", known)
    dies.kill()
    await until("the dead host's instance is gone", gone)
    assert await api.passing(cluster.servers[0], "ghost") == {f"ghost-at-{stays.name}"}


async def test_no_ghosts_after_a_graceful_leave(cluster: Cluster, api: Api) -> None:
    """A host that is stopped in order is out of the catalog when its process has ended."""
    agent = cluster.agents[1]
    instance = await api.register(agent, "leaver")
    assert await api.passing(cluster.servers[0], "leaver") == {instance}
    assert await agent.stop() == 0
    for server in cluster.servers:
        assert (await api.get(server, "/v1/catalog/service/leaver")).json() == []
        assert (await api.get(server, f"/v1/catalog/node/{agent.name}")).json() is None


async def test_no_ghosts_after_deregistration_and_restart(cluster: Cluster, api: Api) -> None:
    """A deregistered service does not return, not even after a restart of its agent."""
    agent = cluster.agents[0]
    instance = await api.register(agent, "quitter")
    await api.put(agent, f"/v1/agent/service/deregister/{instance}")
    assert await api.passing(cluster.servers[0], "quitter") == set()
    agent.kill()
    await api.settled(cluster)
    await api.register(agent, "newcomer")  # the restarted agent has told all that it knows
    assert (await api.get(cluster.servers[0], "/v1/catalog/service/quitter")).json() == []


async def test_no_ghosts_of_strangers(cluster: Cluster, api: Api) -> None:
    """An instance that somebody else put on an agent's host through the catalog is taken away."""
    agent, server = cluster.agents[0], cluster.servers[0]
    await api.put(
        server,
        "/v1/catalog/register",
        {
            "Node": agent.name,
            "Address": agent.address,
            "SkipNodeUpdate": True,
            "Service": {"ID": "stranger", "Service": "stranger", "Port": 1},
        },
    )

    async def gone() -> bool:
        found: list[object] = (await api.get(server, "/v1/catalog/service/stranger")).json()
        return not found

    await until("the stranger is gone", gone)


async def test_no_ghosts_of_a_host_taken_out_by_hand(cluster: Cluster, api: Api) -> None:
    """A dead host that was deregistered through the catalog stays gone, with all that it had."""
    agent: Member = cluster.agents[1]
    server = cluster.servers[1]
    await api.register(agent, "buried")
    agent.kill()
    await api.put(server, "/v1/catalog/deregister", {"Node": agent.name})
    for each in cluster.servers:
        assert (await api.get(each, "/v1/catalog/service/buried")).json() == []
        assert (await api.get(each, f"/v1/catalog/node/{agent.name}")).json() is None
