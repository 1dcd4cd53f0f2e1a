"""Relation of a server to its cluster: removed, new, or joining the wrong one."""

from pathlib import Path
from typing import Any

import pytest
import structlog

from raftreg.errors import NoLeader
from raftreg.raft.api import ReplicaStatus
from raftreg.raft.cluster.state import LeaderLog
from raftreg.raft.network.hello import Relation, relation
from tests.raft.replica_rig import STEP_S, cluster_in
from tests.support.waiting import eventually


def _hello(server_id: str, members: str, at: int) -> dict[str, Any]:
    return {"id": server_id, "members": dict.fromkeys(members, "127.0.0.1:1"), "members_at": at}


@pytest.mark.parametrize(
    ("own", "theirs", "expected"),
    [
        (_hello("a", "abc", 5), _hello("b", "abc", 5), Relation.FRIEND),
        (_hello("a", "abc", 5), _hello("b", "bc", 9), Relation.REMOVED),
        (_hello("a", "abc", 5), _hello("b", "bc", 3), Relation.FRIEND),  # b is behind
        (_hello("a", "abc", 5), _hello("d", "bcd", 9), Relation.REMOVED),  # d has replaced a
        (_hello("a", "abc", 5), _hello("x", "xy", 9), Relation.STRANGER),
        (_hello("a", "", 0), _hello("x", "xy", 9), Relation.FRIEND),  # a is new
        (
            _hello("a", "bc", 5),
            _hello("b", "bcd", 9),
            Relation.FRIEND,
        ),  # a reads old entries
        (_hello("a", "abc", 5), _hello("d", "", 0), Relation.FRIEND),  # d is new
        (_hello("a", "abc", 5), {"id": "b"}, Relation.FRIEND),
        (_hello("a", "abc", 5), {"id": "b", "members": 7}, Relation.FRIEND),
    ],
)
def test_what_a_peer_is(own: dict[str, Any], theirs: dict[str, Any], expected: Relation) -> None:
    """Only what speaks clearly against a peer counts."""
    assert relation(own, theirs) is expected


async def test_a_removed_server_knows_it(tmp_path: Path) -> None:
    """While it runs, and when it is started again; without its old data it joins anew."""
    async with cluster_in(tmp_path) as cluster:
        await cluster.begin("a", "b", "c")
        gone = cluster.followers(await cluster.leader())[0]
        other = cluster.replicas[cluster.followers(gone)[0]]

        def status() -> ReplicaStatus:
            return cluster.replicas[gone].status()

        await other.remove_server(cluster.id_of(gone))
        await eventually(lambda: status().removed, STEP_S)
        await cluster.stop(gone)
        with structlog.testing.capture_logs() as logged:
            await cluster.start(gone, expect=3)
            await eventually(lambda: status().removed, STEP_S)
        told = next(row for row in logged if row["event"] == "server_removed")
        assert "start it with --join" in told["remedy"]
        with pytest.raises(NoLeader, match=r"No cluster leader: this server was removed .* away"):
            await cluster.replicas[gone].read_index(0.1)
        await cluster.stop(gone)
        cluster.wipe(gone)
        await cluster.start(gone)
        await other.propose(b"on")
        await cluster.all_have(b"on")
        assert not status().removed


async def test_a_follower_is_enough_to_join_by(tmp_path: Path) -> None:
    """It tells where the others are, and the leader adds the new server."""
    async with cluster_in(tmp_path) as cluster:
        await cluster.begin("a", "b", "c")
        host, port = cluster.hosts[cluster.followers(await cluster.leader())[0]]
        cluster.place("d")
        await cluster.start("d", seeds=(f"{host}:{port}",))
        await eventually(lambda: cluster.voters("a") == {"a", "b", "c", "d"}, STEP_S)


async def test_new_servers_find_each_other_by_the_first(tmp_path: Path) -> None:
    """Each is told one address alone, as `retry_join` of one host does it."""
    async with cluster_in(tmp_path, seeds=()) as cluster:
        cluster.place("a", "b", "c")
        host, port = cluster.hosts["a"]
        for name in "abc":
            await cluster.start(name, expect=3, seeds=(f"{host}:{port}",))
        await cluster.leader()
        assert cluster.voters("c") == {"a", "b", "c"}


