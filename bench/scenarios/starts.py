"""Measures the time from the start of three servers to the first write, and memory with a full
store.
"""

import asyncio
import time
from collections.abc import Sequence

from bench.cluster import Cluster, cluster
from bench.generator.jobs import Job
from bench.measurement import Figures, Line, Measurement, RunSettings, alone_in_turn, side_by_side
from bench.report import Goal, Row, Times
from bench.systems import System

KEYS = 100_000
#: Time without writes before the restart whose CPU time is measured.
QUIET_S = 5.0


async def run(settings: RunSettings) -> list[Row]:
    """Measure new clusters, then one with 100,000 keys that is killed and started again."""
    keys = KEYS // 10 if settings.quick else KEYS
    empty = await alone_in_turn(settings, _empty_line(), settings.repeats, _start_empty)
    full = Measurement(lines=_full_lines(keys), turn=_Full(keys).turn, restarts=True)
    return [*empty, *await side_by_side(settings, [full]), await _restart_cost(settings, keys)]


async def _restart_cost(settings: RunSettings, keys: int) -> Row:
    """Measure the CPU time of a restart with keys, as a multiple of that of an empty cluster."""
    async with cluster(settings.directory) as empty, cluster(settings.directory) as full:
        address = full.servers[await full.leader()].http
        for size in (199, 200):
            await full.load(
                Job(kind="fill", address=address, connections=8, keys=keys, value_bytes=size)
            )
        await asyncio.sleep(QUIET_S)
        ratios = [
            await _restart_cpu_s(full) / await _restart_cpu_s(empty)
            for _ in range(settings.repeats)
        ]
    name = f"CPU time of a restart with {keys:,} keys, each written twice, to an empty one"
    return Row(name=name, unit="x", samples=ratios, goal=Goal(1.8))


async def _restart_cpu_s(servers: Cluster) -> float:
    await servers.kill(list(servers.servers))
    await _start(servers)
    await servers.ready()
    return servers.all_cpu_s()


def _empty_line() -> Line:
    """Return the description of the first measured value."""
    return Line(
        name="start of three to the first write, empty",
        unit="s",
        more_is_better=False,
        goal=Goal(2.5),
    )


def _full_lines(keys: int) -> tuple[Line, ...]:
    """Return the descriptions of the values that need a full store."""
    return (
        Line(
            name=f"the same with {keys:,} keys, after kill -9",
            unit="s",
            more_is_better=False,
            goal=Times(1 / 0.9),
        ),
        Line(
            name=f"memory with {keys:,} keys of 200 B, just written",
            unit="MiB",
            more_is_better=False,
        ),
        Line(
            name=f"memory with {keys:,} keys of 200 B, after a start",
            unit="MiB",
            more_is_better=False,
        ),
    )


async def _start_empty(settings: RunSettings, system: System) -> Figures:
    async with cluster(settings.directory, start=False, system=system) as servers:
        return Figures([await _start(servers)])


class _Full:
    """A cluster with keys, written in the first turn.

    Args:
        keys: Number of keys.
    """

    def __init__(self, keys: int) -> None:
        self._keys = keys

    async def turn(self, servers: Cluster, number: int) -> Sequence[Figures]:
        """Kill all servers and start them again."""
        written = await self._fill(servers) if number == 0 else Figures([])
        await servers.kill(list(servers.servers))
        taken_s = await _start(servers)
        await servers.ready()
        return [Figures([taken_s]), written, Figures(_memory(servers))]

    async def _fill(self, servers: Cluster) -> Figures:
        """Write the keys. Return the memory of the servers afterwards."""
        leader = await servers.leader()
        before_mib = servers.rss_bytes(leader) / 2**20
        address = servers.servers[leader].http
        fill = await servers.load(Job(kind="fill", address=address, connections=8, keys=self._keys))
        await servers.ready()
        note = f"{before_mib:.0f} MiB before; written in {fill.seconds:.1f} s"
        return Figures(_memory(servers), note)


def _memory(servers: Cluster) -> list[float]:
    return [servers.rss_bytes(name) / 2**20 for name in servers.servers]


async def _start(servers: Cluster) -> float:
    at = time.perf_counter()
    names = list(servers.servers)
    await servers.start(names)
    return await servers.first_write(names, at)
