"""Disks of the servers: measured by each server, shown by all."""

from pathlib import Path

import pytest

from raftreg.errors import NotProposed
from raftreg.raft.metrics import TIME_BOUNDS_S, Distribution
from raftreg.runtime.clock import ManualClock
from raftreg.server.cluster import disks
from raftreg.server.cluster.disks import _REPORT, PERIODS, SILENT_S, DiskReport, SyncTimes
from tests.server.conftest import Running

HEALTH = "/v1/operator/autopilot/health"


async def test_health_has_the_disk_of_each_server(
    timed: Running, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The server can use all of the total. A leader that does not know reports is no error."""
    (server,) = (await timed.json("GET", HEALTH))["Servers"]
    assert "DiskFreeBytes" not in server  # this server keeps its log in memory
    on_disk = timed.server.cluster.disks
    on_disk._directory, syncs = str(tmp_path), Distribution(TIME_BOUNDS_S)
    syncs.observe(0.003)
    monkeypatch.setattr(on_disk, "_syncs", lambda: syncs)
    monkeypatch.setattr(on_disk, "_own", await on_disk._measure())
    (server,) = (await timed.json("GET", HEALTH))["Servers"]
    assert 0 < server["DiskFreeBytes"] <= server["DiskTotalBytes"]
    assert server["FsyncP99Ms"] == 5.0

    async def refuse(*_: object) -> None:
        raise NotProposed("Request decode failed")

    monkeypatch.setattr(on_disk._leader, "send", refuse)
    assert (await on_disk.known()).keys() == {server["ID"]}


async def test_silent_servers_are_forgotten(timed: Running) -> None:
    """Their last report would be misleading."""
    ask, own = timed.server.cluster.disks._leader.send, DiskReport(server="a")
    await ask(_REPORT, own)
    known = await ask(_REPORT, DiskReport(server="b"))
    assert {each.server for each in known.reports} >= {"a", "b"}
    assert isinstance(timed.clock, ManualClock)
    timed.clock.advance(SILENT_S + 1)
    assert (await ask(_REPORT, own)).reports == (own,)


async def test_a_disk_that_can_not_be_read(timed: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    """The other fields are there all the same."""

    def fail(_: str) -> None:
        raise OSError(5, "Input/output error")

    monkeypatch.setattr(disks.shutil, "disk_usage", fail)
    monkeypatch.setattr(timed.server.cluster.disks, "_syncs", lambda: Distribution(TIME_BOUNDS_S))
    assert await timed.server.cluster.disks._measure() == DiskReport(server="6a3f")


def test_syncs_of_the_last_minute_count() -> None:
    """99 of 100 took at most as long as the result says."""
    times, syncs = SyncTimes(), Distribution(TIME_BOUNDS_S)
    assert times.turn(syncs) is None
    for _ in range(200):
        syncs.observe(0.003)
    syncs.observe(1.0)
    assert times.turn(syncs) == 5.0
    for _ in range(10):
        syncs.observe(60.0)
    assert times.turn(syncs) == 2500.0
    assert [times.turn(syncs) for _ in range(PERIODS)][-1] is None
