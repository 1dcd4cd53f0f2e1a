"""uvloop in virtual time. The fixture `virtual_time` works only with asyncio's own loop."""

import asyncio
import heapq

import pytest
import uvloop

_ITERATION_S = 0.001
_JOB_POLL_S = 0.001


class VirtualUvloop(uvloop.Loop):
    """A loop whose time advances by a step in each iteration, except during `run_in_executor`."""

    def __init__(self) -> None:
        super().__init__()
        self._now_s = super().time()
        self._timers: list[asyncio.TimerHandle] = []
        self._jobs: set[asyncio.Future[object]] = set()
        self.call_soon(self._step)

    def time(self):
        """Return the virtual time."""
        return self._now_s

    def call_later(self, delay, callback, *args, context=None):
        """Set a timer in virtual time."""
        return self.call_at(self._now_s + delay, callback, *args, context=context)

    def call_at(self, when, callback, *args, context=None):
        """Set a timer in virtual time."""
        timer = _Timer(when, callback, args, self, context)
        heapq.heappush(self._timers, timer)
        return timer

    def run_in_executor(self, *arguments):
        """Run a job, for which time waits."""
        job = super().run_in_executor(*arguments)
        self._jobs.add(job)
        job.add_done_callback(self._jobs.remove)
        return job

    def call_exception_handler(self, context):
        """Stop at pytest's timeout, which a callback would swallow."""
        if isinstance(context.get("exception"), pytest.fail.Exception):
            self.stop()
        super().call_exception_handler(context)

    def _timer_handle_cancelled(self, timer):
        pass

    def _step(self):
        if self._jobs:
            super().call_later(_JOB_POLL_S, self._step)
            return
        self.call_soon(self._step)
        self._now_s += _ITERATION_S
        while self._timers and self._timers[0].when() <= self._now_s:
            timer = heapq.heappop(self._timers)
            if not timer.cancelled():
                timer._run()
                timer.cancel()


class _Timer(asyncio.TimerHandle):
    """Keeps nothing after its end, like a timer of uvloop."""

    def cancel(self):
        super().cancel()
        self._context = None
