"""The feature level of a cluster: when it rises, and who is kept out by it."""

from pathlib import Path

import msgspec
import pytest
import structlog

from raftreg.raft.api import Server
from raftreg.raft.cluster.membership import (
    Configuration,
    decode_configuration,
    encode_configuration,
)
from raftreg.raft.errors import NewerData
from raftreg.raft.network.hello import UPGRADE_FIRST, refusal
from tests.raft.replica_rig import SMALL, STEP_S, Words, cluster_in
from tests.support.waiting import eventually


class _Newer(Words):
    """A machine of the next version."""

    newest_level = 1


class _Latest(Words):
    """A machine two versions after `Words`: it works only with `_Newer`."""

    oldest_level, newest_level = 1, 2


def test_a_stored_configuration_is_read_with_and_without_a_level() -> None:
    configuration = Configuration.of([Server(id="a", name="a", address="a:1")])
    bare = msgspec.msgpack.encode({"servers": configuration.servers})
    assert decode_configuration(bare) == configuration
    raised = configuration.at_level(1)
    assert decode_configuration(encode_configuration(raised)) == raised


def test_who_is_refused() -> None:
    """Each side judges by both hellos."""
    own = {
        "id": "a",
        "name": "a",
        "datacenter": "dc1",
        "members": {},
        "level": 1,
        "newest_level": 2,
    }
    same = {"name": "b", "datacenter": "dc1"}
    assert refusal(own, {**same, "level": 0, "newest_level": 1}) is None
    assert refusal({**own, "level": 0}, same) is None
    assert "'b' runs a version that is too old" in (refusal(own, same) or "")
    assert UPGRADE_FIRST in (refusal({**own, "oldest_level": 1}, same) or "")
    newer = {**same, "level": 3, "newest_level": 3}
    assert "this version is too old for the cluster of server 'b'" in (refusal(own, newer) or "")
    other = {**same, "datacenter": "dc2", "newest_level": 2}
    assert refusal(own, other) == ("server 'b' is in datacenter 'dc2', this server ('a') in 'dc1'")


async def test_the_level_rises_once_every_member_knows_it(tmp_path: Path) -> None:
    """Servers are upgraded one by one. The last one raises the level, also after a snapshot."""
    async with cluster_in(tmp_path, limits=SMALL) as cluster:
        await cluster.begin("a", "b", "c")
        cluster.machine = _Newer
        for upgraded in "abc":
            assert {words.level for words in cluster.words.values()} == {0}
            await cluster.stop(upgraded)
            await cluster.start(upgraded, expect=3)
            await cluster.leader()
            await cluster.replicas[upgraded].propose(upgraded.encode())
            await cluster.all_have(upgraded.encode())
        await eventually(lambda: {words.level for words in cluster.words.values()} == {1}, STEP_S)
        for number in range(80):
            await cluster.replicas["a"].propose(b"%d" % number)
        cluster.place("d")
        await cluster.start("d")
        await eventually(lambda: "d" in cluster.voters("a"), STEP_S)
        await eventually(lambda: cluster.words["d"].level == 1, STEP_S)


async def test_an_older_server_is_kept_out(tmp_path: Path) -> None:
    """It does not join, and one that was a member before does not start on its data."""
    async with cluster_in(tmp_path) as cluster:
        cluster.machine = _Newer
        await cluster.begin("a", "b", "c")
        await eventually(lambda: {words.level for words in cluster.words.values()} == {1}, STEP_S)
        cluster.machine = Words
        cluster.place("d")
        await cluster.start("d")
        counters = cluster.replicas["d"].transport.counters
        await eventually(lambda: counters["refused_peers"] >= 3, STEP_S)
        assert cluster.voters("a") == {"a", "b", "c"}
        await cluster.stop("d")
        await cluster.stop("c")
        with pytest.raises(NewerData, match="start the newer version again"):
            await cluster.start("c", expect=3)
        cluster.machine = _Newer
        await cluster.start("c", expect=3)
        await cluster.leader()
        await cluster.replicas["c"].propose(b"back")
        await cluster.all_have(b"back")


async def test_the_leader_tells_who_keeps_the_level_down(tmp_path: Path) -> None:
    """Once, with the names of the servers that are to be upgraded."""
    with structlog.testing.capture_logs() as logged:
        async with cluster_in(tmp_path) as cluster:
            cluster.place("a", "b")
            await cluster.start("a", expect=2)
            cluster.machine = _Newer
            await cluster.start("b", expect=2)
            await cluster.leader()
            await cluster.replicas["a"].transfer_leadership(cluster.id_of("b"))
            await eventually(lambda: "feature_level_waits" in {e["event"] for e in logged}, STEP_S)
    (told,) = [entry for entry in logged if entry["event"] == "feature_level_waits"]
    assert (told["feature_level"], told["newest"], told["older_servers"]) == (0, 1, ["a"])


async def test_a_leader_raises_the_oldest_level_despite_absence_and_holds(tmp_path: Path) -> None:
    """The level rises no further: the absent member may not support more."""
    async with cluster_in(tmp_path) as cluster:
        await cluster.begin("a", "b", "c")
        await cluster.replicas["a"].propose(b"before")
        await cluster.all_have(b"before")
        for name in "abc":
            await cluster.stop(name)
        cluster.machine = _Latest
        await cluster.start("a", expect=3)
        await cluster.start("b", expect=3, level_max=0)
        await eventually(lambda: {cluster.words[name].level for name in "ab"} == {1}, STEP_S)
        await cluster.replicas["a"].propose(b"after")
        await cluster.all_have(b"after")
        assert cluster.words["b"].words == [b"before", b"after"]
        assert cluster.replicas["a"].status().level == 1


async def test_a_server_that_skips_a_version_changes_nothing(tmp_path: Path) -> None:
    """Both sides log the remedy, and the server can go back."""
    async with cluster_in(tmp_path) as cluster:
        await cluster.begin("a", "b", "c")
        await cluster.stop("c")
        cluster.machine = _Latest
        with structlog.testing.capture_logs() as logged:
            await cluster.start("c", expect=3)

            def is_logged(server: str) -> bool:
                reasons = (entry.get("reason", "") for entry in logged)
                return any(UPGRADE_FIRST in it and f"server {server!r}" in it for it in reasons)

            await eventually(lambda: all(map(is_logged, "abc")), STEP_S)
        await cluster.stop("c")
        cluster.machine = Words
        await cluster.start("c", expect=3)
        await cluster.replicas[await cluster.leader()].propose(b"back")
        await cluster.all_have(b"back")
        assert {replica.status().level for replica in cluster.replicas.values()} == {0}
