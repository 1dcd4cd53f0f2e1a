"""Ends the program of a lock together with all processes that it started.

A signal to a shell does not reach the command that the shell runs, and a process group of its own
would separate the program from the terminal. So the processes are found by descent, and orphans by
a *mark*: an environment variable that they have inherited.

`python lock_guard.py MARK GRACE` does this after `raftreg lock` was killed. It reads the program's
process id from stdin, and acts when stdin is closed.
"""

import signal
import sys
import time
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

import psutil

from raftreg.runtime.clock import SystemClock

_POLL_S: Final = 0.05
#: Longest wait after SIGKILL, which does not end a process of another user or on a hung disk.
_KILL_S_MAX: Final = 1.0


class Family:
    """A program that started after this process, and the processes that it has started.

    Args:
        pid: Process id of the program; 0 if it is unknown.
        mark: Name of a variable that only their environments have.
    """

    def __init__(self, pid: int, mark: str) -> None:
        self._mark = mark
        self._known: set[psutil.Process] = set()
        if pid:
            with suppress(psutil.Error):
                self._known.add(psutil.Process(pid))

    def end(self, grace_s: float, *, signalled: int = 0) -> None:
        """Send SIGTERM, and SIGKILL after `grace_s`; block until all have ended.

        The process with the id `signalled` already has its SIGTERM.
        """
        now = SystemClock().monotonic
        kill_at = now() + grace_s
        _send((each for each in self._running() if each.pid != signalled), signal.SIGTERM)
        while (running := self._running()) and now() < kill_at + _KILL_S_MAX:
            if now() >= kill_at:
                _send(running, signal.SIGKILL)
            time.sleep(_POLL_S)  # noqa: TID251  # runs in a thread or process of its own

    def _running(self) -> list[psutil.Process]:
        """Return the members, oldest first: a shell must end before it starts its next command."""
        running: list[psutil.Process] = []
        for each in _younger_processes():
            with suppress(psutil.Error):
                if self._known & {each, each.parent()} or self._mark in each.environ():
                    self._known.add(each)
                    running.append(each)
        return running


def _younger_processes() -> list[psutil.Process]:
    """Return the living processes that are not older than this one, oldest first."""
    since = psutil.Process().create_time()
    found: list[psutil.Process] = []
    for pid in psutil.pids():
        with suppress(psutil.Error):
            each = psutil.Process(pid)
            if each.create_time() >= since and each.status() != psutil.STATUS_ZOMBIE:
                found.append(each)
    return sorted(found, key=psutil.Process.create_time)


def _send(processes: Iterable[psutil.Process], number: signal.Signals) -> None:
    for each in processes:
        with suppress(psutil.Error):
            each.send_signal(number)


def main() -> None:
    """Wait for the death of the parent, and end its program."""
    pid = int(sys.stdin.readline() or 0)
    family = Family(pid, sys.argv[1])
    sys.stdin.read()
    # On Linux the kernel has signalled the program (`die_with_parent`).
    family.end(float(sys.argv[2]), signalled=pid if sys.platform == "linux" else 0)


if __name__ == "__main__":
    main()
