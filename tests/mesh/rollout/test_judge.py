"""The judge: verdicts on reports of both versions."""

from __future__ import annotations

import pytest

from raftreg.core.config.entries.rollout import RolloutLimits
from raftreg.mesh.rollout.judge import OUTAGE_S, Judge
from raftreg.mesh.rollout.verdict import Result, Verdict
from tests.mesh.rollout.leg_rows import new, old


class Reports:
    """A judge, and one agent that reports every two seconds."""

    def __init__(self):
        self.judge = Judge(RolloutLimits())
        self.now_s = 0.0

    def add(self, *rows, times=1):
        """Report the same rows several times, and return the result."""
        for _ in range(times):
            self.now_s += 2
            self.judge.add("host", rows, self.now_s)
        return self.judge.verdict().result


@pytest.fixture
def reports():
    reports = Reports()
    reports.judge.warm_up([old(200)])
    return reports


def test_equal_versions_are_alike_after_enough_calls(reports):
    assert reports.add(old(180), new(20)) is Result.UNCLEAR
    assert 80 <= reports.judge.verdict().calls_needed < 1000
    assert reports.add(old(90), new(10), times=50) is Result.ALIKE
    assert reports.judge.verdict() == Verdict(result=Result.ALIKE, calls_needed=0)


@pytest.mark.parametrize(
    ("fault", "measure"),
    [
        ({"bad": 5}, "errors"),
        ({"client_errors": 10}, "client_errors"),
        ({"duration_s": 0.02}, "p50"),
    ],
)
def test_a_worse_version_is_found(reports, fault, measure):
    assert reports.add(old(90), new(10, **fault), times=50) is Result.WORSE
    assert reports.judge.verdict().worse_by == measure


def test_a_common_outage_is_no_difference(reports):
    reports.add(old(90), new(10), times=40)
    assert reports.add(old(90, bad=90), new(10, bad=10), times=20) is not Result.WORSE
    assert reports.add(old(90), new(10), times=40) is Result.ALIKE


def test_breakers_that_close_one_after_the_other_are_no_difference(reports):
    reports.add(old(90), new(10), times=60)
    reports.add(old(90, bad=90, refused=80), new(10, bad=10, refused=9), times=5)
    assert reports.add(old(90), new(10, bad=10, refused=10), times=10) is Result.ALIKE


def test_a_version_that_dies_alone_is_worse_though_its_breaker_opens(reports):
    assert reports.add(old(90), new(10, bad=10, refused=10), times=5) is Result.WORSE


def test_refusals_count_again_after_the_outage(reports):
    reports.add(old(90, bad=9, refused=9), new(10))
    reports.now_s += OUTAGE_S
    assert reports.add(old(90), new(10, bad=10, refused=10), times=5) is Result.WORSE


def test_a_slow_repair_of_a_failing_version_passes(reports):
    rows = old(90, bad=89, duration_s=0.001), new(10, duration_s=0.5)
    assert reports.add(*rows, times=50) is Result.ALIKE


def test_without_old_calls_there_is_no_verdict(reports):
    assert reports.add(new(100), times=50) is Result.UNCLEAR
    assert reports.judge.verdict().calls_needed is None


def test_callers_with_different_error_rates_are_not_mixed_up(reports):
    """The new version gets more calls of the caller that sends broken requests."""
    rows = (
        old(50, caller="good"),
        new(2, caller="good"),
        old(10, bad=5, caller="bad"),
        new(10, bad=5, caller="bad"),
    )
    assert reports.add(*rows, times=100) is not Result.WORSE
