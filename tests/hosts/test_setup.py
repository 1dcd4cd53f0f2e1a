"""A newcomer sets up a secure cluster by the first lines of README.md and deploy/README.md."""

import asyncio
from collections import Counter

from tests.hosts.cluster import AGENTS, DEPLOY, SERVERS, moved, section


async def test_three_servers_and_two_agents_take_two_steps_a_host(cluster):
    names = SERVERS + AGENTS
    await asyncio.gather(*map(cluster.add, names))
    install = section(DEPLOY, "Install")
    await asyncio.gather(*(cluster.follow(moved(install, {"server-1": name})) for name in names))
    await cluster.follow(section(DEPLOY, "Three servers and two agents"))
    # The first server also prints the invitation for the other two.
    steps = Counter(step.host for step in cluster.followed)
    assert steps == dict.fromkeys(names, 2) | {"server-1": 3}
    await cluster.follow(section(DEPLOY, "A first service"))
    await cluster.follow(section("docs/operations/joining.md", "Leaving"))
