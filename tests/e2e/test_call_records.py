"""Records of calls in a real cluster: any server takes them, the leader keeps them."""

from functools import partial
from typing import Any

from raftreg.mesh.stats.report import REPORT_PATH
from tests.e2e.api import Api
from tests.e2e.cluster import Cluster, Member
from tests.mesh.report_stand import BAD, OK, Proxy
from tests.support.waiting import until


async def test_every_member_tells_of_calls_and_a_new_leader_begins_anew(
    cluster: Cluster, api: Api
) -> None:
    """A proxy reports to its agent; when the leader dies, the next reports fill the new one."""
    agent, elsewhere = cluster.agents
    proxy = Proxy()

    async def report() -> None:
        told = proxy.report({"e2e-api": [OK, BAD]}).encode()
        answer = await api.request("POST", agent, REPORT_PATH, data=told)
        assert answer.status == 200, answer

    async def edge(member: Member) -> dict[str, Any] | None:
        edges = (await api.get(member, "/v1/mesh/traffic")).json()["Edges"]
        return next((each for each in edges if each["Destination"] == "e2e-api"), None)

    await report()
    for member in (*cluster.servers, elsewhere):
        found = await until(f"{member.name} tells of it", partial(edge, member))
        assert (found["Source"], found["Count"], found["ErrorShare"]) == ("web", 2, 0.5)
    leader = await api.leader(cluster)
    cluster.kill([leader])
    survivor = cluster.others(leader)[0]
    await api.leader(cluster, [each for each in cluster.servers if each is not leader])
    await report()
    found = await until("the new leader tells of what came since", partial(edge, survivor))
    assert found["Count"] == 2
