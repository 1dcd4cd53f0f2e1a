"""A host that loses its address."""

from contextvars import copy_context

import pytest

from raftreg.problems.work import watch_work
from raftreg.runtime.clock import ManualClock
from raftreg_agent.process import own_address


@pytest.mark.parametrize(("looks", "count"), [("100000", 1), ("1000001", 0), ("000000", 0)])
def test_only_an_address_that_the_host_had_can_be_lost(monkeypatch, looks, count):
    clock, results = ManualClock(), (each == "1" for each in looks)
    monkeypatch.setattr(own_address, "is_assigned", lambda _: next(results))
    watch, context = own_address.OwnAddress("10.0.0.1"), copy_context()
    problems = context.run(watch_work, clock.monotonic)
    for _ in looks:
        clock.advance(5)
        context.run(watch.look)
    assert len(list(problems())) == count


def test_a_name_is_not_resolved():
    assert list(map(own_address.is_assigned, ("127.0.0.1", "localhost"))) == [True, None]
