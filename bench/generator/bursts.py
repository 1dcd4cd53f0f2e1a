"""Sends a load in short bursts, between which another generator sends its own.

The speed of a virtual core may halve from one second to the next. Two systems that take turns ten
times a second find it alike, and each has the whole machine during its turn.
"""

import sys
import time
from typing import Protocol

from bench.generator.jobs import DnsJob, Job

BURST_S = 0.1


class Loop(Protocol):
    """A closed loop of requests."""

    latencies_s: list[float]

    def burst(self, end_s: float) -> None:
        """Send requests until a time, and wait for their responses."""
        ...


def wait_for_turn() -> None:
    """End this generator's turn, and wait until the parent process begins the next one."""
    sys.stdout.buffer.write(b"\n")
    sys.stdout.buffer.flush()
    sys.stdin.buffer.readline()


def run(loop: Loop, job: Job | DnsJob) -> float:
    """Send the warm-up and the load of a job; return the seconds of the load's bursts."""
    _send(loop, job.warmup_s)
    loop.latencies_s.clear()
    return _send(loop, job.seconds)


def _send(loop: Loop, seconds: float) -> float:
    taken_s = 0.0
    for _ in range(round(seconds / BURST_S)):
        wait_for_turn()
        began_s = time.perf_counter()
        loop.burst(began_s + BURST_S)
        taken_s += time.perf_counter() - began_s
    return taken_s