async def test_a_first_server_says_how_many_are_expected(tmp_path: Path) -> None:
    """The error for a missing leader has the reason why no cluster exists yet."""
    async with cluster_in(tmp_path, seeds=()) as cluster:
        cluster.place("a")
        with structlog.testing.capture_logs() as logged:
            replica = await cluster.start("a", expect=3)
            await eventually(
                lambda: any("1 of 3" in row.get("reason", "") for row in logged), STEP_S
            )
        with pytest.raises(NoLeader, match="No cluster leader: 1 of 3 expected servers"):
            await replica.read_index(0.05)


async def test_a_cluster_of_one_does_not_ignore_the_one_to_join(tmp_path: Path) -> None:
    """A server that was once started alone stops with the way out, and joins after that."""
    async with cluster_in(tmp_path, seeds=()) as cluster:
        cluster.place("a", "b")
        await cluster.start("a")
        await cluster.start("b")
        await eventually(lambda: all(r.node.leads for r in cluster.replicas.values()), STEP_S)
        await cluster.stop("b")
        host, port = cluster.hosts["a"]
        replica = await cluster.start("b", seeds=(f"{host}:{port}",))
        assert str(await replica.failed) == (
            f"{tmp_path / 'b'} belongs to another cluster (only member: b) than a at {host}:{port}."
            f" To join that one, move {tmp_path / 'b'} away and start again"
        )
        await cluster.stop("b")
        assert cluster.replicas["a"].node.leads
        cluster.wipe("b")
        await cluster.start("b", seeds=(f"{host}:{port}",))
        await eventually(lambda: cluster.voters("a") == {"a", "b"}, STEP_S)


async def test_nothing_is_founded_before_the_process_is_ready(tmp_path: Path) -> None:
    """A start that fails at another port leaves no cluster behind."""
    async with cluster_in(tmp_path, seeds=()) as cluster:
        cluster.place("a", "b")
        alone = await cluster.start("b", begin=False)
        await cluster.start("a")
        await eventually(lambda: cluster.replicas["a"].node.leads, STEP_S)
        assert alone.status().servers == ()
        await cluster.stop("b")
        host, port = cluster.hosts["a"]
        joining = await cluster.start("b", seeds=(f"{host}:{port}",), begin=False)
        await eventually(lambda: joining.transport.connected(cluster.id_of("a")), STEP_S)
        assert cluster.voters("a") == {"a"}
        joining.begin()
        await eventually(lambda: cluster.voters("a") == {"a", "b"}, STEP_S)


def test_a_missing_leader_is_told_once_and_so_is_its_return() -> None:
    """An election is no news; what lasts longer has its reason and its duration."""
    leader_log, reason = LeaderLog(), "1 of 3 servers are connected; missing: b, c"
    with structlog.testing.capture_logs() as logged:
        for now_s in (0.0, 1.0, 2.9):
            leader_log.observe(now_s, None, str)
        leader_log.observe(2.95, "a", str)
        assert [entry["event"] for entry in logged] == ["leader_found"]
        for now_s in (10.0, 13.0, 14.0, 60.0):
            leader_log.observe(now_s, None, lambda: reason)
        for now_s in (70.0, 71.0):
            leader_log.observe(now_s, "b", str)
    _, first, last = logged
    assert (first["event"], first["reason"]) == ("no_leader", reason)
    assert (last["event"], last["leader"], last["after_s"]) == ("leader_is_back", "b", 60.0)


@pytest.mark.parametrize("role", ["leader", "follower"])
@pytest.mark.parametrize("names", ["ab", "abc"])
async def test_a_server_that_is_asked_to_remove_itself_answers(
    tmp_path: Path, names: str, role: str
) -> None:
    async with cluster_in(tmp_path) as cluster:
        await cluster.begin(*names)
        leader = await cluster.leader()
        gone = leader if role == "leader" else cluster.followers(leader)[0]
        for replica in cluster.replicas.values():
            replica.transport.set_seeds([])  # so that only membership keeps a connection
        await cluster.replicas[gone].remove_server(cluster.id_of(gone))
        await eventually(lambda: cluster.replicas[gone].status().removed, STEP_S)
