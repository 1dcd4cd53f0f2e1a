"""Without a majority, servers and agents tell the real age of their answers."""

from functools import partial

import pytest

from raftreg.http.reads.discovery import LAST_CONTACT_NEVER_MS
from tests.e2e.api import Api
from tests.e2e.cluster import Cluster, Member
from tests.support.waiting import until


@pytest.mark.parametrize("survivor", ["leader", "follower"])
async def test_the_age_grows_from_the_last_contact(
    cluster: Cluster, api: Api, survivor: str
) -> None:
    leader = await api.leader(cluster)
    left = leader if survivor == "leader" else cluster.others(leader)[0]
    cluster.kill([each for each in cluster.servers if each is not left])

    async def age_ms(member: Member, above_ms: int = 0) -> int:
        headers = (await api.get(member, "/v1/catalog/services?stale")).headers
        found = int(headers["X-Consul-LastContact"])
        return found if headers["X-Consul-KnownLeader"] == "false" and found > above_ms else 0

    for member in (left, cluster.agents[0]):
        first_ms = await until("it has no leader", partial(age_ms, member))
        assert first_ms < LAST_CONTACT_NEVER_MS
        await until("the age grows", partial(age_ms, member, first_ms))
