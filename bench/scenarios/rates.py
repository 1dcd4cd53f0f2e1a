"""Measures requests per second in a closed loop."""

from collections.abc import Sequence
from typing import Protocol

import msgspec

from bench.cluster import Cluster
from bench.failure import BenchFailure
from bench.generator import etcd_calls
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
from bench.report import Row, Times
from raftreg_cli.demo.plan import Host

#: Number of connections; goal as a multiple of Consul.
PUTS = ((1, 1.2), (16, 1.7), (64, 1.8), (256, 1.8))
KEYS = 10_000
CONNECTIONS = 64
#: Name of the row, kind of the job, its connections; goals as multiples of Consul, at the leader
#: and through an agent.
KEY_LOADS = (
    ("check-and-set", "cas", 16, 1.2, 1.0),
    ("locks", "lock", 16, 1.5, 1.0),
    ("transactions of 10 keys", "txn", 16, 1.0, 0.9),
    ("lists of 1,000 keys", "list", 4, 1.0, 2.0),
)
#: A server shares the response of an unchanged list, which this load prevents.
_CHANGED_LISTS = ("writes and lists of 1,000 keys in turn", "changed-list", 4, 1.0, 1.0)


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
            session=await session_for(kind, servers, servers.host(name)),
        )
        return [rate(*await timed(servers, name, job))]

    with_etcd = kind in etcd_calls.KINDS
    return Measurement(lines=(line,), turn=turn, sharing=Sharing.BURSTS, with_etcd=with_etcd)


async def session_for(kind: str, servers: Cluster, host: Host) -> str:
    """Create a session at a host if a kind of load needs one. Return its id, else "".

    Raises:
        BenchFailure: The session was refused.
    """
    if kind != "lock":
        return ""
    async with servers.session.put(f"http://{host.http}/v1/session/create") as answer:
        body = await answer.read()
    if answer.status != 200:
        raise BenchFailure(f"{servers.system.name}: {host.name} creates no session: {body!r}")
    return str(msgspec.json.decode(body)["ID"])


async def puts(settings: RunSettings) -> list[Row]:
    """Measure KV writes of 200 B at the leader."""
    measurements = [
        load(
            settings,
            Line(
                name=f"KV puts of 200 B, {connections} connections",
                goal=Times(factor),
            ),
            at_leader,
            "put",
            connections,
        )
        for connections, factor in PUTS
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
                goal=Times(2),
            ),
            at_leader,
            kind,
        )
        for kind, what in (
            ("get-consistent", "consistent"),
            ("get", "default"),
            ("get-stale", "stale"),
        )
    ]
    return await side_by_side(settings, measurements, prepare=fill_keys)


async def keys(settings: RunSettings) -> list[Row]:
    """Measure conditional writes, transactions and lists at the leader."""
    measurements = [
        load(
            settings,
            Line(name=f"{what} at the leader, {connections} connections", goal=Times(factor)),
            at_leader,
            kind,
            connections,
        )
        for what, kind, connections, factor, _ in (*KEY_LOADS, _CHANGED_LISTS)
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
                goal=Times(10),
            ),
            at_agent,
            "agent",
        ),
        load(
            settings,
            Line(
                name=f"registrations through the catalog, {CONNECTIONS} connections",
                goal=Times(1),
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
        goal=Times(10),
    )
    beats = load(settings, line, at_agent, "heartbeat")
    return await side_by_side(settings, [beats], agents=1, prepare=register_ttl)
