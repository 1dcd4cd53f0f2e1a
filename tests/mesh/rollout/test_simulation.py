"""The judge's rates of error, by a small simulation; `bench.rollouts` runs a larger one."""

import statistics
from random import Random

import pytest
from msgspec.structs import replace

from bench.measurement import RunSettings
from bench.rollouts import SAME, WORSE, binomial, share_of, simulate
from bench.scenarios import SCENARIOS
from raftreg.core.config.entries.rollout import RolloutState


@pytest.mark.parametrize("name", SAME)
def test_the_same_version_is_hardly_ever_undone(name):
    """One step at 50 %, where bursts and hosts show most."""
    runs = simulate(replace(SAME[name], steps=(50.0, 100.0)), 30, seed=1)
    assert share_of(RolloutState.UNDONE, runs) <= 1 / 30
    assert share_of(RolloutState.WATCHING, runs) >= 0.8


@pytest.mark.parametrize(
    ("name", "calls_max"),
    [
        ("5 % errors", 160),
        ("5 % errors, first step 50 %", 950),
        ("5 % errors, 10 calls a second", 330),
        ("5 % errors in bursts of 0.5 s", 180),
        ("all calls fail", 10),
        ("30 % slower", 6000),
    ],
)
def test_a_worse_version_is_undone_soon(name, calls_max):
    runs = simulate(WORSE[name], 20, seed=1)
    assert share_of(RolloutState.UNDONE, runs) == 1
    assert statistics.median(run.calls for run in runs) <= calls_max


async def test_the_benchmarks_show_all_cases():
    rows = await SCENARIOS["rollouts"](RunSettings(directory=None, quick=True, say=print))
    assert [cells[0] for cells in rows[0].details.rows] == [*SAME, *WORSE]
    assert [row.unit for row in rows] == ["%", "calls", "calls"]


@pytest.mark.parametrize(("count", "share"), [(5, 0.3), (480, 0.001), (480, 0.5), (3000, 0.97)])
def test_drawn_numbers_have_the_binomial_mean_and_variance(count, share):
    rng = Random(7)
    drawn = [binomial(rng, count, share) for _ in range(2000)]
    mean = sum(drawn) / len(drawn)
    variance = sum((each - mean) ** 2 for each in drawn) / len(drawn)
    expected = count * share * (1 - share)
    assert abs(mean - count * share) < 5 * (expected / len(drawn)) ** 0.5
    assert variance == pytest.approx(expected, rel=0.2)
