"""Measures CPU time per response, and memory per row."""

from collections.abc import Awaitable, Callable, Sequence
from uuid import NAMESPACE_OID, uuid5

import msgspec

from bench.cluster import Cluster
from bench.failure import BenchFailure
from bench.generator.jobs import DnsJob, Job
from bench.measurement import Figures, Line, Measurement, RunSettings, Sharing, side_by_side, timed
from bench.report import Row, Times
from bench.scenarios.discovery import fill
from bench.scenarios.rates import KEYS, at_agent, at_leader, fill_keys, register_ttl
from bench.systems import RaftregWithAccess
from raftreg.config import join_host_port
from raftreg_cli.demo.plan import Host

CONNECTIONS = 16
INSTANCES = (10_000, 100_000)
SERVICE = "web-100"
SERVICE_INSTANCES = 100
_HEALTH = f"/v1/health/service/{SERVICE}?passing"
#: Name of the row, process under load, kind of the job, its path.
HTTP_LOADS = (
    ("KV gets, default, leader", at_leader, "get", ""),
    ("KV gets, stale, leader", at_leader, "get-stale", ""),
    ("KV puts, leader", at_leader, "put", ""),
    ("health of 100 instances, leader", at_leader, "path", _HEALTH),
    ("health of 100 instances, agent, cached", at_agent, "path", f"{_HEALTH}&cached"),
    ("TTL heartbeats, agent", at_agent, "heartbeat", ""),
)
TOKENS = 1000
RULES = """
key_prefix "fill/" { policy = "read" }
key_prefix "bench/" { policy = "write" }
service_prefix "" { policy = "read" }
service_prefix "beat-" { policy = "write" }
node_prefix "" { policy = "read" }
"""


async def processor(settings: RunSettings) -> list[Row]:
    """Measure the CPU time per response under load."""

    def dns(host: Host) -> DnsJob:
        return DnsJob(
            address=join_host_port(host.address, host.dns_port),
            name=f"{SERVICE}.service.consul.",
            rdtype="A",
            seconds=settings.seconds,
        )

    measurements = [
        *(
            _cost(settings, what, where, _http(settings, kind, path))
            for what, where, kind, path in HTTP_LOADS
        ),
        _cost(settings, "DNS A of 100 instances, leader", at_leader, dns),
        _cost(settings, "DNS A of 100 instances, agent", at_agent, dns),
    ]
    return await side_by_side(settings, measurements, agents=1, prepare=_fill)


async def _fill(servers: Cluster) -> None:
    """Write the keys, checks and instances that the loads need."""
    await fill_keys(servers)
    await register_ttl(servers)
    await fill(servers, SERVICE, SERVICE_INSTANCES)


def _http(settings: RunSettings, kind: str, path: str) -> Callable[[Host], Job]:
    return lambda host: Job(
        kind=kind,
        address=host.http,
        connections=CONNECTIONS,
        seconds=settings.seconds,
        keys=KEYS,
        path=path,
    )


def _cost(
    settings: RunSettings,
    what: str,
    where: Callable[[Cluster], Awaitable[str]],
    job_for: Callable[[Host], Job | DnsJob],
    secrets: tuple[str, ...] = (),
) -> Measurement:
    """Measure the CPU time per response of the server or agent that `where` chooses.

    Requests have the tokens `secrets` in turn, but only at a cluster with access control.

    In a paired run, both processes are under load at the same time and share one core. The speed
    of a core may vary by 20 % from one second to the next; so it is the same for both.
    """

    async def turn(servers: Cluster, number: int) -> Sequence[Figures]:
        del number  # all turns are equal
        name = await where(servers)
        job = job_for(servers.host(name))
        if isinstance(servers.system, RaftregWithAccess):
            job = msgspec.structs.replace(job, tokens=secrets)
        if settings.paired:
            servers.isolate(name)
        tally, cpu_s = await timed(servers, name, job)
        return [Figures([cpu_s / tally.answers_total * 1e6], f"at {tally.per_s:,.0f}/s")]

    line = Line(name=f"CPU time per response: {what}", unit="µs", more_is_better=False)
    return Measurement(lines=(line,), turn=turn, sharing=Sharing.TOGETHER)


async def tokens(settings: RunSettings) -> list[Row]:
    """Measure the same with one token and with many, while access control is on.

    An earlier commit is measured without access control and without tokens.
    """
    equal, different = _secrets("equal"), _secrets("different")

    async def prepare(servers: Cluster) -> None:
        await _fill(servers)
        if not isinstance(servers.system, RaftregWithAccess):
            return
        leader = servers.servers[await servers.leader()]
        await must_put(servers, leader, "/v1/acl/policy", {"Name": "programs", "Rules": RULES})
        for number, secret in enumerate((*equal, *different)):
            body: dict[str, object] = {"SecretID": secret, "Policies": [{"Name": "programs"}]}
            if secret in different:
                body["ServiceIdentities"] = [{"ServiceName": f"own-{number}"}]
            await must_put(servers, leader, "/v1/acl/token", body)

    measurements = [
        _cost(settings, f"{what}, {whose}", where, _http(settings, kind, path), secrets)
        for what, where, kind, path in HTTP_LOADS
        for whose, secrets in (
            ("default token", ()),
            ("one token", equal[:1]),
            ("1,000 tokens with equal rights", equal),
            ("1,000 tokens with different rights", different),
        )
    ]
    alone = msgspec.structs.replace(settings, consul=None)
    return await side_by_side(
        alone, measurements, agents=1, prepare=prepare, system=RaftregWithAccess()
    )


def _secrets(kind: str) -> tuple[str, ...]:
    return tuple(str(uuid5(NAMESPACE_OID, f"{kind} {number}")) for number in range(TOKENS))


async def must_put(servers: Cluster, host: Host, path: str, body: dict[str, object]) -> None:
    """Send a PUT that must succeed.

    Raises:
        BenchFailure: It did not.
    """
    if not await servers.put(host, path, msgspec.json.encode(body), 10.0):
        raise BenchFailure(f"{host.name} refused PUT {path}")


async def memory(settings: RunSettings) -> list[Row]:
    """Measure the resident memory of servers and an agent with a full catalog."""
    rows: list[Row] = []
    for instances in INSTANCES:
        rows += await _memory(settings, instances // 10 if settings.quick else instances)
    return rows


async def _memory(settings: RunSettings, instances: int) -> list[Row]:
    """Fill the catalog once, and measure the memory of leader, follower and agent."""

    async def prepare(servers: Cluster) -> None:
        leader = servers.servers[await servers.leader()]
        await servers.load(
            # One connection: see `catalog_fill`.
            Job(kind="fill-catalog", address=leader.http, connections=1, instances=instances)
        )
        last = f"/v1/health/service/svc-{(instances - 1) // 100:04}?passing"
        for host in (leader, *servers.layout.agents):
            await servers.until_rows(host, last + ("&cached" if not host.raft_port else ""), 100)

    async def turn(servers: Cluster, number: int) -> Sequence[Figures]:
        del number
        leader = await servers.leader()
        follower = next(name for name in servers.servers if name != leader)
        agent = servers.layout.agents[0].name
        return [Figures([servers.rss_bytes(name) / 2**20]) for name in (leader, follower, agent)]

    lines = tuple(
        Line(
            name=f"memory with {instances:,} instances, {what}",
            unit="MiB",
            more_is_better=False,
            goal=goal,
        )
        for what, goal in (("leader", None), ("follower", None), ("agent", Times(1 / 1.8)))
    )
    once = Measurement(lines=lines, turn=turn, repeats=1)
    return await side_by_side(settings, [once], agents=1, prepare=prepare)
