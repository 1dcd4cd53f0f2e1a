"""Scheduled backups: when they are written, which are removed, and what is reported."""

import asyncio
import errno
import threading
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

from raftreg.config import ServerSettings
from raftreg.config.authority import store_authority, write_authority
from raftreg.config.backup import BackupSettings
from raftreg.core import commands, levels
from raftreg.core.access.commands import AclConfigure, AclPolicySet, AclTokenDelete
from raftreg.core.access.host_tokens import host_admit
from raftreg.core.access.invitations import Invitation
from raftreg.core.access.records import AclPolicy, AclToken, Mode
from raftreg.core.apply import apply
from raftreg.core.commands import IntentionSet, KVOp, KVVerb
from raftreg.core.datacenters.records import DatacenterAdd, DatacenterGrant, DatacenterRemove
from raftreg.core.snapshots import decoding
from raftreg.errors import NoLeader, RaftregError
from raftreg.raft.api import Server
from raftreg.raft.memory_replica import InMemoryReplica
from raftreg.runtime.clock import ManualClock, SystemClock
from raftreg.server.machine import RegistryMachine
from raftreg.server.snapshots import archive, backup_files, backups
from raftreg.server.snapshots.archive import read_backup
from raftreg.server.snapshots.backups import CHANGES_S, OVERDUE_S, RETRY_S, BackupReport, Backups
from tests.cli.processes.founding_rig import files_of, servers_in
from tests.core.datacenters.test_writes import row_of
from tests.server.conftest import running
from tests.support.waiting import eventually, until

INTERVAL_S = 3600.0
YEAR_S = 365 * 86_400.0
MIB = 1 << 20


class Host:
    """A server with a manual clock, which keeps three backups unless told otherwise."""

    def __init__(self, root: Path, node: str = "s1", server_id: str = "6a3f") -> None:
        self.root, self.node, self.directory = root, node, root / "backups"
        self.clock, self.machine = ManualClock(1.8e9), RegistryMachine()
        server = Server(id=server_id, name=node, address="127.0.0.1:8300")
        self.replica = InMemoryReplica(server, self.machine, self.clock)
        self.restart()

    def restart(self, keep: int = 3) -> None:
        """Forget all but the files."""
        settings = ServerSettings(
            node=self.node,
            data_dir=str(self.root),
            authority_dir=str(self.root / "authority"),
            backup=BackupSettings(dir=str(self.directory), interval_s=INTERVAL_S, keep=keep),
        )
        self.backups = Backups(settings, self.replica, self.machine, self.clock)

    def put(self, value: bytes, key: str = "a") -> None:
        """Set a key."""
        self.machine.apply(commands.encode(KVOp(verb=KVVerb.SET, key=key, value=value)), 0)

    async def after(self, seconds: float) -> BackupReport:
        """Let time pass, write a backup if one is due, and return the report."""
        self.clock.advance(seconds)
        await self.backups.write_if_due()
        return self.backups.report()

    async def save(self, *values: int) -> None:
        """Let one interval pass for each value."""
        for value in values:
            self.put(b"%d" % value)
            assert await self.after(INTERVAL_S) == BackupReport(age_s=0.0)

    def saved(self) -> list[int]:
        """Return the value in each file of the directory, by the order of their names."""
        files = sorted(self.directory.iterdir())
        return [int(read_backup(file, decoding.restore).state.kv.rows["a"].value) for file in files]


@pytest.fixture
async def host(tmp_path: Path) -> Host:
    made = Host(tmp_path)
    await made.replica.start()
    return made


async def test_the_first_backup_comes_at_once_and_is_private(host):
    write_authority(str(host.root / "authority"), {"ca-key.pem": b"key"})
    host.put(b"1")
    assert await host.after(0) == BackupReport(age_s=0.0)
    (file,) = host.directory.iterdir()
    assert file.name == "s1-6a3f-000001-20270115T080000Z.snap"
    assert (file.stat().st_mode & 0o777, host.directory.stat().st_mode & 0o777) == (0o600, 0o700)
    assert read_backup(file, list).authority == {"ca-key.pem": b"key"}


async def test_one_backup_for_each_interval_and_the_newest_stay(host):
    await host.save(1, 2, 3, 4)
    assert await host.after(INTERVAL_S - 1) == BackupReport(age_s=INTERVAL_S - 1)
    assert host.saved() == [2, 3, 4]


async def test_new_hosts_cause_one_extra_backup_that_pushes_no_other_out(host):
    await host.save(1, 2, 3)
    for value in (4, 5, 6):
        admitted = host_admit(Invitation(secret_hash=b""), f"h{value}", str(value), 0)
        host.machine.state.acl.put_token(admitted.token)
        host.put(b"%d" % value)
        await host.after(CHANGES_S)
        host.put(b"0")
        await host.after(CHANGES_S)
        assert host.saved() == [1, 2, 3, value]
    host.restart()
    await host.after(INTERVAL_S - 6 * CHANGES_S)
    assert host.saved() == [2, 3, 0]


