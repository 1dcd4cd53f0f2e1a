import asyncio
import errno
import os
import stat
import threading
from pathlib import Path
from random import Random
from unittest.mock import Mock

import msgspec
import pytest
from structlog.testing import capture_logs

from raftreg.errors import ConfigurationError
from raftreg.model import ServiceInstance, Status
from raftreg.schema.catalog.checks import CheckDefinition, CheckKind
from raftreg.schema.catalog.service_definition import ServiceDefinition
from raftreg_agent.registration.definitions import load
from raftreg_agent.registration.persistence import RegistrationPersistence
from raftreg_agent.registration.record_log import Key, RecordLog
from raftreg_agent.registration.state import KnownStatus
from raftreg_agent.registration.store import Store, Table
from tests.support.waiting import eventually

CHECK = CheckDefinition(
    check_id="c",
    name="c",
    kind=CheckKind.HTTP,
    url="http://x/",
    interval_s=10.0,
    headers={"A": ("b", "c")},
    status=Status.PASSING,
)
SERVICE = ServiceDefinition(
    ServiceInstance(node="n", id="a/b \u00e9" * 80, name="web", tags=("x",), port=80), (CHECK,)
)


def test_the_directory_itself_outlives_a_power_loss(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each directory on the way is synced once the one below is in it; else all could vanish."""
    synced: dict[int, set[str]] = {}
    real = os.fsync  # noqa: TID251 - wrapped below

    def fsync(fd: int) -> None:
        if stat.S_ISDIR(os.fstat(fd).st_mode):
            synced[os.fstat(fd).st_ino] = set(os.listdir(fd))
        real(fd)

    monkeypatch.setattr(os, "fsync", fsync)
    Store(tmp_path / "a" / "agent").open()
    assert synced[tmp_path.stat().st_ino] == {"a"}
    assert synced[(tmp_path / "a").stat().st_ino] == {"agent"}


async def test_what_is_written_is_read_again(tmp_path: Path) -> None:
    """Services, checks and statuses survive, whatever their ids hold."""
    store = Store(tmp_path)
    store.open()
    store.put(Table.SERVICES, SERVICE.service.id, SERVICE)
    store.put(Table.CHECKS, "c", CHECK)
    store.put(Table.STATUSES, "c", KnownStatus("c", Status.WARNING, "hm"))
    store.put(Table.STATUSES, "gone", KnownStatus("gone", Status.WARNING))
    await store.flush()
    store.remove(Table.STATUSES, "gone")
    await store.close()
    again = Store(tmp_path)
    found = again.open()
    assert found.services == (SERVICE,)
    assert found.checks == (CHECK,)
    assert found.statuses == (KnownStatus("c", Status.WARNING, "hm"),)
    await again.close()


@pytest.mark.parametrize("damage", [b"", b"{", b"\xff\xfe\x00", b"00000000 []", b"null"])
async def test_a_damaged_line_is_set_aside_and_said(tmp_path: Path, damage: bytes) -> None:
    """The agent starts with the rest, also the next time, and the log names the path."""
    store = Store(tmp_path)
    store.open()
    store.put(Table.SERVICES, "a", SERVICE)
    await store.flush()
    path = tmp_path / "registrations.log"
    path.write_bytes(path.read_bytes() + damage + b"\n")
    with path.open("ab") as file:
        file.write(b"".join(_lines_of(tmp_path / "other", Table.CHECKS, "c", CHECK)))
    with capture_logs() as logs:
        again = Store(tmp_path)
        found = again.open()
    assert found.services == (SERVICE,)
    assert found.checks == (CHECK,)
    assert (tmp_path / "registrations.corrupt").read_bytes() == damage + b"\n"
    assert [entry["path"] for entry in logs] == [str(path)]
    again.put(Table.STATUSES, "c", KnownStatus("c", Status.WARNING))
    await again.close()
    with capture_logs() as logs:
        assert Store(tmp_path).open().checks == (CHECK,)
    assert logs == []


async def test_a_value_of_another_version_stays_until_it_is_replaced(tmp_path: Path) -> None:
    newer = Store(tmp_path)
    newer.open()
    newer.put(Table.SERVICES, "a", KnownStatus("c", Status.WARNING))
    newer.put(Table.CHECKS, "c", CHECK)
    await newer.close()
    for is_replaced in (False, True):
        store = Store(tmp_path)
        found = store.open()
        assert (found.services, found.checks) == ((), (CHECK,))
        (problem,) = RegistrationPersistence(store, Mock()).problems()
        assert "'a'" in problem.fact
        if is_replaced:
            store.put(Table.SERVICES, "a", SERVICE)
            assert not store.unreadable
        await store.close()


@pytest.mark.parametrize("call", ["stat", "open"])
@pytest.mark.parametrize("name", ["node-id", "registrations.log"])
async def test_a_file_that_cannot_be_read_is_not_replaced(tmp_path, monkeypatch, name, call):
    def start():
        store = Store(tmp_path)
        return store.open().services, store.node_id()

    def failing(path, *args, **options):
        if path.name == name:
            raise OSError(errno.EIO, "Input/output error")
        return real(path, *args, **options)

    store = Store(tmp_path)
    store.put(Table.SERVICES, "a", SERVICE)
    await store.close()
    before, real = start(), getattr(Path, call)
    with monkeypatch.context() as patch:
        patch.setattr(Path, call, failing)
        if call == "stat":  # as in Python 3.14
            patch.setattr(Path, "exists", lambda path: path.name != name)
        with pytest.raises(ConfigurationError, match="Input/output error"):
            start()
    assert start() == before


async def test_what_a_crash_left_half_written_does_not_count(tmp_path: Path) -> None:
    """Neither a torn last line nor a file that had not replaced the old one; new lines follow."""
    store = Store(tmp_path)
    store.open()
    store.put(Table.CHECKS, "c", CHECK)
    await store.flush()
    path = tmp_path / "registrations.log"
    whole = path.read_bytes()
    (tmp_path / "registrations.tmp").write_bytes(b"{")
    for length in range(len(whole)):
        path.write_bytes(whole + whole[:length])
        again = Store(tmp_path)
        with capture_logs() as logs:
            assert again.open().checks == (CHECK,)
        assert logs == []
        again.put(Table.STATUSES, "c", KnownStatus("c", Status.WARNING, str(length)))
        await again.close()
        found = Store(tmp_path).open()
        assert (found.checks, len(found.statuses)) == ((CHECK,), 1)
    assert not (tmp_path / "registrations.tmp").exists()


async def test_the_file_does_not_grow_for_ever(tmp_path: Path) -> None:
    """Values that were replaced are left out when there are many of them."""
    store = Store(tmp_path)
    store.open()
    for turn in range(400):
        store.put(Table.STATUSES, "c", KnownStatus("c", Status.WARNING, str(turn) * 10_000))
        await store.flush()
    assert (tmp_path / "registrations.log").stat().st_size < 5 * 30_000
    await store.close()
    assert Store(tmp_path).open().statuses[0].output == "399" * 10_000


async def test_after_a_failed_write_everything_is_written_anew(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nobody knows what a failed write left, so nothing is put behind it."""
    store = Store(tmp_path)
    store.open()
    store.put(Table.CHECKS, "c", CHECK)
    await store.flush()

    def full(handle: int, data: bytes) -> None:
        os.write(handle, data[: len(data) // 2])
        raise OSError(28, "No space left on device")

    store.put(Table.SERVICES, "a", SERVICE)
    with monkeypatch.context() as patched:
        patched.setattr("raftreg_agent.registration.record_log._write_all", full)
        with pytest.raises(OSError, match="No space left"):
            await store.flush()
    await store.flush()
    await store.close()
    with capture_logs() as logs:
        found = Store(tmp_path).open()
    assert (found.services, found.checks, logs) == ((SERVICE,), (CHECK,), [])


async def test_a_caller_waits_for_its_own_group_alone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """All whose values are in a group go on when it is written; none of them writes for those who
    came later, or the last of many would wait for as many syncs.
    """
    permits, written = threading.Semaphore(0), asyncio.Queue[list[str]]()
    loop = asyncio.get_running_loop()

    def write(self: RecordLog, group: dict[Key, bytes | None]) -> None:
        assert permits.acquire(timeout=30)
        loop.call_soon_threadsafe(written.put_nowait, [key for _, key in group])

    monkeypatch.setattr(RecordLog, "write", write)
    store = Store(tmp_path)
    store.open()

    async with asyncio.TaskGroup() as tasks:

        def put(key: str) -> asyncio.Task[None]:
            store.put(Table.CHECKS, key, CHECK)
            return tasks.create_task(store.flush())

        first = put("first")
        await asyncio.sleep(0)  # its group is on its way
        crowd = [put(f"crowd-{number}") for number in range(5)]
        await asyncio.sleep(0)
        permits.release()
        await first
        assert await written.get() == ["first"]
        late = put("late")
        await asyncio.sleep(0)
        permits.release()
        await asyncio.gather(*crowd)
        assert await written.get() == [f"crowd-{number}" for number in range(5)]
        assert not late.done()
        permits.release()
        await late
    await store.close()


async def test_a_caller_that_goes_away_leaves_its_group_to_the_others(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The others in its group still return only when the group is on disk."""
    permits = threading.Semaphore(0)
    real = RecordLog.write

    def write(self: RecordLog, group: dict[Key, bytes | None]) -> None:
        assert permits.acquire(timeout=30)
        real(self, group)

    monkeypatch.setattr(RecordLog, "write", write)
    store = Store(tmp_path)
    store.open()
    store.put(Table.CHECKS, "c", CHECK)
    async with asyncio.TaskGroup() as tasks:
        first, second = (tasks.create_task(store.flush()) for _ in range(2))
        await asyncio.sleep(0)
        first.cancel()
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        assert not second.done()
        permits.release(2)
        await second
    assert Store(tmp_path).open().checks == (CHECK,)
    await store.close()


def _lines_of(directory: Path, table: Table, key: str, value: CheckDefinition) -> list[bytes]:
    """Return the lines that a store writes for a value."""
    directory.mkdir()
    records = RecordLog(directory / "x.log")
    records.write({(table.value, key): msgspec.json.encode(value)})
    return (directory / "x.log").read_bytes().splitlines(keepends=True)


async def test_the_node_id_stays(tmp_path: Path) -> None:
    """It is made once; a file that holds none is set aside and replaced."""
    store = Store(tmp_path)
    store.open()
    first = store.node_id(Random(1))
    assert Store(tmp_path).node_id(Random(2)) == first
    (tmp_path / "node-id").write_text("garbage")
    assert Store(tmp_path).node_id(Random(3)) != first
    assert (tmp_path / "node-id.corrupt").read_text() == "garbage"
    await store.close()


async def test_a_data_dir_that_can_not_be_made_is_refused(tmp_path: Path) -> None:
    """The text names the directory."""
    (tmp_path / "file").write_text("")
    with pytest.raises(ConfigurationError, match="data directory"):
        Store(tmp_path / "file" / "data").open()


def test_a_first_start_on_a_read_only_disk_is_refused_with_that_reason(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_: Path) -> None:
        raise OSError(errno.EROFS, "Read-only file system")

    monkeypatch.setattr("raftreg_agent.registration.store.make_directory_durably", refuse)
    with pytest.raises(ConfigurationError, match="Read-only"):
        Store(tmp_path / "data").open()


def test_a_node_id_that_can_not_be_written_is_refused(tmp_path: Path) -> None:
    """As on a full disk: the text names the directory, and the agent reports no internal error."""
    (tmp_path / "node-id.tmp").mkdir()
    with pytest.raises(ConfigurationError, match="data directory"):
        Store(tmp_path).node_id()


def test_definitions_come_from_all_files(tmp_path: Path) -> None:
    """A file may define one or several services and checks, as with Consul."""
    (tmp_path / "web.json").write_text(
        '{"service": {"name": "web", "port": 80, "check": {"ttl": "10s"}}}'
    )
    (tmp_path / "more.json").write_text(
        '{"services": [{"id": "a", "name": "api"}, {"id": "b", "name": "api"}],'
        ' "checks": [{"name": "disk", "args": ["df"], "interval": "30s"}]}'
    )
    (tmp_path / "old.hcl").write_text(
        'service {\n  name = "db"\n  connect { sidecar_service {} }\n}\nservice { name = "mail" }'
    )
    (tmp_path / "windows.json").write_text('{"check": {"name": "ping", "ttl": "9s"}}', "utf-8-sig")
    (tmp_path / "shell.json").write_text('{"service": {"name": "größe"}}', "utf-16")
    (tmp_path / "notes.txt").write_text("not a definition")
    found = load(tmp_path, "n")
    assert sorted(found.services) == ["a", "b", "db", "größe", "mail", "web"]
    assert found.services["web"].checks[0].check_id == "service:web"
    assert sorted(found.checks) == ["disk", "ping"]


def test_a_check_needs_no_name(tmp_path: Path) -> None:
    """As in Consul."""
    (tmp_path / "a.json").write_text('{"check": {"id": "c", "ttl": "9s"}}')
    assert load(tmp_path, "n").checks["c"].name == "c"


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("{", "line 1"),
        ("[]", "must hold an object"),
        ('{"servce": {}}', "unknown field 'servce'"),
        ('{"service": {"port": 1}}', "service: Missing service name"),
        ('{"services": 1}', "services: a definition is an object"),
        ('{"services": [{"name": "a"}, {"name": "b", "port": "x"}]}', r"services\[1\]: .*Port"),
        ('{"check": {"name": "c", "http": "http://x"}}', "check: .*Interval"),
        ('{"service": {"name": "a", "prot": 1}}', "prot"),
        ('{"check": {"name": "c", "tpc": "x:1"}}', 'did you mean "TCP"'),
    ],
)
def test_a_bad_definition_names_file_and_field(tmp_path: Path, text: str, says: str) -> None:
    """A person finds the place at once."""
    (tmp_path / "bad.json").write_text(text)
    with pytest.raises(ConfigurationError, match=says) as caught:
        load(tmp_path, "n")
    assert "bad.json" in str(caught.value)


@pytest.mark.parametrize("end", ["pause", "close"])
async def test_a_replaced_record_leaves_the_file(tmp_path: Path, monkeypatch, end: str) -> None:
    monkeypatch.setattr("raftreg_agent.registration.store.TIDY_S", 0.0 if end == "pause" else 1e6)
    store, file = Store(tmp_path), tmp_path / "registrations.log"
    store.open()
    for output in ("hunter2", "fine"):
        store.put(Table.STATUSES, "c", KnownStatus("c", Status.PASSING, output))
        await store.flush()
    if end == "close":
        await store.close()
    await eventually(lambda: b"hunter2" not in file.read_bytes())
    await store.close()
    assert [each.output for each in Store(tmp_path).open().statuses] == ["fine"]
