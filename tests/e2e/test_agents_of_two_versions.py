"""Agents of this version and of a released one work side by side while servers are upgraded."""

import pytest

from raftreg.remote.links import WITHOUT_LINK_S
from tests.e2e.cluster import HTTP_PORT, Member, raftreg
from tests.e2e.sidecars import sidecars
from tests.released.versions import LATEST
from tests.support.waiting import until


@pytest.mark.real_starts
async def test_agents_of_both_versions_work_with_servers_of_both(api, new_cluster):
    cluster = new_cluster(servers=3, agents=2)
    old, new = cluster.agents
    for member in (*cluster.servers, old):
        member.sources = LATEST.sources()
    cluster.start()
    await api.settled(cluster)

    async def agents_see_each_other(service):
        instances = {await api.register(agent, service) for agent in cluster.agents}
        for agent in cluster.agents:

            async def sees_both(agent=agent):
                passing = await api.passing(agent, service, "cached")
                return passing == instances and await api.kv_put(agent, service, b"forwarded")

            await until(f"{service} at {agent.name}", sees_both)

    await agents_see_each_other("before")

    for server in cluster.servers:
        await server.stop()
        server.sources = None
        cluster.start()
        await api.settled(cluster)
    await agents_see_each_other("after")

    async def has_a_reserve():
        return await api.metric(new, "raftreg_agent_links") >= 2

    # If no request failed during a restart, the agent asks that server for a link only later.
    await until("two links", has_a_reserve, limit_s=3 * WITHOUT_LINK_S)
    old.kill()
    cluster.wipe(old)
    old.name = "renewed"
    cluster.start()  # it needs a whole copy

    async def has_the_copy():
        return bool(await api.passing(old, "after", "cached"))

    await until("the whole catalog at the old agent", has_the_copy)


@pytest.mark.real_starts
@pytest.mark.parametrize("is_released", [True, False])
async def test_run_and_the_sidecar_register_again(api, new_cluster, tmp_path, is_released):
    """The heartbeat of a lost registration gets 500 from an agent of 0.5, and 404 from this one."""
    cluster = new_cluster(servers=1, agents=1)
    (agent,) = cluster.agents
    agent.sources = LATEST.sources() if is_released else None
    cluster.start()
    await api.settled(cluster)
    run = Member("run", "run", agent.address, tmp_path / "run")
    run.flags = [f"--http-addr={agent.address}:{HTTP_PORT}", "--name=job", "--", "sleep", "600"]
    async with sidecars(api, tmp_path) as hosts:
        sidecar = await hosts.service(agent, "web") + "-sidecar-proxy"
        run.start(raftreg("run"))
        try:
            for _ in range(2):
                for name, id_ in (("job", "job"), ("web-sidecar-proxy", sidecar)):
                    await until(f"{name} passes", lambda name=name: api.passing(agent, name))
                    await api.put(agent, f"/v1/agent/service/deregister/{id_}")
        finally:
            await run.stop()
