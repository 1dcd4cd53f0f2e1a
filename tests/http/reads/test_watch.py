"""Blocking queries: the waiters that a change wakes, and shared responses."""

import asyncio

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftreg.core.changes import Topic
from raftreg.errors import NotProposed
from raftreg.http.error_responses import TooManyWatches
from raftreg.http.reads.watch import WAKES_PER_TURN_MAX, WatchHub
from tests.core.topic_rule import covers

_keys = st.text(alphabet="ab/", max_size=4)
_published = st.one_of(
    st.tuples(st.sampled_from(["kv", "kv-tree", "service", "node"]), _keys),
    st.just(("all", "")),
)
_waiting = st.tuples(st.sampled_from(["kv", "kv-prefix", "service", "node"]), _keys)


@given(st.lists(_waiting, max_size=8), _published)
def test_the_hub_wakes_the_covered_waiters(waiting: list[Topic], published: Topic) -> None:
    """The indexed lookup agrees with the rule `covers`, for all topics."""

    async def run() -> list[bool]:
        hub = WatchHub()
        async with asyncio.TaskGroup() as tasks:
            waits = [tasks.create_task(hub.wait((topic,), 60.0)) for topic in waiting]
            await asyncio.sleep(0)
            hub.publish((published,))
            await asyncio.sleep(0)
            await asyncio.sleep(0)
            woken = [wait.done() for wait in waits]
            hub.publish((("all", ""),))
        assert hub.count == 0
        assert hub._waiters == {}
        assert not hub._prefix_lengths
        return woken

    assert asyncio.run(run()) == [covers(topic, published) for topic in waiting]


async def test_many_waiters_are_woken_over_several_turns() -> None:
    """Their responses would otherwise hold the event loop."""
    hub = WatchHub()
    async with asyncio.TaskGroup() as tasks:
        count = 5 * WAKES_PER_TURN_MAX + 1
        waits = [tasks.create_task(hub.wait((("kv", "a"),), 60.0)) for _ in range(count)]
        await asyncio.sleep(0)
        hub.publish((("all", ""),))
        while before := hub.count:
            await asyncio.sleep(0)
            assert before - hub.count <= WAKES_PER_TURN_MAX
    assert all(wait.result() for wait in waits)


async def test_a_wait_ends_at_its_timeout() -> None:
    """The result is False, since nothing was published."""
    assert await WatchHub().wait((("kv", "a"),), 0.0) is False


async def test_a_cancelled_wait_is_forgotten() -> None:
    """The hub has no entry for it afterwards."""
    hub = WatchHub()
    async with asyncio.TaskGroup() as tasks:
        wait = tasks.create_task(hub.wait((("kv", "a"), ("kv-prefix", "b")), 60.0))
        await asyncio.sleep(0)
        assert hub.count == 1
        wait.cancel()
    assert (hub.count, hub._waiters) == (0, {})


async def test_limits_and_closing() -> None:
    """More waiters than allowed are refused; a closed hub refuses all and ends those there are."""
    hub = WatchHub(watchers_max=1)
    async with asyncio.TaskGroup() as tasks:
        wait = tasks.create_task(_outcome(hub))
        await asyncio.sleep(0)
        with pytest.raises(TooManyWatches):
            await hub.wait((("kv", "b"),), 60.0)
        hub.close(NotProposed("stopping"))
    assert isinstance(wait.result(), NotProposed)
    with pytest.raises(NotProposed):
        await hub.wait((("kv", "b"),), 60.0)


async def _outcome(hub: WatchHub) -> object:
    try:
        return await hub.wait((("kv", "a"),), 60.0)
    except NotProposed as error:
        return error
