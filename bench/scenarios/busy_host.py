"""Floods an agent with each kind of request, and measures what another program of its host sees.

Both programs have the same address, token and headers.
"""

import asyncio
import contextlib
import itertools
import os
import time
from collections.abc import Awaitable, Callable
from functools import partial

import dns.asyncquery
import dns.exception
import dns.message
import msgspec

from bench.busy_host.floods import FLOODS, LARGE_VALUE, FloodJob
from bench.children import run_module
from bench.cluster import READY_S_MAX, Cluster, cluster
from bench.generator import requests
from bench.measurement import RunSettings
from bench.report import Goal, Row
from bench.scenarios.costs import must_put
from bench.scenarios.discovery import fill
from bench.secured import RaftregWithTls
from raftreg.config import DnsSettings, HttpLimits
from raftreg.config.descriptors import descriptor_limit
from raftreg.http.fastpath.limits import ConnectionLimits
from raftreg.remote.forwarding.forwarder import WATCHES_MAX

LOOKUP_MS_MAX = 1000.0
FLOOD_S = 12.0
CHANGE_EVERY_S = 2.0
_PAUSE_S = 0.1
_GIVE_UP_S = 5.0
_OPERATIONS_MAX = 64
#: One address has no more ports, with Linux's defaults.
_CONNECTIONS_MAX = 25_000
_WEB = "/v1/health/service/web?passing"


async def run(settings: RunSettings) -> list[Row]:
    """Send one flood after the other to the same agent, with TLS to the servers and tokens."""
    names = [name for name in FLOODS if any(part in name for part in settings.routes or ("",))]
    async with cluster(settings.directory, 1, system=RaftregWithTls()) as servers:
        host = _Host(servers, settings)
        await host.prepare()
        rows = [await host.measure(name) for name in names]
    return rows + [
        Row(name=name, unit="floods", samples=[len(found)], goal=Goal(0), note="; ".join(found))
        for name, found in (
            ("busy host: a lease or check was lost", host.lost),
            ("busy host: a request of the neighbour failed", host.failed),
            ("busy host: the flood got status 5xx", host.erred),
        )
    ]


