"""Measures the requests that an agent forwards to a server, without and with TLS and tokens."""

import asyncio
from collections.abc import Sequence
from functools import partial

import msgspec

from bench.cluster import Cluster
from bench.generator import requests
from bench.generator.jobs import Job, WatchJob
from bench.measurement import (
    Figures,
    Line,
    Measurement,
    RunSettings,
    Sharing,
    milliseconds,
    rate,
    side_by_side,
    timed,
)
from bench.report import Row, Times
from bench.scenarios.costs import RULES, must_put
from bench.scenarios.discovery import WATCHERS, fill
from bench.scenarios.idle import one_at_a_time
from bench.scenarios.rates import KEY_LOADS, fill_keys, session_for
from bench.secured import ConsulWithTls, RaftregWithTls
from raftreg.runtime.clock import new_id

CONNECTIONS = 32
#: Agents choose their server at random, and it may be the leader. So each turn has another agent.
AGENTS = 3
_HEALTH = "/v1/health/service/web?passing"
_WATCHED = "/v1/kv/bench/watched"
#: Name of the row, kind of the job, its connections, goal as a multiple of Consul. Equal lookups at
#: the same time would share one request to the server.
LOADS = (
    ("key reads", "get", CONNECTIONS, 1.0),
    ("key writes", "put", CONNECTIONS, 1.0),
    ("health of 10 instances", "path", 1, 1.0),
    ("health of 10 instances", "path", CONNECTIONS, 1.0),
    *((what, kind, connections, factor) for what, kind, connections, _, factor in KEY_LOADS),
)


async def plain(settings: RunSettings) -> list[Row]:
    """Measure without TLS and access control."""
    measurements = _measurements(settings, "")
    return await side_by_side(settings, measurements, agents=_agents(settings), prepare=_fill)


async def secured(settings: RunSettings) -> list[Row]:
    """Measure with TLS, and with a token that has an application's rights."""
    secret = new_id()
    consul = settings.consul and ConsulWithTls(settings.consul)
    earlier = settings.earlier and RaftregWithTls(settings.earlier)
    settings = msgspec.structs.replace(settings, consul=consul, earlier=earlier)
    return await side_by_side(
        settings,
        _measurements(settings, secret),
        agents=_agents(settings),
        prepare=partial(_fill, secret=secret),
        system=RaftregWithTls(),
    )


def _agents(settings: RunSettings) -> int:
    return 1 if settings.paired or settings.quick else AGENTS


async def _fill(servers: Cluster, secret: str = "") -> None:
    leader = servers.servers[await servers.leader()]
    if secret:
        await must_put(servers, leader, "/v1/acl/policy", {"Name": "programs", "Rules": RULES})
        token: dict[str, object] = {"SecretID": secret, "Policies": [{"Name": "programs"}]}
        await must_put(servers, leader, "/v1/acl/token", token)
    await fill_keys(servers)
    await fill(servers, "web", 10)
    await must_put(servers, leader, _WATCHED, {})


def _measurements(settings: RunSettings, secret: str) -> list[Measurement]:
    how = "through an agent, TLS and tokens" if secret else "through an agent"
    times = 20 if settings.quick else 50 if settings.earlier and not settings.paired else 100
    single = {
        "read": requests.get("x", "/v1/kv/fill/00000000"),
        "write": requests.put("x", "/v1/kv/bench/single", b"v" * 200),
    }
    return [
        *(_latency(f"{what}, idle, {how}", sent, secret, times) for what, sent in single.items()),
        *(
            _load(
                settings,
                Line(name=f"{what} {how}, {count} connections", goal=Times(factor)),
                kind,
                count,
                secret,
            )
            for what, kind, count, factor in LOADS
        ),
        _watch(1, how, secret),
        _watch(WATCHERS // 10 if settings.quick else WATCHERS, how, secret),
    ]


def _latency(name: str, request: bytes, secret: str, times: int) -> Measurement:
    """Measure single requests, which alternate with the same ones at the leader."""
    request = requests.with_token(request, secret)

    async def turn(servers: Cluster, number: int) -> Sequence[Figures]:
        agents, own_turn = servers.layout.agents, servers.turn or asyncio.Lock()
        hosts = (agents[number % len(agents)], servers.servers[await servers.leader()])
        taken = await asyncio.gather(*(one_at_a_time(at, request, times, own_turn) for at in hosts))
        through, direct = (milliseconds(each, 0.5) for each in taken)
        return [Figures([through]), Figures([through - direct], f"{direct:.2f} ms at the leader")]

    lines = (
        Line(name=name, unit="ms", more_is_better=False),
        Line(name=f"added latency: {name}", unit="ms", more_is_better=False),
    )
    return Measurement(lines=lines, turn=turn, sharing=Sharing.BURSTS)


def _load(
    settings: RunSettings, line: Line, kind: str, connections: int, secret: str
) -> Measurement:
    """Measure the rate of a load, and the agent's CPU time for it."""

    async def turn(servers: Cluster, number: int) -> Sequence[Figures]:
        agent = servers.layout.agents[number % len(servers.agents)]
        job = Job(
            kind=kind,
            address=agent.http,
            connections=connections,
            seconds=settings.seconds,
            salt=f"run-{number}",
            path=_HEALTH,
            tokens=(secret,) if secret else (),
            session=await session_for(kind, servers, agent),
        )
        tally, cpu_s = await timed(servers, agent.name, job)
        return [rate(tally), Figures([cpu_s / tally.answers_total * 1e6])]

    cost = Line(
        name=f"agent's CPU time: {line.name}", unit="µs", more_is_better=False, goal=Times(1)
    )
    return Measurement(lines=(line, cost), turn=turn, sharing=Sharing.BURSTS)


def _watch(count: int, how: str, secret: str) -> Measurement:
    """Measure how soon the last of some blocking queries of a key returns a change."""

    async def turn(servers: Cluster, number: int) -> Sequence[Figures]:
        job = WatchJob(
            address=servers.layout.agents[number % len(servers.agents)].http,
            path=_WATCHED,
            change_address=servers.servers[await servers.leader()].http,
            watchers=count,
            rounds=2 if count > 1 else 30,
            settle_s=0.5 if count > 1 else 0.02,
            token=secret,
        )
        return [Figures((await servers.watch(job)).last_ms)]

    whom, goal = (f"the last of {count:,} watchers", 5) if count > 1 else ("one watcher", 1)
    name = f"change of a key to {whom}, {how}"
    line = Line(name=name, unit="ms", more_is_better=False, goal=Times(goal))
    return Measurement(lines=(line,), turn=turn, sharing=Sharing.BURSTS)
