"""A leader that the network cuts off, and its return."""

from tests.e2e.api import Api
from tests.e2e.cluster import Cluster
from tests.e2e.conftest import NewCluster
from tests.e2e.dump import same_everywhere
from tests.e2e.network import relayed
from tests.support.waiting import until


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
        # The old leader refuses reads until its disk has the entries that it missed.
        first = await until("an answered read", lambda: api.kv_tree(old, "cut/"))
        assert first == {"cut/value": b"new"}
        await same_everywhere(api, cluster)
        cluster.kill()
