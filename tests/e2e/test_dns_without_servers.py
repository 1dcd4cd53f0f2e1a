"""DNS that keeps answering, from the last view when the servers are away."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import dns.rcode

from tests.e2e.api import Api
from tests.e2e.cluster import Cluster, Member
from tests.support.waiting import until


class Resolver:
    """Asks for a service again and again.

    Attributes:
        wrong: Every answer that was not as it should be.
        right: How many were.
        going_on: Set to False, it ends after the present question.
    """

    def __init__(self, api: Api, agent: Member, service: str) -> None:
        self._api = api
        self._agent = agent
        self._service = service
        self.wrong: list[str] = []
        self.right = 0
        self.going_on = True

    async def run(self, expected: set[str]) -> None:
        """Ask while `going_on` is set, by UDP and TCP in turns."""
        name, tcp = f"{self._service}.service.consul", False
        while self.going_on:
            tcp = not tcp
            try:
                # A missing answer counts, a slow one does not: this process may be the slow one.
                answer = await self._api.dns(self._agent, name, tcp=tcp, limit_s=30.0)
            except OSError as error:
                self.wrong.append(repr(error))
                continue
            found = {record.address for rrset in answer.answer for record in rrset}
            if answer.rcode() == dns.rcode.NOERROR and found == expected:
                self.right += 1
            else:
                self.wrong.append(answer.to_text())
            await asyncio.sleep(0.01)  # a share of the machine for the others

    async def some_more(self, count: int = 50) -> None:
        """Waits for further answers."""
        wanted = self.right + len(self.wrong) + count

        async def reached() -> bool:
            return self.right + len(self.wrong) >= wanted

        await until("more answers", reached)


@asynccontextmanager
async def resolving(
    api: Api, agent: Member, service: str, expected: set[str]
) -> AsyncIterator[Resolver]:
    """Asks an agent while the block runs."""
    resolver = Resolver(api, agent, service)
    async with asyncio.TaskGroup() as group:
        group.create_task(resolver.run(expected))
        try:
            yield resolver
        finally:
            resolver.going_on = False


async def test_dns_goes_on_while_all_servers_are_dead(cluster: Cluster, api: Api) -> None:
    """No answer is missing or wrong from before the death of all servers to after their return.

    While they are gone, ?stale and ?cached answer by HTTP too and say how old they are; after
    their return the agent follows again.
    """
    agent, other = cluster.agents
    for each in cluster.agents:
        await api.register(each, "steady-dns")
    everyone = {each.address for each in cluster.agents}

    async def complete() -> bool:
        return await api.addresses(agent, "steady-dns") == everyone

    await until("both in DNS", complete)
    async with resolving(api, agent, "steady-dns", everyone) as resolver:
        await resolver.some_more()
        cluster.kill(cluster.servers)
        await resolver.some_more(200)
        await _answers_with_age(api, agent, everyone)
        await api.settled(cluster)
        await resolver.some_more()
    assert resolver.wrong == []
    await api.put(other, f"/v1/agent/service/deregister/steady-dns-at-{other.name}")

    async def follows() -> bool:
        return await api.addresses(agent, "steady-dns") == {agent.address}

    await until("the view follows again", follows)


async def _answers_with_age(api: Api, agent: Member, everyone: set[str]) -> None:
    path = "/v1/health/service/steady-dns?passing"

    async def leader_lost() -> bool:
        answer = await api.get(agent, f"{path}&stale")
        return answer.headers["X-Consul-KnownLeader"] == "false"

    await until("the agent knows that it is alone", leader_lost)
    stale, cached = [await api.get(agent, f"{path}&{flag}") for flag in ("stale", "cached")]
    for answer in (stale, cached):
        assert {row["Node"]["Address"] for row in answer.json()} == everyone
    assert int(stale.headers["X-Consul-LastContact"]) > 0
    assert cached.headers["X-Cache"] == "HIT"
    assert int(cached.headers["Age"]) >= 0


async def test_dns_goes_on_over_the_death_of_each_server(cluster: Cluster, api: Api) -> None:
    """Each server is killed and restarted in turn: every DNS response is complete."""
    agent = cluster.agents[1]
    await api.register(agent, "unshaken")

    async def complete() -> bool:
        return await api.addresses(agent, "unshaken") == {agent.address}

    await until("it is in DNS", complete)
    async with resolving(api, agent, "unshaken", {agent.address}) as resolver:
        for server in cluster.servers:
            server.kill()
            await api.leader(cluster, cluster.others(server))
            await resolver.some_more()
            await api.settled(cluster)
    assert resolver.wrong == []
