"""Long computations on the event loop, in slices between which it serves others.

A leader that does nothing else for a few hundred milliseconds loses its leadership. So work that
grows with the registry is written as `Steps`. The state may change between two steps, so they read
only rows that were picked before, or a frozen copy of their table.

The first slice runs at once, and is enough for most requests. After that all unfinished jobs take
turns, one slice in each turn of the loop.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from contextvars import ContextVar
from dataclasses import dataclass
from operator import attrgetter
from time import perf_counter, thread_time
from typing import Any, ClassVar, Final

from raftreg import caches
from raftreg.errors import RaftregError, TooLarge
from raftreg.runtime.steps import Steps

SLICE_S: Final = 0.003
JOBS_MAX: Final = 1_024
#: CPU time of all slices of one job. An agent waits 5 s for the response of a server.
JOB_S_MAX: Final = 4.0
#: Multiplies `JOB_S_MAX` for the jobs that a task and its listeners start.
job_time_factor: Final = ContextVar("job_time_factor", default=1)
#: An unused entry of a cache expires after one to two such periods.
SWEEP_EVERY_S: Final = 120.0
_SWEPT_PER_TURN: Final = 200


class Busy(RaftregError):
    """Too many long responses are being made."""

    code: ClassVar[str] = "busy"
    http_status: ClassVar[int] = 429
    exit_code: ClassVar[int] = 6


@dataclass(slots=True, eq=False)
class _Job:
    steps: Steps[Any]
    result: asyncio.Future[Any]
    limit_s: float
    used_s: float = 0.0
    turns: int = 0


#: Unfinished jobs of each loop that has any.
_jobs: dict[asyncio.AbstractEventLoop, deque[_Job]] = {}
_sweeps = 0


def start[T](steps: Steps[T]) -> T | asyncio.Future[T]:
    """Run the first slice of a job. Return its result, or a future if it needs more slices.

    Cancelling the future ends the job. It fails with `TooLarge` after `JOB_S_MAX`.

    Raises:
        Busy: The job needs more slices, and `JOBS_MAX` others do.
    """
    try:
        _slice(steps)
    except StopIteration as end:
        result: T = end.value
        return result
    if len(_jobs.get(asyncio.get_running_loop(), ())) >= JOBS_MAX:
        steps.close()
        raise Busy(f"{JOBS_MAX} long responses are being made already; retry later")
    return _add(steps)


async def finish[T](steps: Steps[T]) -> T:
    """Run a job to its end; see `start` for the errors."""
    return await awaited(start(steps))


async def finish_on_copy[S, T](job: Callable[[S], Steps[T]], data: S, copy: Callable[[S], S]) -> T:
    """Run a job that reads changing data. If it needs a second slice, start it again on a copy."""
    try:
        _slice(job(data))
    except StopIteration as end:
        result: T = end.value
        return result
    return await finish(job(copy(data)))


async def finish_own[T](steps: Steps[T]) -> T:
    """Run work of the process itself, a slice in each turn. The limits of jobs do not apply."""
    while True:
        try:
            _slice(steps)
        except StopIteration as end:
            result: T = end.value
            return result
        await asyncio.sleep(0)


async def awaited[T](result: T | asyncio.Future[T]) -> T:
    """Wait for a result of `start` or `then`."""
    return await result if isinstance(result, asyncio.Future) else result


async def pause() -> None:
    """Wait for a turn, after a slice of work outside of a job."""
    await _add(listed(()))


async def sweep_caches() -> None:
    """Expire the entries of all caches until cancelled. Several such tasks sweep no more often."""
    global _sweeps  # noqa: PLW0603 - the caches belong to the process
    while True:
        before = _sweeps
        await asyncio.sleep(SWEEP_EVERY_S)
        if _sweeps == before:
            _sweeps += 1
            for count, _ in enumerate(caches.sweep(), 1):
                if count % _SWEPT_PER_TURN == 0:
                    await asyncio.sleep(0)


def then[T, U](result: T | asyncio.Future[T], use: Callable[[T], U]) -> U | asyncio.Future[U]:
    """Apply a function to the result of `start`, now or when it is there.

    Cancelling the returned future does not end the job, so several callers can share one.
    """
    if not isinstance(result, asyncio.Future):
        return use(result)
    used: asyncio.Future[U] = result.get_loop().create_future()

    def done(job: asyncio.Future[T]) -> None:
        if not used.done():
            try:
                used.set_result(use(job.result()))
            except Exception as error:  # noqa: BLE001 - raised where the result is awaited
                used.set_exception(error)

    result.add_done_callback(done)
    return used


def listed[T](rows: Iterable[T | None]) -> Steps[list[T]]:
    """Collect rows that are made on demand. None stands for a row that is left out."""
    found = []
    for row in rows:
        if row is not None:
            found.append(row)
        yield
    return found


def _slice(steps: Steps[Any]) -> None:
    """Run steps for `SLICE_S`, and at least one.

    Raises:
        StopIteration: The job has ended.
    """
    until_s = perf_counter() + SLICE_S
    next(steps)
    while perf_counter() < until_s:
        next(steps)


def _add[T](steps: Steps[T]) -> asyncio.Future[T]:
    """Let a job take turns, and return the future of its result."""
    loop = asyncio.get_running_loop()
    if loop not in _jobs:
        _jobs[loop] = deque()
        loop.call_soon(_take_turn, loop)
    job = _Job(steps, loop.create_future(), JOB_S_MAX * job_time_factor.get())
    _jobs[loop].append(job)
    return job.result


def _take_turn(loop: asyncio.AbstractEventLoop, is_for_new: bool = False) -> None:
    """Run a slice: in alternation of the job that has waited longest, and of the newest ones.

    So a job of a few slices does not wait for all long ones before each.
    """
    jobs = _jobs[loop]
    job = min(jobs, key=attrgetter("turns")) if is_for_new else jobs[0]
    job.turns += 1
    if not job.result.done():
        _continue(job)
    jobs.remove(job)
    if job.result.done():
        job.steps.close()
    else:
        jobs.append(job)
    if jobs:
        loop.call_soon(_take_turn, loop, not is_for_new)
    else:
        del _jobs[loop]


def _continue(job: _Job) -> None:
    """Run a slice of a job, and set its result if it ends."""
    began_s = thread_time()
    try:
        _slice(job.steps)
    except StopIteration as end:
        job.result.set_result(end.value)
    except Exception as error:  # noqa: BLE001 - raised where the result is awaited
        job.result.set_exception(error)
    else:
        job.used_s += thread_time() - began_s
        if job.used_s > job.limit_s:
            job.result.set_exception(
                TooLarge(
                    f"the response needs more than {job.limit_s:g} s of CPU time: "
                    "ask for fewer rows, or use a simpler filter"
                )
            )