async def test_joins_grants_and_removals_cause_a_backup(host):
    await host.save(1)
    host.machine.state.level = levels.NEWEST
    added = DatacenterAdd(row=row_of("east"), setting="dc1")
    granted = DatacenterGrant(name="east", services=("api",))
    for command in (added, granted, DatacenterRemove(name="east")):
        assert apply(host.machine.state, command, 0).result is True
        await host.after(CHANGES_S)
        saved = read_backup(max(host.directory.iterdir()), decoding.restore).state
        assert saved.datacenters == host.machine.state.datacenters


async def test_each_end_of_trust_causes_a_backup(host):
    """A recovery from the newest backup would bring it back."""
    state = host.machine.state
    state.level = levels.NEWEST
    state.acl.put_token(AclToken(accessor="t", secret_hash=b"t"))
    state.acl.put_policy(AclPolicy(id="p", name="p", rules='acl = "write"'))
    await host.save(1)
    commands = (
        AclTokenDelete(accessors=("t",)),
        AclPolicySet(policy=AclPolicy(id="p", name="p"), update=True),
        AclConfigure(mode=Mode.ENFORCE, expected_mode=Mode.OFF),
        IntentionSet(source="web", destination="db", action="deny"),
    )
    for value, command in enumerate(commands, 2):
        apply(state, command, 0)
        host.put(b"%d" % value)
        await host.after(CHANGES_S)
        assert host.saved() == [1, value]


async def test_new_cas_cause_a_backup_even_across_a_restart(host):
    await host.save(1)
    store_authority(str(host.root), {"ca-key.pem": b"new"})
    host.restart()
    await host.after(CHANGES_S)
    assert read_backup(max(host.directory.iterdir()), list).authority == {"ca-key.pem": b"new"}


async def test_a_restart_keeps_the_schedule(host):
    await host.save(1)
    host.put(b"2")
    for minutes in (20, 40):
        host.restart()
        assert await host.after(1200) == BackupReport(age_s=minutes * 60)
    assert host.saved() == [1]
    await host.after(1200)
    assert host.saved() == [1, 2]


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("years", [-100, -2, 2, 100])
async def test_a_jump_of_the_clock_neither_stops_backups_nor_removes_new_ones(
    host, years, restarts
):
    await host.save(1, 2, 3)
    for jump_s, values in ((years * YEAR_S, (4, 5)), (-years * YEAR_S, (6, 7))):
        host.clock.jump_wall(jump_s)
        if restarts:
            host.restart()
        await host.save(*values)
        await host.after(RETRY_S)
        assert host.saved() == [values[0] - 1, *values]


async def test_only_its_own_files_are_removed(host):
    """Not those of a server with a similar name, nor those from before the loss of its data."""
    for other in (Host(host.root, "s1-6a3f", "000001"), Host(host.root, "s1", "77c0")):
        await other.replica.start()
        await other.save(1, 2, 3)
    for name in ("s1.snap", "s1-6a3f-000001-20270115T080000Z.snap.gpg", ".s2-6a3f-partial"):
        (host.directory / name).touch()
    others = set(host.directory.iterdir())
    await host.save(1, 2, 3, 4, 5)
    assert others <= set(host.directory.iterdir())
    assert len(set(host.directory.iterdir()) - others) == 3


async def test_a_server_without_data_writes_nothing(host):
    assert await host.after(1) == BackupReport()
    assert host.saved() == []


async def test_a_server_without_a_leader_writes_nothing_and_is_overdue(host, monkeypatch):
    async def no_leader(_):
        raise NoLeader

    await host.save(1, 2, 3)
    host.put(b"4")
    with monkeypatch.context() as patch:
        patch.setattr(host.replica, "read_index", no_leader)
        assert await host.after(INTERVAL_S) == BackupReport(age_s=INTERVAL_S)
        report = await host.after(2 * OVERDUE_S)
    assert report.age_s == INTERVAL_S + 2 * OVERDUE_S
    assert "overdue by 20 minutes. No attempt to write it" in report.problem
    assert host.saved() == [1, 2, 3]
    assert await host.after(0) == BackupReport(age_s=0.0)


async def test_a_removed_server_writes_nothing_and_removes_nothing(tmp_path):
    directory, clock = tmp_path / "backups", ManualClock()
    async with servers_in(tmp_path, "a", "b", "c") as servers:
        await servers.start("a", "b", "c", expect=3)
        await servers.have_voters("a", "b", "c")
        await servers.put("a", "key")
        replica, schedule = servers.replicas["c"], BackupSettings(dir=str(directory), keep=1)
        settings = msgspec.structs.replace(servers.settings["c"], backup=schedule)
        saving = Backups(settings, replica, servers.machines["c"], clock)

        async def has_saved() -> bool:
            await saving.write_if_due()
            return saving.report().age_s is not None

        await until("a backup", has_saved)
        before = files_of(directory)
        await until("the removal", lambda: _is_removed(servers, "c"))
        clock.advance(2 * schedule.interval_s)
        await saving.write_if_due()
    assert files_of(directory) == before
    assert "overdue" in saving.report().problem


