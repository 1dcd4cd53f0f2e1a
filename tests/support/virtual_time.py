"""Virtual time for tests with real sockets in one process. A plugin of pytest.

With the fixture `virtual_time`, the event loop and `SystemClock.monotonic` advance only by the
loop's own steps. A stall of the machine ends no timeout, and an idle second takes about 30 ms.
During `run_in_executor`, time is 50 times slower than real time. It waits for no other thread and
for no process, so tests with those can't use it.
"""

import asyncio

import pytest

from raftreg.runtime.clock import ManualClock, SystemClock, pause

#: Each iteration of the loop takes this long, so that timers also fire while it is never idle.
_ITERATION_S = 0.00005
#: An idle loop advances in steps, with real pauses in which the kernel can deliver late packets.
_STEP_S_MAX = 0.01
_SPEED = 50


class VirtualClock(ManualClock):
    """The clock of a test's event loop."""

    idle: asyncio.Future[None] | None = None

    async def skip(self, seconds: float) -> None:
        """Skip time while no message is on its way, which would arrive that much too late."""
        self.idle = asyncio.Future()
        await self.idle
        self.advance(seconds)


@pytest.fixture
async def virtual_time(monkeypatch: pytest.MonkeyPatch) -> VirtualClock:
    """Run the test in virtual time."""
    loop = asyncio.get_running_loop()
    clock = VirtualClock(loop.time())
    real_select, real_run_in_executor = loop._selector.select, loop.run_in_executor
    jobs: set[asyncio.Future[object]] = set()

    def run_in_executor(*arguments):
        job = real_run_in_executor(*arguments)
        jobs.add(job)
        job.add_done_callback(jobs.remove)
        return job

    def select(timeout_s):
        clock.advance(_ITERATION_S)
        if (events := real_select(0)) or timeout_s == 0:
            return events
        if clock.idle is not None and not clock.idle.done() and not jobs:
            clock.idle.set_result(None)
            return events
        step_s = min(timeout_s or _STEP_S_MAX, _STEP_S_MAX)
        if not jobs:
            pause(step_s / _SPEED)
        elif events := real_select(step_s * _SPEED):
            return events
        clock.advance(step_s)
        return real_select(0)

    # The loop ends with the test, so these need no undo.
    loop.time, loop.run_in_executor = clock.monotonic, run_in_executor
    loop._selector.select = select
    monkeypatch.setattr(SystemClock, "monotonic", clock.monotonic)
    return clock
