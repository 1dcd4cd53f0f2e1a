"""Recovery in place and from a backup, and the servers that return afterwards. In one process."""

import asyncio
import os
import shutil
import subprocess
import tarfile
import tempfile
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path
from unittest import mock

import msgspec
import pytest
from click.testing import CliRunner, Result
from cryptography.x509 import load_pem_x509_certificate as load_certificate

from raftreg.config import AccessSettings, ServerSettings
from raftreg.core import levels
from raftreg.core.access.invitations import Invitation
from raftreg.core.access.records import AclSettings, Mode
from raftreg.core.commands import KVOp, KVVerb, encode
from raftreg.core.kv.writes import ALL_KEYS
from raftreg.core.mesh.connect_ca import AuthoritySet
from raftreg.core.snapshots.lineage import lineage_of
from raftreg.core.state import State
from raftreg.errors import ConfigurationError, Conflict, InvalidRequest, RaftregError
from raftreg.raft.api import RequestId, Server
from raftreg.raft.cluster.superseded import Superseded
from raftreg.raft.entries import Batch, Proposal, encode_batch
from raftreg.raft.offline import locked, replay
from raftreg.raft.storage.journal import DurableJournal
from raftreg.runtime.clock import SystemClock
from raftreg.server.machine import RegistryMachine
from raftreg.server.mesh.certificates import new_root
from raftreg_cli.main import cli
from raftreg_cli.processes.founding import has_cluster, raft_directory, read_backup
from raftreg_cli.processes.recovery import restore_once
from tests.cli.processes.founding_rig import Servers, copies_at_syncs, files_of, servers_in
from tests.e2e.cluster import raftreg
from tests.raft.replica_rig import STEP_S
from tests.support.waiting import eventually, until


@pytest.fixture
async def servers(tmp_path: Path) -> AsyncIterator[Servers]:
    """Three servers, of which each has the key "old"."""
    async with servers_in(tmp_path, "a", "b", "c") as found:
        await found.start("a", "b", "c", expect=3)
        await eventually(lambda: found.machines["a"].state.level == levels.NEWEST, STEP_S)
        await found.put("a", "old")
        await eventually(lambda: all("old" in found.keys(name) for name in "abc"), STEP_S)
        yield found


async def _recover(servers: Servers, name: str, *flags: str) -> Result:
    data_dir = servers.settings[name].data_dir
    arguments = ["operator", "recover", "--data-dir", data_dir, *flags]
    return await asyncio.to_thread(CliRunner().invoke, cli, arguments)


async def _recovered(servers: Servers, name: str) -> None:
    result = await _recover(servers, name, "--yes")
    assert result.exit_code == 0, result.output


async def _restore(servers: Servers, name: str, backup: Path) -> None:
    await restore_once(msgspec.structs.replace(servers.settings[name], restore=str(backup)))


async def _are_stopped(servers: Servers, *names: str) -> None:
    """Wait until the servers have stopped for good; they refuse to start again."""
    for name in names:
        failure = await asyncio.wait_for(servers.replicas[name].failed, STEP_S)
        assert isinstance(failure, Superseded)
        await servers.kill(name)
        with pytest.raises(Superseded, match="Move that directory away"):
            await servers.start(name)


def _append(servers: Servers, name: str, *batches: Batch) -> None:
    """Add entries to the log of a stopped server."""
    with locked(raft_directory(servers.settings[name].data_dir)) as disk:
        journal = DurableJournal.open(disk)
        for batch in batches:
            journal.add(encode_batch(batch), journal.last_index + 1, journal.last_term)
        journal.close()


async def test_a_survivor_keeps_its_whole_log(servers: Servers) -> None:
    """Also an entry that was never committed, whose request then takes effect only once."""
    term = servers.replicas["a"].node.last_log_term
    await servers.kill("a", "b", "c")
    write = encode(KVOp(verb=KVVerb.CAS, key="tail"))
    _append(servers, "a", Batch(0, [Proposal("client", 1, 1, write)]))
    plan = (await _recover(servers, "a", "--yes")).output
    assert f"of term {term}," in plan
    assert "highest term, and among those with the highest index" in plan
    assert "already" in (await _recover(servers, "a")).output
    servers.wipe("b", "c")
    await servers.start("a", "b", "c", expect=3)
    await servers.have_voters("a", "b", "c")
    await eventually(lambda: servers.keys("c") == {"old", "tail"}, STEP_S)
    again = await servers.replicas["c"].propose(write, request_id=RequestId("client", 1, 1))
    assert again.result is True


