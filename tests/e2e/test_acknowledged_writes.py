"""Acknowledged writes survive the death of any process."""

import asyncio

import pytest

from tests.e2e.api import Api
from tests.e2e.cluster import Cluster
from tests.e2e.dump import same_everywhere
from tests.e2e.load import loading

_ROUNDS = 2
_WRITES = 300


async def test_all_servers_killed_at_once_under_load_lose_nothing(
    cluster: Cluster, api: Api
) -> None:
    """Kill -9 of every server at the same moment, several times: each acknowledged write is there.

    By linearizable reads, and then in every server's own state.
    """
    for number in range(_ROUNDS):
        async with loading(api, cluster.servers, f"killed-{number}") as load:
            await load.more(_WRITES)
            cluster.kill(cluster.servers)
        await api.settled(cluster)
        for server in cluster.servers:
            assert await load.lost(server) == []
        await same_everywhere(api, cluster)
        lost = await asyncio.gather(*(load.lost(server, "&stale") for server in cluster.servers))
        assert lost == [[]] * len(cluster.servers)


@pytest.mark.smoke
async def test_the_leader_killed_under_load_loses_nothing(cluster: Cluster, api: Api) -> None:
    """Kill -9 of leader after leader while writes go on: nothing acknowledged is lost."""
    async with loading(api, cluster.servers, "leaders") as load:
        for _ in range(2):
            await load.more(_WRITES)
            leader = await api.leader(cluster)
            leader.kill()
            await load.more(_WRITES)
            cluster.start()
            await api.leader(cluster)
        await load.more(_WRITES)
    await same_everywhere(api, cluster)
    assert await load.lost(cluster.servers[0]) == []
