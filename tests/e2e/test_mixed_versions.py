"""A cluster is upgraded from 0.5, one server at a time, under load. 0.4 is refused."""

import asyncio
import contextlib
import gzip
import io
import itertools
import tarfile
from collections.abc import AsyncIterator
from pathlib import Path

from raftreg.core import levels
from raftreg.core.snapshots.decoding import restore
from raftreg.core.snapshots.encoding import snapshot
from raftreg.raft.network.hello import UPGRADE_FIRST
from tests.e2e.api import Api
from tests.e2e.cluster import Cluster, Member
from tests.e2e.conftest import NewCluster
from tests.e2e.load import loading
from tests.e2e.test_downgrade import output_of
from tests.released.versions import LATEST, V0_4
from tests.support.waiting import eventually, until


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


async def test_an_upgrade_keeps_all_states_equal(
    api: Api, new_cluster: NewCluster, tmp_path: Path
) -> None:
    """Old rules count until the last server is new; then the level rises, and the old is kept out.

    A server that is put back to the released version must not go on with another state: it does not
    start on its data, and joins again as the new version.
    """
    cluster = new_cluster(servers=3)
    settings = tmp_path / "often.toml"
    settings.write_text("raft_snapshot_threshold = 300\nraft_trailing_logs = 50\n")
    for server in cluster.servers:
        server.sources = LATEST.sources()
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

    back = cluster.servers[0]
    await back.stop()
    back.sources = LATEST.sources()
    cluster.start()

    async def ended() -> bool:
        return not back.running

    await until("the end of the server that was put back", ended)
    said = back.log_tail().splitlines()[-1]
    assert said.startswith("Error: ")
    assert f"feature level {levels.NEWEST}" in said
    back.sources = None
    cluster.start()
    await api.leader(cluster)
    await same_state(api, cluster)


async def test_a_hold_below_the_oldest_level_ends_with_the_first_new_leader(
    api: Api, new_cluster: NewCluster
) -> None:
    """Until then, upgraded servers refuse writes, and `status` says why."""
    cluster = new_cluster(servers=3)
    for server in cluster.servers:
        server.sources = LATEST.sources()
        server.variables = {"RAFTREG_FEATURE_LEVEL_MAX": str(levels.OLDEST - 1)}
    leader = await api.settled(cluster)
    new, holder = cluster.others(leader)
    async with loading(api, [leader, holder], "held") as load:
        await load.more(20)
        await new.stop()
        new.sources, new.variables = None, {}
        cluster.start()
        assert await api.leader(cluster) is leader
        refused = await api.request("PUT", new, "/v1/kv/early", limit_s=5)
        assert "feature level 3" in refused.text
        assert f"held at 3 by {min(leader.name, holder.name)}" in await output_of("status", new)

        await api.request("POST", leader, f"/v1/operator/raft/transfer-leader?id={new.name}")
        await until("a write at the new server", lambda: api.kv_put(new, "late", b""))
        await load.more(20)
    assert await load.lost(new) == []
    assert await _levels(api, cluster) == {str(levels.OLDEST)}
    await same_state(api, cluster)


async def test_a_cluster_of_0_4_is_told_to_upgrade_to_0_5_first(
    api: Api, new_cluster: NewCluster, tmp_path: Path
) -> None:
    """A server that was upgraded by mistake changes nothing, and can go back."""
    cluster = new_cluster(servers=3)
    settings = tmp_path / "often.toml"
    settings.write_text("raft_snapshot_threshold = 50\n")
    for server in cluster.servers:
        server.sources, server.flags = V0_4.sources(), ["--config", str(settings)]
    leader = await api.settled(cluster)
    mistaken, other = cluster.others(leader)

    async def restart(sources: Path | None) -> None:
        await mistaken.stop()
        mistaken.sources = sources
        cluster.start()

    async def status_says_it() -> bool:
        return UPGRADE_FIRST in await output_of("status", mistaken)

    async with loading(api, [leader, other], "old") as load:
        await load.more(200)
        await restart(None)
        await eventually(lambda: all(UPGRADE_FIRST in it.log.read_text() for it in cluster.servers))
        await until("the remedy in `status`", status_says_it, limit_s=120, poll_s=2)
        await load.more(20)
        await restart(V0_4.sources())
        await api.settled(cluster)
    await same_state(api, cluster)
    assert await load.lost(mistaken, "&stale") == []
    assert await _levels(api, cluster) == {str(V0_4.level)}
