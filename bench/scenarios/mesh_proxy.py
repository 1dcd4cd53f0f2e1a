"""Measures requests through a sidecar, and the same requests through other proxies."""

import contextlib
from collections.abc import AsyncIterator, Sequence

import msgspec

from bench import mesh
from bench.failure import BenchFailure
from bench.generator.jobs import Job, PacedJob
from bench.measurement import RunSettings
from bench.proxies import PROXIES
from bench.report import Goal, Row
from bench.systems import Raftreg
from bench.targets import Target, backend, proxied
from bench.turns import in_turn, turn_s

CONNECTIONS = 64
PACE_PER_S = 200.0
OURS = "raftreg"
#: The last proxy with this name has its usual workers. That proxy's result is raftreg's goal.
RIVAL = "Envoy"


async def run(settings: RunSettings) -> list[Row]:
    """Measure at full load, then at a rate without a queue."""
    async with _fronts(settings) as targets:
        alike = await _under_load(settings, targets, "path")
        traced = await _under_load(settings, targets, "traced", ", each in a trace of its own")
        rows = [*alike, *traced, *await _at_a_pace(settings, targets)]
    return rows if settings.earlier is None else _with_earlier(rows, settings.earlier.name)


@contextlib.asynccontextmanager
async def _fronts(settings: RunSettings) -> AsyncIterator[list[Target]]:
    """Run the backend and all installed proxies while a block runs."""
    async with contextlib.AsyncExitStack() as stack:
        behind = await stack.enter_async_context(backend(settings.directory))
        targets = [behind]
        for system in filter(None, (Raftreg(), settings.earlier)):
            settings.say(f"starting {system.name}")
            sidecar = _sidecar(settings, system, behind.address)
            targets.append(await stack.enter_async_context(sidecar))
        for proxy in PROXIES:
            if proxy.find() is None:
                settings.say(f"{proxy.name} is not installed here, so it is left out")
                continue
            settings.say(f"starting {proxy.name}")
            try:
                started = proxied(proxy, settings.directory, behind.address)
                targets.append(await stack.enter_async_context(started))
            except BenchFailure as error:
                settings.say(f"{proxy.name} is left out: {error.message}")
        yield targets


@contextlib.asynccontextmanager
async def _sidecar(
    settings: RunSettings, system: Raftreg, backend_address: str
) -> AsyncIterator[Target]:
    """Run raftreg's sidecar with its defaults: routes, breaker, outlier detection, bulkhead,
    metrics.
    """
    async with mesh.alone(settings.directory, system) as registry:
        await registry.speak_http("api")
        await registry.register("api", backend_address)
        async with registry.caller("web", "api") as target:
            yield target


async def _under_load(
    settings: RunSettings, targets: Sequence[Target], kind: str, how: str = ""
) -> list[Row]:
    """Measure the highest rate of each target, and its CPU time per response.

    With identical requests, as load generators send them, a proxy can reuse parsed data. Requests
    of kind "traced" all differ.
    """

    def job(target: Target) -> Job:
        return Job(
            kind=kind,
            path="/",
            address=target.address,
            connections=CONNECTIONS,
            seconds=turn_s(settings),
        )

    watch, measured = await in_turn(settings, f"{CONNECTIONS} connections{how}", targets, job)
    rates = [
        Row(
            name=f"1 KiB responses, {CONNECTIONS} connections{how}, {one.target.name}",
            unit="/s",
            samples=[tally.per_s for tally in one.tallies],
            more_is_better=True,
            note=one.note(),
        )
        for one in measured
    ]
    costs = [
        Row(
            name=f"CPU time per response{how}, {one.target.name}",
            unit="µs",
            samples=one.cpu_us,
        )
        for one in measured
    ]
    rows = [*_with_goal(rates), *costs]
    return [row.under(watch.load_average, watch.share()) for row in rows]


async def _at_a_pace(settings: RunSettings, targets: Sequence[Target]) -> list[Row]:
    """Measure the latency that each proxy adds to that of the backend."""

    def job(target: Target) -> PacedJob:
        return PacedJob(address=target.address, per_s=PACE_PER_S, seconds=turn_s(settings))

    watch, measured = await in_turn(settings, f"{PACE_PER_S:.0f} requests/s", targets, job)
    direct, *through = measured
    rows = [
        Row(
            name=f"latency added at {PACE_PER_S:.0f} requests/s, {one.target.name}",
            unit="ms",
            samples=[
                tally.p50_ms - alone.p50_ms
                for tally, alone in zip(one.tallies, direct.tallies, strict=True)
            ],
            note=f"{one.note()}; without it {direct.note()}",
        )
        for one in through
    ]
    return [row.under(watch.load_average, watch.share()) for row in _with_goal(rows)]


def _with_earlier(rows: list[Row], name: str) -> list[Row]:
    """Move the samples of the earlier commit with this name into the rows of raftreg."""
    earlier = {row.name.replace(name, OURS): row.samples for row in rows if row.name.endswith(name)}
    return [
        msgspec.structs.replace(row, earlier_samples=earlier.get(row.name, []))
        for row in rows
        if not row.name.endswith(name)
    ]


def _with_goal(rows: list[Row]) -> list[Row]:
    """Set the rival's result, if measured, as the goal of raftreg's rows."""
    rival = next((row for row in reversed(rows) if RIVAL in row.name), None)
    if rival is None:
        return rows
    goal = Goal(rival.median, whose=RIVAL)
    return [msgspec.structs.replace(row, goal=goal) if OURS in row.name else row for row in rows]
