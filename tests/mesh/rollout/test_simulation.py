"""The judge's rates of error, by a small simulation; `bench.rollouts` runs a larger one."""

from __future__ import annotations

from random import Random

import pytest

from bench.rollouts import CASES, binomial, simulate
from raftreg.mesh.rollout.verdict import Result

RUNS = 40


def share_of(result, runs):
    return sum(run.result is result for run in runs) / len(runs)


@pytest.mark.parametrize("share", [0.01, 0.5])
@pytest.mark.parametrize(
    ("case", "result"),
    [
        ("same", Result.ALIKE),
        ("same, common outages", Result.ALIKE),
        ("+1 % errors", Result.WORSE),
        ("+20 % latency", Result.WORSE),
        ("5 % errors", Result.WORSE),
    ],
)
def test_verdicts_are_nearly_always_right(case, result, share):
    assert share_of(result, simulate(CASES[case], share, RUNS, seed=1)) >= 0.85


def test_a_good_version_is_not_undone_by_looking_often():
    assert share_of(Result.WORSE, simulate(CASES["same"], 0.5, RUNS, seed=2, go_on=20_000)) == 0


@pytest.mark.parametrize(("count", "share"), [(5, 0.3), (480, 0.001), (480, 0.5), (3000, 0.97)])
def test_drawn_numbers_have_the_binomial_mean_and_variance(count, share):
    rng = Random(7)
    drawn = [binomial(rng, count, share) for _ in range(2000)]
    mean = sum(drawn) / len(drawn)
    variance = sum((each - mean) ** 2 for each in drawn) / len(drawn)
    expected = count * share * (1 - share)
    assert abs(mean - count * share) < 5 * (expected / len(drawn)) ** 0.5
    assert variance == pytest.approx(expected, rel=0.2)
