"""Measures what the history of changes costs writes, and how fast it answers with full files."""

import asyncio
import contextlib
import statistics
import time
from collections.abc import Callable
from pathlib import Path

import aiohttp
from structlog.testing import capture_logs

from bench.cluster import Cluster, cluster
from bench.failure import BenchFailure
from bench.generator.jobs import Job
from bench.machine import OtherLoad
from bench.measurement import RunSettings
from bench.own_server import own_server
from bench.report import Goal, Row
from bench.systems import Raftreg
from bench.targets import files
from raftreg.core import commands
from raftreg.core.history.origin import Actor, Origin, signed
from raftreg.core.history.records import Part
from raftreg.model import Check, Node, ServiceInstance, Status
from raftreg.raft.memory_replica import InMemoryReplica
from raftreg.runtime.clock import SystemClock
from raftreg.runtime.slices import Busy
from raftreg.server.app import RegistryServer
from raftreg.server.history.folder import BYTES_DEFAULT
from raftreg_cli.demo.plan import Host, Plan

LOSS_PERCENT_MAX = 5.0
QUERY_MS_MAX = 100.0
ROUNDS = 9
CONNECTIONS = 64
SERVICES, INSTANCES, NODES, KEYS = 1_000, 3_000, 300, 10_000
_QUICK_BYTES = 8 << 20
_RESPONSE_S_MAX = 60.0
_ACTOR = Actor("6f1b6a0e-0a1e-4d5a-8c1a-333333333333", "deploy", "10.0.0.7")


class _WithoutHistory(Raftreg):
    name = "raftreg without history"

    def server_command(self, layout: Plan, host: Host) -> list[str]:
        return ["env", "RAFTREG_HISTORY_BYTES_MAX=0", *super().server_command(layout, host)]


async def run(settings: RunSettings) -> list[Row]:
    """Measure writes and a deletion on three servers, and queries on a server in this process."""
    if settings.earlier:
        settings.say("left out: it compares with no other commit")
        return []
    async with cluster(settings.directory) as servers:
        async with cluster(settings.directory, system=_WithoutHistory()) as without:
            rows = [await _writes(settings, servers, without)]
        rows.append(await _deletion(settings, servers))
    with files(settings.directory) as directory, capture_logs():  # logs would mix with the table
        return rows + await _queries(settings, directory)


async def _writes(settings: RunSettings, on: Cluster, off: Cluster) -> Row:
    """Compare the rates of writes that each replace a value, round by round."""
    watch = OtherLoad(lambda: on.all_cpu_s() + off.all_cpu_s())
    rates: dict[Cluster, list[float]] = {on: [], off: []}
    for number in range(1 if settings.quick else ROUNDS):
        for servers in (off, on) if number % 2 else (on, off):
            settings.say(f"overwrites: {servers.system.name}, round {number + 1}")
            leader = servers.host(await servers.leader()).http
            job = Job(
                kind="overwrite", address=leader, connections=CONNECTIONS, seconds=settings.seconds
            )
            rates[servers].append((await servers.load(job)).per_s)
    _, status, _ = await on.get(on.host(await on.leader()), "/v1/history/status")
    gaps = "" if b'"Gaps":[]' in status else "; the history has gaps"
    return Row(
        name=f"history: loss of KV overwrites of 200 B, {CONNECTIONS} connections",
        unit="%",
        samples=[100 * (1 - a / b) for a, b in zip(rates[on], rates[off], strict=True)],
        goal=Goal(LOSS_PERCENT_MAX),
        note=" against ".join(f"{statistics.median(r):,.0f}/s" for r in rates.values()) + gaps,
    ).under(watch.load_average, watch.share())


