"""Measures the cost of another datacenter. Both are on loopback, so the link adds no delay."""

import asyncio
import sys
import time
from collections.abc import Sequence
from functools import partial
from typing import Any

import dns.asyncquery
import dns.message
import msgspec

from bench.cluster import READY_S_MAX, Cluster, cluster
from bench.failure import BenchFailure
from bench.generator import requests
from bench.generator.jobs import DnsJob, Job
from bench.holds.prober import PAUSE_S
from bench.holds.runner import longest_holds_ms, probing
from bench.measurement import (
    Figures,
    Line,
    Measurement,
    RunSettings,
    Sharing,
    milliseconds,
    side_by_side,
    timed,
)
from bench.report import Goal, Row
from bench.scenarios.discovery import fill
from bench.scenarios.idle import one_at_a_time

INSTANCES = 50_000
_IDLE_S = 3.0


async def run(settings: RunSettings) -> list[Row]:
    """Measure a cluster alone, and then joined. An earlier commit is only measured alone."""
    settings = msgspec.structs.replace(settings, consul=None)
    alone = Measurement(
        lines=(
            _line("no other datacenter: CPU time of a request with ?dc=", "µs"),
            _line("no other datacenter: memory of a server", "MiB"),
        ),
        turn=partial(_alone, settings.seconds),
        sharing=Sharing.BURSTS,
    )
    rows = await side_by_side(settings, [alone])
    if settings.earlier or sys.platform != "linux":
        return rows
    count = INSTANCES // 25 if settings.quick else INSTANCES
    async with cluster(settings.directory) as east:
        settings.say(f"filling east with {count:,} instances")
        address = east.servers[await east.leader()].http
        await east.load(Job(kind="fill-catalog", address=address, connections=1, instances=count))
        await _fill(east)
        copy = (
            _line(f"copy of {count:,} instances: memory", "MB", 80),
            _line(f"copy of {count:,} instances: CPU time", "s", 3),
            _line(f"copy of {count:,} instances: longest hold", "ms", 50),
        )
        lookup = _line("CPU time of a remote DNS lookup, to a local one", "x", 1.2)
        change = _line("write in east until DNS at an agent of west has it", "ms", 50)
        forwarded = _line("added latency of a request for another datacenter", "ms", 3)
        measurements = [
            Measurement(lines=copy, turn=partial(_join, east), repeats=1),
            Measurement(lines=(lookup,), turn=partial(_lookups, settings.seconds)),
            Measurement(lines=(change,), turn=partial(_changes, east), repeats=1),
            Measurement(lines=(forwarded,), turn=partial(_forwarded, east)),
        ]
        return rows + await side_by_side(settings, measurements, agents=1, prepare=_fill)


def _line(name: str, unit: str, goal: float = 0) -> Line:
    return Line(name=name, unit=unit, more_is_better=False, goal=Goal(goal) if goal else None)


async def _fill(servers: Cluster) -> None:
    await fill(servers, "web", 10)


async def _alone(seconds: float, servers: Cluster, _number: int) -> Sequence[Figures]:
    """Load a route that the fast path leaves to the router of datacenters."""
    host, path = servers.servers[await servers.leader()], "/v1/session/list?dc=dc1&stale"
    job = Job(kind="path", address=host.http, connections=16, seconds=seconds, path=path)
    tally, cpu_s = await timed(servers, host.name, job)
    values = (cpu_s / tally.answers_total * 1e6, servers.rss_bytes(host.name) / 2**20)
    return [Figures([each]) for each in values]


async def _put(servers: Cluster, path: str, **body: Any) -> Any:
    url = f"http://{servers.layout.servers[0].http}/v1/{path}"
    async with servers.session.put(url, json=body) as response:
        if response.status != 200:
            raise BenchFailure(f"{path} gives {response.status}: {await response.text()}")
        return await response.json()


async def _join(east: Cluster, west: Cluster, _number: int) -> Sequence[Figures]:
    """Join, until the copies are saved. Probes cost CPU time, so they go to another server."""

    def terms(servers: Cluster, name: str) -> dict[str, Any]:
        addresses = [host.http for host in servers.layout.servers]
        return {"Name": name, "Addresses": addresses, "Insecure": True}

    _, probed, measured = west.servers
    word = (await _put(east, "datacenters/invite", **terms(east, "east")))["Invitation"]
    async with probing(west, PAUSE_S, probed) as prober, asyncio.timeout(10 * READY_S_MAX):
        await longest_holds_ms(prober)
        first_s = west.cpu_s(measured)
        await asyncio.sleep(_IDLE_S)
        before_bytes, before_s = west.rss_bytes(measured), west.cpu_s(measured)
        began_s = time.perf_counter()
        await _put(west, "datacenters/join", Invitation=word, **terms(west, "west"))
        saved = partial(west.layout.directory.glob, "**/east-*/view.saved")
        while len(list(saved())) < len(west.servers):  # noqa: ASYNC110  # files of other processes
            await asyncio.sleep(0.1)
        idle_s = (before_s - first_s) / _IDLE_S * (time.perf_counter() - began_s)
        return [
            Figures([(west.rss_bytes(measured) - before_bytes) / 1e6]),
            Figures([west.cpu_s(measured) - before_s - idle_s], f"without {idle_s:.1f} s at rest"),
            Figures(await longest_holds_ms(prober)),
        ]


async def _lookups(seconds: float, west: Cluster, _number: int) -> Sequence[Figures]:
    agent, each_s = west.layout.agents[0], []
    for name in ("web.service.consul", "web.service.east.consul"):
        address = f"{agent.address}:{agent.dns_port}"
        job = DnsJob(address=address, name=name, rdtype="A", seconds=seconds)
        tally, cpu_s = await timed(west, agent.name, job)
        each_s.append(cpu_s / tally.answers_total)
    return [Figures([each_s[1] / each_s[0]], f"{each_s[0] * 1e6:.1f} µs for a local one")]


async def _changes(east: Cluster, west: Cluster, _number: int) -> Sequence[Figures]:
    """Change an address. The times include east's commit; the first lookup does not count."""
    agent, taken_ms = west.layout.agents[0], []
    query = dns.message.make_query("moving.service.east.consul", "A")
    for number in range(100, 131):
        address, began_s = f"192.0.2.{number}", time.perf_counter()
        await _put(
            east, "catalog/register", Node="m", Address=address, Service={"Service": "moving"}
        )
        while address not in str(
            await dns.asyncquery.udp(query, agent.address, 10, agent.dns_port)
        ):
            if time.perf_counter() > began_s + READY_S_MAX:
                raise BenchFailure(f"a change does not reach west{west.log_tails()}")
            await asyncio.sleep(0.001)
        taken_ms.append((time.perf_counter() - began_s) * 1000)
        await asyncio.sleep(0.1)
    return [Figures(taken_ms[1:])]


async def _forwarded(east: Cluster, west: Cluster, _number: int) -> Sequence[Figures]:
    """Alternate between both sides. The read is stale, so that all servers of east are alike."""
    request, turn = requests.get("x", "/v1/kv/first?dc=east&stale"), asyncio.Lock()
    hosts = (west.layout.servers[0], east.layout.servers[0])
    taken = await asyncio.gather(*(one_at_a_time(host, request, 100, turn) for host in hosts))
    through, direct = (milliseconds(each, 0.5) for each in taken)
    return [Figures([through - direct], f"{direct:.2f} ms in east")]
