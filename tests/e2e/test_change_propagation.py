"""What changes is seen everywhere soon; nothing keeps old answers alive."""

import asyncio

import pytest

from tests.e2e.api import Api
from tests.e2e.cluster import Cluster, Member
from tests.e2e.targets import target
from tests.support.waiting import until

_SOON_S = 10.0  # a few hundredths on an idle machine; `make bench` tells


async def _in_dns(api: Api, members: list[Member], service: str, expected: set[str]) -> bool:
    found = await asyncio.gather(*(api.addresses(member, service) for member in members))
    return all(view == expected for view in found)


@pytest.mark.smoke
async def test_changes_reach_every_resolver(cluster: Cluster, api: Api) -> None:
    """Registered, failed, recovered, deregistered: DNS of every host tells, through no cache."""
    agent = cluster.agents[0]
    here: set[str] = {agent.address}

    async def shown(expected: set[str]) -> None:
        await until(
            f"{expected or 'nothing'} in every DNS",
            lambda: _in_dns(api, cluster.members, "news", expected),
            limit_s=_SOON_S,
        )

    for _ in range(3):
        instance = await api.register(agent, "news")
        assert await api.passing(cluster.servers[2], "news") == {instance}, (
            "at once, where it counts"
        )
        await shown(here)
        await api.put(agent, f"/v1/agent/check/fail/service:{instance}")
        await shown(set())
        await api.put(agent, f"/v1/agent/check/pass/service:{instance}")
        await shown(here)
        await api.put(agent, f"/v1/agent/service/deregister/{instance}")
        await shown(set())


@pytest.mark.smoke
async def test_a_failing_instance_leaves_every_view(cluster: Cluster, api: Api) -> None:
    """An instance whose check fails goes from all resolvers, however many fail with it."""
    agents = cluster.agents
    async with target() as service:
        check = {"HTTP": service.url, "Interval": "1s", "Status": "passing"}
        for agent in agents:
            await api.register(agent, "doomed", Check=check)
        everyone = {agent.address for agent in agents}
        await until(
            "both in DNS",
            lambda: _in_dns(api, cluster.members, "doomed", everyone),
            limit_s=_SOON_S,
        )
        service.answers(lambda _: False)
        await until("none left", lambda: _in_dns(api, cluster.members, "doomed", set()))
        for agent in agents:
            await api.put(agent, f"/v1/agent/service/deregister/doomed-at-{agent.name}")
