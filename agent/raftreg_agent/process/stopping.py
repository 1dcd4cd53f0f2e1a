"""Deadline for the stop of a process: it exits even if its event loop or a thread is stuck.

A thread learns of SIGTERM and SIGINT from the signal module's wakeup descriptor, which is written
whatever the main thread does. At the deadline it logs what still runs and exits with code 1. To
the data on disk this is a crash, which they survive.
"""

import asyncio
import contextlib
import faulthandler
import os
import signal
import sys
import threading
import traceback
from typing import Final

import structlog

from raftreg.runtime import stderr

#: Time for the last log line: nobody may be reading standard error.
_LOG_S: Final = 1.0
_TASKS_MAX: Final = 20

_log = structlog.get_logger(__name__)
_watching: list[StopDeadline] = []


def begin_stop() -> None:
    """Start the deadline for a stop without a signal. Does nothing if the process has none."""
    for deadline in _watching:
        deadline.begin()


def remove_signal_handlers(*numbers: signal.Signals) -> None:
    """Remove handlers from the running loop at the end of a stop.

    A process with a deadline then ignores these signals. It exits soon anyway, and their default
    action would turn an orderly stop into a failure.
    """
    begin_stop()
    for number in numbers:
        asyncio.get_running_loop().remove_signal_handler(number)
        if _watching:
            signal.signal(number, signal.SIG_IGN)


class StopDeadline:
    """Ends this process a fixed time after its stop has begun.

    Args:
        limit_s: Time limit for the whole stop.
        loop: Event loop of the main thread.
    """

    def __init__(self, limit_s: float, loop: asyncio.AbstractEventLoop) -> None:
        self._limit_s = limit_s
        self._loop = loop
        self._timer = threading.Timer(limit_s, self._expire)
        self._timer.daemon = True
        self._begun = threading.Lock()
        self._threads_before = set(threading.enumerate())

    def watch(self) -> None:
        """Watch for signals from now on. Call it in the running loop."""
        reading, writing = os.pipe()
        os.set_blocking(writing, False)
        of_loop = signal.set_wakeup_fd(writing, warn_on_full_buffer=False)
        # A duplicate: the loop closes its own descriptor, whose number is then used again.
        forward = os.dup(of_loop) if of_loop >= 0 else None
        threading.Thread(target=self._relay, args=(reading, forward), daemon=True).start()
        _watching.append(self)

    def begin(self) -> None:
        """Start the time, unless it runs already. Any thread may call this."""
        if self._begun.acquire(blocking=False):
            self._timer.start()
            # Needs no interpreter lock, which a stuck extension may hold.
            faulthandler.dump_traceback_later(self._limit_s + 2 * _LOG_S, exit=True, file=2)

    def close(self) -> None:
        """Cancel the deadline, unless the interpreter will still wait for a thread at its exit."""
        _watching.remove(self)
        if all(thread.daemon for thread in set(threading.enumerate()) - self._threads_before):
            self._timer.cancel()
            faulthandler.cancel_dump_traceback_later()

    def _relay(self, reading: int, forward: int | None) -> None:
        """Pass the numbers of signals on to the event loop, and begin at one that stops."""
        while numbers := os.read(reading, 64):
            if signal.SIGTERM in numbers or signal.SIGINT in numbers:
                self.begin()
            if forward is not None:
                with contextlib.suppress(OSError):
                    os.write(forward, numbers)

    def _expire(self) -> None:
        reporting = threading.Thread(target=self._report, daemon=True)
        reporting.start()
        reporting.join(_LOG_S)
        os._exit(1)

    def _report(self) -> None:
        """Log where the tasks wait, and the threads that the interpreter waits for."""
        frames = sys._current_frames()  # noqa: SLF001 - documented, despite its name
        _log.error(
            "stop_timed_out",
            after_s=self._limit_s,
            tasks=sorted(map(_place_of, asyncio.all_tasks(self._loop)))[:_TASKS_MAX],
            threads=[
                f"{thread.name}: {_calls(traceback.extract_stack(frames[thread.ident]))}"
                for thread in threading.enumerate()
                if not thread.daemon and thread.ident in frames
            ],
        )
        stderr.drain()


def _place_of(task: asyncio.Task[object]) -> str:
    """Return the name of a task with the innermost coroutines that it awaits."""
    frames = []
    awaited: object = task.get_coro()
    while (frame := getattr(awaited, "cr_frame", None)) is not None:
        frames.append((frame, frame.f_lineno))
        awaited = getattr(awaited, "cr_await", None)
    return f"{task.get_name()}: {_calls(traceback.StackSummary.extract(iter(frames)))}"


def _calls(stack: traceback.StackSummary) -> str:
    """Return the last three calls of a stack."""
    return " > ".join(
        f"{call.name} ({call.filename.rpartition('/')[2]}:{call.lineno})" for call in stack[-3:]
    )
