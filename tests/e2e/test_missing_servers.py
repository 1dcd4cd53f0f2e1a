"""A write at the moment of the leader's death."""

import signal

from tests.e2e.api import Api
from tests.e2e.cluster import Cluster
from tests.support.waiting import until


async def test_a_write_through_an_agent_outlives_the_leader(cluster: Cluster, api: Api) -> None:
    """Sent at the moment of the leader's death it succeeds, and takes effect once."""
    agent = cluster.agents[0]
    leader = await api.settled(cluster)
    leader.send(signal.SIGKILL)
    # Create only: a repetition that took effect twice would meet its own key and answer false.
    assert await api.kv_put(agent, "during", b"1", "?cas=0")
    await api.settled(cluster)

    async def caught_up() -> bool:
        answer = await api.get(leader, "/v1/kv/during?stale")
        return answer.status == 200

    await until("the old leader to catch up", caught_up)
