"""Measures requests per second in a closed loop."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from bench.cluster import Cluster
from bench.generator.jobs import Job
from bench.measurement import (
    Figures,
    Line,
    Measurement,
    RunSettings,
    Sharing,
    rate,
    side_by_side,
    timed,
)
from bench.report import Goal, Row, Times, published

#: Number of connections; goal; results of Consul and etcd.
PUTS = (
    (1, 520, published(380), published(520)),
    (16, 2_300, published(1_700), published(2_300)),
    (64, 5_850, published(3_600), published(2_100, 3_900)),
    (256, 7_500, published(4_900), published(5_000)),
)
KEYS = 10_000
CONNECTIONS = 64


class _Where(Protocol):
    async def __call__(self, servers: Cluster) -> str:
        """Return the name of the process to load."""
        ...


async def at_leader(servers: Cluster) -> str:
    """Return the name of the leader."""
    return await servers.leader()


async def at_agent(servers: Cluster) -> str:
    """Return the name of the first agent."""
    return servers.layout.agents[0].name


def load(
    settings: RunSettings,
    line: Line,
    where: _Where,
    kind: str,
    connections: int = CONNECTIONS,
    path: str = "",
) -> Measurement:
    """Return a measurement of one kind of load at one process."""

    async def turn(servers: Cluster, number: int) -> Sequence[Figures]:
        name = await where(servers)
        job = Job(
            kind=kind,
            address=servers.host(name).http,
            connections=connections,
            seconds=settings.seconds,
            salt=f"run-{number}",
            keys=KEYS,
            path=path,
        )
        return [rate(*await timed(servers, name, job))]

    return Measurement(lines=(line,), turn=turn, sharing=Sharing.BURSTS)


async def puts(settings: RunSettings) -> list[Row]:
    """Measure KV writes of 200 B at the leader."""
    measurements = [
        load(
            settings,
            Line(
                name=f"KV puts of 200 B, {connections} connections",
                consul=consul,
                etcd=etcd,
                goal=Goal(goal),
            ),
            at_leader,
            "put",
            connections,
        )
        for connections, goal, consul, etcd in PUTS
    ]
    return await side_by_side(settings, measurements)


async def fill_keys(servers: Cluster) -> None:
    """Write the keys for the reads."""
    leader = servers.servers[await servers.leader()].http
    await servers.load(Job(kind="fill", address=leader, connections=8, keys=KEYS))


async def gets(settings: RunSettings) -> list[Row]:
    """Measure KV reads at the leader."""
    measurements = [
        load(
            settings,
            Line(
                name=f"KV gets, {what}, {CONNECTIONS} connections",
                consul=consul,
                etcd=etcd,
                goal=Times(2),
            ),
            at_leader,
            kind,
        )
        for kind, what, consul, etcd in (
            ("get-consistent", "consistent", None, published(7_500)),
            ("get", "default", published(23_000), None),
            ("get-stale", "stale", published(23_000), published(10_600)),
        )
    ]
    return await side_by_side(settings, measurements, prepare=fill_keys)


async def registrations(settings: RunSettings) -> list[Row]:
    """Measure registrations of services through an agent, and of nodes with a service through the
    catalog.
    """
    measurements = [
        load(
            settings,
            Line(
                name=f"registrations through an agent, {CONNECTIONS} connections",
                consul=published(110, 210),
                goal=Times(10),
            ),
            at_agent,
            "agent",
        ),
        load(
            settings,
            Line(
                name=f"registrations through the catalog, {CONNECTIONS} connections",
                consul=published(1_100, 1_400),
                goal=Goal(1_400),
            ),
            at_leader,
            "catalog",
        ),
    ]
    return await side_by_side(settings, measurements, agents=1)


async def register_ttl(servers: Cluster) -> None:
    """Register the instances for the heartbeats."""
    agent = servers.layout.agents[0].http
    await servers.load(Job(kind="fill-ttl", address=agent, connections=16, instances=CONNECTIONS))


async def heartbeats(settings: RunSettings) -> list[Row]:
    """Measure heartbeats of TTL checks at an agent."""
    line = Line(
        name=f"TTL heartbeats through an agent, {CONNECTIONS} connections",
        consul=published(1_300),
        goal=Times(10),
    )
    beats = load(settings, line, at_agent, "heartbeat")
    return await side_by_side(settings, [beats], agents=1, prepare=register_ttl)
