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


async def test_without_a_new_python_the_installation_says_so_and_writes_nothing(cluster):
    host = await cluster.add("server-1")
    await host.run("sudo rm -f /usr/bin/python3.1[45]")
    (line,) = section(DEPLOY, "Install")
    refused = await host.attempt(line.command)
    assert refused.code != 0
    assert "raftreg needs Python 3.14 or newer" in refused.output
    assert await host.run("find /opt /usr/local/bin -mindepth 1") == ""
