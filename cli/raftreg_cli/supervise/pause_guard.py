"""Pauses a program with its descendants, and lets it go on when its own parent says so or is gone.

`python pause_guard.py PID DEADLINE` stops the processes (SIGSTOP). It lets them go on (SIGCONT) at
the deadline, when stdin is closed, and when it is asked to end. A line on stdin sets another
deadline. Deadlines are times of the monotonic clock, which all processes of a host share.

Before a process is stopped, its number is written to stdout and to a second guard, in a session of
its own. Both readers let the processes go on if this one is killed. So the program is not left
paused when its parent and this process are killed at the same moment.
"""

import contextlib
import os
import select
import signal
import sys
from collections.abc import Callable, Iterable, Iterator
from types import FrameType
from typing import Final, NoReturn

import psutil

from raftreg.runtime.clock import SystemClock

#: Longest pause without a new line.
PAUSE_S_MAX: Final = 10.0
_STDIN: Final = 0
_STDOUT: Final = 1
_ROUNDS_MAX: Final = 100


def main() -> None:
    """Pause the program until one of the ends."""
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, _end)
    stopped: list[psutil.Process] = []
    with _second_guard() as pipe:

        def tell(process: psutil.Process) -> None:
            line = f"{process.pid} {process.create_time()}\n".encode()
            for reader in (_STDOUT, pipe):
                os.write(reader, line)

        try:
            _stop_tree(int(sys.argv[1]), stopped, tell)
            _wait(float(sys.argv[2]))
        finally:
            resume(stopped)


def _end(number: int, frame: FrameType | None) -> None:
    del number, frame
    sys.exit(0)


def _wait(deadline_s: float) -> None:
    """Return at the deadline, or when stdin is closed."""
    now = SystemClock().monotonic
    while True:
        left_s = min(deadline_s - now(), PAUSE_S_MAX)
        if left_s <= 0 or not select.select([_STDIN], [], [], left_s)[0]:
            return
        lines = os.read(_STDIN, 4096).split()
        if not lines:
            return
        deadline_s = float(lines[-1])


# -- processes -------------------------------------------------------------------------------------


def _stop_tree(
    pid: int, stopped: list[psutil.Process], tell: Callable[[psutil.Process], None]
) -> None:
    """Stop a process and its descendants, parents first, and add them to the list.

    A stopped process starts no others, so this ends. Processes that are stopped already are left
    out: somebody else will let them go on.

    Args:
        pid: The process.
        stopped: The list.
        tell: Called with each process before it is stopped.
    """
    try:
        root = psutil.Process(pid)
        for _ in range(_ROUNDS_MAX):
            fresh = [each for each in (root, *root.children(recursive=True)) if each not in stopped]
            if not fresh:
                return
            for each in fresh:
                if each.status() != psutil.STATUS_STOPPED:
                    stopped.append(each)
                    tell(each)
                    each.suspend()
    except psutil.Error:  # the program has ended
        return


def resume(stopped: Iterable[psutil.Process]) -> None:
    """Let processes go on. One whose number belongs to another process now is left alone."""
    for each in stopped:
        try:
            each.resume()
        except psutil.Error:
            continue


def processes(lines: Iterable[bytes]) -> Iterator[psutil.Process]:
    """Yield the processes of lines with numbers and start times, except those that have ended."""
    for line in lines:
        pid, created_s = line.split()
        with contextlib.suppress(psutil.Error):
            process = psutil.Process(int(pid))
            if process.create_time() == float(created_s):
                yield process


# -- the second guard ------------------------------------------------------------------------------


@contextlib.contextmanager
def _second_guard() -> Iterator[int]:
    """Run the second guard during a block, and give the pipe to it."""
    reading, writing = os.pipe()
    guard = os.fork()
    if not guard:
        os.close(writing)
        _guard_alone(reading)
    os.close(reading)
    try:
        yield writing
    finally:
        os.close(writing)
        os.waitpid(guard, 0)  # afterwards it can't disturb the next pause


def _guard_alone(pipe: int) -> NoReturn:
    """Read the stopped processes until the first guard has ended, and let them go on."""
    try:
        os.setsid()  # signals to the first guard's group are not for this process
        null = os.open(os.devnull, os.O_RDWR)
        for each in (_STDIN, _STDOUT):  # the parent of the program waits for their end
            os.dup2(null, each)
        with os.fdopen(pipe, "rb") as file:
            lines = file.readlines()
        resume(processes(lines))
    finally:
        os._exit(0)


if __name__ == "__main__":
    main()
