"""A second process with the id of a server is refused and named; so is an empty replacement."""

import shutil
from pathlib import Path
from typing import Any

import msgspec
import pytest
from structlog.testing import capture_logs

from raftreg.errors import NoLeader
from raftreg.raft.network.peers import Address
from raftreg.raft.node import Timing
from raftreg.raft.replica import Replica
from raftreg.server.cluster.autopilot import health_json
from tests.raft.network.transport_rig import PATIENT
from tests.raft.replica_rig import Cluster, cluster_in
from tests.support.waiting import eventually

#: No connection ends because the machine is busy, and a refused process is soon forgotten.
_STEADY = msgspec.structs.replace(PATIENT, silence_s_max=2.0)
_NO_ELECTIONS = Timing(election_min_s=600, election_max_s=700)


def _address(cluster: Cluster, name: str) -> str:
    return str(Address(*cluster.hosts[name]))


def _copy(cluster: Cluster, name: str) -> None:
    shutil.copytree(cluster.folder / name, cluster.folder / "copy")
    cluster.place("copy")


def _health(replica: Replica, field: str) -> dict[str, Any]:
    """Return a field of the servers' health by their names, where it is present."""
    servers: list[Any] = health_json(replica.status())["Servers"]
    return {server["Name"]: server[field] for server in servers if field in server}


def _cut(cluster: Cluster, replica: Replica, cut: set[tuple[str, str]]) -> None:
    """Let a server refuse a process, as if it were unreachable, while their names are in `cut`."""
    exchange, names = replica.transport._hellos, {at: name for name, at in cluster.hosts.items()}
    refusal, own = exchange._refusal, replica.settings.name
    exchange._refusal = lambda hello: (
        "cut" if (own, names[hello["host"], hello["port"]]) in cut else refusal(hello)
    )


@pytest.mark.parametrize("role", ["leader", "follower"])
@pytest.mark.parametrize("seeds", [{}, {"seeds": ()}], ids=["join", "no-join"])
async def test_a_copy_is_refused_and_named(
    tmp_path: Path, role: str, seeds: dict[str, Any]
) -> None:
    async with cluster_in(tmp_path, transport=_STEADY) as cluster:
        await cluster.begin("a", "b", "c")
        leader = await cluster.leader()
        original = leader if role == "leader" else cluster.followers(leader)[0]
        servers, members = cluster.replicas[leader].status().servers, [*cluster.replicas.values()]
        _copy(cluster, original)
        with capture_logs() as logged:
            copy = await cluster.start("copy", **seeds)
            named = {original: [_address(cluster, "copy")]}
            await eventually(lambda: all(_health(each, "CopiesAt") == named for each in members))
            await eventually((tmp_path / "copy" / "copied").exists)
        errors = [row for row in logged if row["event"] == "server_copied"]
        assert {(row["log_level"], row["copy_at"]) for row in errors} == {
            ("error", *named[original])
        }
        assert {row["this_is_the_copy"] for row in errors} == {True, False}
        await members[0].propose(b"word")
        assert all(member.status().servers == servers for member in members)
        assert cluster.words["copy"].words == []
        assert not (tmp_path / original / "copied").exists()
        with pytest.raises(NoLeader, match=r"is a copy of another server's data: stop the copy"):
            await copy.read_index()


async def test_a_proved_copy_never_takes_the_vote_of_its_original(tmp_path: Path) -> None:
    """It lacks what the original has acknowledged. Nobody remembers it but the copy itself."""
    async with cluster_in(tmp_path, transport=_STEADY) as cluster:
        await cluster.begin("a", "b", "c")
        await cluster.replicas["a"].propose(b"before")
        _copy(cluster, "c")
        await cluster.start("copy")
        await eventually((tmp_path / "copy" / "copied").exists)
        for name in ("copy", "a", "b", "c"):
            await cluster.kill(name)
        a, copy = await cluster.start("a"), await cluster.start("copy")
        await eventually(lambda: _health(a, "CopiesAt") == {"c": [_address(cluster, "copy")]})
        assert not a.transport.connected(copy.status().id)
        await cluster.kill("copy")
        await cluster.start("c")
        await a.propose(b"after", timeout_s=30)
        await eventually(lambda: not _health(a, "CopiesAt"))


