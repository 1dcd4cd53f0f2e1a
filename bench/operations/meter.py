"""Measures the CPU time that a call of an operation costs the client and the cluster."""

import asyncio
import resource
import time
from collections.abc import Sequence
from typing import Any

from bench.cluster import Cluster
from bench.failure import BenchFailure
from bench.operations.operation import Operation, Step
from bench.operations.site import Site

#: CPU time at which a turn aims, and the most calls of one client in it.
TURN_S = 0.015
_ROUNDS_MAX = 16
_IDLE_S = 0.5
_STEP_S_MAX = 120.0
#: A cluster is quiet if it uses at most this share of a core during a pause.
_QUIET_SHARE, _PAUSE_S, _QUIET_S_MAX = 0.2, 0.003, 3.0


class Meter:
    """Measures operations on a site. For Linux only.

    Args:
        site: The site.
        servers: Its processes.
    """

    def __init__(self, site: Site, servers: Cluster) -> None:
        self.site = site
        # What clock_getcpuclockid(3) returns: nanoseconds of all threads of a process.
        self._clocks = [~each.pid << 3 | 2 for each in servers.processes.values()]
        #: Least share of a core that the idle cluster has used in `_IDLE_S`.
        self._idle_share = 1.0
        self._pause_began = self._now()
        self._paused_s = self._paused_cpu_s = 0.0

    def _end_pause(self) -> None:
        """Count the time since the last turn as idle. Just after its filling a cluster is not."""
        (began_s, began_cpu_s), (now_s, cpu_s) = self._pause_began, self._now()
        self._paused_s += now_s - began_s
        self._paused_cpu_s += cpu_s - began_cpu_s
        if self._paused_s >= _IDLE_S:
            self._idle_share = min(self._idle_share, self._paused_cpu_s / self._paused_s)
            self._paused_s = self._paused_cpu_s = 0.0
        self._pause_began = now_s, cpu_s

    async def measure_idle_work(self, periods: int) -> None:
        """Make a first estimate of the idle work, which `turn` subtracts and improves."""
        for _ in range(periods):
            await asyncio.sleep(_IDLE_S)
            self._end_pause()

    async def turn(self, operation: Operation, call_s: float | None = None) -> float:
        """Call an operation, and return the CPU seconds of a call.

        The time includes what the cluster does after the responses, until it is quiet.

        Args:
            operation: The operation.
            call_s: Result of an earlier turn. Cheap calls are then repeated, to fill `TURN_S`.

        Raises:
            BenchFailure: A step failed, or a process has ended.
        """
        self._end_pause()
        rounds = 1
        if call_s and not (operation.before or operation.after):
            rounds = max(1, min(_ROUNDS_MAX, round(TURN_S / call_s / operation.at_once)))
        clients = [[self.site.new_call() for _ in range(rounds)] for _ in range(operation.at_once)]
        if operation.before:
            await self._call(operation.before, clients)
            await self._until_quiet()
        began_s, cluster_s, own_s = time.perf_counter(), self._cluster_s(), _own_s()
        await self._call(operation.run, clients)
        own_s = _own_s() - own_s
        await self._until_quiet()
        idle_s = (time.perf_counter() - began_s) * self._idle_share
        cluster_s = max(0.0, self._cluster_s() - cluster_s - idle_s)
        if operation.after:
            await self._call(operation.after, clients)
            await self._until_quiet()
        self._pause_began = self._now()
        return (own_s + cluster_s) / (rounds * operation.at_once)

    async def _call(self, step: Step, clients: Sequence[Sequence[dict[str, Any]]]) -> None:
        """Run a step for each call: those of a client in turn, and the clients concurrently."""

        async def client(calls: Sequence[dict[str, Any]]) -> None:
            for kept in calls:
                await step(self.site, kept)

        try:
            async with asyncio.timeout(_STEP_S_MAX):
                results = await asyncio.gather(*map(client, clients), return_exceptions=True)
        except TimeoutError:
            raise BenchFailure(f"no result in {_STEP_S_MAX:.0f} s") from None
        for error in filter(None, results):
            raise error

    async def _until_quiet(self) -> None:
        for _ in range(round(_QUIET_S_MAX / _PAUSE_S)):
            before_s = self._cluster_s()
            await asyncio.sleep(_PAUSE_S)
            if self._cluster_s() - before_s <= _PAUSE_S * _QUIET_SHARE:
                return

    def _now(self) -> tuple[float, float]:
        return time.perf_counter(), self._cluster_s()

    def _cluster_s(self) -> float:
        try:
            return sum(map(time.clock_gettime, self._clocks))
        except OSError as error:
            raise BenchFailure("a process of the cluster has ended") from error


def _own_s() -> float:
    """Return the CPU seconds of this process and of its ended children."""
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + children.ru_utime + children.ru_stime
