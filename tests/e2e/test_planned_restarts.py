"""Restarts and upgrades under writers, readers and lock holders, with access control.

Each process stays down for longer than a lease lasts.
"""

import asyncio
import contextlib
import itertools
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import aiohttp
import pytest

from raftreg.client import RegistryClient
from raftreg.client.lock import LockOptions
from raftreg.core import levels
from raftreg_agent.process.ending import RESTART_SIGNAL
from tests.e2e.api import Api
from tests.e2e.cluster import Cluster, Member, clean_environment, raftreg
from tests.e2e.conftest import NewCluster
from tests.released.versions import LATEST
from tests.support.waiting import eventually, until

TOKEN = "6f1b6a0e-0a1e-4d5a-8c1a-444444444444"
SETTINGS = f"""
[acl]
enabled = true
enforce = true
default_policy = "deny"
[acl.tokens]
agent = "{TOKEN}"
dns = "{TOKEN}"
"""
OF_SERVERS = f'initial_management = "{TOKEN}"\n'
#: A program that prints a line, and ends when its input does.
WAITS = ("--", "sh", "-c", "echo started; exec cat")
PATIENCE_S = 90.0


@pytest.fixture
async def api() -> AsyncIterator[Api]:
    """Requests with the token."""
    async with aiohttp.ClientSession(headers={"X-Consul-Token": TOKEN}) as session:
        yield Api(session)


def configure(cluster: Cluster, directory: Path) -> None:
    for member in cluster.members:
        settings = directory / f"{member.name}.toml"
        settings.write_text(SETTINGS + (OF_SERVERS if member.kind == "server" else ""))
        member.flags = ["--config", str(settings)]


def add_setting(member: Member, line: str) -> None:
    settings = Path(member.flags[1])
    settings.write_text(line + settings.read_text())


@asynccontextmanager
async def command(*arguments: str) -> AsyncIterator[None]:
    """Run a command with a waiting program during a block. It must then end with code 0."""
    process = await asyncio.create_subprocess_exec(
        *raftreg(*arguments, *WAITS),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        env=clean_environment() | {"RAFTREG_HTTP_TOKEN": TOKEN},
    )
    try:
        assert process.stdout is not None
        assert await process.stdout.readline() == b"started\n"
        yield
        assert process.returncode is None, arguments
        await process.communicate(b"\n")
        assert process.returncode == 0, arguments
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.wait()


@asynccontextmanager
async def load(api: Api, cluster: Cluster) -> AsyncIterator[None]:
    """Run an instance, a lock holder, a writer and a reader at each host during a block.

    They know only their own host. A lock ends if the host or the instance is critical for a moment.
    """
    instances = {await api.register(member, "web") for member in cluster.members}
    addresses = {member.address for member in cluster.members}
    written: dict[str, bytes] = {}

    async def sees_all() -> bool:
        return all([await api.addresses(each, "web") == addresses for each in cluster.members])

    async def work(member: Member, client: RegistryClient) -> None:
        for number in itertools.count():
            await client.kv.put(key := f"load/{member.name}/{number}", b"x")
            written[key] = b"x"
            found = await client.health.service("web", passing=True)
            assert {entry.service.id for entry in found} == instances, member.name
            with contextlib.suppress(OSError):  # while the process is down
                assert await api.addresses(member, "web") == addresses, member.name
            await asyncio.sleep(0.1)

    await until("all instances in DNS", sees_all)
    async with AsyncExitStack() as stack:
        clients, sessions = {}, {}
        for member in cluster.members:
            client = RegistryClient([member.url], token=TOKEN, timeout_s=PATIENCE_S)
            clients[member] = await stack.enter_async_context(client)
            checks = ("serfHealth", f"service:web-at-{member.name}")
            lock = client.lock(member.name, LockOptions(ttl_s=PATIENCE_S, checks=checks))
            sessions[member.name] = (await stack.enter_async_context(lock)).session
        async with asyncio.TaskGroup() as tasks:
            workers = [tasks.create_task(work(*each)) for each in clients.items()]
            yield
            before = len(written)
            await eventually(lambda: len(written) > before)
            for worker in workers:
                worker.cancel()
        assert {session.id for session in await client.session.list()} == {*sessions.values()}
        keys = (await api.get(cluster.servers[0], "/v1/kv/?recurse")).json()
        held = {(row["Session"], row["LockIndex"]) for row in keys if row.get("Session")}
        assert held == {(session, 1) for session in sessions.values()}  # each was acquired once
    assert written.items() <= (await api.kv_tree(cluster.servers[0], "load/")).items()


