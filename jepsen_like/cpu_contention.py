"""Detects that the machine has too few processors for a run, so that delays are not blamed on
raftreg.

The history gets a note `busy` when processes begin to wait for a processor, with their names and
waiting times, and `free` when that is over. `jepsen_like.decide` reads both.
"""

import asyncio
import os
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from jepsen_like.environment.api import Environment
from jepsen_like.history import NEMESIS, Event
from jepsen_like.recorder import Recorder

BUSY: Final = "busy"
FREE: Final = "free"
#: Largest share of its time that a process may wait for a processor.
SHARE_MAX: Final = 0.5
_INTERVAL_S: Final = 1.0
#: A longer time between two checks shows that the machine stood still, which no process counts.
_PASSED_S_MAX: Final = 2.0
#: Checks in a row without a waiting process after which the shortage is over.
_CALM_CHECKS: Final = 3
_HARNESS: Final = "harness"
_NS: Final = 1_000_000_000


class CpuContention:
    """Compares the times for which processes waited for a processor.

    Args:
        recorder: Writes the notes.
    """

    def __init__(self, recorder: Recorder) -> None:
        self._recorder = recorder
        self._before: dict[int, int] = {}
        self._before_ns = 0
        self._calm = _CALM_CHECKS

    async def watch(self, environment: Environment) -> None:
        """Check all processes of a run every second until cancelled."""
        while True:
            hosts = [*environment.servers, *environment.agents, *environment.programs]
            pids = {host.pid: host.name for host in hosts if host.pid is not None}
            self.compare({**pids, os.getpid(): _HARNESS}, _waited(pids.keys() | {os.getpid()}))
            await asyncio.sleep(_INTERVAL_S)

    def compare(self, names: dict[int, str], waited_ns: dict[int, int]) -> None:
        """Compare the waiting times with those of the previous call; note `busy` or `free` on a
        change.

        Args:
            names: Name of each process, by process id.
            waited_ns: Total time for which each has waited for a processor, by process id.
        """
        now_ns = self._recorder.now_ns()
        passed_ns, self._before_ns = now_ns - self._before_ns, now_ns
        before, self._before = self._before, waited_ns
        late = {
            names[pid]: round((waited - before[pid]) / _NS, 2)
            for pid, waited in waited_ns.items()
            if pid in before and waited - before[pid] > SHARE_MAX * passed_ns
        }
        if before and passed_ns > _PASSED_S_MAX * _NS:
            late[_HARNESS] = round(passed_ns / _NS - _INTERVAL_S, 2)
        if late and self._calm >= _CALM_CHECKS:
            self._recorder.note(BUSY, {"waited_s": late, "of_s": round(passed_ns / _NS, 2)})
        self._calm = 0 if late else self._calm + 1
        if self._calm == _CALM_CHECKS:
            self._recorder.note(FREE)


def as_fault(event: Event) -> Event:
    """Turn the notes of a shortage into the start and stop of a fault; return others unchanged.

    A shortage is noted after the processes have run again. It began in the measured interval, or
    at the end of the one before.
    """
    if event.process == NEMESIS and event.f == BUSY:
        began_ns = event.time_ns - int((event.value["of_s"] + _INTERVAL_S) * _NS)
        return replace(event, f=f"start-{BUSY}", time_ns=began_ns)
    if event.process == NEMESIS and event.f == FREE:
        return replace(event, f=f"stop-{BUSY}")
    return event


def _waited(pids: Iterable[int]) -> dict[int, int]:
    """Return for how many ns each process has waited for a processor (Linux, sched-stats.rst); omit
    processes that ended.
    """
    found = {}
    for pid in pids:
        try:
            found[pid] = int(Path(f"/proc/{pid}/schedstat").read_text("ascii").split()[1])
        except OSError, IndexError:
            continue
    return found
