"""`raftreg token rotate` on a cluster from `init`, while locks, watches and calls are in use.

`pytest -rP` shows the longest gaps.
"""

import asyncio
import itertools
import json
from collections import defaultdict
from contextlib import AsyncExitStack, aclosing

import aiohttp
import pytest
from aiohttp import web

from raftreg.client import RegistryClient
from raftreg.client.access.client_file import read_client_file, user_name
from raftreg.client.access.defaults import find_target
from raftreg.client.tls import TlsOptions
from raftreg_cli.setup.grant import Grants
from tests.e2e.cluster import clean_environment, raftreg
from tests.e2e.test_joining import own, run, set_up
from tests.support.ports import free_port
from tests.support.waiting import eventually, until

USER = user_name()


def client_of(host, file=None):
    """Return a client of a host or a person, which follows a token file."""
    found = read_client_file(host.directory)
    tls = TlsOptions(enabled=False, ca_file=found.ca_file, server_name=found.tls_server_name)
    if file is None:
        return RegistryClient(found.http_addr, tls=tls, token="")
    return RegistryClient(find_target(found.http_addr, tls, token_file=str(file)))


class Load:
    """Programs that fail at their first error, with the times of their successes."""

    def __init__(self):
        self.times, self.seen = defaultdict(list), {}
        self.holders = self.count = 0
        self.is_counting = True

    def note(self, name):
        """Record a success."""
        self.times[name].append(asyncio.get_running_loop().time())

    async def contend(self, client):
        """Take turns at a lock."""
        while True:
            async with client.lock("app/web/lock"):
                self.holders += 1
                assert self.holders == 1
                await asyncio.sleep(0.05)
                self.holders -= 1
            self.note("lock")

    async def lead(self, client, name):
        """Hold a lock all the time."""
        async with client.lock(f"app/web/leader-{name}"):
            await asyncio.Event().wait()

    async def write(self, client):
        """Count up."""
        while self.is_counting:
            self.count += 1
            await client.kv.put("app/web/counter", str(self.count))
            self.note("write")
            await asyncio.sleep(0.05)

    async def watch(self, client, name):
        """Follow the counter by blocking queries."""
        async with aclosing(client.kv.watch("app/web/counter")) as changes:
            async for change in changes:
                self.seen[name] = change.value and int(change.value.value)
                self.note(name)

    async def stream(self, client):
        """Follow the counter by a stream."""
        async with aclosing(client.kv.watch_deltas("app/web/counter")) as changes:
            async for _ in changes:
                self.note("stream")

    async def wait_without_token(self, client):
        """Hold blocking queries that the agent forwards with its token for look-ups."""
        async with aclosing(client.watch("/v1/query", lambda _: None)) as changes:
            async for _ in changes:
                pass

    async def call(self, session, url):
        """Call a service through its sidecars."""
        while True:
            async with session.get(url) as response:
                assert response.status == 200
            self.note("call")
            await asyncio.sleep(0.05)

    async def goes_on(self):
        """Wait for further successes of each program."""
        before = {name: len(times) for name, times in self.times.items()}
        await eventually(lambda: all(len(self.times[k]) > n + 2 for k, n in before.items()))

    def gaps_s(self):
        """Return the longest time between two successes of each program."""
        return {
            name: round(max(b - a for a, b in itertools.pairwise(times)), 2)
            for name, times in self.times.items()
        }


async def start_mesh(stack, server, agent):
    """Start `api` and two sidecars, and return the URL by which `web` calls it."""

    async def answer(_):
        return web.Response()

    runner, port, upstream = web.ServerRunner(web.Server(answer)), free_port(), free_port()
    await runner.setup()
    stack.push_async_callback(runner.cleanup)
    await web.TCPSite(runner, "127.0.0.1", port).start()
    await run(server, "intention", "create", "web", "api")
    for command in (
        ("run", "--name", "api", "--id", "api", "--port", str(port), "--", "sleep", "600"),
        ("proxy", "--service", "api", "--local-port", str(port)),
        ("proxy", "--service", "web", "--upstream", f"api:{upstream}"),
    ):
        process = await asyncio.create_subprocess_exec(
            *raftreg(*command),
            env=clean_environment() | {"RAFTREG_DIR": str(agent.directory)},
        )
        stack.push_async_callback(process.wait)
        stack.callback(process.terminate)
    return f"http://127.0.0.1:{upstream}/"


