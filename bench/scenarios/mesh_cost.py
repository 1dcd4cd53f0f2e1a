"""Measures the cost of guards and optional features for a successful call."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

import msgspec

from bench import mesh
from bench.children import responder
from bench.decisions import time_decisions
from bench.generator.jobs import Job
from bench.measurement import RunSettings
from bench.report import Row
from bench.targets import HOST, Target, backend
from bench.turns import in_turn, turn_s

CONNECTIONS = 64
DECISION_TURNS = 25
PLAIN = "nothing more"
#: Targets whose requests all differ, as in real traffic.
HEADERS, TRACES = "headers of its own", "headers of its own and a span"


async def run(settings: RunSettings) -> list[Row]:
    """Measure decisions alone; then sidecars with and without optional features."""
    settings.say("decisions on calls that go well")
    rows = await asyncio.to_thread(time_decisions, 3 if settings.quick else DECISION_TURNS)
    async with _sidecars(settings) as targets:
        return rows + await _extras(settings, targets)


@contextlib.asynccontextmanager
async def _sidecars(settings: RunSettings) -> AsyncIterator[list[Target]]:
    """Yield the sidecars of callers, each named after its additional feature."""
    settings.say("starting sidecars")
    async with contextlib.AsyncExitStack() as stack:
        behind = await stack.enter_async_context(backend(settings.directory))
        collector = await stack.enter_async_context(responder(HOST))
        registry = await stack.enter_async_context(mesh.alone(settings.directory))
        for service in ("plain", "secure"):
            await registry.speak_http(service)
        await registry.register("plain", behind.address)
        await stack.enter_async_context(registry.called("secure", behind.address))
        targets = []
        for number, (name, upstream, *options) in enumerate(
            (
                (PLAIN, "plain"),
                ("mutual TLS", "secure"),
                ("an access log", "plain", "--access-log", "/dev/null"),
                (TRACES, "plain", "--traces", f"http://{collector.http}"),
            )
        ):
            caller = registry.caller(f"caller-{number}", upstream, *options)
            target = await stack.enter_async_context(caller)
            targets.append(msgspec.structs.replace(target, name=name))
        yield [*targets[:-1], msgspec.structs.replace(targets[0], name=HEADERS), targets[-1]]


async def _extras(settings: RunSettings, targets: list[Target]) -> list[Row]:
    """Return the additional CPU time of the caller's sidecar per request, for each
    feature.
    """

    def job(target: Target) -> Job:
        return Job(
            kind="traced" if target.name in {HEADERS, TRACES} else "path",
            path="/",
            address=target.address,
            connections=CONNECTIONS,
            seconds=turn_s(settings),
        )

    watch, (plain, *others) = await in_turn(settings, "requests with", targets, job)
    rows = [
        Row(
            name=f"more CPU time per request with {one.target.name}",
            unit="µs",
            samples=[more - less for more, less in zip(one.cpu_us, plain.cpu_us, strict=True)],
        )
        for one in others
    ]
    return [row.under(watch.load_average, watch.share()) for row in rows]
