"""Stored logs of version 0.2 with registrations that are above the limits of this version."""

import contextlib
import resource

from tests.e2e.api import Api
from tests.e2e.cluster import Cluster, Member
from tests.e2e.conftest import NewCluster
from tests.released.versions import V0_2
from tests.support.waiting import until

REGISTER = "/v1/catalog/register"
HOST = {"Node": "far", "Address": "10.0.0.1"}
TAG = "x" * 900_000
MEMORY_BYTES_MAX = 1_500_000_000


def start_capped(cluster: Cluster, *members: Member) -> None:
    """Start processes with a limit on their address space, and without core dumps."""
    cluster.start(members)
    for member in members:
        resource.prlimit(member.pid, resource.RLIMIT_AS, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))
        resource.prlimit(member.pid, resource.RLIMIT_CORE, (0, 0))


async def test_a_log_that_ended_its_server_is_served(api: Api, new_cluster: NewCluster) -> None:
    """Version 0.2 copies one tag to 3,000 checks, and runs out of memory in `apply`."""
    cluster = new_cluster(servers=1, agents=1)
    (server,) = cluster.servers
    server.sources = V0_2.sources()
    start_capped(cluster, server)
    await api.leader(cluster)
    await api.put(server, REGISTER, {**HOST, "Service": {"Service": "web", "Tags": [TAG]}})
    checks = [{"Name": f"c{n}", "ServiceID": "web", "Status": "passing"} for n in range(3000)]
    with contextlib.suppress(OSError):
        await api.request("PUT", server, REGISTER, body={**HOST, "Checks": checks})
    server.kill()

    server.sources = None
    start_capped(cluster, *cluster.members)
    await api.leader(cluster)
    failed = {"Name": "c2999", "ServiceID": "web", "Status": "critical"}
    await api.put(server, REGISTER, {**HOST, "Check": failed})
    more = await api.request(
        "PUT", server, REGISTER, body={**HOST, "Check": checks[0] | {"ID": "x"}}
    )
    assert (more.status, "checks of an instance: 3001" in more.text) == (413, True)

    async def is_critical_at(member: Member) -> bool:
        found = await api.get(member, "/v1/health/state/critical?cached")
        return found.status == 200 and "c2999" in [row["CheckID"] for row in found.json()]

    for member in cluster.members:
        await until(f"the check at {member.name}", lambda at=member: is_critical_at(at))
    assert (await api.get(server, "/v1/snapshot")).status == 200
    await api.put(server, "/v1/catalog/deregister", {"Node": "far", "ServiceID": "web"})
    assert (await api.get(server, "/v1/health/node/far")).json() == []
