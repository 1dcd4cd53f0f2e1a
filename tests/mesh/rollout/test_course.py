"""The course of a rollout stays small, and keeps the sums of its calls."""

from raftreg.mesh.rollout.course import WINDOWS_MAX, Side, WindowCounter, extended
from tests.mesh.rollout.leg_rows import new, old


def test_a_window_has_the_calls_of_both_versions():
    counter = WindowCounter()
    counter.add([old(90, bad=9), new(10, duration_s=0.1)])
    counter.add([old(10, caller="shop", duration_s=1.0)])
    window = counter.close(5_000, 10.0)
    assert (window.end_ms, window.share) == (5_000, 10.0)
    assert (window.old.calls, window.old.bad) == (100, 9)
    assert 9 < window.old.p50_ms < 11
    assert 900 < window.old.p90_ms < 1_100
    assert 90 < window.new.p50_ms < 110
    assert counter.close(6_000, 10.0).old == Side(0, 0, 0.0, 0.0)


def test_a_long_course_has_longer_windows():
    """No call gets lost, and the latest window is always one by itself."""
    counter, course = WindowCounter(), ()
    for number in range(10 * WINDOWS_MAX):
        counter.add([old(3, bad=1), new(1, duration_s=0.1)])
        course = extended(course, counter.close(number, 25.0))
        assert len(course) <= WINDOWS_MAX
        assert course[-1].old.calls == 3
    assert sum(window.old.calls for window in course) == 30 * WINDOWS_MAX
    assert sum(window.old.bad for window in course) == 10 * WINDOWS_MAX
    assert {window.new.p50_ms for window in course} == {course[-1].new.p50_ms}
    ends = [window.end_ms for window in course]
    assert ends == sorted(ends)


def test_without_successful_calls_there_is_no_duration():
    counter, course = WindowCounter(), ()
    for number in range(WINDOWS_MAX + 1):
        counter.add([new(1, bad=1)])
        course = extended(course, counter.close(number, 25.0))
    assert course[0].new == Side(2, 2, 0.0, 0.0)
