"""A cluster comes back by itself, also with new addresses; no file is edited by hand."""

from tests.e2e.api import Api
from tests.e2e.cluster import Cluster, Member
from tests.e2e.conftest import NewCluster
from tests.e2e.dump import same_everywhere
from tests.support.waiting import until


async def _write(api: Api, member: Member, name: str) -> None:
    assert await api.kv_put(member, f"recovery/{name}", name.encode())


async def _has(api: Api, member: Member, *names: str) -> bool:
    tree = await api.kv_tree(member, "recovery/")
    return all(tree.get(f"recovery/{name}") == name.encode() for name in names)


async def test_the_whole_cluster_and_a_majority_come_back(cluster: Cluster, api: Api) -> None:
    """All servers killed, then two of three: started again, they go on where they were."""
    await _write(api, cluster.servers[0], "before")
    cluster.kill()
    await api.settled(cluster)
    assert await _has(api, cluster.servers[1], "before")
    await _write(api, cluster.servers[1], "between")
    cluster.kill(cluster.servers[1:])
    await api.settled(cluster)
    for server in cluster.servers:
        assert await _has(api, server, "before", "between")
    await _write(api, cluster.servers[2], "after")


async def test_all_servers_come_back_with_new_addresses(new_cluster: NewCluster, api: Api) -> None:
    """Every server and agent moves to another network: data, membership and hosts follow."""
    cluster = new_cluster(servers=3, agents=1)
    await api.settled(cluster)
    await _write(api, cluster.servers[0], "moved")
    instance = await api.register(cluster.agents[0], "mover")
    cluster.kill()
    cluster.readdress()
    await api.settled(cluster)
    assert await _has(api, cluster.servers[2], "moved")
    await _write(api, cluster.servers[2], "at-home")
    expected = sorted(server.raft_address for server in cluster.servers)

    async def members_moved() -> bool:
        for server in cluster.servers:
            if (await api.get(server, "/v1/status/peers")).json() != expected:
                return False
        return True

    async def instance_moved() -> bool:
        rows = (await api.get(cluster.servers[0], "/v1/health/service/mover?passing")).json()
        found = {row["Service"]["ID"]: row["Node"]["Address"] for row in rows}
        return found == {instance: cluster.agents[0].address}

    await until("the members' new addresses", members_moved)
    await until("the instance's new address", instance_moved)


async def test_servers_move_one_by_one_and_a_wiped_one_is_taken_back(
    new_cluster: NewCluster, api: Api
) -> None:
    """A server that moves is found again; one that lost its disk comes back with all data."""
    cluster = new_cluster(servers=3)
    await api.settled(cluster)
    await _write(api, cluster.servers[0], "start")
    for server in cluster.servers:
        server.kill()
        cluster.readdress([server])
        await api.settled(cluster)
        await _write(api, server, server.name)
    wiped = cluster.servers[1]
    wiped.kill()
    cluster.wipe(wiped)
    await api.settled(cluster)
    voters = sorted(server.raft_address for server in cluster.servers)

    async def votes_again() -> bool:
        return all(
            [
                (await api.get(server, "/v1/status/peers")).json() == voters
                for server in cluster.servers
            ]
        )

    await until("three voters again, in the eyes of all", votes_again)
    await same_everywhere(api, cluster)
    assert await _has(api, wiped, "start", *(server.name for server in cluster.servers))
    cluster.kill([cluster.servers[0]])  # so that the wiped server's vote is needed
    await api.leader(cluster, cluster.servers[1:])
    await _write(api, wiped, "without-the-first")
