"""Long jobs take turns on the event loop."""

import asyncio

import pytest

from raftreg.errors import TooLarge
from raftreg.runtime import slices
from raftreg.runtime.slices import Busy, finish, listed, start, then
from tests.support.waiting import eventually


@pytest.fixture
def one_step(monkeypatch):
    """End each slice after one step."""
    monkeypatch.setattr(slices, "SLICE_S", 0)


def job(name, count, trace):
    try:
        for _ in range(count):
            trace.append(name)
            yield
        return name
    finally:
        trace.append(f"{name} ends")


def test_a_short_job_needs_no_loop(monkeypatch):
    monkeypatch.setattr(slices, "SLICE_S", 3600)
    assert start(listed([1, None, 2])) == [1, 2]


async def test_one_slice_of_all_jobs_runs_in_each_turn_of_the_loop(one_step):
    trace = []
    results = [start(job(name, 3, trace)) for name in "ab"]
    while not all(result.done() for result in results):
        await asyncio.sleep(0)
        trace.append(".")
    assert "".join(trace) == "aba.b.a.b.a ends.b ends."
    assert [result.result() for result in results] == ["a", "b"]


async def test_a_new_job_does_not_wait_for_all_long_ones(one_step):
    trace = []
    long = [start(job("long", 20, trace)) for _ in range(20)]
    for _ in range(100):
        await asyncio.sleep(0)
    trace.clear()
    await finish(job("new", 3, trace))
    assert trace.count("long") < 5
    await asyncio.gather(*long)


async def test_a_job_ends_with_its_request(one_step):
    trace = []
    start(job("a", 10**9, trace)).cancel()
    await eventually(lambda: trace == ["a", "a ends"])


async def test_a_shared_job_goes_on_when_a_caller_leaves(one_step):
    result = start(job("a", 3, []))
    first, second = then(result, str.upper), then(result, str.upper)
    first.cancel()
    assert await second == "A"


async def test_the_error_of_a_job_reaches_only_its_callers(one_step):
    failing = then(start(listed(1 // n for n in (2, 1, 0))), len)
    assert await finish(job("b", 9, [])) == "b"
    with pytest.raises(ZeroDivisionError):
        await failing


async def test_a_task_can_allow_its_jobs_more_time(one_step, monkeypatch):
    monkeypatch.setattr(slices, "JOB_S_MAX", 0.001)
    slices.job_time_factor.set(3)
    with pytest.raises(TooLarge, match=r"0\.003 s"):
        await finish(job("a", 10**9, []))


async def test_jobs_are_limited_in_number_and_time(one_step, monkeypatch):
    monkeypatch.setattr(slices, "JOBS_MAX", 1)
    monkeypatch.setattr(slices, "JOB_S_MAX", 0)
    endless = start(job("a", 10**9, []))
    with pytest.raises(Busy):
        start(job("b", 2, []))
    with pytest.raises(TooLarge, match="CPU time"):
        await endless


@pytest.mark.parametrize(("slice_s", "result"), [(3600, [1, 2]), (0, [2, 1])])
async def test_only_a_long_job_reads_a_copy_from_its_start(monkeypatch, slice_s, result):
    monkeypatch.setattr(slices, "SLICE_S", slice_s)
    assert await slices.finish_on_copy(listed, [1, 2], lambda rows: rows[::-1]) == result
