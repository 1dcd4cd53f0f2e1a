"""Registering again, a reload or a restart never makes a healthy instance critical."""

import json
import signal
from functools import partial
from typing import Any

from tests.e2e.api import Api
from tests.e2e.cluster import Cluster, Member
from tests.e2e.deltas import following
from tests.e2e.targets import target
from tests.support.waiting import until


def _body(name: str, url: str) -> dict[str, Any]:
    """A definition whose check begins critical, as it does unless it says otherwise."""
    check = {"CheckID": f"{name}-check", "HTTP": url, "Interval": "1s", "Timeout": "2s"}
    return {"ID": name, "Name": name, "Port": 80, "Check": check}


async def _healthy(api: Api, member: Member, name: str) -> bool:
    return await api.passing(member, name) == {name}


async def test_registering_again_keeps_the_health(cluster: Cluster, api: Api) -> None:
    """An instance registered again, with the same or another definition, stays passing."""
    agent = cluster.agents[0]
    async with target() as service, following(cluster.servers) as deltas:
        body = _body("again", service.url)
        await api.put(agent, "/v1/agent/service/register", body)
        await until("it is healthy", lambda: _healthy(api, agent, "again"))
        deltas.mark()
        for n in range(5):
            await api.put(agent, "/v1/agent/service/register", body | {"Tags": [f"v{n}"]})
            assert await _healthy(api, cluster.servers[0], "again")
        await api.put(agent, "/v1/agent/service/register?replace-existing-checks", body)

        async def probed_again(since: int = service.probes) -> bool:
            return service.probes >= since + 2

        await until("it was probed since", probed_again)
        await api.put(agent, "/v1/agent/service/deregister/again")
    assert "critical" not in deltas.statuses("again-check")


async def test_restarts_keep_the_health(cluster: Cluster, api: Api) -> None:
    """Reload, kill and restart of the agent, kill and restart of each server: always passing."""
    agent = cluster.agents[0]
    async with target() as service:
        body = _body("steadfast", service.url)
        definition = agent.definitions / "steadfast.json"
        definition.write_text(json.dumps({"service": body}))
        agent.send(signal.SIGHUP)
        await until("it is healthy", lambda: _healthy(api, agent, "steadfast"))
        try:
            async with following(cluster.servers) as deltas:
                agent.send(signal.SIGHUP)
                agent.kill()
                await api.settled(cluster)
                for server in cluster.servers:
                    server.kill()
                    await api.settled(cluster)
                assert await _healthy(api, cluster.servers[0], "steadfast")
                assert "critical" not in deltas.statuses("steadfast-check")
        finally:
            definition.unlink()
            agent.send(signal.SIGHUP)

    async def gone() -> bool:
        return not await api.passing(agent, "steadfast")

    await until("a definition whose file is gone is gone", gone)


async def test_leaving_and_coming_back_keeps_the_health(cluster: Cluster, api: Api) -> None:
    """An agent that leaves takes its instance away, and brings it back as healthy as it was."""
    agent = cluster.agents[1]
    async with target() as service, following(cluster.servers) as deltas:
        await api.put(agent, "/v1/agent/service/register", _body("traveller", service.url))
        await until("it is healthy", lambda: _healthy(api, agent, "traveller"))
        deltas.mark()
        await agent.stop()
        assert await api.passing(cluster.servers[0], "traveller") == set()
        await api.settled(cluster)
        await until("it is back", lambda: _healthy(api, agent, "traveller"))
        await api.put(agent, "/v1/agent/service/deregister/traveller")
    assert deltas.statuses("traveller-check") <= {"passing", "gone"}


async def test_hosts_stay_alive_over_a_change_of_leaders(cluster: Cluster, api: Api) -> None:
    """No host's lease is lost when the leader is killed: serfHealth of the others never flips."""
    async with following(cluster.servers) as deltas:
        leader = await api.leader(cluster)
        leader.kill()
        await api.leader(cluster, cluster.others(leader))
        for agent in cluster.agents:
            await until("its lease is held", partial(api.metric, agent, "raftreg_agent_lease_held"))
        await api.settled(cluster)
        for member in cluster.members:
            if member is not leader:
                assert deltas.statuses("serfHealth", member.name) <= {"passing"}, member.name
