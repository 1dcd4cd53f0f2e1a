"""When repeated failures become a problem, and when that ends."""

from contextvars import copy_context

import pytest

from raftreg.problems.thresholds import KEYS_MAX, Failures
from raftreg.problems.work import watch_work
from raftreg.runtime.background import logged_errors
from raftreg.runtime.clock import ManualClock


@pytest.mark.parametrize(
    ("clients", "pause_s", "lasts"),
    [
        ([None] * 3, 10, True),
        ([None] * 100, 0.1, False),
        ([None] * 2, 30, False),
        ([None] * 9, 61, False),
        ("aaaa", 10, False),
        ("abaa", 10, True),
        ("baaa", 30, False),
    ],
)
def test_which_failures_last(clients, pause_s, lasts):
    clock = ManualClock()
    failures = Failures(clock.monotonic)
    for client in clients:
        clock.advance(pause_s)
        failures.note("left", "cause", client)
        failures.note("mended", "cause", client)
    failures.note("mended", "")
    assert failures.lasting() == ({"left": "cause"} if lasts else {})
    clock.advance(61)
    assert not failures.lasting()


def test_keys_are_limited():
    failures = Failures(lambda: 0.0)
    for key in range(2 * KEYS_MAX):
        failures.note(key, "cause")
    assert len(failures._series) == KEYS_MAX


def test_a_loop_that_keeps_crashing_is_named_without_the_text_of_its_error():
    def crash():
        with logged_errors("backups"):
            raise KeyError("secret")

    clock, context = ManualClock(), copy_context()
    problems = context.run(watch_work, clock.monotonic)
    for _ in range(3):
        assert not list(problems())
        clock.advance(10)
        context.run(crash)
    (found,) = problems()
    assert found.fact == 'The background task "backups" keeps failing with KeyError.'
