"""Measures what a host pays for idle processes, and for the start of a sidecar."""

import asyncio
import contextlib
import os
import statistics
import sys
import time
from collections.abc import AsyncIterator
from typing import NamedTuple

import psutil

from bench.children import responder
from bench.cluster import Cluster, cluster
from bench.failure import BenchFailure
from bench.measurement import RunSettings
from bench.mesh import Mesh, alone
from bench.report import Details, Goal, Row, number
from bench.systems import Raftreg, System
from bench.targets import HOST, STOP_S_MAX
from raftreg_cli.demo.cluster import Process

IDLE_S = 40.0
CHECK_INTERVAL_S = 10
#: Number of HTTP checks of each measured agent.
CHECKS = {"agent": 0, "agent, 10 checks": 10, "agent, 200 checks": 200}
MEMORY_GOALS = {"agent": 1.9, "sidecar": 1.45, "raftreg run": 1.2}
START_GOAL = 2.0
#: Goals are ratios to a Python process that has done only this, so that they hold on any machine.
REFERENCE = "import aiohttp.web"
_COLUMNS = ("idle process", "% of a core", "wake-ups/s", "MiB", "disk, kB/s")


class _Cost(NamedTuple):
    """The figures of an idle process, in the order of `_COLUMNS`."""

    cpu_percent: float
    wakeups_per_s: float
    mib: float
    disk_kb_per_s: float


class _Counters:
    """The counters of a process at one time, with all its threads and without its children."""

    def __init__(self, pid: int) -> None:
        process = psutil.Process(pid)
        self.at_s = time.perf_counter()
        # The id that clock_getcpuclockid(3) returns on Linux. /proc counts in steps of 10 ms.
        self.cpu_s = time.clock_gettime(~pid << 3 | 2)
        self.mib = process.memory_info().rss / 2**20
        self.written_bytes = process.io_counters().write_bytes
        self.wakeups: dict[int, int] = {}
        for thread in process.threads():
            with contextlib.suppress(psutil.NoSuchProcess):
                self.wakeups[thread.id] = psutil.Process(thread.id).num_ctx_switches().voluntary

    def since(self, before: _Counters) -> _Cost:
        """Return the rates since an earlier time, and the present memory."""
        seconds = self.at_s - before.at_s
        return _Cost(
            (self.cpu_s - before.cpu_s) / seconds * 100,
            sum(count - before.wakeups.get(id_, 0) for id_, count in self.wakeups.items())
            / seconds,
            self.mib,
            (self.written_bytes - before.written_bytes) / seconds / 1000,
        )


async def run(settings: RunSettings) -> list[Row]:
    """Return the ratios to the reference. The last row has the table of idle processes."""
    async with responder(HOST) as backend:
        start = await _sidecar_start(settings, backend.http)
        costs = {Raftreg.name: await _idle(settings, Raftreg(), backend.http)}
        for system in () if settings.quick else settings.beside:
            try:
                costs[system.name] = await _idle(settings, system, backend.http)
            except BenchFailure as error:
                settings.say(f"{system.name} failed: {error.message}")
    ours, reference = costs[Raftreg.name], await _reference()
    memory = [
        Row(
            name=f"memory, {name}, to `{REFERENCE}`",
            unit="x",
            samples=[ours[name].mib / reference.mib],
            goal=Goal(goal),
            note=f"{ours[name].mib:.1f} to {reference.mib:.1f} MiB",
        )
        for name, goal in MEMORY_GOALS.items()
    ]
    return [*memory, start.with_details(_table(costs))]


def _table(costs: dict[str, dict[str, _Cost]]) -> Details:
    """Return the costs by process. Those of other systems than the first are in brackets."""

    def cell(first: str, *others: str) -> str:
        return first + "".join(f" ({each})" for each in others)

    rows: list[tuple[str, ...]] = []
    for name in costs[Raftreg.name]:
        figures = [map(number, system[name]) for system in costs.values() if name in system]
        rows.append((name, *map(cell, *figures, strict=True)))
    return Details(f"Idle processes of {cell(*costs)}", _COLUMNS, rows)


