"""A cluster that is founded from a state, before its server starts."""

from pathlib import Path

import pytest

from raftreg.config import ServerSettings
from raftreg.core import levels
from raftreg.core.apply import apply
from raftreg.core.commands import KVOp, KVVerb
from raftreg.core.state import State
from raftreg.errors import ConfigurationError
from raftreg.raft.offline import locked, replay
from raftreg.server.machine import RegistryMachine
from raftreg_cli.processes.founding import found_cluster, has_cluster
from tests.cli.processes.founding_rig import copies_at_syncs, files_of, servers_in
from tests.raft.replica_rig import STEP_S
from tests.support.waiting import eventually


def _state() -> State:
    state = State()
    state.level = levels.NEWEST
    apply(state, KVOp(verb=KVVerb.SET, key="first", value=b"1"), 5)
    return state


async def test_the_server_leads_and_others_join(tmp_path: Path) -> None:
    """Although it has `join`. The others get the state by snapshot."""
    async with servers_in(tmp_path, "a", "b", "c") as servers:
        found_cluster(servers.settings["a"], _state())
        await servers.start("a", "b", "c")
        await servers.have_voters("a", "b", "c")
        await servers.put("b", "second")
        await eventually(lambda: all(servers.keys(n) == {"first", "second"} for n in "abc"), STEP_S)
        assert servers.replicas["c"].status().level == levels.NEWEST


async def test_the_data_of_a_cluster_is_refused(tmp_path: Path) -> None:
    """Also that of a server which has joined, and has only a log. No file changes."""
    async with servers_in(tmp_path, "a", "b") as servers:
        await servers.start("a", expect=1)
        await servers.start("b")
        await servers.have_voters("a", "b")
        await servers.put("a", "first")  # b knows the voters before its log is on disk
        assert has_cluster(servers.settings["b"].data_dir)
        await servers.kill("a", "b")
        before = files_of(tmp_path)
        for settings in servers.settings.values():
            assert has_cluster(settings.data_dir)
            with pytest.raises(ConfigurationError, match="has the data of a cluster"):
                found_cluster(settings, _state())
        assert files_of(tmp_path) == before


async def test_a_server_that_has_only_waited_has_no_cluster(tmp_path: Path) -> None:
    """So a start without the backup is no obstacle."""
    async with servers_in(tmp_path, "a", "b") as servers:
        await servers.start("a")
        await servers.replicas.pop("a").stop()
        assert not has_cluster(servers.settings["a"].data_dir)
        found_cluster(servers.settings["a"], _state())
        await servers.start("a")
        await servers.put("a", "second")
        assert servers.keys("a") == {"first", "second"}


def test_a_kill_leaves_no_cluster_or_a_whole_one(tmp_path: Path) -> None:
    """The directory is copied at each sync. A copy without a cluster can be founded again."""
    with copies_at_syncs(tmp_path / "a") as copies:
        found_cluster(ServerSettings(data_dir=str(tmp_path / "a")), _state())
    assert {has_cluster(str(copy)) for copy in copies} == {False, True}
    for copy in copies:
        if not has_cluster(str(copy)):
            found_cluster(ServerSettings(data_dir=str(copy)), _state())
        machine = RegistryMachine()
        with locked(copy / "raft") as disk:
            node = replay(disk, machine)
        assert node.configuration.voters() == {node.server.id}
        assert set(machine.state.kv.rows) == {"first"}
