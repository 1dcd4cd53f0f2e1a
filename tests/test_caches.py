import asyncio
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftreg import caches
from raftreg.caches import ENTRY_BYTES, KIB, Cache, Scale, memo
from raftreg.runtime.clock import ManualClock
from raftreg.runtime.slices import SWEEP_EVERY_S, sweep_caches


def test_an_entry_expires_unless_it_is_used_between_two_sweeps() -> None:
    cache, lasting = Cache("test", KIB), Cache("test", KIB, expires=False)
    for each in (cache, lasting):
        each.put("used", 1)
        each.put("idle", 2)
    for _ in range(2):
        assert "idle" in cache
        list(caches.sweep())
        assert cache.get("used") == 1
    assert cache.items() == [("used", 1)]
    assert len(lasting) == 2


async def test_several_tasks_sweep_once_in_a_period(virtual_time: ManualClock) -> None:
    cache, lengths = Cache("test", KIB), []
    cache.put("idle", 1)
    async with asyncio.TaskGroup() as tasks:
        sweepers = [tasks.create_task(sweep_caches()) for _ in range(3)]
        await asyncio.sleep(0)
        for _ in range(2):
            virtual_time.advance(SWEEP_EVERY_S)
            await asyncio.sleep(5)
            lengths.append(len(cache))
        for each in sweepers:
            each.cancel()
    assert lengths == [1, 0]


def test_a_full_cache_evicts_unused_entries_first() -> None:
    cache = Cache("test", 3 * ENTRY_BYTES)
    for key in "abcd":
        cache.put(key, key, 0)
    cache.get("b")
    cache.put("e", "e", 0)
    cache.put("too large", "", KIB)
    assert list(dict(cache.items())) == ["d", "b", "e"]


@given(st.lists(st.tuples(st.sampled_from("pppgdsc"), st.integers(0, 6), st.integers(0, 2000))))
def test_sizes_add_up_and_no_value_is_stale(steps: list[tuple[str, int, int]]) -> None:
    cache, latest = Cache("test", 2 * KIB), {}
    for step, key, size in steps:
        if step == "p":
            cache.put(key, size, size)
            latest[key] = size
        elif step == "g":
            assert cache.get(key) in (None, latest.get(key))
        elif step == "d":
            assert cache.pop(key) in (None, latest.pop(key, None))
        elif step == "s":
            list(cache.expire())
        else:
            cache.clear()
            latest.clear()
        assert set(cache.recent.items()) <= set(cache.items()) <= set(latest.items())
        assert cache.size_bytes == sum(ENTRY_BYTES + each for _, each in cache.items()) <= 2 * KIB


def test_a_limit_follows_its_scale() -> None:
    scale = Scale()
    cache = Cache("test", scale.limit(100, 800))
    with scale.following(lambda: 1.5):
        assert cache.bytes_max == 150
    assert cache.bytes_max == 800


def test_a_memo_keeps_none_but_no_error() -> None:
    calls = []

    @memo("test", KIB)
    def check(text: str) -> None:
        calls.append(text)
        int(text)

    for _ in range(2):
        check("1")
        with pytest.raises(ValueError, match="invalid"):
            check("x")
        list(caches.sweep())
    assert calls == ["1", "x", "x"]


def test_threads_share_a_memo() -> None:
    double = memo("test", 4 * KIB)(lambda number: 2 * number)

    def work(step: int) -> None:
        for number in range(3000):
            assert double(number * step % 31) == number * step % 31 * 2
            if number % 100 == 0:
                list(double.cache.expire())

    before_s = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)
    try:
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(work, range(1, 5)))
    finally:
        sys.setswitchinterval(before_s)
    list(caches.sweep())
    list(caches.sweep())
    assert (double.cache.size_bytes, double.cache.recent) == (0, {})
