"""Measures lookups of healthy instances: by HTTP, by DNS, and by watches."""

from collections.abc import Sequence

from bench.cluster import Cluster
from bench.generator.jobs import DnsJob, Job, WatchJob
from bench.generator.watching import SERVICE as WATCHED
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
from bench.scenarios.rates import at_agent, at_leader, load
from raftreg.config import join_host_port

#: Number of instances; goal as a multiple of Consul.
HEALTH = ((10, 3), (100, 10), (1000, 20))
HEALTH_CONNECTIONS = 16
#: Numbers of instances behind a DNS name.
NAMES = (3, 10, 50)
WATCHERS = 1000
WATCHED_INSTANCES = 10
WATCH_ROUNDS = 10


async def fill(servers: Cluster, name: str, instances: int) -> None:
    """Register a service, and wait until server and agents know it."""
    leader = servers.servers[await servers.leader()]
    await servers.load(
        Job(
            kind="fill-service",
            address=leader.http,
            connections=8,
            salt=name,
            instances=instances,
        )
    )
    path = f"/v1/health/service/{name}?passing"
    await servers.until_rows(leader, path, instances)
    for agent in servers.layout.agents:
        await servers.until_rows(agent, f"{path}&cached", instances)


async def health(settings: RunSettings) -> list[Row]:
    """Measure `GET /v1/health/service/NAME?passing` on the leader, and with `?cached` on
    an agent.
    """

    async def prepare(servers: Cluster) -> None:
        for instances, _ in HEALTH:
            await fill(servers, f"web-{instances}", instances)

    measurements = []
    for instances, factor in HEALTH:
        path = f"/v1/health/service/web-{instances}?passing"
        for where, what, query in (
            (at_leader, "server", ""),
            (at_agent, "agent, cached", "&cached"),
        ):
            line = Line(
                name=f"health of {instances} instances, {what}, {HEALTH_CONNECTIONS} connections",
                goal=Times(factor),
            )
            measurements.append(
                load(settings, line, where, "path", HEALTH_CONNECTIONS, path + query)
            )
    return await side_by_side(settings, measurements, agents=1, prepare=prepare)


async def names(settings: RunSettings) -> list[Row]:
    """Measure A and SRV queries over UDP, without EDNS0."""

    async def prepare(servers: Cluster) -> None:
        for instances in NAMES:
            await fill(servers, f"web-{instances}", instances)

    measurements = [
        _questions(settings, rdtype, instances, agent=agent)
        for rdtype in ("A", "SRV")
        for instances in NAMES
        for agent in (True, False)
    ]
    return await side_by_side(settings, measurements, agents=1, prepare=prepare)


def _questions(settings: RunSettings, rdtype: str, instances: int, *, agent: bool) -> Measurement:
    """Measure DNS queries per second."""
    where, what = (at_agent, "agent") if agent else (at_leader, "server")

    async def turn(servers: Cluster, number: int) -> Sequence[Figures]:
        del number  # all turns are equal
        name = await where(servers)
        host = servers.host(name)
        job = DnsJob(
            address=join_host_port(host.address, host.dns_port),
            name=f"web-{instances}.service.consul.",
            rdtype=rdtype,
            seconds=settings.seconds,
        )
        return [rate(*await timed(servers, name, job))]

    line = Line(
        name=f"DNS {rdtype}, {instances} instances, {what}",
        goal=Times(10 if agent else 3),
    )
    return Measurement(lines=(line,), turn=turn, sharing=Sharing.BURSTS)


async def watchers(settings: RunSettings) -> list[Row]:
    """Measure how soon many watchers are notified of a change."""
    count = WATCHERS // 10 if settings.quick else WATCHERS

    async def prepare(servers: Cluster) -> None:
        await fill(servers, WATCHED, WATCHED_INSTANCES)

    measurements = [
        _watch(settings, count, what, agent=agent, query=query)
        for agent, what, query in (
            (False, "the leader", ""),
            (True, "an agent", ""),
            (True, "an agent, cached", "&cached"),
        )
    ]
    return await side_by_side(settings, measurements, agents=1, prepare=prepare)


def _watch(settings: RunSettings, count: int, what: str, *, agent: bool, query: str) -> Measurement:
    """Measure how soon many watchers hear of a change."""

    async def turn(servers: Cluster, number: int) -> Sequence[Figures]:
        del number  # all turns are equal
        leader = servers.servers[await servers.leader()].http
        name = await at_agent(servers) if agent else await at_leader(servers)
        tally = await servers.watch(
            WatchJob(
                address=servers.host(name).http,
                path=f"/v1/health/service/{WATCHED}?passing{query}",
                change_address=leader,
                watchers=count,
                rounds=2 if settings.quick else WATCH_ROUNDS,
            )
        )
        note = f"{tally.early} early answers" if tally.early else ""
        return [Figures(tally.median_ms, note), Figures(tally.last_ms)]

    label = f"change to the {{}} of {count:,} watchers, through {what}"
    return Measurement(
        lines=(
            Line(
                name=label.format("median"),
                unit="ms",
                more_is_better=False,
                goal=Times(3),
            ),
            Line(
                name=label.format("last"),
                unit="ms",
                more_is_better=False,
                goal=Times(3),
            ),
        ),
        turn=turn,
        repeats=2 * settings.repeats // 3 or 1,
        sharing=Sharing.BURSTS,
    )
