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
HISTORY_BYTES = 256 << 20


async def run(settings: RunSettings) -> list[Row]:
    """Measure passes over all rules, on a server in this process."""
    if settings.earlier:
        settings.say("left out: it compares with no other commit")
        return []
    with files(settings.directory) as directory, capture_logs():  # logs would mix with the table
        async with (
            own_server(directory, HISTORY_BYTES) as (server, replica),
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
    """Give all instances a status. Each pass finds a new problem, and the change before it."""
    for number in range(count):
        await _register(http, number, count, status)
    gc.freeze()  # as in a server process
    passes = []
    for number in range(PASSES):
        port = 8000 + len(status)  # differs from that of the last measurement
        await _register(http, number, count, "warning", port)
        passes.append(await _pass(server))
    listing = await server.problems.listing(fresh=False)
    if not any(each.changes for each in listing.entries):
        raise RuntimeError("no problem has a change, so their cost was not measured")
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


async def _register(
    http: aiohttp.ClientSession, number: int, count: int, status: str, port: int = 80
) -> None:
    """Register an instance, and its sidecar, which calls the next three services."""
    services = count // OF_A_SERVICE
    name, *called = (f"svc-{(number + step) % services}" for step in range(4))
    upstreams = [{"DestinationName": it, "LocalBindPort": 81 + at} for at, it in enumerate(called)]
    proxy = {"DestinationServiceName": name, "DestinationServiceID": name, "Upstreams": upstreams}
    sidecar = {"Service": f"{name}-sidecar-proxy", "Kind": "connect-proxy", "Proxy": proxy}
    for service in ({"Service": name}, sidecar):
        check = {"Name": service["Service"], "ServiceID": service["Service"], "Status": status}
        node = {"Node": f"node-{number // OF_A_SERVICE}", "Address": "10.0.0.1"}
        body = {**node, "Service": {**service, "Port": port}, "Check": check}
        async with http.put("/v1/catalog/register", json=body) as response:
            await response.read()


async def _pass(server: RegistryServer) -> tuple[float, float]:
    """Return the CPU seconds of a pass in all threads, and of its longest turn of the loop."""
    await asyncio.sleep(REST_S_MAX)
    began_s, turns = time.process_time(), [time.thread_time()]
    async with asyncio.TaskGroup() as tasks:
        task = tasks.create_task(server.problems.listing(fresh=True))
        while not task.done():
            await asyncio.sleep(0)
            turns.append(time.thread_time())
    return time.process_time() - began_s, max(b - a for a, b in pairwise(turns))
