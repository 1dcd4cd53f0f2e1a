"""The log of an agent tells the begin and the end of a lasting fault, once each."""

import structlog
from structlog.testing import capture_logs

from raftreg.runtime.clock import ManualClock
from raftreg_agent.expiry.outage import Outage


def test_the_begin_and_the_end_are_logged_once() -> None:
    """The first line has the reason and the consequence, the last one the duration."""
    clock = ManualClock()
    outage = Outage(
        structlog.get_logger(), clock, broken="off", mended="on", consequence="nothing works"
    )
    with capture_logs() as logged:
        outage.ends()
        for reason in ("refused", "timeout"):
            outage.begins(reason)
            clock.advance(2.0)
        assert outage.lasts
        for _ in range(2):
            outage.ends()
        assert not outage.lasts
    begin, end = logged
    assert (begin["event"], begin["reason"], begin["consequence"]) == (
        "off",
        "refused",
        "nothing works",
    )
    assert (end["event"], end["lasted_s"]) == ("on", 4.0)
