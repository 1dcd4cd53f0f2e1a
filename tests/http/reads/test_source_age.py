"""When a source counts as lost."""

import math

from raftreg.http.reads.source_age import CURRENT_S, LossDetector
from raftreg.raft.reads.catch_up import LAG_S_MAX
from raftreg.runtime.clock import ManualClock


def losses(*looks):
    """Return the results for pairs of the time since the last look, and the age."""
    clock = ManualClock()
    detector, results = LossDetector(clock.monotonic, 5.0), []
    for passed_s, age_s in looks:
        clock.advance(passed_s)
        results.append(detector.observe(age_s))
    return results


def test_reads_and_readiness_have_one_limit():
    assert CURRENT_S == LAG_S_MAX


def test_a_source_is_lost_until_its_age_falls():
    assert losses((0, 0), (3.5, 3.5), (1, 4.5), (1, 5.5), (1, 4)) == [0, 0, 0, 1, 0]


def test_a_process_that_was_paused_gets_the_time_to_hear_from_the_others():
    assert losses((0, 0), (60, 60), (1, 61), (1, 62)) == [0, 0, 0, 1]


def test_a_process_that_starts_gets_the_whole_time():
    assert losses(*((passed_s, math.inf) for passed_s in (0, 3.5, 1, 1))) == [0, 0, 0, 1]
