"""The judge: verdicts on reports of both versions."""

import pytest

from raftreg.core.config.entries.rollout import RolloutLimits
from raftreg.mesh.rollout.judge import OUTAGE_S, Judge
from raftreg.mesh.rollout.legs import Leg
from raftreg.mesh.rollout.verdict import Result, Verdict
from tests.mesh.rollout.leg_rows import new, old, spread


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


@pytest.mark.parametrize("quiet_before", [0, 1, 10])
def test_two_bursts_undo_nothing_but_a_third_one_does(reports, quiet_before):
    quiet, half = (old(200), new(200)), (old(200), new(200, bad=30))
    reports.add(*quiet, times=quiet_before)
    for _ in range(2):
        assert reports.add(*half) is reports.add(*half) is Result.UNCLEAR
        assert reports.add(*quiet, times=3) is Result.UNCLEAR
    assert reports.add(*half, times=2) is Result.WORSE


def test_many_callers_of_one_moment_are_one_burst(reports):
    reports.add(old(200), new(200), times=3)
    for host in range(20):
        reports.judge.add(f"host-{host}", [old(20), new(20, bad=5)], 100.0)
    assert reports.judge.verdict().result is Result.UNCLEAR


@pytest.mark.parametrize(("good_reports", "which"), [(0, ""), (500, " in the last 10 calls")])
def test_a_version_that_fails_all_calls_is_worse_at_once(reports, good_reports, which):
    reports.add(old(90), new(10), times=good_reports)
    assert reports.add(old(90), new(10, bad=10)) is Result.WORSE
    assert reports.judge.difference() == f"100 % errors{which}, others 0 % (limit: 1 % more)"


def test_an_outage_after_a_burst_is_no_difference(reports):
    reports.add(old(200), new(200, bad=50))
    reports.add(old(200), new(200), times=5)
    assert reports.add(old(200, bad=200), new(200, bad=200), times=5) is Result.UNCLEAR


def test_differences_within_the_limits_pass(reports):
    assert reports.add(old(1000), new(1000, bad=7), times=100) is Result.ALIKE
    slower = Reports()
    assert slower.add(spread(Leg.OLD, 0.01), spread(Leg.NEW, 0.0115), times=100) is Result.ALIKE


@pytest.mark.parametrize(("duration_s", "result"), [(0.0113, Result.ALIKE), (0.02, Result.WORSE)])
def test_durations_that_do_not_vary_get_a_verdict(reports, duration_s, result):
    assert reports.add(old(90), new(10, duration_s=duration_s), times=50) is result


def test_the_reason_has_no_figures_that_are_within_the_limit():
    """The slower route is quick, so the percentiles of all calls do not change."""
    reports = Reports()
    quick = spread(Leg.OLD, 0.001, route="/a"), spread(Leg.NEW, 0.004, route="/a")
    slow = spread(Leg.OLD, 0.1, 300), spread(Leg.NEW, 0.1, 300)
    assert reports.add(*quick, *slow, times=20) is Result.WORSE
    assert reports.judge.difference() == "over 20 % slower at p90"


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