async def end(member: Member) -> None:
    """End a process as `systemctl restart` does."""
    member.send(RESTART_SIGNAL)
    await eventually(lambda: not member.running)


async def outlast_a_lease(cluster: Cluster) -> None:
    """Register a host that never renews its lease, and wait until that has ended."""
    running = [server.url for server in cluster.servers if server.running]
    async with RegistryClient(running, token=TOKEN, timeout_s=PATIENCE_S) as client:
        body = {"node": {"name": "witness", "address": "127.0.0.1"}}
        await client.request("PUT", "/v1/internal/node-sync", json=body)

        async def has_ended() -> bool:
            return (await client.health.node("witness"))[0].status.value == "critical"

        await until("the end of an ordinary lease", has_ended)
        await client.catalog.deregister("witness")


async def start_late(api: Api, cluster: Cluster) -> None:
    """Start the stopped members after more than a lease, and wait until they have renewed it."""
    stopped = [member for member in cluster.members if not member.running]
    await outlast_a_lease(cluster)
    cluster.start()

    async def are_back() -> bool:
        return all(
            [await api.metric(each, "raftreg_agent_lease_renewals_total") > 0 for each in stopped]
        )

    await until("renewals of the new processes", are_back)
    await api.settled(cluster)


async def test_restarts_cost_no_lock_and_no_instance(
    api: Api, new_cluster: NewCluster, tmp_path: Path
) -> None:
    """The leader changes while the agents are down. A later crash gets no extension."""
    cluster = new_cluster(servers=3, agents=2)
    configure(cluster, tmp_path)
    first, second = cluster.agents
    for member in cluster.members:
        add_setting(member, "restart_lease_s = 600\n")  # a busy machine starts slowly
    add_setting(second, "leave_on_terminate = false\n")
    await api.settled(cluster)
    at_first = ("--http-addr", first.url)

    async with (
        load(api, cluster),
        command("lock", "job", "--ttl", f"{PATIENCE_S}", *at_first),
        command("run", "--name", "program", *at_first),
    ):
        await eventually(lambda: api.passing(first, "program"))
        await end(first)
        assert await second.stop() == 0
        await end(await api.leader(cluster))
        await start_late(api, cluster)
        assert await api.passing(first, "program")

    first.kill()
    await outlast_a_lease(cluster)
    assert first.name not in await api.alive(cluster.servers[0], "consistent")


async def test_an_upgrade_and_a_downgrade_cost_no_write_no_lock_and_no_instance(
    api: Api, new_cluster: NewCluster, tmp_path: Path
) -> None:
    """The steps of docs/operations/upgrades.md: up with a held level, back, and up for good."""
    cluster = new_cluster(servers=3, agents=1)
    configure(cluster, tmp_path)
    released, holder = LATEST.sources(), cluster.servers[1]
    for member in cluster.members:
        member.sources = released
        add_setting(member, "restart_lease_s = 600\n")  # a busy machine starts slowly
    holder.variables = {"RAFTREG_FEATURE_LEVEL_MAX": str(LATEST.level)}
    await api.settled(cluster)

    async def change_version(sources: Path | None, level: int) -> None:
        leader = await api.leader(cluster)
        first, second = cluster.others(leader)
        for members in ([first, *cluster.agents], [second], [leader]):
            for member in members:
                await end(member)
                member.sources = sources
            await start_late(api, cluster)

        async def has_level() -> bool:
            found = {(await api.raft(server))["feature_level"] for server in cluster.servers}
            return found == {str(level)}

        await until(f"feature level {level}", has_level)

    async with load(api, cluster):
        await change_version(None, LATEST.level)
        await change_version(released, LATEST.level)
        holder.variables = {}
        await change_version(None, levels.NEWEST)