async def _deletion(settings: RunSettings, servers: Cluster) -> Row:
    """Measure the time from the request that deletes a tree until the timeline has its record."""
    keys, samples = 2_000 if settings.quick else 100_000, []
    for _ in range(settings.repeats):
        settings.say(f"writing and deleting {keys:,} keys")
        leader = servers.host(await servers.leader()).http
        await servers.load(Job(kind="fill", address=leader, connections=8, keys=keys))
        newest = f"http://{leader}/v1/history?prefix=fill/&limit=1"
        await _read_s(servers.session, newest, b'"created"')
        start_s = time.perf_counter()
        async with servers.session.delete(f"http://{leader}/v1/kv/fill/?recurse"):
            await _read_s(servers.session, newest, b'"Count":%d' % keys)
        samples.append(time.perf_counter() - start_s)
    return Row(name=f"history: deletion of {keys:,} keys to its record", unit="s", samples=samples)


async def _queries(settings: RunSettings, directory: Path) -> list[Row]:
    size_bytes = _QUICK_BYTES if settings.quick else BYTES_DEFAULT
    settings.say(f"filling a history of {size_bytes >> 20} MiB")
    async with (
        own_server(directory, size_bytes) as (server, replica),
        aiohttp.ClientSession() as http,
    ):
        catalog = await _fill(server, replica, "catalog", _registration, INSTANCES)
        keys = await _fill(
            server, replica, "keys", _overwrite, SERVICES if settings.quick else KEYS
        )
        note, rows = f"files of {server.history.coverage().size_bytes >> 20} MiB", []
        for name, target, expected in (
            ("why", "history/why/svc-%d", b'"Problem":""'),
            ("a service at the oldest moment", f"health/service/svc-%d?at={catalog}", b'"Checks"'),
            ("a key at the oldest moment", f"kv/app/%d?at={keys}", b'"Value"'),
            ("timeline of one key", "history?key=app/%d", b'"changed"'),
        ):
            url = f"http://127.0.0.1:{server.port}/v1/{target}"
            samples = [await _read_s(http, url % n, expected) * 1e3 for n in range(0, SERVICES, 49)]
            goal = Goal(QUERY_MS_MAX)
            rows += [Row(name=f"history: {name}", unit="ms", samples=samples, goal=goal, note=note)]
    return rows


async def _fill(
    server: RegistryServer,
    replica: InMemoryReplica,
    part: Part,
    command: Callable[[int, int], commands.Command],
    rows: int,
) -> int:
    """Rewrite all rows until a file has dropped the first round; return its oldest index."""
    ends: list[int] = []
    oldest = 0
    while not ends or oldest < ends[0]:
        origin = Origin(int(SystemClock().wall() * 1000), _ACTOR)
        for row in range(rows):
            done = await replica.propose(signed(commands.encode(command(row, len(ends))), origin))
        ends.append(done.index)
        while True:
            with contextlib.suppress(Busy):
                oldest = await server.history.run(lambda of: of.files[part].head.spans[0].after)
                break
            await asyncio.sleep(0.1)
    return oldest


def _registration(row: int, version: int) -> commands.Command:
    """Return an instance with a check, whose status changes with each version."""
    node, name = f"node-{row % NODES}", f"svc-{row % SERVICES}"
    status = Status.CRITICAL if (row // SERVICES + version) % 2 else Status.PASSING
    return commands.Register(
        node=Node(name=node, address="10.0.0.1"),
        service=ServiceInstance(node=node, id=name, name=name, port=80),
        checks=(Check(node=node, check_id=name, service_id=name, status=status, output="x" * 50),),
    )


def _overwrite(row: int, version: int) -> commands.Command:
    return commands.KVOp(verb=commands.KVVerb.SET, key=f"app/{row}", value=b"%200d" % version)


async def _read_s(http: aiohttp.ClientSession, url: str, expected: bytes) -> float:
    """Return the seconds that a read takes, with its retries while the history is busy.

    Raises:
        BenchFailure: The response lacks the expected bytes.
    """
    start_s = time.perf_counter()
    while True:
        async with http.get(url) as response:
            body = await response.read()
        taken_s = time.perf_counter() - start_s
        if expected in body:
            return taken_s
        if response.status != 429 or taken_s > _RESPONSE_S_MAX:
            raise BenchFailure(f"{url}: status {response.status}: {body[:200]!r}")
        await asyncio.sleep(0.01)
