"""A saved status counts only as long as it would have without the restart."""

import errno
import json
import os
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random
from typing import Any

import pytest

from raftreg.config import AgentSettings
from raftreg.core.catalog.table import Catalog
from raftreg.model import Node, Status
from raftreg.runtime.clock import ManualClock
from raftreg.schema.catalog.checks import check_definition
from raftreg_agent.checks.alias import AliasChecks
from raftreg_agent.checks.machine import TTL_EXPIRED, CheckMachine, CheckResult
from raftreg_agent.checks.scheduler import CheckScheduler
from raftreg_agent.registration import persistence, record_log
from raftreg_agent.registration.last_results import PROBE_GRACE_S
from raftreg_agent.registration.ledger import SyncLedger
from raftreg_agent.registration.persistence import RegistrationPersistence
from raftreg_agent.registration.registrations import Registrations
from raftreg_agent.registration.state import KnownStatus, LocalState, Source
from raftreg_agent.registration.store import RESULTS_NAME, Store, StoredRegistrations
from tests.support.waiting import eventually

TTL = {"Name": "c", "TTL": "15s"}


class Host:
    """The parts of an agent that keep its checks over a restart. Nothing runs by itself."""

    def __init__(self, folder: Path, clock: ManualClock) -> None:
        self.clock = clock
        self.store = Store(folder / "data")
        self.state = LocalState(Node(name="n", address="127.0.0.1"), SyncLedger())
        self.persistence = RegistrationPersistence(self.store, self.state)
        (folder / "files").mkdir(exist_ok=True)
        self.registrations = Registrations(
            AgentSettings(node="n", config_dir=str(folder / "files")),
            self.state,
            CheckScheduler({}, clock, Random(1), observed=print, expired=print),
            AliasChecks(self.state, Catalog, clock.monotonic, print),
            self.persistence,
            clock,
            lambda: None,
        )

    @property
    def check(self) -> CheckMachine:
        """Health of the only check."""
        return self.state.checks["c"].machine

    def register(self, body: dict[str, Any]) -> None:
        """Register the check as an API client does."""
        self.registrations.put_check(check_definition(body), Source.API)
        self.persistence.put_check("c")

    async def beat(self, after_s: float = 0.0) -> None:
        """Let time pass, send a heartbeat, and wait for the files."""
        self.clock.advance(after_s)
        self.state.set_ttl_status("c", Status.PASSING, "", self.clock.monotonic())
        assert await self.persistence.flush() is None


@asynccontextmanager
async def started(
    folder: Path, clock: ManualClock, adopted: StoredRegistrations | None = None
) -> AsyncIterator[Host]:
    host = Host(folder, clock)
    await host.registrations.restore(host.store.open().merged(adopted or StoredRegistrations()))
    try:
        yield host
    finally:
        await host.store.close()


def define(folder: Path, check: dict[str, Any]) -> None:
    (folder / "files").mkdir(exist_ok=True)
    service = {"Name": "web", "Check": check | {"CheckID": "c"}}
    (folder / "files" / "web.json").write_text(json.dumps({"service": service}))


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> ManualClock:
    monkeypatch.setattr(persistence, "boot_id", lambda: "first")
    return ManualClock()


@pytest.mark.parametrize("jump_s", [0, -3600, 3600])
@pytest.mark.parametrize("initial", [{}, {"Status": "passing"}])
@pytest.mark.parametrize("source", [Source.API, Source.CONFIG])
async def test_restarts_neither_shorten_nor_extend_a_ttl(
    tmp_path: Path, clock: ManualClock, source: Source, initial: dict[str, str], jump_s: float
) -> None:
    if source is Source.CONFIG:
        define(tmp_path, TTL | initial)
    async with started(tmp_path, clock) as host:
        if source is Source.API:
            host.register(TTL | initial)
        for _ in range(5):
            await host.beat(after_s=10)
        shutil.copytree(tmp_path, killed := tmp_path / "killed")
    deadline_s = clock.monotonic() + 15
    clock.jump_wall(jump_s)
    for _ in range(2):
        clock.advance(7)
        async with started(killed, clock) as host:
            assert (host.check.status, host.check.ttl_deadline_s) == (Status.PASSING, deadline_s)
    for _ in range(2):
        clock.advance(2)
        async with started(killed, clock) as host:
            assert (host.check.status, host.check.output) == (Status.CRITICAL, TTL_EXPIRED)


async def test_a_reload_is_no_heartbeat(tmp_path: Path, clock: ManualClock) -> None:
    define(tmp_path, TTL)
    async with started(tmp_path, clock) as host:
        await host.beat()
        deadline_s = host.check.ttl_deadline_s
        clock.advance(10)
        await host.registrations.reload()
        assert host.check.ttl_deadline_s == deadline_s


