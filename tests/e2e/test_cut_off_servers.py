"""Servers that the network cuts off, and their return."""

from __future__ import annotations

from tests.e2e.api import Api
from tests.e2e.cluster import Cluster, Member
from tests.e2e.conftest import NewCluster
from tests.e2e.dump import same_everywhere
from tests.e2e.network import relayed
from tests.support.waiting import until

_PRE_VOTES_ENOUGH_BYTES = 4000


async def _term(api: Api, server: Member) -> int:
    return int((await api.raft(server))["term"])


async def _lonely(api: Api, server: Member) -> bool:
    return await api.leader_at(server) == ""


async def test_a_server_that_was_cut_off_does_not_depose_the_leader(
    new_cluster: NewCluster, api: Api
) -> None:
    """A follower is cut off for many election timeouts and comes back: same leader, same term.

    All the while the majority acknowledges writes, and the one cut off answers no linearizable
    read.
    """
    cluster = new_cluster(servers=3)
    async with relayed(cluster) as network:
        lonely = cluster.others(await api.settled(cluster))[0]
        majority = cluster.others(lonely)
        await network.cut(lonely)
        await until("it knows no leader", lambda: _lonely(api, lonely))

        async def requested_many_votes() -> bool:
            assert await api.kv_put(majority[0], "while/cut", b"x")
            return network.held_bytes > _PRE_VOTES_ENOUGH_BYTES

        await until("it has requested many votes", requested_many_votes)
        answer = await api.get(lonely, "/v1/kv/while/cut")
        assert answer.status == 500
        assert answer.text.startswith("No cluster leader")
        assert (await api.get(lonely, "/v1/kv/?keys&stale")).status in {200, 404}
        # Read now: on a busy machine the majority may have elected another leader meanwhile.
        leader = await api.leader(cluster, majority)
        term = await _term(api, leader)
        await network.mend(lonely)
        assert await api.leader(cluster) is leader
        await same_everywhere(api, cluster)
        assert [await _term(api, server) for server in cluster.servers] == [term] * 3
        cluster.kill()


async def test_a_leader_that_is_cut_off_steps_down_and_answers_no_reads(
    new_cluster: NewCluster, api: Api
) -> None:
    """The others elect one of themselves; the old leader refuses reads and writes, then follows."""
    cluster: Cluster = new_cluster(servers=3)
    async with relayed(cluster) as network:
        old = await api.settled(cluster)
        assert await api.kv_put(old, "cut/value", b"old")
        await network.cut(old)
        new = await api.leader(cluster, cluster.others(old))
        assert await api.kv_put(new, "cut/value", b"new")
        answer = await api.get(old, "/v1/kv/cut/value?raw")
        assert answer.status == 500
        assert answer.text.startswith("No cluster leader")
        stale = await api.get(old, "/v1/kv/cut/value?raw&stale")
        assert stale.body == b"old"
        assert stale.headers["X-Consul-KnownLeader"] == "false"
        await network.mend(old)
        await api.leader(cluster)
        assert (await api.get(old, "/v1/kv/cut/value?raw")).body == b"new"
        await same_everywhere(api, cluster)
        cluster.kill()
