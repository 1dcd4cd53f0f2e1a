"""A cluster is upgraded from a released version, one server at a time, under load."""

import asyncio
import contextlib
import gzip
import io
import itertools
import tarfile
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from raftreg.core import levels
from raftreg.core.snapshots.decoding import restore
from raftreg.core.snapshots.encoding import snapshot
from tests.e2e.api import Api
from tests.e2e.cluster import Cluster, Member
from tests.e2e.conftest import NewCluster
from tests.released.versions import LATEST, V0_1, V0_3, Release
from tests.support.waiting import until


async def _state(api: Api, server: Member) -> bytes:
    """All tables of a server, as this version writes them down."""
    archive = gzip.decompress((await api.get(server, "/v1/snapshot?stale")).body)
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        member = files.extractfile("state.bin")
        assert member is not None
        return b"".join(snapshot(restore([member.read()])))


async def same_state(api: Api, cluster: Cluster) -> None:
    """Waits until every server holds the same bytes, hidden tables and indexes included."""

    async def equal() -> bool:
        states = await asyncio.gather(*(_state(api, server) for server in cluster.servers))
        return len(set(states)) == 1

    await until("the same state on every server", equal)


async def _write_for_ever(api: Api, cluster: Cluster) -> None:
    """Writes keys, locks and services through whichever server answers."""
    for number in itertools.count():
        server = cluster.servers[number % len(cluster.servers)]
        name = f"host-{number % 7}"
        service = {"Service": "web", "ID": "web", "Port": number % 100 + 1, "Tags": ["a"]}
        host = {"Node": name, "Address": "127.0.0.1", "Service": service}
        with contextlib.suppress(OSError):
            # Every second value is one that the key has already.
            await api.kv_put(server, f"load/{number % 20}", b"%d" % (number // 40))
            await api.request("PUT", server, "/v1/catalog/register", body=host)
            txn = [{"KV": {"Verb": "set", "Key": f"txn/{number % 5}", "Value": "eA=="}}]
            await api.request("PUT", server, "/v1/txn", body=txn)


@contextlib.asynccontextmanager
async def _load(api: Api, cluster: Cluster) -> AsyncIterator[None]:
    async with asyncio.TaskGroup() as tasks:
        writers = [tasks.create_task(_write_for_ever(api, cluster)) for _ in range(4)]
        yield
        for writer in writers:
            writer.cancel()


async def _levels(api: Api, cluster: Cluster) -> set[str]:
    raft = await asyncio.gather(*(api.raft(server) for server in cluster.servers))
    return {stats.get("feature_level", "none") for stats in raft}


@pytest.mark.parametrize("release", [V0_1, V0_3, LATEST], ids=str)
async def test_an_upgrade_keeps_all_states_equal(
    api: Api, new_cluster: NewCluster, release: Release, tmp_path: Path
) -> None:
    """Old rules count until the last server is new; then the level rises, and the old is kept out.

    A server that is put back to the released version must not go on with another state: it does not
    start on its data, and joins again as the new version.
    """
    cluster = new_cluster(servers=3)
    settings = tmp_path / "often.toml"
    settings.write_text("raft_snapshot_threshold = 300\nraft_trailing_logs = 50\n")
    for server in cluster.servers:
        server.sources = release.sources()
        server.flags = ["--config", str(settings)]
    cluster.start()
    await api.leader(cluster)
    for server in cluster.servers:
        async with _load(api, cluster):
            await api.leader(cluster)
            await server.stop()
            server.sources = None
            cluster.start()
            await api.leader(cluster)
        await same_state(api, cluster)

    async def raised() -> bool:
        return await _levels(api, cluster) == {str(levels.NEWEST)}

    await until("the newest feature level on every server", raised)
    async with _load(api, cluster):
        await api.leader(cluster)
    await same_state(api, cluster)

    if release.level == levels.NEWEST:
        return
    back = cluster.servers[0]
    await back.stop()
    back.sources = release.sources()
    cluster.start()

    async def ended() -> bool:
        return not back.running

    await until("the end of the server that was put back", ended)
    said = back.log_tail().splitlines()[-2 if release is V0_1 else -1]
    assert said.startswith("Error: ")
    assert release is V0_1 or f"feature level {levels.NEWEST}" in said
    back.sources = None
    cluster.start()
    await api.leader(cluster)
    await same_state(api, cluster)


@pytest.mark.parametrize("older", ["first", "second"])
async def test_a_second_agent_of_another_version_is_refused(
    api: Api, new_cluster: NewCluster, older: str
) -> None:
    """Whichever of two agents with one name is of version 0.1, the first one stays.

    That version does not end; it says why nothing of it is registered.
    """
    cluster = new_cluster(servers=1, agents=2)
    first, second = cluster.agents
    second.name = first.name
    (first if older == "first" else second).sources = V0_1.sources()
    cluster.start([*cluster.servers, first])
    await api.leader(cluster)
    instance = await until("the first agent listens", lambda: api.register(first, "web"))
    node = (await api.get(first, f"/v1/catalog/node/{first.name}")).json()["Node"]
    cluster.start([second])

    async def refused() -> bool:
        return "belongs to another agent" in second.log_tail()

    await until("the reason in the second agent's log", refused)
    if older == "first":

        async def ended() -> bool:
            return not second.running

        await until("the end of the second agent", ended)
    assert await api.passing(cluster.servers[0], "web") == {instance}
    assert (await api.get(first, f"/v1/catalog/node/{first.name}")).json()["Node"] == node