async def test_a_heartbeat_costs_no_sync(
    tmp_path: Path, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Heartbeats that follow each other closely are not even written."""
    async with started(tmp_path, clock) as host:
        host.register(TTL)
        await host.beat()
        for name in ("sync_data", "write_durably"):
            monkeypatch.delattr(record_log, name)
        for _ in range(100):
            await host.beat(after_s=0.25)
    assert len((tmp_path / "data" / RESULTS_NAME).read_bytes().splitlines()) == 1 + 100 // 3


@pytest.mark.parametrize(
    ("away_s", "status"), [(5, Status.PASSING), (PROBE_GRACE_S + 11, Status.CRITICAL)]
)
async def test_a_probed_status_outlasts_a_restart_but_no_outage(
    tmp_path: Path, clock: ManualClock, away_s: float, status: Status
) -> None:
    async with started(tmp_path, clock) as host:
        host.register({"Name": "c", "TCP": "127.0.0.1:1", "Interval": "10s"})
        for _ in range(20):
            clock.advance(10)
            host.state.observe("c", CheckResult(Status.PASSING), clock.monotonic())
    clock.advance(away_s)
    async with started(tmp_path, clock) as host:
        assert host.check.status is status


@pytest.mark.parametrize(
    ("source", "status"), [(Source.API, Status.CRITICAL), (Source.CONFIG, Status.PASSING)]
)
async def test_after_a_reboot_only_a_file_makes_a_check_begin_as_passing(
    tmp_path: Path,
    clock: ManualClock,
    monkeypatch: pytest.MonkeyPatch,
    source: Source,
    status: Status,
) -> None:
    body = TTL | {"Status": "passing"}
    if source is Source.CONFIG:
        define(tmp_path, body)
    async with started(tmp_path, clock) as host:
        if source is Source.API:
            host.register(body)
    monkeypatch.setattr(persistence, "boot_id", lambda: "second")
    async with started(tmp_path, clock) as host:
        assert host.check.status is status


@pytest.mark.parametrize("initial", [{}, {"Status": "passing"}])
@pytest.mark.parametrize(
    ("away_s", "status"), [(5, Status.PASSING), (20, Status.CRITICAL), (-60, Status.CRITICAL)]
)
async def test_without_stored_times_the_newest_file_tells_the_age(
    tmp_path: Path, clock: ManualClock, initial: dict[str, str], away_s: float, status: Status
) -> None:
    """Such are the data directories of versions up to 0.2."""
    async with started(tmp_path, clock) as host:
        host.register(TTL | initial)
        await host.beat()
    (tmp_path / "data" / RESULTS_NAME).unlink()
    for path in (tmp_path / "data").iterdir():
        os.utime(path, (0, clock.wall() - away_s))
    for _ in range(2):
        async with started(tmp_path, clock) as host:
            assert host.check.status is status


async def test_a_status_from_consuls_agent_is_current(tmp_path: Path, clock: ManualClock) -> None:
    async with started(tmp_path, clock) as host:
        host.register(TTL)
        await host.beat()
    clock.advance(100)
    found = StoredRegistrations(statuses=(KnownStatus("c", Status.PASSING),))
    async with started(tmp_path, clock, found) as host:
        assert host.check.status is Status.PASSING


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EDQUOT, errno.EROFS])
async def test_a_start_without_a_writable_disk_uses_what_is_there(
    tmp_path: Path, clock: ManualClock, monkeypatch: pytest.MonkeyPatch, number: int
) -> None:
    """The problem is listed until the next write, which needs no new change."""

    def refuse(*_: object) -> None:
        raise OSError(number, os.strerror(number))

    async with started(tmp_path, clock) as host:
        host.register(TTL)
        await host.beat()
    monkeypatch.setattr(record_log, "write_durably", refuse)
    async with started(tmp_path, clock) as host:
        assert host.check.status is Status.PASSING
        assert await host.persistence.flush() is not None
        (problem,) = host.persistence.problems()
        assert os.strerror(number) in problem.fact
        monkeypatch.undo()
        assert await host.persistence.flush() is None
        assert list(host.persistence.problems()) == []


async def test_the_time_of_a_probe_is_written_later_but_needs_no_further_probe(
    tmp_path: Path, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(persistence, "PROBE_TIMES_DELAY_S", 0.01)
    async with started(tmp_path, clock) as host:
        host.register({"Name": "c", "TCP": "127.0.0.1:1", "Interval": "1h"})
        write = host.persistence._changed
        for is_first in (True, False, False):
            write.clear()
            clock.advance(3600)
            host.state.observe("c", CheckResult(Status.PASSING), clock.monotonic())
            assert write.is_set() is is_first
            await eventually(write.is_set)


@pytest.mark.parametrize("has_passed", [False, True])
async def test_the_time_until_deregistration_outlasts_a_reboot(
    tmp_path, clock, monkeypatch, has_passed
):
    """The year without an agent does not count."""
    define(tmp_path, TTL | {"DeregisterCriticalServiceAfter": "3h"})
    async with started(tmp_path, clock) as host:
        clock.advance(7200)
        host.persistence.keep_critical_times()
        if has_passed:
            await host.beat()
        await host.persistence.flush()
    clock.advance(365 * 86_400)
    monkeypatch.setattr(persistence, "boot_id", lambda: "second")
    async with started(tmp_path, clock) as host:
        due_s = clock.monotonic() + (3 if has_passed else 1) * 3600
        assert [host.state.critical_too_long(due_s + it) for it in (-1, 1)] == [[], ["web"]]
