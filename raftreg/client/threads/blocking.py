"""An event loop in a background thread, on which the blocking clients run the async ones."""

import asyncio
import threading
import weakref
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Coroutine, Generator
from concurrent.futures import CancelledError, Future
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from typing import Any

from raftreg.client.threads import greenlets
from raftreg.client.threads.forks import forks, will_fork
from raftreg.client.threads.signals import signals_blocked

_END = object()
_CLOSED = "this client is closed"
_OTHER_SCHEDULER = (
    "this client was first used before gevent's patch, or in another real thread; call "
    "gevent.monkey.patch_all() first of all, and give each real thread its own client"
)
_SETTLE_S = 5.0


class _Thread:
    """The thread of one process.

    In the master of a server it runs only during calls, so that no worker inherits its locks.

    Args:
        end: Awaited last.
    """

    def __init__(self, end: Callable[[], Awaitable[None]]) -> None:
        self._last = end
        self._loop: asyncio.AbstractEventLoop | None = None
        self._submitting = threading.RLock()  # garbage collection may call `close` inside `submit`
        self._calls: set[Future[Any]] = set()
        self._ends_when_idle = will_fork()
        self._is_running = False
        self._thread: threading.Thread | None = None
        self._scheduler = greenlets.scheduler()
        self.is_open = True

    def submit[T](self, coroutine: Coroutine[Any, Any, T]) -> Future[T] | None:
        """Start a coroutine on the loop, and the thread if needed; return None after `close`."""
        if self._scheduler != greenlets.scheduler():  # the call could wait for ever
            coroutine.close()
            raise RuntimeError(_OTHER_SCHEDULER)
        with self._submitting:
            if not self.is_open:
                return None
            future = asyncio.run_coroutine_threadsafe(coroutine, self._started())
            self._calls.add(future)
        future.add_done_callback(self._finished)
        return future

    def settle(self, call: Future[Any]) -> None:
        """Wait for the end of the thread, if it runs only for this call."""
        if self._ends_when_idle and all(each.done() for each in self._calls - {call}):
            self._join(_SETTLE_S)

    def close(self) -> None:
        """Cancel all calls, and wait for the thread."""
        with self._submitting, suppress(RuntimeError):  # no thread can start at the exit
            was_open, self.is_open = self.is_open, False
            if was_open and self._loop is not None:
                self._started().call_soon_threadsafe(self._stop_if_unused)
        if self._scheduler == greenlets.scheduler():
            self._join(None)

    def _join(self, limit_s: float | None) -> None:
        if self._thread and self._thread is not threading.current_thread():  # collects garbage, too
            self._thread.join(limit_s)

    def _started(self) -> asyncio.AbstractEventLoop:
        loop = self._loop = self._loop or greenlets.new_event_loop()
        if not self._is_running:
            thread = threading.Thread(None, self._run, "raftreg-client", (loop,), daemon=True)
            self._is_running = True
            try:
                with signals_blocked():
                    thread.start()
            except RuntimeError:
                self._is_running = False
                raise
            self._thread = thread
        return loop

    def _finished(self, call: Future[Any]) -> None:
        self._calls.discard(call)
        if self._ends_when_idle and self.is_open and self._loop is not None:
            self._loop.call_soon_threadsafe(self._stop_if_unused)

    def _stop_if_unused(self) -> None:
        if self._is_running and not (self.is_open and self._calls):
            asyncio.get_running_loop().stop()

    def _run(self, loop: asyncio.AbstractEventLoop) -> None:
        with greenlets.own_asyncio_state():
            is_idle = False
            try:
                is_idle = self._run_until_unused(loop)
            finally:  # also after a failure: no caller may wait for a thread that has ended
                if not is_idle:
                    with self._submitting:
                        self.is_open = self._is_running = False
                    loop.run_until_complete(self._end())
                    loop.run_until_complete(loop.shutdown_asyncgens())
                    loop.close()

    def _run_until_unused(self, loop: asyncio.AbstractEventLoop) -> bool:
        """Run the loop. Return True when it is idle, and False when it is closed."""
        while True:
            loop.run_forever()
            with self._submitting:
                if not (self.is_open and self._calls):
                    self._is_running = False
                    return self.is_open

    async def _end(self) -> None:
        calls = asyncio.all_tasks() - {asyncio.current_task()}
        for call in calls:
            call.cancel()
        await asyncio.gather(*calls, return_exceptions=True)
        await self._last()


