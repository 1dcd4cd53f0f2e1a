"""A setting of one server holds the feature level of the whole cluster."""

from pathlib import Path

from structlog.testing import capture_logs

from tests.raft.replica_rig import STEP_S, Cluster, Words, cluster_in
from tests.support.waiting import eventually


class _Newer(Words):
    """A machine of a later version."""

    newest_level = 2


async def _reaches(cluster: Cluster, level: int) -> None:
    await eventually(lambda: {cluster.words[n].level for n in cluster.replicas} == {level}, STEP_S)


async def _stays_at(cluster: Cluster, level: int, word: bytes) -> None:
    """Check the level after two writes. A leader starts a due change before the second one."""
    for each in (word, word * 2):
        await cluster.replicas[await cluster.leader()].propose(each)
        await cluster.all_have(each)
    assert {replica.status().level for replica in cluster.replicas.values()} == {level}


async def test_one_server_holds_the_level_until_it_lifts_the_hold(tmp_path: Path) -> None:
    """Whether it leads, follows or is away."""
    async with cluster_in(tmp_path) as cluster:
        cluster.machine = _Newer
        cluster.place("a", "b", "c")
        for name in "abc":
            await cluster.start(name, expect=3, level_max=1 if name == "c" else None)
        await _reaches(cluster, 1)
        holds = {cluster.id_of("c"): 1}
        for name in "ca":
            await cluster.replicas[name].transfer_leadership(cluster.id_of(name))
            await _stays_at(cluster, 1, name.encode())
            assert cluster.replicas[name].status().level_holds == holds
        await cluster.stop("c")
        await _stays_at(cluster, 1, b"away")
        holder = await cluster.start("c", level_max=1)
        await _stays_at(cluster, 1, b"back")
        holder.hold_level(None)
        await _reaches(cluster, 2)
        assert cluster.replicas[await cluster.leader()].status().level_holds == {}


async def test_a_hold_below_the_level_shuts_nobody_out(tmp_path: Path) -> None:
    """A member starts on its data and a new server joins; the level stays, and the log warns."""
    with capture_logs() as logged:
        async with cluster_in(tmp_path) as cluster:
            cluster.machine = _Newer
            await cluster.begin("a", "b")
            await _reaches(cluster, 2)
            await cluster.stop("b")
            await cluster.start("b", level_max=1)
            cluster.place("c")
            await cluster.start("c", level_max=0)
            await eventually(lambda: "c" in cluster.voters("a"), STEP_S)
            await _stays_at(cluster, 2, b"joined")
    warned = [entry["servers"] for entry in logged if entry["event"] == "feature_level_above_max"]
    assert ["b", "c"] in warned
