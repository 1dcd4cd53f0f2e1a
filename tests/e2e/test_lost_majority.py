"""Two of three servers are lost: both ways of recovery, while clients go on through an agent."""

import asyncio
import contextlib
import itertools
import subprocess
from pathlib import Path

import pytest

from tests.e2e.api import Api, Response
from tests.e2e.cluster import Cluster, Member, clean_environment, raftreg
from tests.e2e.conftest import NewCluster
from tests.e2e.test_access_at_agents import BY_ADMIN, ENFORCE, give_tokens
from tests.e2e.test_joining import own, run, set_up, voters, well
from tests.released.versions import LATEST
from tests.support.waiting import eventually, until


class _Clients:
    """A writer with a token, and clients without one.

    Attributes:
        acknowledged: Keys that were written.
        anonymous: Statuses of the responses to requests without a token.
    """

    def __init__(self, api: Api) -> None:
        self._api = api
        self.acknowledged: list[str] = []
        self.anonymous: set[int] = set()

    async def ask(self, member: Member, method: str, path: str, body: object = None) -> Response:
        """Send a request with the management token."""
        return await self._api.request(method, member, path, body=body, headers=BY_ADMIN)

    async def write(self, agent: Member) -> None:
        """Write new keys until cancelled."""
        for number in itertools.count():
            with contextlib.suppress(OSError):
                if (await self.ask(agent, "PUT", f"/v1/kv/load/{number}")).status == 200:
                    self.acknowledged.append(f"load/{number}")
            await asyncio.sleep(0.02)

    async def try_without_token(self, member: Member) -> None:
        """Write and read without a token until cancelled."""
        for method, path in itertools.cycle((("PUT", "/v1/kv/x"), ("GET", "/v1/kv/load/0?stale"))):
            with contextlib.suppress(OSError):
                self.anonymous.add((await self._api.request(method, member, path)).status)
            await asyncio.sleep(0.01)

    async def have_written(self) -> None:
        """Wait for some more acknowledged writes."""
        wanted = len(self.acknowledged) + 10
        await eventually(lambda: len(self.acknowledged) >= wanted)

    async def see_hosts(self, agent: Member, *hosts: Member) -> None:
        """Wait until the agent's view has exactly these hosts, all of them alive."""

        async def match() -> bool:
            rows = (await self.ask(agent, "GET", "/v1/health/state/any?stale")).json()
            return {row["Node"]: row["Status"] for row in rows} == {
                host.name: "passing" for host in hosts
            }

        await until("the hosts", match)


async def _recover(server: Member) -> None:
    command = raftreg("operator", "recover", "--yes", "--data-dir", str(server.data_dir))
    await asyncio.to_thread(subprocess.run, command, check=True, env=clean_environment())


async def _start_enforced(cluster: Cluster, clients: _Clients, api: Api) -> Member:
    """Start all hosts and return the leader. The agent's `join` names only another server."""
    give_tokens(cluster)
    cluster.start(cluster.servers)

    async def enforced() -> bool:
        return (await clients.ask(cluster.servers[0], "PUT", "/v1/acl/mode", ENFORCE)).status == 200

    await until("access control is enforced", enforced)
    leader, (agent,) = await api.leader(cluster), cluster.agents
    flags = ("--node", agent.name, "--bind", agent.address, "--client", agent.address)
    join = cluster.others(leader)[0].address
    agent.start(raftreg("agent", *flags, "--data-dir", str(agent.data_dir), "--join", join))
    await clients.see_hosts(agent, *cluster.members)
    saved = agent.data_dir / "servers.json"
    await eventually(lambda: saved.exists() and leader.url in saved.read_text())
    return leader