async def test_force_replaces_a_cluster_of_one(servers: Servers) -> None:
    await servers.kill("a", "b", "c")
    lineages = []
    for flags in ((), (), ("--force",)):
        assert (await _recover(servers, "a", "--yes", *flags)).exit_code == 0
        with locked(raft_directory(servers.settings["a"].data_dir)) as disk:
            replay(disk, machine := RegistryMachine())
        lineages.append(lineage_of(machine.state))
    first, repeated, forced = lineages
    assert (repeated, forced.replaces[0]) == (first, first.id)


async def test_a_repeated_request_does_not_shorten_the_lock_delay(servers: Servers) -> None:
    """Its entry moves the time of the log, but not that of the state."""
    await servers.kill("a", "b", "c")
    repeated = [Proposal("client", 1, 1, encode(KVOp(verb=KVVerb.SET, key="once")))]
    _append(servers, "a", Batch(0, repeated), Batch(3_600_000, repeated))
    await _recovered(servers, "a")
    machine = RegistryMachine()
    with locked(raft_directory(servers.settings["a"].data_dir)) as disk:
        time_ms, _, _ = replay(disk, machine).state.capture()
    assert machine.state.lock_delays[ALL_KEYS] - time_ms == 60_000


async def test_recover_without_the_key_refuses_while_a_member_runs(tmp_path: Path) -> None:
    """The command can't tell whether the cluster works, which the recovered one would then stop."""
    (key := tmp_path / "key").write_text("k" * 32)
    async with servers_in(tmp_path) as servers:
        servers.place("a", "b", "c", encrypt_key_file=str(key))
        await servers.start("a", "b", "c", expect=3)
        await servers.put("a", "old")
        await servers.kill("a")
        assert "give --config" in (await _recover(servers, "a", "--yes")).output
        await servers.kill("b", "c")
        assert "is now a cluster of one" in (await _recover(servers, "a", "--yes")).output


async def test_what_recover_refuses(servers: Servers) -> None:
    """A running server, a majority that exists, no confirmation, no data. The cluster goes on."""
    assert "stop it first" in (await _recover(servers, "a", "--yes")).output
    await servers.kill("a", "b")
    assert "start this server as it is" in (await _recover(servers, "a", "--yes")).output
    await servers.kill("c")
    unconfirmed = await _recover(servers, "a")
    assert unconfirmed.exit_code == 9
    assert "The other members are: b, c." in unconfirmed.output
    assert "--yes" in unconfirmed.output
    servers.wipe("c")
    assert "no data of a cluster" in (await _recover(servers, "c", "--yes")).output
    await servers.start("a", "b")
    await servers.put("b", "new")
    assert servers.keys("b") == {"old", "new"}


async def test_a_kill_leaves_the_former_cluster_or_the_recovered_one(servers: Servers) -> None:
    """The directory is copied at each sync. The command can be run again on each copy."""
    await servers.kill("a", "b", "c")
    with copies_at_syncs(servers.folder / "a") as copies:
        await _recovered(servers, "a")
    outcomes = set()
    for copy in copies:
        machine = RegistryMachine()
        with locked(copy / "raft") as disk:
            members = replay(disk, machine).configuration.servers
        outcomes.add((len(members), bool(lineage_of(machine.state).replaces)))
        assert set(machine.state.kv.rows) == {"old"}
        servers.settings["copy"] = ServerSettings(data_dir=str(copy))
        await _recovered(servers, "copy")
    assert outcomes == {(3, False), (1, True)}


