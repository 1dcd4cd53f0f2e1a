"""An agent that was given one server does not depend on it."""

from tests.e2e.api import Api
from tests.e2e.cluster import HTTP_PORT, raftreg
from tests.e2e.conftest import NewCluster
from tests.support.waiting import until


async def test_an_agent_outlives_its_only_join_also_over_a_restart(
    new_cluster: NewCluster, api: Api
) -> None:
    cluster = new_cluster(servers=3, agents=1)
    agent, first = cluster.agents[0], cluster.servers[0]
    command = [
        *raftreg("agent", "--node", agent.name, "--data-dir", str(agent.data_dir)),
        *("--bind", agent.address, "--client", agent.address),
        *("--join", f"{first.address}:{HTTP_PORT}"),
    ]
    agent.start(command)
    await api.settled(cluster)
    saved = agent.data_dir / "servers.json"

    async def knows_all() -> bool:
        return saved.exists() and all(each.url in saved.read_text() for each in cluster.servers)

    await until("the agent knows all servers", knows_all)
    first.kill()
    await until("a write", lambda: api.kv_put(agent, "without", b"the first server"))

    await agent.stop()
    agent.start(command)

    async def is_back() -> bool:
        return agent.name in await api.alive(cluster.servers[1], "consistent")

    await until("the host is registered again", is_back)
    await until("a write", lambda: api.kv_put(agent, "after", b"a restart"))