def _close(threads: dict[int, _Thread]) -> None:
    if (thread := threads.get(forks())) is not None:
        thread.close()


async def _nothing() -> None:
    pass


class BackgroundLoop:
    """An event loop for blocking callers. Each process gets its own thread at its first call.

    The loop is closed when nothing refers to it any more, and when the program exits.

    Args:
        end: Awaited in each thread after its tasks have been cancelled.
    """

    def __init__(self, end: Callable[[], Awaitable[None]] = _nothing) -> None:
        self._end = end
        self._threads: dict[int, _Thread] = {}
        self._finalizer = weakref.finalize(self, _close, self._threads)

    def _thread(self) -> _Thread:
        number = forks()
        return self._threads.get(number) or self._threads.setdefault(number, _Thread(self._end))

    def submit[T](self, coroutine: Coroutine[Any, Any, T]) -> Future[T]:
        """Start a coroutine on the loop. Raises `RuntimeError` if it is closed or unusable."""
        future = self._thread().submit(coroutine) if self._finalizer.alive else None
        if future is None:
            coroutine.close()
            raise RuntimeError(_CLOSED)
        return future

    def run[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine on the loop and return its result. An interrupt (Ctrl-C) cancels it.

        Raises:
            RuntimeError: The loop is closed, was closed meanwhile, or its thread has failed.
        """
        future = self.submit(coroutine)
        try:
            return future.result()
        except CancelledError:
            if not self._thread().is_open:
                raise RuntimeError(_CLOSED) from None
            raise
        except BaseException:
            future.cancel()
            raise
        finally:
            self._thread().settle(future)

    def iterate[T](self, values: AsyncIterator[T]) -> Generator[T]:
        """Yield the values of an async iterator; close it when the caller stops."""
        try:
            while (value := self.run(_next(values))) is not _END:
                yield value
        finally:
            self.discard(values)

    def discard(self, values: AsyncIterator[Any]) -> None:
        """Close an async iterator soon. Garbage collection may call this, in any thread."""
        if isinstance(values, AsyncGenerator):
            with suppress(RuntimeError):  # the closed loop has closed it
                self._thread().settle(self.submit(_close_generator(values)))

    @contextmanager
    def enter[T](
        self, manager: AbstractAsyncContextManager[T]
    ) -> Generator[tuple[T, asyncio.Task[None]]]:
        """Enter an async context manager while the caller's block runs.

        Gives the manager's value and the task in which it is entered. The task ends early if the
        manager cancels it, as a lock does when it is lost. The manager's error is raised at the
        end of the block.
        """
        leave = asyncio.Event()

        async def hold(entered: asyncio.Future[T]) -> None:
            async with manager as value:
                entered.set_result(value)
                await leave.wait()

        async def begin() -> tuple[asyncio.Task[None], T]:
            loop = asyncio.get_running_loop()
            entered: asyncio.Future[T] = loop.create_future()
            task = loop.create_task(hold(entered))
            try:
                await asyncio.wait((task, entered), return_when=asyncio.FIRST_COMPLETED)
            except asyncio.CancelledError:
                task.cancel()
                raise
            if not entered.done():
                await task  # raises the manager's error
            return task, entered.result()

        async def end(task: asyncio.Task[None]) -> None:
            leave.set()
            await task

        process = forks()
        task, value = self.run(begin())
        holding = self.submit(leave.wait())  # a call, so that the thread keeps running
        try:
            yield value, task
        finally:
            if process == forks():  # what the manager holds belongs to the parent of a fork
                holding.cancel()
                self.run(end(task))

    def close(self) -> None:
        """Cancel all calls of this process, and refuse further ones."""
        self._finalizer()


async def _next(values: AsyncIterator[Any]) -> Any:
    async for value in values:
        return value
    return _END


async def _close_generator(values: AsyncGenerator[Any]) -> None:
    if not getattr(values, "ag_running", False):  # else a cancelled step is ending it
        await values.aclose()


async def in_thread[T](function: Callable[[], T]) -> T:
    """Call a function of the program in a new thread, so that it can't block the loop.

    Unlike `asyncio.to_thread`, this works after the main thread has ended, and delays no exit.
    """
    future: Future[T] = Future()
    future.set_running_or_notify_cancel()

    def call() -> None:
        try:
            future.set_result(function())
        except Exception as error:  # noqa: BLE001 (raised by the future)
            future.set_exception(error)

    threading.Thread(target=call, name="raftreg-callback", daemon=True).start()
    return await asyncio.wrap_future(future)
