"""Clients of the demo, which query each host directly by HTTP, DNS and CLI."""

import asyncio
import sys
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from random import Random
from types import TracebackType
from typing import Any, Self

import dns.asyncquery
import dns.exception
import dns.message
import dns.rdatatype
import msgspec

from raftreg.client.api import RegistryClient
from raftreg.client.options import Consistency, Read
from raftreg.client.records import HealthEntry
from raftreg.errors import RaftregError
from raftreg.mesh.edge import EDGE
from raftreg.model import Check
from raftreg.runtime.clock import Clock
from raftreg.schema.catalog.proxies import SIDECAR_SUFFIX
from raftreg_cli.demo.cluster import DemoFailure
from raftreg_cli.demo.plan import Host, Plan

STALE = Read(consistency=Consistency.STALE)
_POLL_S = 0.05
_QUESTION_TIMEOUT_S = 1.0
_COMMAND_S_MAX = 20.0


class View(msgspec.Struct, frozen=True):
    """State of the registry, as one of its processes reports it.

    Attributes:
        leader: Raft address of the leader; "" while there is none.
        servers: Rows of autopilot's health by server name.
        nodes: Status of the lease by node name.
        services: Instances by service name.
    """

    leader: str
    servers: dict[str, dict[str, Any]]
    nodes: dict[str, str]
    services: dict[str, list[HealthEntry]]


class Probe:
    """Clients of all hosts of the demo; an async context manager.

    Args:
        layout: The hosts.
        clock: Source of time.
        rng: Source of jitter.
    """

    def __init__(self, layout: Plan, clock: Clock, rng: Random) -> None:
        self.plan = layout
        self.clock = clock
        self._stack = AsyncExitStack()
        self._clients = {
            host.name: RegistryClient([f"http://{host.http}"], rng=rng)
            for host in (*layout.hosts, *layout.east)
        }
        self._impatient = {
            host.name: RegistryClient(
                [f"http://{host.http}"], timeout_s=_QUESTION_TIMEOUT_S, rng=rng
            )
            for host in layout.hosts
        }

    async def __aenter__(self) -> Self:
        for client in (*self._clients.values(), *self._impatient.values()):
            await self._stack.enter_async_context(client)
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self._stack.aclose()

    def at(self, host: Host) -> RegistryClient:
        """Return the client that sends requests only to this host."""
        return self._clients[host.name]

    def impatient(self, host: Host) -> RegistryClient:
        """Return a client like `at` that gives up after a second, to ask again or elsewhere."""
        return self._impatient[host.name]

    async def leader(self, hosts: tuple[Host, ...]) -> str:
        """Return the leader's Raft address from the first host that knows it; "" when none does."""
        for host in hosts:
            try:
                if found := await self.impatient(host).status.leader():
                    return found
            except RaftregError:
                continue
        return ""

    async def view(self, hosts: tuple[Host, ...]) -> View:
        """Return the state of the registry from the first host that answers.

        Raises:
            RaftregError: No host answered.
        """
        failure: RaftregError = DemoFailure("no host was asked")
        for host in hosts:
            try:
                return await self._view_of(self.impatient(host))
            except RaftregError as error:
                failure = error
        raise failure

    async def _view_of(self, client: RegistryClient) -> View:
        """Read the state from one host. Its parts may be of slightly different times."""
        leader = await client.status.leader()
        checks = await client.health.state(None, read=STALE)
        names = await client.catalog.services(read=STALE)
        services = {
            name: await client.health.service(name, read=STALE)
            for name in sorted(names)
            if name not in ("consul", EDGE) and not name.endswith(SIDECAR_SUFFIX)
        }
        return View(leader, await _autopilot(client), _leases(checks), services)

    async def dns_srv(self, host: Host, service: str) -> set[tuple[str, int]]:
        """Return (address, port) of a service's instances from the SRV records of a host's DNS.

        Raises:
            DemoFailure: There was no response, or a malformed one.
        """
        query = dns.message.make_query(f"{service}.service.consul.", "SRV", use_edns=True)
        try:
            async with asyncio.timeout(_QUESTION_TIMEOUT_S):
                answer = await dns.asyncquery.udp(query, host.address, port=host.dns_port)
        except (dns.exception.DNSException, OSError) as error:
            raise DemoFailure(f"DNS at {host.address}:{host.dns_port}: {error!r}") from error
        addresses = {
            rrset.name: record.address
            for rrset in answer.additional
            if rrset.rdtype == dns.rdatatype.A
            for record in rrset
        }
        return {
            (addresses.get(record.target, str(record.target)), record.port)
            for rrset in answer.answer
            if rrset.rdtype == dns.rdatatype.SRV
            for record in rrset
        }

    async def until[T](
        self,
        what: str,
        condition: Callable[[], Awaitable[T | None]],
        limit_s: float,
        *,
        watch: Callable[[], None] = lambda: None,
        poll_s: float = _POLL_S,
    ) -> T:
        """Evaluate a condition repeatedly until its result is true, and return that.

        Args:
            what: Description for the error.
            condition: The condition; a `RaftregError` counts as false.
            limit_s: Time limit in seconds.
            watch: Called before each evaluation; its errors end the wait.
            poll_s: Seconds between two evaluations.

        Raises:
            DemoFailure: The time limit has passed; the text contains the last error.
        """
        deadline = self.clock.monotonic() + limit_s
        reason = ""
        while True:
            watch()
            try:
                found = await condition()
                if found:
                    return found
            except RaftregError as error:
                reason = f": {error.message}"
            if self.clock.monotonic() > deadline:
                raise DemoFailure(f"gave up after {limit_s:g} s waiting for {what}{reason}")
            await asyncio.sleep(poll_s)


async def raftreg(host: Host, *arguments: str) -> bytes:
    """Run `raftreg ARGUMENTS` against a host; return its output.

    Raises:
        DemoFailure: The command failed, or did not end in 20 s.
    """
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "raftreg_cli.main", *arguments),
        *("--http-addr", f"http://{host.http}"),  # RAFTREG_HTTP_SSL may be set
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    command = f"raftreg {' '.join(arguments)}"
    try:
        async with asyncio.timeout(_COMMAND_S_MAX):
            out, err = await process.communicate()
    except TimeoutError:
        process.kill()
        await process.wait()
        raise DemoFailure(f"{command} did not end") from None
    if process.returncode != 0:
        raise DemoFailure(f"{command}: {err.decode(errors='replace').strip()}")
    return out


async def _autopilot(client: RegistryClient) -> dict[str, dict[str, Any]]:
    """Return the health of the servers by name; empty while there is no leader."""
    try:
        found = await client.operator.autopilot_health()
    except RaftregError:  # there is no leader
        return {}
    return {str(row.get("Name")): row for row in found.get("Servers") or ()}


def _leases(checks: list[Check]) -> dict[str, str]:
    return {check.node: check.status.value for check in checks if check.check_id == "serfHealth"}