async def test_two_servers_do_not_count_different_processes_of_a_third(tmp_path: Path) -> None:
    """A reaches only the original, B only the copy, and they meet when both are connected."""
    async with cluster_in(tmp_path, transport=_STEADY) as cluster:
        await cluster.begin("a", "b", "c")
        await cluster.replicas["a"].propose(b"before")
        c_id = cluster.id_of("c")
        for name in "abc":
            await cluster.kill(name)
        _copy(cluster, "c")
        sides = {"a": "left", "c": "left", "b": "right", "copy": "right"}
        cut = {(one, other) for one in sides for other in sides if sides[one] != sides[other]}
        for name in sides:
            replica = await cluster.start(name, timing=_NO_ELECTIONS)
            _cut(cluster, replica, cut)
        a, b = cluster.replicas["a"], cluster.replicas["b"]
        await eventually(lambda: a.transport.connected(c_id) and b.transport.connected(c_id))
        cut -= {("a", "b"), ("b", "a")}

        def is_named() -> bool:
            for replica in (a, b):
                replica.runner.wake()  # without elections nothing else does
            return _health(a, "CopiesAt") == {"c": [_address(cluster, "copy")]}

        await eventually(is_named)
        assert a.transport.connected(c_id)
        assert c_id not in b.transport.hellos()


async def test_a_move_is_no_copy_while_the_old_connections_are_half_open(tmp_path: Path) -> None:
    async with cluster_in(tmp_path) as cluster:
        await cluster.begin("a", "b", "c")
        old = cluster.replicas.pop(cluster.followers(await cluster.leader())[0])
        # As after a loss of power: nothing is read, sent or closed.
        old.runner.fail(RuntimeError("killed by the test"))
        old.transport._send_control = lambda *_: None  # type: ignore[method-assign]
        for dialler in old.transport._diallers.values():
            dialler._make_connection = None  # type: ignore[assignment]
        old.transport._listener.close()  # type: ignore[union-attr]
        old.transport._liveness_timer.cancel()  # type: ignore[union-attr]
        try:
            _copy(cluster, old.settings.name)
            await cluster.start("copy")
            await cluster.replicas[await cluster.leader()].propose(b"moved")
            await cluster.all_have(b"moved")
        finally:
            await old.stop()
        assert not (tmp_path / "copy" / "copied").exists()


async def test_new_servers_from_one_image_say_that_they_have_one_id(tmp_path: Path) -> None:
    async with cluster_in(tmp_path) as cluster:
        cluster.place("a")
        await cluster.start("a", expect=3)
        _copy(cluster, "a")
        with capture_logs() as logged:
            await cluster.start("copy", expect=3)
            await eventually(lambda: any(row["event"] == "server_copied" for row in logged))


async def test_empty_replacements_of_a_lost_majority_point_to_the_recovery(tmp_path: Path) -> None:
    async with cluster_in(tmp_path, transport=_STEADY) as cluster:
        await cluster.begin("a", "b", "c")
        for name in "bc":
            await cluster.kill(name)
            cluster.wipe(name)
        a = cluster.replicas["a"]
        await eventually(lambda: a.status().leader_id is None)
        for name in "bc":
            await cluster.start(name, expect=3)
        waiting = {name: _address(cluster, name) for name in "bc"}
        await eventually(lambda: _health(a, "ReplacementAt") == waiting)
        with pytest.raises(
            NoLeader, match=r"without data, and can't vote: b, c; .* operator recover"
        ):
            await a.read_index(0.01)
        with pytest.raises(NoLeader, match="a cluster exists"):
            await cluster.replicas["b"].read_index(0.01)


async def test_a_new_server_that_nobody_reaches_names_its_port(tmp_path: Path) -> None:
    """It reaches the others, as behind a firewall for incoming connections."""
    async with cluster_in(tmp_path, transport=_STEADY) as cluster:
        await cluster.begin("a")
        cluster.place("b")
        new = await cluster.start("b", advertise_host="127.0.0.99")
        port = f"its Raft port 127.0.0.99:{cluster.hosts['b'][1]}"
        await eventually(lambda: port in new.status().why_no_leader)
        assert "recover" not in new.status().why_no_leader


async def test_a_first_server_names_the_addresses_that_do_not_answer(tmp_path: Path) -> None:
    async with cluster_in(tmp_path, transport=_STEADY) as cluster:
        cluster.place("a", "b", "c")
        a, _ = await cluster.start("a", expect=3), await cluster.start("b", expect=3)
        reason = f"2 of 3 expected servers are connected; no connection to {_address(cluster, 'c')}"
        await eventually(lambda: a.status().why_no_leader.endswith(reason))
