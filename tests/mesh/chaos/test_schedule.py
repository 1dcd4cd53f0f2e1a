"""Random kills by a schedule."""

from itertools import pairwise
from statistics import fmean

import pytest

from raftreg.core.config.entries.chaos import ClusterAgreement, ScheduleSettings
from raftreg.mesh.chaos.schedule import (
    MINUTE_S,
    choose,
    experiment_id,
    in_hours,
    is_due,
    last_minute,
)

HOUR_S = 3600.0
SCHEDULE = ScheduleSettings(mean_between_kills_s=10 * HOUR_S, least_between_kills_s=4 * HOUR_S)
ALWAYS = ClusterAgreement()


def _kills(seed, count, cluster=ALWAYS, service="api", schedule=SCHEDULE):
    """Return the minutes with a kill out of the first ones."""
    includes, last, found = in_hours(cluster), None, []
    for minute in range(count):
        if is_due(schedule, seed, service, minute, last, includes):
            found.append(minute)
            last = minute
    return found


@pytest.mark.parametrize("least_min", [0, 5, 20])
def test_kills_have_the_mean_and_the_least_distance_that_were_set(least_min):
    """Over 7,500 of them: as many as in 10,000 weeks of 30 hours with the default settings."""
    schedule = ScheduleSettings(
        mean_between_kills_s=20 * MINUTE_S, least_between_kills_s=least_min * MINUTE_S
    )
    kills = _kills("seed", 150_000, schedule=schedule)
    gaps = [after - before for before, after in pairwise(kills)]
    assert min(gaps) >= max(least_min, 1)
    assert fmean(gaps) == pytest.approx(20, rel=0.04)


def test_a_seed_gives_one_schedule():
    """A new leader draws the same; another seed or service gives another one."""
    assert _kills("seed", 20_000) == _kills("seed", 20_000) != _kills("other", 20_000)
    assert _kills("seed", 20_000) != _kills("seed", 20_000, service="web")
    assert choose("seed", "api", 5, "abc") == choose("seed", "API", 5, "abc")


def test_only_hours_for_experiments_count():
    """Nobody is woken at night, and the least time does not pass then either."""
    cluster = ClusterAgreement(hours="Mon-Fri 09:00-15:00")
    kills = _kills("seed", 100_000, cluster)
    assert kills
    assert all(9 * 60 <= minute % 1440 < 15 * 60 for minute in kills)


def test_the_last_kill_is_found_by_the_ids():
    """Those of other services and of persons don't count."""
    known = ["7", experiment_id("api", 50), experiment_id("API", 90), experiment_id("web", 99)]
    assert last_minute("api", known, 100) == 90
    assert last_minute("shop", known, 100) is None


def test_a_kill_that_a_wrong_clock_has_dated_stops_no_schedule():
    """The leader's clock was a year ahead for a while. A clock that is minutes behind must wait."""
    known = [experiment_id("api", 50), experiment_id("api", 525_600)]
    assert last_minute("api", known, 100) == 50
    assert last_minute("api", known, 525_590) == 525_600
    every = ScheduleSettings(mean_between_kills_s=600.0, least_between_kills_s=600.0)
    assert is_due(every, "seed", "api", 100, 50, in_hours(ALWAYS))
    assert not is_due(every, "seed", "api", 525_590, 525_600, in_hours(ALWAYS))
