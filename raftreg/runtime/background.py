"""Error policy of the background tasks of servers and agents.

A task reads replicated data or registrations, so an unexpected error in it could end each server in
turn, and again after each restart. It is therefore logged, and the process goes on. Only the tasks
that end leases, sessions and other things with a time to live run without this module: a leader
that can't do that must stop, so that another one takes over.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Final

import structlog

from raftreg.problems import Problem
from raftreg.problems.work import Kind, note
from raftreg.runtime.futures import outcome_of
from raftreg.runtime.tracebacks import without_frames

RESTART_AFTER_S: Final = 1.0
_CRASHES: Final = Kind(
    Problem(
        "task_failing",
        'The background task "{name}" keeps failing with {cause}.',
        "The log has the error as background_loop_failed. Unless it names a fault of the host, "
        "restart the process and report a bug.",
    )
)

_log = structlog.get_logger(__name__)


async def keep_running(name: str, run: Callable[[], Awaitable[None]]) -> None:
    """Run a loop until it returns or is cancelled. After an error, log it and start it again."""
    with logged_errors(name):
        return await run()  # in this task, so that loops begin in the order of their tasks
    while True:
        await asyncio.sleep(RESTART_AFTER_S)
        with logged_errors(name):
            return await run()


async def run_logged(name: str, work: Awaitable[None]) -> None:
    """Run a task once. An error is logged, and does not reach the task group."""
    try:  # not `logged_errors`, which takes longer: the fast path starts a task for each write
        await work
    except asyncio.CancelledError as error:
        without_frames(error)  # the task keeps it
        raise
    except Exception as error:  # noqa: BLE001 - see the module's docstring
        _log.exception("background_task_failed", task=name)
        note(f'The task "{name}"', type(error).__name__)


@contextmanager
def logged_errors(name: str, *passed_on: type[Exception]) -> Iterator[None]:
    """Log an error in one part of a loop, and go on behind the block.

    Args:
        name: Name of the part, for the log.
        passed_on: Expected errors, which the caller handles.
    """
    try:
        yield
    except passed_on:
        raise
    except Exception as error:  # noqa: BLE001 - see the module's docstring
        _log.exception("background_loop_failed", loop=name)
        note(name, type(error).__name__, _CRASHES)  # its text could hold a secret


async def finish_in_thread[T](work: Callable[..., T], *args: object) -> T:
    """Call a function in a thread. A cancellation waits until it has returned.

    Use it to write files. With `asyncio.to_thread` the thread would go on beside the next write.
    """
    running = asyncio.get_running_loop().run_in_executor(None, work, *args)
    try:
        return await outcome_of(running)
    except asyncio.CancelledError:
        await asyncio.gather(running, return_exceptions=True)
        raise
