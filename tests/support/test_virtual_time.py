"""Virtual time ignores stalls, and never stops."""

import asyncio
import threading

import pytest

from raftreg.runtime.clock import SystemClock, pause

pytestmark = pytest.mark.usefixtures("virtual_time")


async def test_a_stall_takes_no_time():
    began_s = SystemClock().monotonic()
    pause(0.1)
    await asyncio.sleep(5)
    assert SystemClock().monotonic() - began_s == pytest.approx(5, abs=0.001)


async def test_a_timeout_ends_a_task_that_is_never_idle():
    async def spin():
        while True:  # noqa: ASYNC110 - the subject of the test
            await asyncio.sleep(0)

    with pytest.raises(TimeoutError):
        await asyncio.wait_for(spin(), 0.01)


async def test_a_thread_can_wait_for_a_timer():
    fired = threading.Event()
    asyncio.get_running_loop().call_later(0.001, fired.set)
    assert await asyncio.to_thread(fired.wait, 40)
