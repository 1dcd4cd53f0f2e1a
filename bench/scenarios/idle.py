"""Measures the latencies and the memory of an idle cluster."""

import asyncio
import time
from collections.abc import Sequence

from bench.cluster import Cluster
from bench.failure import BenchFailure
from bench.measurement import (
    Figures,
    Line,
    Measurement,
    RunSettings,
    Sharing,
    milliseconds,
    side_by_side,
)
from bench.report import Row
from raftreg_cli.demo.plan import Host

PAUSE_S = 0.01
WARMUP = 20  #: requests that are not counted


async def run(settings: RunSettings) -> list[Row]:
    """Send one request at a time with pauses, so that nothing is batched or queued."""
    times = 50 if settings.quick else 400

    async def memory(servers: Cluster, number: int) -> Sequence[Figures]:
        del number  # all turns are equal
        return [Figures([servers.rss_bytes(name) / 2**20 for name in servers.servers])]

    measurements = [
        Measurement(
            lines=(
                Line(
                    name="memory, empty",
                    unit="MiB",
                    more_is_better=False,
                ),
            ),
            turn=memory,
            repeats=1,
        )
    ]
    for what, leads, write, query in (
        ("write, idle, at the leader", True, True, ""),
        ("write, idle, at a follower", False, True, ""),
        # Both are linearizable in raftreg. Consul's default read relies on the leader's lease.
        ("consistent read, idle, at the leader", True, False, "?consistent"),
        ("consistent read, idle, at a follower", False, False, "?consistent"),
        ("default read, idle, at the leader", True, False, ""),
        ("stale read, idle", False, False, "?stale"),
    ):
        measurements.append(_latency(what, times, leads=leads, write=write, query=query))
    return await side_by_side(settings, measurements)


def _latency(what: str, times: int, *, leads: bool, write: bool, query: str) -> Measurement:
    """Measure the median latency on one raw connection; the 99th percentile is in the note."""
    body = b"v" * 200 if write else b""
    head = f"{'PUT' if write else 'GET'} /v1/kv/first{query} HTTP/1.1\r\nHost: x\r\n"
    request = f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body

    async def turn(servers: Cluster, number: int) -> Sequence[Figures]:
        del number
        leader = await servers.leader()
        follower = next(name for name in servers.servers if name != leader)
        host = servers.servers[leader if leads else follower]
        taken_s = await one_at_a_time(host, request, times, servers.turn or asyncio.Lock())
        p50, p99 = milliseconds(taken_s, 0.5), milliseconds(taken_s, 0.99)
        return [Figures([p50], f"p99 {p99:.2f} ms")]

    line = Line(name=what, unit="ms", more_is_better=False)
    return Measurement(lines=(line,), turn=turn, repeats=1, sharing=Sharing.BURSTS)


async def one_at_a_time(
    host: Host, request: bytes, times: int, own_turn: asyncio.Lock
) -> list[float]:
    """Send a request `times` times, each in its own turn; return their seconds, sorted."""
    reader, writer = await asyncio.open_connection(host.address, host.http_port)
    taken_s = []
    try:
        for turn in range(times + WARMUP):
            async with own_turn:
                began = time.perf_counter()
                writer.write(request)
                head_bytes = await reader.readuntil(b"\r\n\r\n")
                if not head_bytes.startswith((b"HTTP/1.1 200", b"HTTP/1.1 404")):
                    raise BenchFailure(f"{host.name} answered {head_bytes[:40]!r}")
                length = int(
                    head_bytes.lower().partition(b"content-length: ")[2].partition(b"\r")[0]
                )
                await reader.readexactly(length)
                if turn >= WARMUP:
                    taken_s.append(time.perf_counter() - began)
                await asyncio.sleep(PAUSE_S)
    finally:
        writer.close()
    return sorted(taken_s)
