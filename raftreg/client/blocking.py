"""An event loop in a background thread, on which the blocking clients run the async ones."""

from __future__ import annotations

import asyncio
import threading
import weakref
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Coroutine, Generator
from concurrent.futures import CancelledError, Future
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from typing import Any, TypeVar

from raftreg.client.forks import forks

_T = TypeVar("_T")
_END = object()
_CLOSED = "this client is closed"


class _Thread:
    """The thread of one process.

    Args:
        end: Awaited last.
    """

    def __init__(self, end: Callable[[], Awaitable[None]]) -> None:
        self._last = end
        self._loop: asyncio.AbstractEventLoop | None = None
        self._submitting = threading.RLock()  # garbage collection may call `close` inside `submit`
        self._open = True
        self._thread = threading.Thread(target=self._run, name="raftreg-client", daemon=True)

    def submit(self, coroutine: Coroutine[Any, Any, _T]) -> Future[_T] | None:
        """Start a coroutine on the loop, and the thread if needed; return None after `close`."""
        with self._submitting:
            if not self._open:
                return None
            if self._loop is None:
                self._loop = asyncio.new_event_loop()
                self._thread.start()
            return asyncio.run_coroutine_threadsafe(coroutine, self._loop)

    def close(self) -> None:
        """Cancel all calls, and wait for the thread."""
        with self._submitting:
            was_open, self._open = self._open, False
            if self._loop is None:
                return
            if was_open:
                self._loop.call_soon_threadsafe(self._loop.stop)
        if threading.current_thread() is not self._thread:  # where garbage may be collected
            self._thread.join()

    def _run(self) -> None:
        loop = self._loop
        assert loop is not None
        loop.run_forever()
        loop.run_until_complete(self._end())
        loop.run_until_complete(loop.shutdown_asyncgens())
        loop.close()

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

    def submit(self, coroutine: Coroutine[Any, Any, _T]) -> Future[_T]:
        """Start a coroutine on the loop. Raises `RuntimeError` if the loop is closed."""
        future = None
        if self._finalizer.alive:
            number = forks()
            thread = self._threads.get(number) or self._threads.setdefault(
                number, _Thread(self._end)
            )
            future = thread.submit(coroutine)
        if future is None:
            coroutine.close()
            raise RuntimeError(_CLOSED)
        return future

    def run(self, coroutine: Coroutine[Any, Any, _T]) -> _T:
        """Run a coroutine on the loop and return its result. An interrupt (Ctrl-C) cancels it.

        Raises:
            RuntimeError: The loop is closed, or was closed meanwhile.
        """
        future = self.submit(coroutine)
        try:
            return future.result()
        except CancelledError:
            if not self._finalizer.alive:
                raise RuntimeError(_CLOSED) from None
            raise
        except BaseException:
            future.cancel()
            raise

    def iterate(self, values: AsyncIterator[_T]) -> Generator[_T, None, None]:
        """Yield the values of an async iterator; close it when the caller stops."""
        try:
            while (value := self.run(_next(values))) is not _END:
                yield value
        finally:
            self.discard(values)

    def discard(self, values: AsyncIterator[Any]) -> None:
        """Close an async iterator soon. Never waits, as garbage collection may call it."""
        if isinstance(values, AsyncGenerator):
            with suppress(RuntimeError):  # the closed loop has closed it
                self.submit(_close_generator(values))

    @contextmanager
    def enter(
        self, manager: AbstractAsyncContextManager[_T]
    ) -> Generator[tuple[_T, asyncio.Task[None]], None, None]:
        """Enter an async context manager while the caller's block runs.

        Gives the manager's value and the task in which it is entered. The task ends early if the
        manager cancels it, as a lock does when it is lost. The manager's error is raised at the
        end of the block.
        """
        leave = asyncio.Event()

        async def hold(entered: asyncio.Future[_T]) -> None:
            async with manager as value:
                entered.set_result(value)
                await leave.wait()

        async def begin() -> tuple[asyncio.Task[None], _T]:
            loop = asyncio.get_running_loop()
            entered: asyncio.Future[_T] = loop.create_future()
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
        try:
            yield value, task
        finally:
            if process == forks():  # what the manager holds belongs to the parent of a fork
                self.run(end(task))

    def close(self) -> None:
        """Cancel all calls of this process, and refuse further ones."""
        self._finalizer()


async def _next(values: AsyncIterator[Any]) -> Any:
    return await anext(values, _END)


async def _close_generator(values: AsyncGenerator[Any, None]) -> None:
    if not getattr(values, "ag_running", False):  # else a cancelled step is ending it
        await values.aclose()


async def in_thread(function: Callable[[], _T]) -> _T:
    """Call a function of the program in a new thread, so that it can't block the loop.

    Unlike `asyncio.to_thread`, this works after the main thread has ended, and delays no exit.
    """
    future: Future[_T] = Future()
    future.set_running_or_notify_cancel()

    def call() -> None:
        try:
            future.set_result(function())
        except Exception as error:  # noqa: BLE001 (raised by the future)
            future.set_exception(error)

    threading.Thread(target=call, name="raftreg-callback", daemon=True).start()
    return await asyncio.wrap_future(future)
