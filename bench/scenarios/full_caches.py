"""Measures the memory of an agent whose caches were filled with ever-new keys."""

import asyncio
import re
from typing import Any

import aiohttp
import dns.asyncquery
import dns.message
import psutil

from bench.cluster import cluster
from bench.failure import BenchFailure
from bench.measurement import RunSettings
from bench.report import Goal, Row
from bench.secured import RaftregWithTls
from raftreg.runtime.clock import new_id

GOAL_MIB = 80.0
ROUNDS = 600
_CLIENTS = 4
_INSTANCES = 20
_TOKENS = 200
_TAGS = 20


class Filler:
    """Sends requests whose keys an agent has not seen yet.

    Args:
        session: For the requests.
        http: Address of the agent's API.
        dns_port: Its port for DNS.
    """

    def __init__(self, session: aiohttp.ClientSession, http: str, dns_port: int) -> None:
        self._session = session
        self._http = http
        self._dns_port = dns_port
        self._secrets = [""]

    async def _ask(self, method: str, path: str, **options: Any) -> str:
        async with self._session.request(
            method, f"http://{self._http}/v1/{path}", **options
        ) as response:
            text = await response.text()
            if response.status not in (200, 404):
                raise BenchFailure(f"{method} {path}: {response.status} {text}")
            return text

    async def prepare(self, tokens: int) -> None:
        """Register a service, and create tokens with different rights."""
        for number in range(tokens):
            self._secrets.append(secret := new_id())
            token = {"SecretID": secret, "ServiceIdentities": [{"ServiceName": f"s{number}"}]}
            await self._ask("PUT", "acl/token", json=token)
        for number in range(_INSTANCES):
            tags = [f"t{number * _TAGS + each}" for each in range(_TAGS)]
            body = {"Name": "web", "ID": f"web-{number}", "Port": 80 + number, "Tags": tags}
            await self._ask("PUT", "agent/service/register", json=body)

    async def look_up(self, number: int) -> None:
        """Send new names, headers, filters and indexes, by HTTP and DNS."""
        name = f"name-{number}"
        headers = {"User-Agent": name, "X-Consul-Token": self._secrets[number % len(self._secrets)]}
        for path in (
            f"health/service/{name}",
            f"health/service/{name}?stale&tag={name}",
            f"health/service/web?stale&index={number + 1}&wait=1ms",
            f'health/service/web?stale&filter=Service.ID=="{name}"',
        ):
            await self._ask("GET", path, headers=headers)
        await self._ask("GET", f"kv/{name}")
        for label in (f"{name}.service", f"{name}.query", f"t{number}.web.service"):
            query = dns.message.make_query(f"{label}.consul.", "SRV")
            for send in (dns.asyncquery.udp, dns.asyncquery.tcp):
                await send(query, self._http.rpartition(":")[0], 30, self._dns_port)

    async def configure(self, number: int) -> None:
        """Do the same, and ask as a proxy does: for new upstreams, and for a certificate."""
        await self.look_up(number)
        service = f"s{number % _INSTANCES}"
        upstreams = [{"Name": f"name-{number}-{each}"} for each in range(2)]
        body = {"Service": service, "Instance": str(number % 200), "Upstreams": upstreams}
        await self._ask("POST", "agent/mesh/config", json=body)
        await self._ask("GET", f"agent/connect/ca/leaf/{service}")

    async def cached_mib(self) -> float:
        """Return the memory that the agent reports for its caches."""
        text = await self._ask("GET", "agent/metrics?format=prometheus")
        return sum(map(float, re.findall(r"(?m)^raftreg_cache_bytes\S+ (\S+)", text))) / 2**20


async def run(settings: RunSettings) -> list[Row]:
    """Return the memory after lookups, and after the requests of proxies too."""
    rows = []
    async with cluster(settings.directory, 1, system=RaftregWithTls()) as hosts:
        agent = hosts.layout.agents[0]
        process = psutil.Process(hosts.processes[agent.name].pid)
        filler = Filler(hosts.session, agent.http, agent.dns_port)
        await filler.prepare(2 if settings.quick else _TOKENS)
        for name, send in (("agent", filler.look_up), ("agent of sidecars", filler.configure)):
            settings.say(f"full caches: {name}")
            before_mib = process.memory_info().rss / 2**20
            for first in range(0, _CLIENTS if settings.quick else ROUNDS, _CLIENTS):
                await asyncio.gather(*map(send, range(first, first + _CLIENTS)))
            rows.append(
                Row(
                    name=f"memory with full caches, {name}",
                    unit="MiB",
                    samples=[process.memory_info().rss / 2**20],
                    goal=Goal(GOAL_MIB),
                    note=f"{before_mib:.1f} before; {await filler.cached_mib():.1f} in caches",
                )
            )
    return rows