async def _is_removed(servers, name):
    status = servers.replicas[name].status()
    with suppress(RaftregError):
        await servers.replicas["a"].remove_server(status.id)
    return status.removed


async def test_a_backup_leaves_room_for_the_log(host, monkeypatch):
    await host.save(1, 2, 3)
    host.put(b"4")
    host.put(bytes(MIB), "large")
    disk = SimpleNamespace(free=165 * MIB)
    monkeypatch.setattr(backup_files.shutil, "disk_usage", lambda _: disk)
    report = await host.after(INTERVAL_S)
    assert "has 165 MiB free, and a backup needs 167 MiB" in report.problem
    assert host.saved() == [1, 2, 3]
    host.restart(keep=2)
    assert "lower backup.keep" in (await host.after(0)).problem
    assert host.saved() == [2, 3]
    disk.free = 168 * MIB
    assert (await host.after(RETRY_S - 1)).problem
    assert await host.after(1) == BackupReport(age_s=0.0)
    assert host.saved() == [3, 4]


def _fills_the_disk(_):
    raise OSError(errno.ENOSPC, "No space left on device")


def _damages(handle):
    backup_files.os.pwrite(handle, b"damage", 100)


def _has_a_bug(_):
    raise KeyError("a bug")


@pytest.mark.parametrize(
    ("sync", "said"),
    [(_fills_the_disk, "No space left"), (_damages, "and its disk"), (_has_a_bug, "KeyError")],
)
async def test_a_failed_backup_leaves_no_file_and_removes_none(host, monkeypatch, sync, said):
    await host.save(1, 2, 3)
    with monkeypatch.context() as patch:
        patch.setattr(backup_files, "sync_data", sync)
        report = await host.after(INTERVAL_S)
    assert said in report.problem
    assert report.age_s == INTERVAL_S
    assert host.saved() == [1, 2, 3]
    await host.save(4)


async def test_a_state_that_can_not_be_decoded_is_no_backup(host, monkeypatch):
    await host.save(1)
    chunks = list(host.machine.snapshot())
    monkeypatch.setattr(host.machine, "snapshot", lambda: iter(chunks[:-1]))
    assert "can't be read here" in (await host.after(INTERVAL_S)).problem
    assert host.saved() == [1]


async def test_a_directory_that_can_not_be_made_is_tried_again(host):
    host.directory.touch()
    host.put(b"1")
    assert f"{host.directory}: File exists. Check that" in (await host.after(0)).problem
    host.directory.unlink()
    assert await host.after(RETRY_S) == BackupReport(age_s=0.0)


async def test_the_file_of_a_crash_is_removed_at_the_start(host):
    await host.save(1)
    (host.directory / ".s1-6a3f-partial").write_bytes(b"half")
    host.restart()
    await host.after(1)
    assert host.saved() == [1]


def test_the_file_of_a_crash_expires_with_the_others(tmp_path):
    partial = tmp_path / ".before-restore-partial"
    partial.write_bytes(b"half")
    files = backup_files.BackupFiles(tmp_path, "before", "restore")
    for ahead_s, stays in ((-1, True), (1, False)):
        files.expire(partial.stat().st_mtime + ahead_s)
        assert partial.exists() is stays


async def test_a_stop_does_not_wait_for_the_backup(host, monkeypatch):
    began, may_go_on = threading.Event(), threading.Event()
    monkeypatch.setattr(archive, "pause_thread", lambda _: (began.set(), may_go_on.wait(60)))
    host.put(b"1")
    async with asyncio.TaskGroup() as tasks:
        writing = tasks.create_task(host.backups.run())
        await eventually(began.is_set)
        writing.cancel()
    assert [file.name for file in host.directory.iterdir()] == [".s1-6a3f-partial"]
    may_go_on.set()
    await eventually(lambda: not any(host.directory.iterdir()))


async def test_a_server_reports_its_backups_in_health_and_metrics(tmp_path, monkeypatch):
    monkeypatch.setattr(backups, "CHECK_S", 0.01)
    async with running(ManualClock(), backup=BackupSettings(dir=str(tmp_path))) as api:
        await api.json("PUT", "/v1/kv/a", data=b"1")
        await eventually(lambda: api.server.backups.report().age_s is not None)
        api.advance(90)
        (server,) = (await api.json("GET", "/v1/operator/autopilot/health"))["Servers"]
        assert server["Backup"] == {"AgeSeconds": 90, "Problem": ""}
        assert api.server.parts.registry.get_sample_value("raftreg_backup_age_seconds") == 90
        assert api.server.parts.registry.get_sample_value("raftreg_backup_failing") == 0


async def test_a_server_without_the_setting_reports_nothing():
    async with running(SystemClock()) as api:
        (server,) = (await api.json("GET", "/v1/operator/autopilot/health"))["Servers"]
        assert "Backup" not in server
        assert api.server.parts.registry.get_sample_value("raftreg_backup_age_seconds") is None