async def _reference() -> _Counters:
    """Return the counters of a process that has just run `REFERENCE`."""
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-c", f"{REFERENCE}; print(flush=True); input()"),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        env=os.environ | {"SSL_CERT_FILE": os.devnull},
    )
    try:
        assert process.stdout is not None
        await process.stdout.readline()
        return _Counters(process.pid)
    finally:
        await process.communicate(b"\n")


async def _sidecar_start(settings: RunSettings, backend: str) -> Row:
    """Start sidecars and the reference in alternation, and compare their CPU times."""
    settings.say("starts of a sidecar")
    sidecars_s, references_s = [], []
    async with alone(settings.directory) as mesh:
        await mesh.speak_http("api")
        await mesh.register("api", backend)
        for turn in range(1 if settings.quick else 7):
            async with mesh.caller(f"web-{turn}", "api") as sidecar:
                sidecars_s.append(_Counters(sidecar.pid).cpu_s)
            references_s.append((await _reference()).cpu_s)
    return Row(
        name=f"CPU time of a sidecar until its first call, to `{REFERENCE}`",
        unit="x",
        samples=[ours / other for ours, other in zip(sidecars_s, references_s, strict=True)],
        goal=Goal(START_GOAL),
        note=f"{statistics.median(sidecars_s):.2f} to {statistics.median(references_s):.2f} s",
    )


async def _idle(settings: RunSettings, system: System, backend: str) -> dict[str, _Cost]:
    """Return the costs of the processes of one cluster, which are measured at the same time."""
    settings.say(f"idle processes: {system.name}")
    async with contextlib.AsyncExitStack() as stack:
        hosts = await stack.enter_async_context(
            cluster(settings.directory, len(CHECKS) + 1, system=system)
        )
        names = dict(zip(CHECKS, hosts.agents, strict=False))
        await asyncio.gather(
            *(_add_checks(hosts, names[row], count, backend) for row, count in CHECKS.items())
        )
        leader = names["leader of three"] = await hosts.leader()
        names["follower"] = next(name for name in hosts.servers if name != leader)
        pids = {row: hosts.processes[name].pid for row, name in names.items()}
        if isinstance(system, Raftreg):
            pids |= await stack.enter_async_context(_run_and_sidecar(hosts, system, backend))
        await asyncio.sleep(0 if settings.quick else CHECK_INTERVAL_S)  # work of the start ends
        before = {row: _Counters(pid) for row, pid in pids.items()}
        await asyncio.sleep(1 if settings.quick else IDLE_S)
        return {row: _Counters(pid).since(before[row]) for row, pid in pids.items()}


async def _add_checks(hosts: Cluster, agent: str, count: int, backend: str) -> None:
    """Register instances with an HTTP check each at an agent, and wait until all pass."""
    host = hosts.agents[agent]
    mesh = Mesh(host.http, hosts.layout.directory, hosts.session)
    check = {"HTTP": f"http://{backend}/", "Interval": f"{CHECK_INTERVAL_S}s"}
    for instance in range(count):
        await mesh.register(agent, backend, f"{agent}-{instance}", Check=check)
    await hosts.until_rows(hosts.layout.servers[0], f"/v1/health/service/{agent}?passing", count)


@contextlib.asynccontextmanager
async def _run_and_sidecar(
    hosts: Cluster, system: Raftreg, backend: str
) -> AsyncIterator[dict[str, int]]:
    """Run `raftreg run` and a sidecar at an agent that is not measured; yield their pids."""
    agent, directory = hosts.layout.agents[-1], hosts.layout.directory
    address, _, port = backend.rpartition(":")
    command = [
        *(*system.python, "-m", "raftreg_cli.main", "run", "--http-addr", agent.http),
        *("--name", "api", "--address", address, "--port", port, "--", "sleep", "3600"),
    ]
    process = Process("raftreg run", command, directory / "run.log")
    mesh = Mesh(agent.http, directory, hosts.session, system)
    await mesh.speak_http("api")
    try:
        await process.start()
        async with mesh.caller("web", "api") as sidecar:
            yield {"raftreg run": process.pid, "sidecar": sidecar.pid}
    finally:
        await process.stop(STOP_S_MAX)
