"""Comparison of shares: its theory by exact sums, and what simple comparisons get wrong."""

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftreg.mesh.rollout.measure import RATIOS, Calls, Measure, log_sum


@st.composite
def groups(draw):
    old, new = draw(st.integers(1, 40)), draw(st.integers(1, 40))
    return old, new, draw(st.integers(0, old + new))


@given(groups())
def test_products_have_a_mean_of_at_most_one_if_versions_are_alike(group):
    old, new, hits = group
    means = [0.0] * len(RATIOS)
    for at_new in range(max(0, hits - old), min(hits, new) + 1):
        measure = Measure()
        measure.add(Calls(old, hits - at_new), Calls(new, at_new))
        ways = math.comb(new, at_new) * math.comb(old, hits - at_new)
        chance = ways / math.comb(old + new, hits)
        means = [
            mean + chance * math.exp(each)
            for mean, each in zip(means, measure.log_products, strict=True)
        ]
    assert max(means) <= 1 + 1e-9


def test_groups_with_calls_to_one_version_tell_nothing():
    measure = Measure()
    measure.add(Calls(100, 100), Calls(0, 0))
    measure.add(Calls(0, 0), Calls(100, 100))
    measure.add(Calls(100, 0), Calls(100, 0))
    assert measure.log_products == [0.0] * len(RATIOS)


def test_a_single_hit_beside_none_is_not_alike_and_not_worse():
    measure = Measure()
    measure.add(Calls(9_900, 0, 99.0), Calls(100, 1))
    assert measure.log_worse < math.log(20)
    assert measure.log_alike < math.log(20)


@pytest.mark.parametrize(
    ("new_hits", "is_alike"),
    [(0, True), (500, True), (1000, False)],
    ids=["fixed", "half", "same"],
)
def test_if_all_old_calls_fail_only_a_better_version_passes(new_hits, is_alike):
    measure = Measure()
    measure.add(Calls(9_000, 9_000, 9_090.0), Calls(1_000, new_hits))
    assert (measure.log_alike >= math.log(20)) is is_alike
    assert measure.log_worse < math.log(20)


def test_needed_calls_are_those_after_which_an_equal_version_is_alike():
    measure = Measure()
    measure.add(Calls(10_000, 100, 200.0), Calls(100, 1))
    needed = math.ceil(measure.calls_until_alike(math.log(20)))
    measure.add(Calls(0, 0), Calls(needed, round(needed * measure.old_share)))
    assert measure.calls_until_alike(math.log(20)) < 0.1 * needed


def test_without_calls_nothing_is_known():
    measure = Measure()
    assert measure.calls_until_alike(3.0) == math.inf
    assert (measure.log_alike, measure.log_worse) == (0.0, pytest.approx(0.0))


def test_logarithms_of_sums_do_not_overflow():
    assert log_sum([2000.0, 2000.0]) == pytest.approx(2000 + math.log(2))
    assert log_sum([]) == log_sum([-math.inf]) == -math.inf
