"""Runs a `RaftNode` on the event loop."""

import asyncio
import math
from collections.abc import Callable, Coroutine
from typing import Any

import structlog

from raftreg.raft.errors import DiskFailure
from raftreg.raft.node import RaftNode
from raftreg.raft.ticks import Tick
from raftreg.runtime.clock import Clock

log = structlog.get_logger(__name__)


class NodeRunner:
    """Ticks a node when it is due, and owns the coroutines and tasks that depend on it.

    Args:
        clock: Source of time.
        after_tick: Called after each whole tick of the node.

    Attributes:
        node: The node; set by `start`.
        running: False before `start`, after `stop` and after a failure.
        failed: Resolves with the error if the node had to stop by itself, for example because the
            disk failed or `apply` raised an exception. The owner then ends the process.
    """

    node: RaftNode

    def __init__(self, clock: Clock, after_tick: Callable[[], None]) -> None:
        self.running = False
        self._loop = asyncio.get_running_loop()
        self.failed: asyncio.Future[BaseException] = self._loop.create_future()
        self._clock = clock
        self._after_tick = after_tick
        self._tasks: set[asyncio.Task[None]] = set()
        self._waits: list[tuple[Callable[[], bool], asyncio.Future[None]]] = []
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due = math.inf
        self._part: Tick | None = None  #: of the tick that is scheduled

    def start(self, node: RaftNode) -> None:
        """Run a node from now on; `wake` starts the first tick."""
        self.node = node
        self.running = True

    async def stop(self) -> None:
        """Stop the node, cancel all tasks, and fail all proposals and reads that wait."""
        self.running = False
        if self._timer is not None:
            self._timer.cancel()
        for task in list(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        self.node.stop("the server is stopping")

    def fail(self, error: BaseException) -> None:
        """Stop the node because it can't continue safely, and resolve `failed`.

        An `OSError` becomes a `DiskFailure`: errors of the network never get here.
        """
        if self.failed.done():
            return
        if isinstance(error, OSError):
            error = DiskFailure.of(error)
        log.critical("replica_stopped", error=str(error), kind=type(error).__name__)
        self.running = False
        self.failed.set_result(error)
        self.node.stop("the server had to stop")

    def now(self) -> float:
        """Return monotonic seconds."""
        return self._clock.monotonic()

    def wake(self, part: Tick = Tick.ALL) -> None:
        """Tick the node in the next iteration of the event loop, at least in this part."""
        if self._part is not None:
            self._part = max(self._part, part)
        elif self.running:
            self._part = part
            self._loop.call_soon(self._tick)

    def _tick(self) -> None:
        """Tick the node, resolve the waits, and schedule the next tick.

        Any exception stops the node.
        """
        part, self._part = self._part, None
        if part is None or not self.running:
            return
        try:
            if (due := self.node.tick_part(part)) is None:
                due = self.node.tick()
                self._after_tick()
        except Exception as error:  # noqa: BLE001 - after any error the state may be inconsistent
            self.fail(error)
            return
        self._check_waits()
        if due < self._timer_due:  # an early tick costs less than a new timer after each message
            if self._timer is not None:
                self._timer.cancel()
            self._timer, self._timer_due = self._loop.call_later(due - self.now(), self._ring), due

    def _ring(self) -> None:
        self._timer_due = math.inf
        self.wake()

    async def until(self, condition: Callable[[], bool], timeout_s: float) -> None:
        """Wait until a condition on the node holds. It is checked after each tick.

        Raises:
            TimeoutError: It did not hold in time.
        """
        if condition():
            return
        future: asyncio.Future[None] = self._loop.create_future()
        self._waits.append((condition, future))
        async with asyncio.timeout(timeout_s):
            await future

    def _check_waits(self) -> None:
        """Resolve the waits of `until` whose condition holds now."""
        if not self._waits:
            return
        for condition, future in self._waits:
            if not future.done() and condition():
                future.set_result(None)
        self._waits = [wait for wait in self._waits if not wait[1].done()]

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Run a coroutine as a task until it ends or `stop` cancels it; log its exception."""
        task = self._loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._task_ended)

    def _task_ended(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            log.error("task_failed", error=repr(error))