async def works(session, url):
    try:
        async with session.get(url) as response:
            return response.status == 200
    except aiohttp.ClientError:
        return False


async def is_refused(host, secret):
    async with client_of(host) as client:
        headers = {"X-Consul-Token": secret}
        found = await client.request("GET", "/v1/catalog/nodes", headers=headers, accept=(200, 403))
        return found.status == 403


@pytest.mark.timeout(300)
async def test_locks_watches_and_calls_go_on_while_tokens_are_rotated(new_cluster):
    cluster = new_cluster(servers=1, agents=2)
    (server,), (agent, laptop) = cluster.servers, cluster.agents
    await set_up(agent, "join", (await set_up(server, "init"))["invitation"])
    word = await run(server, "invite", "--user", "ann", "--admin")
    await run(laptop, "join", word.split()[-1])
    host, grant = agent.directory / "host-token", agent.directory / "tokens" / USER
    person, load = laptop.directory / "token", Load()
    as_host = ("--token-file", str(host))  # this user has a grant too, unlike root
    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        files = {"host": (agent, host), "person": (laptop, person)}
        clients = {name: await enter(client_of(*each)) for name, each in files.items()}
        await Grants(clients["host"], agent.name, grant.parent).write(USER, ["api", "web"])
        clients["grant"] = await enter(client_of(agent, grant))
        session = await enter(aiohttp.ClientSession())
        url = await start_mesh(stack, server, agent)
        await until("the sidecars work", lambda: works(session, url))
        group = await enter(asyncio.TaskGroup())
        programs = [
            load.call(session, url),
            load.write(clients["grant"]),
            load.stream(clients["grant"]),
            load.wait_without_token(await enter(client_of(agent))),
        ]
        for name, client in clients.items():
            programs += load.contend(client), load.lead(client, name), load.watch(client, name)
        tasks = [group.create_task(each) for each in programs]
        await eventually(lambda: len(load.times) == 7)
        for grace in ("2s", "0"):
            for where, options, paths in (
                (agent, ("--user", USER, *as_host), [grant]),
                (agent, as_host, [host, agent.directory / "lookup-token"]),
                (laptop, (), [person]),
                (server, (), list(server.directory.glob("[ml]*-token"))),
            ):
                old = [path.read_text().strip() for path in paths]
                await run(where, "token", "rotate", "--grace", grace, *options)
                for secret, at in itertools.product(old, (agent, server)):
                    await until("the old secret ends", lambda: is_refused(at, secret))  # noqa: B023
                await load.goes_on()
        load.is_counting = False
        await eventually(lambda: set(load.seen.values()) == {load.count})
        for task in tasks:
            task.cancel()
    print(load.gaps_s())  # noqa: T201 - pytest captures it
    history = await run(server, "history", "--limit", "1000", "--since", "10m")
    assert "its secret was rotated" in history
    assert not any(path.read_text().strip() in history for path in (host, grant, person))


async def test_a_token_that_was_made_by_hand(new_cluster):
    (server,) = new_cluster(servers=1, agents=0).servers
    await set_up(server, "init")
    made = json.loads(await run(server, "acl", "token", "create", "--lookups", "--json"))
    new = await run(server, "acl", "token", "rotate", made["AccessorID"][:8], "--grace", "0")
    assert await is_refused(server, made["SecretID"])
    assert not await is_refused(server, new.strip())
    own_id = json.loads(await run(server, "acl", "token", "read", "--json"))["AccessorID"]
    assert "--token-file" in await run(server, "acl", "token", "rotate", own_id, code=2)
    assert await run(server, "token") == (server.directory / "management-token").read_text()


async def test_join_returns_when_the_running_agent_has_its_new_token(new_cluster):
    cluster = new_cluster(servers=1, agents=1)
    (server,), (agent,) = cluster.servers, cluster.agents
    word = (await set_up(server, "init"))["invitation"]
    await set_up(agent, "join", word)
    await run(server, "forget", "--force", agent.name)
    await run(agent, "join", word, *own(agent))
    assert server.name in await run(agent, "nodes")
