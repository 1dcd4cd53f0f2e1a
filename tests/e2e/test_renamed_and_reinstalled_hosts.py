"""A renamed or reinstalled host, or one with a new address, needs no clean-up."""

from typing import Any

import pytest

from tests.e2e.api import Api
from tests.e2e.cluster import Cluster, Member
from tests.e2e.conftest import NewCluster
from tests.support.waiting import until


async def _nodes(api: Api, server: Member) -> dict[str, dict[str, Any]]:
    rows = (await api.get(server, "/v1/catalog/nodes")).json()
    return {row["Node"]: row for row in rows}


async def test_a_host_may_change_its_name_disk_and_address(
    new_cluster: NewCluster, api: Api
) -> None:
    """Killed and started with another name, then without its data, then elsewhere: one node each.

    Its services follow, and no row of its former self is left.
    """
    cluster = new_cluster(servers=3, agents=1)
    await api.settled(cluster)
    agent, server = cluster.agents[0], cluster.servers[0]
    instance = await api.register(agent, "changeling")
    servers = {member.name for member in cluster.servers}
    first_id = (await _nodes(api, server))[agent.name]["ID"]

    async def only_this_host() -> dict[str, Any] | None:
        nodes = await _nodes(api, server)
        alive = await api.alive(server)
        if set(nodes) == servers | {agent.name} and agent.name in alive:
            return nodes[agent.name]
        return None

    agent.kill()
    agent.name = "renamed"
    await api.settled(cluster)
    row = await until("the new name alone", only_this_host)
    assert row["ID"] == first_id
    await until("its service", lambda: _has_instance(api, cluster, instance))

    agent.kill()
    cluster.wipe(agent)
    await api.settled(cluster)

    async def installed_anew() -> bool:
        # The lease of its former self has to end first: another agent could have the same name.
        row = await only_this_host()
        return row is not None and row["ID"] != first_id

    await until("the new installation alone", installed_anew)
    assert await api.passing(server, "changeling") == set(), "its services went with its disk"
    instance = await api.register(agent, "changeling")

    agent.kill()
    cluster.readdress([agent])
    await api.settled(cluster)
    row = await until("the new address", lambda: _at_address(api, server, agent))
    assert await until("one node", only_this_host) == row
    await until("its service", lambda: _has_instance(api, cluster, instance))
    assert await api.addresses(agent, "changeling") == {agent.address}


async def test_servers_in_new_containers_leave_no_former_self(
    new_cluster: NewCluster, api: Api
) -> None:
    """All get new names and addresses on their volumes. Then an empty one replaces the last."""
    cluster = new_cluster(servers=3, agents=0)
    await api.settled(cluster)
    first, last = cluster.servers[0], cluster.servers[-1]

    async def only_these_servers() -> bool:
        peers = (await api.get(first, "/v1/operator/raft/configuration")).json()["Servers"]
        voters = sorted((it["Node"], it["Address"], it["Voter"]) for it in peers)
        running = sorted((it.name, it.raft_address, True) for it in cluster.servers)
        return voters == running and sorted(await _nodes(api, first)) == [it[0] for it in running]

    for created_anew in (cluster.servers, [last]):
        cluster.kill(created_anew)
        cluster.readdress(created_anew)
        for server in created_anew:
            server.name += "-new"
        if created_anew == [last]:
            cluster.wipe(last)
        await api.settled(cluster)
        await until("no former name among voters and nodes", only_these_servers)


@pytest.mark.full
async def test_an_agent_that_is_renamed_while_its_servers_move_keeps_its_id(
    new_cluster: NewCluster, api: Api
) -> None:
    """The moved leader extends the lease of its former name, which is no sign of a live copy."""
    cluster = new_cluster(servers=1, agents=1)
    await api.settled(cluster)
    agent, server = cluster.agents[0], cluster.servers[0]
    first_id = (await _nodes(api, server))[agent.name]["ID"]
    cluster.kill()
    cluster.readdress()
    agent.name = "renamed"
    await api.settled(cluster)
    nodes = await _nodes(api, server)
    assert (set(nodes), nodes["renamed"]["ID"]) == ({server.name, "renamed"}, first_id)


async def _at_address(api: Api, server: Member, agent: Member) -> dict[str, Any] | None:
    row = (await _nodes(api, server)).get(agent.name)
    return row if row is not None and row["Address"] == agent.address else None


async def _has_instance(api: Api, cluster: Cluster, instance: str) -> bool:
    """The instance is up in the catalog, and in the view of its own host."""
    views = [
        await api.passing(cluster.servers[0], "changeling"),
        await api.passing(cluster.agents[0], "changeling", "&stale"),
    ]
    return all(view == {instance} for view in views)