class _Host:
    """The busy host. `lost`, `failed` and `erred` name the floods for the last rows of `run`."""

    def __init__(self, servers: Cluster, settings: RunSettings) -> None:
        self._servers, self._settings = servers, settings
        self._agent, self._server = servers.layout.agents[0], servers.layout.servers[0]
        self._connections = 64 if settings.quick else WATCHES_MAX
        self._changes = itertools.count()
        self._session = ""
        self.lost: list[str] = []
        self.failed: list[str] = []
        self.erred: list[str] = []

    async def prepare(self) -> None:
        """Create the services, keys, checks and the session."""
        servers, agent = self._servers, self._agent
        await fill(servers, "web", 10)
        await fill(servers, "large", 10 if self._settings.quick else 300)
        await self._change_services()
        await self._for_each(
            lambda n: {"Service": {"Verb": "set", "Node": "other", "Service": {"Service": f"s{n}"}}}
        )
        await self._change_keys()
        await servers.put(self._server, "/v1/kv/large", LARGE_VALUE)
        for check in (
            {"Name": "flood", "TTL": "1h"},
            {"Name": "neighbour", "TTL": "1h"},
            {"Name": "port", "TCP": self._server.http, "Interval": "1s", "Timeout": "1s"},
        ):
            await must_put(
                servers, agent, "/v1/agent/check/register", {**check, "Status": "passing"}
            )
        app: dict[str, object] = {"Name": "app", "Port": 1, "Connect": {"SidecarService": {}}}
        await must_put(servers, agent, "/v1/agent/service/register", app)
        await must_put(servers, agent, "/v1/session/create", {"TTL": "1h", "Checks": []})
        self._session = msgspec.json.decode((await servers.get(agent, "/v1/session/list"))[1])[0][
            "ID"
        ]
        await servers.until_rows(agent, f"/v1/health/service/s{self._connections - 1}?cached", 1)
        await servers.until_rows(agent, '/v1/health/state/any?filter=Name==port and Output!=""', 1)

    async def measure(self, name: str) -> Row:
        """Send a flood, and return the neighbour's longest request."""
        load_average, before = os.getloadavg()[0], await self._health()
        neighbour, ended = self._neighbour(), asyncio.Event()
        async with asyncio.TaskGroup() as tasks:
            asked = {
                what: tasks.create_task(_repeat(ask, ended)) for what, ask in neighbour.items()
            }
            if FLOODS[name].wakes:
                change = self._change_services if "service" in name else self._change_keys
                tasks.create_task(_keep_changing(change, ended))
            job = self._job(name)
            outcomes = await run_module("bench.busy_host", job, dict[str, int])
            await asyncio.sleep(job.seconds / 4)  # the end of all connections is work, too
            ended.set()
        if await self._health() != before:
            self.lost.append(name)
        if failed := [what for what, task in asked.items() if task.result()[1]]:
            self.failed.append(f"{name} ({', '.join(failed)})")
        if any(outcome.startswith("5") for outcome in outcomes):
            self.erred.append(name)
        longest_ms, slowest = max((task.result()[0], what) for what, task in asked.items())
        counts = ", ".join(f"{what}: {count:,}" for what, count in sorted(outcomes.items()))
        note = f"{slowest}; {job.connections:,} connections got {counts or 'nothing'}"
        self._settings.say(f"{name}: {longest_ms:.0f} ms, {note}")
        return Row(
            name=f"neighbour's longest request beside: {name}",
            unit="ms",
            samples=[longest_ms],
            more_is_better=False,
            goal=Goal(LOOKUP_MS_MAX),
            note=note,
        ).under(load_average, None)

    def _job(self, name: str) -> FloodJob:
        flood, agent, connections = FLOODS[name], self._agent, self._connections
        if flood.transport == "tcp":
            connections = min(connections, DnsSettings().tcp_connections_max)
        elif flood.is_past_limit and not self._settings.quick:
            limit = ConnectionLimits(HttpLimits(), descriptor_limit()).client_max
            connections = min(limit + 100, _CONNECTIONS_MAX)
        port = agent.http_port if flood.transport == "http" else agent.dns_port
        seconds = 0.2 if self._settings.quick else FLOOD_S
        return FloodJob(name, agent.address, port, connections, seconds)

    async def _health(self) -> dict[str, int]:
        """Return the index of the last change of the host's lease, and of its TCP check."""
        path = f"/v1/health/node/{self._agent.name}"
        _, body, _ = await self._servers.get(self._server, path, READY_S_MAX)
        indexes = {check["CheckID"]: check["ModifyIndex"] for check in msgspec.json.decode(body)}
        return {name: indexes[name] for name in ("serfHealth", "port")}

    def _neighbour(self) -> dict[str, Callable[[], Awaitable[bool]]]:
        """Return the neighbour's requests. Each opens a connection, and returns its success."""
        agent = self._agent

        async def http(request: bytes) -> bool:
            reader, writer = await asyncio.open_connection(agent.address, agent.http_port)
            with contextlib.closing(writer):
                writer.write(request)
                return b" 200 " in await reader.readline()

        async def resolve(send: Callable[..., Awaitable[dns.message.Message]]) -> bool:
            query = dns.message.make_query("web.service.consul", "A")
            return bool((await send(query, agent.address, port=agent.dns_port)).answer)

        return {
            "cached lookup": partial(http, requests.get("x", f"{_WEB}&cached")),
            "default lookup": partial(http, requests.get("x", _WEB)),
            "TTL pass": partial(http, requests.put("x", "/v1/agent/check/pass/neighbour", b"")),
            "renewal": partial(http, requests.put("x", f"/v1/session/renew/{self._session}", b"")),
            "DNS by UDP": partial(resolve, dns.asyncquery.udp),
            "DNS by TCP": partial(resolve, dns.asyncquery.tcp),
        }

    async def _change_services(self) -> None:
        """Change the node of all watched services, which wakes their watches at once."""
        node = {"Node": "other", "Address": f"127.0.0.{next(self._changes) % 250 + 1}"}
        await must_put(
            self._servers,
            self._server,
            "/v1/catalog/register",
            {**node, "Service": {"Service": "large"}},
        )

    async def _change_keys(self) -> None:
        """Delete all watched keys, which wakes their watches at once, and write them again."""
        deletion = msgspec.json.encode([{"KV": {"Verb": "delete-tree", "Key": "w/"}}])
        await self._servers.put(self._server, "/v1/txn", deletion, READY_S_MAX)
        await self._for_each(lambda n: {"KV": {"Verb": "set", "Key": f"w/{n}/k"}})

    async def _for_each(self, operation: Callable[[int], object]) -> None:
        """Apply an operation of a transaction for each connection of a flood."""
        for first in range(0, self._connections, _OPERATIONS_MAX):
            body = msgspec.json.encode([operation(first + n) for n in range(_OPERATIONS_MAX)])
            await self._servers.put(self._server, "/v1/txn", body, READY_S_MAX)


async def _keep_changing(change: Callable[[], Awaitable[None]], ended: asyncio.Event) -> None:
    while not ended.is_set():
        try:
            await asyncio.wait_for(ended.wait(), CHANGE_EVERY_S)
        except TimeoutError:
            await change()


async def _repeat(ask: Callable[[], Awaitable[bool]], ended: asyncio.Event) -> tuple[float, int]:
    """Repeat a request; return its longest time in milliseconds, and the number of failures."""
    longest_s, failures = 0.0, 0
    while not ended.is_set():
        began_s = time.perf_counter()
        try:
            failures += not await asyncio.wait_for(ask(), _GIVE_UP_S)
        except OSError, EOFError, dns.exception.DNSException:
            failures += 1
        longest_s = max(longest_s, time.perf_counter() - began_s)
        await asyncio.sleep(_PAUSE_S)
    return longest_s * 1000, failures
