"""Measures what the list of problems costs a leader with 10,000 instances in the mesh."""

import asyncio
import gc
import time
from itertools import pairwise

import aiohttp
from structlog.testing import capture_logs

from bench.measurement import RunSettings
from bench.own_server import own_server
from bench.report import Goal, Row
from bench.targets import files
from raftreg.server.app import RegistryServer
from raftreg.server.problems.keeper import REST_S_MAX, period_s

CORE_PERCENT_MAX, HOLD_MS_MAX = 2.0, 50.0
INSTANCES, OF_A_SERVICE, PASSES = 10_000, 10, 7


async def run(settings: RunSettings) -> list[Row]:
    """Measure passes over all rules, on a server in this process."""
    if settings.earlier:
        settings.say("left out: it compares with no other commit")
        return []
    with files(settings.directory) as directory, capture_logs():  # logs would mix with the table
        async with (
            own_server(directory, 0) as (server, replica),
            aiohttp.ClientSession(f"http://127.0.0.1:{server.port}", raise_for_status=True) as http,
        ):
            count = 200 if settings.quick else INSTANCES
            rows = await _measure(server, http, count, "passing")
            rows += await _measure(server, http, count, "critical")
            before = replica.status().commit_index
            for _ in range(PASSES):
                await server.problems.listing(fresh=True)
            entries = replica.status().commit_index - before
    name = f"problems: log entries in {PASSES} passes"
    return [*rows, Row(name=name, unit="entries", samples=[entries], goal=Goal(0))]


async def _measure(
    server: RegistryServer, http: aiohttp.ClientSession, count: int, status: str
) -> list[Row]:
    """Give all instances a status. One of them changes before each pass."""
    for number in range(count):
        await _register(http, number, count, status)
    gc.freeze()  # as in a server process
    passes = []
    for number in range(PASSES):
        await _register(http, number, count, "warning")
        passes.append(await _pass(server))
    gc.unfreeze()
    name = f"problems: {count:,} {status} instances"
    return [
        Row(
            name=f"{name}, share of a core",
            unit="%",
            samples=[100 * cpu_s / period_s(cpu_s) for cpu_s, _ in passes],
            goal=Goal(CORE_PERCENT_MAX),
        ),
        Row(
            name=f"{name}, longest hold",
            unit="ms",
            samples=[hold_s * 1e3 for _, hold_s in passes],
            goal=Goal(HOLD_MS_MAX, worst=HOLD_MS_MAX),
        ),
    ]


async def _register(http: aiohttp.ClientSession, number: int, count: int, status: str) -> None:
    """Register an instance, and its sidecar, which calls the next three services."""
    services = count // OF_A_SERVICE
    name, *called = (f"svc-{(number + step) % services}" for step in range(4))
    upstreams = [{"DestinationName": it, "LocalBindPort": 81 + at} for at, it in enumerate(called)]
    proxy = {"DestinationServiceName": name, "DestinationServiceID": name, "Upstreams": upstreams}
    sidecar = {"Service": f"{name}-sidecar-proxy", "Kind": "connect-proxy", "Proxy": proxy}
    for service in ({"Service": name}, sidecar):
        check = {"Name": service["Service"], "ServiceID": service["Service"], "Status": status}
        node = {"Node": f"node-{number // OF_A_SERVICE}", "Address": "10.0.0.1"}
        body = {**node, "Service": {**service, "Port": 80}, "Check": check}
        async with http.put("/v1/catalog/register", json=body) as response:
            await response.read()


async def _pass(server: RegistryServer) -> tuple[float, float]:
    """Return the CPU seconds of a pass, and those of its longest turn of the event loop."""
    await asyncio.sleep(REST_S_MAX)
    turns = [time.thread_time()]
    async with asyncio.TaskGroup() as tasks:
        task = tasks.create_task(server.problems.listing(fresh=True))
        while not task.done():
            await asyncio.sleep(0)
            turns.append(time.thread_time())
    return turns[-1] - turns[0], max(b - a for a, b in pairwise(turns))