@pytest.mark.parametrize("from_backup", [False, True], ids=["recover", "restore"])
async def test_clients_go_on_after_a_recovery(
    new_cluster: NewCluster, api: Api, tmp_path: Path, from_backup: bool
) -> None:
    """Nothing acknowledged afterwards is lost, nothing is open, and the old servers stop."""
    cluster, clients = new_cluster(servers=3, agents=1), _Clients(api)
    survivor, (agent,) = await _start_enforced(cluster, clients, api), cluster.agents
    lost = cluster.others(survivor)
    async with asyncio.TaskGroup() as tasks:
        load = [tasks.create_task(clients.write(agent))]
        load += [tasks.create_task(clients.try_without_token(each)) for each in (agent, survivor)]
        await clients.have_written()
        session = (await clients.ask(agent, "PUT", "/v1/session/create")).json()["ID"]
        if from_backup:
            kept = list(clients.acknowledged)
            (tmp_path / "backup").write_bytes(
                (await clients.ask(agent, "GET", "/v1/snapshot")).body
            )
            await clients.have_written()
        else:
            # Whoever leads, the survivor has these once it has answered.
            kept = list(clients.acknowledged)
            await clients.ask(survivor, "GET", "/v1/kv/load/0")
        assert (await clients.ask(agent, "PUT", f"/v1/kv/lock?acquire={session}")).json()
        seen_index = (await clients.ask(agent, "GET", "/v1/kv/lock")).index

        cluster.kill(cluster.servers)
        before = len(clients.acknowledged) + 1  # a response may be on its way
        survivor.flags = []  # its settings no longer ask for access control
        if from_backup:
            cluster.wipe(survivor)
            survivor.flags = ["--restore", str(tmp_path / "backup")]
        else:
            await _recover(survivor)
        cluster.start([survivor])
        await clients.have_written()
        assert (await clients.ask(agent, "GET", "/v1/kv/lock")).index > seen_index
        assert (await clients.ask(agent, "GET", "/v1/session/list")).json() == []
        await clients.see_hosts(agent, survivor, agent)

        survivor.kill()  # the flag stays, and must not restore again
        cluster.start(cluster.servers)
        await eventually(lambda: not any(server.running for server in lost))
        for server in lost:
            assert "was replaced by a recovered one" in server.log_tail()
            cluster.wipe(server)
        cluster.start(lost)
        await clients.see_hosts(agent, *cluster.members)
        await clients.have_written()
        for task in load:
            task.cancel()

    keys = (await clients.ask(lost[0], "GET", "/v1/kv/load/?keys")).json()
    assert {*kept, *clients.acknowledged[before:]} <= set(keys)
    assert 403 in clients.anonymous
    assert clients.anonymous <= {403, 429, 500}


async def test_servers_of_the_released_version_stop_after_a_recovery(
    new_cluster: NewCluster, api: Api, tmp_path: Path
) -> None:
    cluster, sources = new_cluster(servers=3), LATEST.sources()
    for server in cluster.servers:
        server.sources = sources
    cluster.start()
    await api.leader(cluster)
    survivor, *lost = cluster.servers
    await until("a write", lambda: api.kv_put(survivor, "old", b"1"))
    cluster.kill()
    survivor.sources = None
    await _recover(survivor)
    cluster.start()
    await eventually(lambda: not any(server.running for server in lost))
    assert all("replaced" in server.log_tail() for server in lost)
    await until("a write", lambda: api.kv_put(survivor, "new", b"2"))
    assert await api.kv_tree(survivor, "") == {"old": b"1", "new": b"2"}


async def test_both_ways_in_a_cluster_from_init(new_cluster: NewCluster, tmp_path: Path) -> None:
    """With TLS. The backup has the CAs, so the agent accepts the restored server untouched."""
    cluster, backup = new_cluster(servers=2, agents=1), str(tmp_path / "backup")
    (first, second), (agent,) = cluster.servers, cluster.agents
    word = (await set_up(first, "init"))["invitation"]
    for_server = await run(first, "invite", "--server")
    await asyncio.gather(set_up(second, "join", for_server), set_up(agent, "join", word))
    await until("two voters", lambda: voters(first, 2))
    await run(first, "snapshot", "save", backup)

    def start(server: Member) -> None:
        server.start(raftreg("server", "--config", str(server.directory / "server.toml")))

    first.kill()
    assert "still has a majority" in await run(first, "operator", "recover", "--yes", code=5)
    second.kill()
    await run(first, "operator", "recover", "--yes")
    start(first)
    start(second)
    await eventually(lambda: not second.running)
    assert "was replaced by a recovered one" in second.log_tail()

    await run(second, "leave", "--force")
    restore = ("init", "--restore", backup)
    assert "still has a majority" in await run(second, *restore, *own(second), code=5)
    first.kill()
    await run(first, "leave", "--force")
    await set_up(first, *restore)

    async def agent_is_back() -> bool:
        # Once the second server's host has left, the lease of the agent would have ended, too.
        return second.name not in await run(first, "nodes") and bool(await well(agent))

    await until("the agent has its lease", agent_is_back)
    await run(first, "forget", second.name)  # its tokens are so new that the name is reserved
    await set_up(second, "join", await run(first, "invite", "--server"))
