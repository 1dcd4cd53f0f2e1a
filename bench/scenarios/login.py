"""Measures logins at the leader. The scenario `fleet` has their effect on 1,000 agents."""

import asyncio
from collections.abc import Sequence

from bench.cluster import Cluster, cluster
from bench.failure import BenchFailure
from bench.issuer import RULE, Issuer
from bench.measurement import RunSettings
from bench.report import Goal, Row
from bench.systems import RaftregWithAccess
from raftreg.client.api import RegistryClient

_CLIENTS = 16


async def run(settings: RunSettings) -> list[Row]:
    """Send valid and forged JWTs, each only once."""
    if settings.earlier:
        return []
    issuer, count = Issuer(), 64 if settings.quick else 1024
    rows = []
    async with cluster(settings.directory, system=RaftregWithAccess()) as servers:
        leader = await servers.leader()
        secret = RaftregWithAccess().tokens(servers.layout)["initial_management"]
        async with RegistryClient(servers.servers[leader].http, token=secret) as client:
            await client.request("PUT", "/v1/acl/auth-method", json=issuer.method())
            await client.request("PUT", "/v1/acl/binding-rule", json=RULE)
            for name, signer, commands in (("login", issuer, 1), ("forged login", Issuer(), 0)):
                turns = [
                    await _cost(servers, leader, client, [signer.login() for _ in range(count)])
                    for _ in range(settings.repeats)
                ]
                cpu_ms, logged = map(list, zip(*turns, strict=True))
                if (min(logged) >= 1) != bool(commands):
                    raise BenchFailure(f"a {name} has caused {min(logged):g} commands")
                rows += [
                    Row(name=f"{name}: CPU time", unit="ms", samples=cpu_ms, goal=Goal(2)),
                    Row(name=f"{name}: commands", unit="", samples=logged, goal=Goal(commands)),
                ]
    return rows


async def _cost(
    servers: Cluster, leader: str, client: RegistryClient, bodies: Sequence[object]
) -> tuple[float, float]:
    """Return the leader's CPU time in ms, and the commands in the log, for each login."""

    async def used() -> tuple[float, int]:
        return servers.cpu_s(leader), (await client.request("GET", "/v1/acl/auth-methods")).index

    async def send(first: int) -> None:
        for body in bodies[first::_CLIENTS]:
            await client.request("POST", "/v1/acl/login", json=body, accept=(200, 403))

    before_s, first = await used()
    await asyncio.gather(*map(send, range(_CLIENTS)))
    after_s, last = await used()
    return (after_s - before_s) * 1000 / len(bodies), (last - first) / len(bodies)
