"""A bug in an optional background loop is logged, and the server goes on."""

from __future__ import annotations

import pytest

from raftreg import background
from raftreg.clock import SystemClock
from tests.server.conftest import running
from tests.support.waiting import eventually


@pytest.mark.parametrize(
    "loop",
    [
        "access_reports.AccessReports",
        "call_records.CallRecords",
        "chaos.dates.DateKeeper",
        "chaos.leader.ChaosLeader",
        "coordinates.CoordinateQueue",
        "disks.Disks",
        "rollouts.leader.RolloutLeader",
    ],
)
async def test_a_failing_loop_starts_again(loop, monkeypatch, whole_log):
    starts = []

    async def run(_self):
        starts.append(loop)
        raise KeyError("a bug")

    monkeypatch.setattr(background, "RESTART_AFTER_S", 0.001)
    monkeypatch.setattr(f"raftreg.server.{loop}.run", run)
    async with running(SystemClock()) as api:
        await eventually(lambda: len(starts) > 1)
        assert await api.json("PUT", "/v1/kv/still", data="there") is True
    assert "background_loop_failed" in whole_log.text
