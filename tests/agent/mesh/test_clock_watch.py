"""A host whose clock is off says so."""

from __future__ import annotations

from email.utils import formatdate

from structlog.testing import capture_logs

from raftreg.clock import ManualClock
from raftreg_agent.expiry.lease import ClockWatch


def test_a_clock_that_is_off_is_told_once_and_so_is_its_repair() -> None:
    """Less than a minute is no news; an answer without a date tells nothing."""
    clock = ManualClock(1_800_000_000.0)
    watch = ClockWatch(clock)
    with capture_logs() as logs:
        for behind_s in (0.0, 30.0, 4 * 86_400.0, 4 * 86_400.0, 0.0):
            watch.compare({"Date": formatdate(clock.wall() - behind_s, usegmt=True)})
            for nothing in ({}, {"Date": "yesterday"}):
                watch.compare(nothing)
    assert [(line["event"], line.get("clock")) for line in logs] == [
        ("clock_is_off", "4 days ahead of the registry's"),
        ("clock_is_right_again", None),
    ]