async def test_recover_reads_the_default_settings(
    servers: Servers, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Those in `RAFTREG_DIR`."""
    await servers.kill("a", "b", "c")
    monkeypatch.setenv("RAFTREG_DIR", str(servers.folder))
    command = (CliRunner().invoke, cli, ["operator", "recover", "--yes"])
    assert "give --config or --data-dir" in (await asyncio.to_thread(*command)).output
    (servers.folder / "server.toml").write_text(f'data_dir = "{servers.folder / "b"}"')
    assert "b is now a cluster of one" in (await asyncio.to_thread(*command)).output


async def test_old_servers_stop_when_they_return(servers: Servers) -> None:
    """The recovered cluster is not disturbed, and takes them back without their data."""
    await servers.kill("a", "b", "c")
    await _recovered(servers, "a")
    await servers.start("a")
    await servers.put("a", "new")
    term = servers.replicas["a"].status().term
    await servers.start("b", "c")
    await _are_stopped(servers, "b", "c")
    servers.wipe("b")
    await servers.start("b")
    await servers.have_voters("a", "b")
    await eventually(lambda: servers.keys("b") == {"old", "new"}, STEP_S)
    assert servers.replicas["a"].status().term == term


async def test_a_later_member_stops_an_old_majority(servers: Servers) -> None:
    """The old servers know no address of the new cluster, whose first server does not run."""
    backup = servers.back_up("a")
    await servers.kill("a", "b", "c")
    servers.place("x", "y")
    await _restore(servers, "x", backup)
    await servers.start("x", "y")
    await servers.have_voters("x", "y")
    await servers.kill("x", "y")
    await servers.start("b", "c")
    await servers.put("b", "in the dark")
    await servers.start("y")
    await _are_stopped(servers, "b", "c")


async def test_a_recovery_of_a_recovered_cluster_stops_both(servers: Servers) -> None:
    """The lineage is passed on by a backup."""
    await servers.kill("a", "b", "c")
    await _recovered(servers, "a")
    await servers.start("a")
    await servers.put("a", "new")
    backup = servers.back_up("a")
    await servers.kill("a")
    servers.place("x")
    await _restore(servers, "x", backup)
    await servers.start("x", "b")
    await _are_stopped(servers, "b")
    await servers.start("a")
    await _are_stopped(servers, "a")
    await servers.put("x", "newer")


async def test_of_two_recoveries_the_later_one_stays(servers: Servers) -> None:
    """A stopped server can be recovered again, but not while its successor works."""
    await servers.kill("a", "b", "c")
    await _recovered(servers, "a")
    await _recovered(servers, "b")
    await servers.start("a", "b")
    await _are_stopped(servers, "a")
    assert "still has a majority" in (await _recover(servers, "a", "--yes")).output
    await servers.kill("b")
    await _recovered(servers, "a")
    await servers.start("a", "b")
    await _are_stopped(servers, "b")
    await servers.put("a", "new")


async def test_a_forced_recovery_outranks_a_larger_mistaken_one(servers: Servers) -> None:
    """The servers of the mistaken one start again, as after a reboot."""
    backup = servers.back_up("a")
    await servers.kill("a", "b", "c")
    servers.wipe("b", "c")
    await _restore(servers, "b", backup)
    await servers.start("b", "c")
    await servers.have_voters("b", "c")
    await servers.kill("b", "c")
    assert (await _recover(servers, "a", "--yes", "--force")).exit_code == 0
    await servers.start("a", "b", "c")
    await _are_stopped(servers, "b", "c")
    await servers.put("a", "new")


async def test_a_forgotten_restore_does_not_stop_the_cluster(servers: Servers) -> None:
    """A server loses its disk and restores the old backup, while the others are down."""
    backup = servers.back_up("a")
    await servers.kill("a", "b", "c")
    servers.wipe("a", "b", "c")
    await _restore(servers, "a", backup)
    await servers.start("a", "b", "c")
    await servers.have_voters("a", "b", "c")
    await servers.put("b", "new")
    await servers.kill("a", "b", "c")
    servers.wipe("a")
    await _restore(servers, "a", backup)
    await servers.start("a", "b", "c")
    await _are_stopped(servers, "a")
    await servers.put("b", "newer")
    assert servers.keys("b") == {"old", "new", "newer"}


async def test_restore_refuses_while_a_cluster_works(servers: Servers) -> None:
    """That of the backup, wherever it is restored; or one at `join`, made by the same flag."""
    backup = servers.back_up("a")
    servers.place("x", "y")
    with pytest.raises(Conflict, match="a, b, c still has a majority"):
        await _restore(servers, "x", backup)
    await servers.kill("a", "b")
    await _restore(servers, "x", backup)
    await servers.start("x")
    with pytest.raises(Conflict, match="let this server join it"):
        await _restore(servers, "y", backup)
    assert not has_cluster(servers.settings["y"].data_dir)


async def test_only_voters_count_for_the_majority(servers: Servers) -> None:
    """Two of three voters run, beside a fourth member that never caught up."""
    late = Server(id="late", name="late", address=f"{servers.settings['c'].bind}:1", voter=False)

    async def is_added() -> bool:
        for replica in servers.replicas.values():
            if replica.node.leads:
                with suppress(RaftregError):
                    await replica._changes._commit(lambda now: now.with_server(late))
                    return True
        return False

    await until("the fourth member", is_added)
    await servers.kill("c")
    await servers.put("a", "new")
    servers.place("x")
    with pytest.raises(Conflict, match="a, b still has a majority"):
        await _restore(servers, "x", servers.back_up("a"))


async def test_no_invitation_of_a_backup_is_valid_again(servers: Servers) -> None:
    """An invitation may have been used or revoked since."""
    invitation = Invitation(secret_hash=bytes(32), server=True, uses_max=1)
    servers.machines["a"].state.invitations[invitation.id] = invitation
    assert read_backup(servers.back_up("a")).state.invitations == {}


def _state_of(servers: Servers, name: str) -> State:
    with locked(raft_directory(servers.settings[name].data_dir)) as disk:
        replay(disk, machine := RegistryMachine())
    return machine.state


async def test_a_recovery_makes_a_new_mesh_root(servers: Servers) -> None:
    """The saved one may have been replaced. Only a survivor trusts it for some minutes."""
    now_s = SystemClock().wall()
    old = new_root("mesh", now_s=now_s, ttl_s=86_400)
    await servers.replicas["a"].propose(
        encode(AuthoritySet(previous="", cluster_id="mesh", root=old)), timeout_s=STEP_S
    )
    await eventually(lambda: servers.machines["a"].state.connect.roots, STEP_S)
    backup = servers.back_up("a")
    await servers.kill("a", "b", "c")
    servers.wipe("b")
    await _recovered(servers, "a")
    await _restore(servers, "b", backup)
    recovered, restored = (_state_of(servers, name).connect for name in "ab")
    assert [root.id == old.id for root in restored.roots] == [False]
    assert [root.id == old.id for root in recovered.roots] == [False, True]
    assert now_s < recovered.roots[1].trusted_until <= SystemClock().wall() + 600
    for authority in (recovered, restored):
        assert authority.cluster_id == "mesh"
        link, issuer = (authority.active.cross_signed, old.certificate)
        load_certificate(link.encode()).verify_directly_issued_by(load_certificate(issuer.encode()))


async def test_a_backup_from_before_enforcement_does_not_end_it(servers: Servers) -> None:
    saved = AclSettings(mode=Mode.AUDIT, allow_by_default=True, modify_index=1)
    servers.machines["a"].state.acl.put_settings(saved)
    backup = servers.back_up("a")
    await servers.kill("a", "b", "c")
    servers.wipe("a")
    acl = AccessSettings(enabled=True, enforce=True)
    servers.settings["a"] = msgspec.structs.replace(servers.settings["a"], acl=acl)
    await _restore(servers, "a", backup)
    found = _state_of(servers, "a").acl.settings
    assert (found.mode, found.allow_by_default) == (Mode.ENFORCE, False)


async def test_restore_happens_once(servers: Servers) -> None:
    """The flag may stay, also without its file. Other data and other files are refused."""
    backup = servers.back_up("a")
    await servers.kill("a", "b", "c")
    servers.wipe("a")
    with pytest.raises(InvalidRequest, match="can't read the backup"):
        await _restore(servers, "a", backup.with_name("missing"))
    await _restore(servers, "a", backup)
    await servers.start("a")
    await servers.put("a", "new")
    await servers.kill("a")
    other = backup.rename(backup.with_name("other"))
    before = files_of(servers.folder)
    await _restore(servers, "a", backup)
    for name in "ab":
        with pytest.raises(ConfigurationError, match="nothing was changed"):
            await _restore(servers, name, other)
    assert files_of(servers.folder) == before


@pytest.mark.parametrize("data_format", [1, 2, 3, 4, 5])
async def test_data_and_backups_of_released_versions(tmp_path: Path, data_format: int) -> None:
    """Both ways lead to the same keys."""
    with tarfile.open(Path(__file__).parents[2] / f"released/format-{data_format}.tar.gz") as tar:
        tar.extractall(tmp_path)
    # Their members had addresses that other processes may have now.
    with mock.patch("raftreg.raft.network.probe._hellos", mock.AsyncMock(return_value={})):
        async with servers_in(tmp_path, "s1", "x") as servers:
            await _recovered(servers, "s1")
            await _restore(servers, "x", tmp_path / "backup.snap")
    states = [RegistryMachine(), RegistryMachine()]
    for name, machine in zip(("s1", "x"), states, strict=True):
        with locked(tmp_path / name / "raft") as disk:
            assert len(replay(disk, machine).configuration.servers) == 1
    recovered, restored = (set(machine.state.kv.rows) for machine in states)
    assert recovered == restored != set()


def _recover_as_this_user(data_dir: str, owner: tuple[int, int]) -> set[tuple[int, int]]:
    """Recover a copy of a directory that has an owner; return the owners of its files."""
    with tempfile.TemporaryDirectory() as name:  # the owner can't enter that of the test
        folder = Path(name)
        shutil.copytree(data_dir, folder, dirs_exist_ok=True)
        for path in (folder, *folder.rglob("*")):
            os.chown(path, *owner)
        subprocess.run(raftreg("operator", "recover", "--yes", "--data-dir", name), check=True)
        assert any(folder.rglob("*.snap"))
        return {(path.stat().st_uid, path.stat().st_gid) for path in folder.rglob("*")}


async def test_the_files_stay_with_their_owner(servers: Servers) -> None:
    """If root runs the test, the owner is another user."""
    owner = (os.geteuid() or 4321, os.getegid() or 4322)
    await servers.kill("a", "b", "c")
    data_dir = servers.settings["a"].data_dir
    assert await asyncio.to_thread(_recover_as_this_user, data_dir, owner) == {owner}
