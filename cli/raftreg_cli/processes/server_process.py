"""Server process: starts and stops the parts of `raftreg server` and `raftreg dev` in order."""

import asyncio
import dataclasses
import errno
import socket
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import structlog
from prometheus_client.registry import Collector

import raftreg_agent.mesh.xds.routes  # noqa: F401  # a late import would block Raft
from raftreg.client.api import RegistryClient
from raftreg.config import ServerSettings, join_host_port
from raftreg.config.processes import ProcessSettings
from raftreg.core.catalog.table import Catalog
from raftreg.errors import ConfigurationError, RaftregError
from raftreg.http.access.exposure import open_api
from raftreg.http.metrics.metrics_page import MetricsPage
from raftreg.problems import Problem
from raftreg.problems.work import watch_work
from raftreg.raft.api import ReplicaAPI, Role
from raftreg.remote.forwarding.other_datacenters import DatacenterClient
from raftreg.runtime.background import keep_running
from raftreg.runtime.clock import Clock, new_id
from raftreg.server.access.start_check import require_no_surprise
from raftreg.server.app import RegistryServer
from raftreg.server.context import Process
from raftreg.server.machine import RegistryMachine
from raftreg_agent.access.problems import HeldTokens, narrowed_tokens
from raftreg_agent.api.routes import agent_routes
from raftreg_agent.checks.written_statuses import WrittenStatuses
from raftreg_agent.cluster.uplink import Uplink
from raftreg_agent.datacenters.copy_client import OwnServers
from raftreg_agent.expiry.lease import ATTEMPT_SHARE, HEDGES
from raftreg_agent.fastpath.router import local_endpoints
from raftreg_agent.host_problems import host_problems
from raftreg_agent.local import LocalAgent
from raftreg_agent.mesh.config_service import ProxyConfigService
from raftreg_agent.mesh.proxy_metrics import ProxyMetrics
from raftreg_agent.mesh.routes import watch_refused_reports
from raftreg_agent.metrics.collector import AgentCollector, ExternalCollector
from raftreg_agent.metrics.listener import MetricsListener
from raftreg_agent.parts import Context
from raftreg_agent.process.ending import RESTART_SIGNAL, Ending, ending_of
from raftreg_agent.process.notify import READY, RELOADING, STOPPING, keep_sockets, sd_notify
from raftreg_agent.process.reloading import DNS, SettingsReloader, reloaded_dns
from raftreg_agent.process.stopping import begin_stop
from raftreg_cli.processes import server_dns
from raftreg_cli.processes.adapters import (
    ServerRegistry,
    external_checks,
    mesh_registry,
    raft_stats,
    until,
)
from raftreg_cli.processes.process import stop_on_signals

#: Stands for the server in the errors of its own agent, which calls it without a port.
_OWN_ADDRESS = "unix://this-process"

_log = structlog.get_logger(__name__)


class ServerFailed(RaftregError):
    """The server stopped by itself, for example because it could not write to its disk."""

    code = "server_failed"


def _nothing() -> None:
    """Do nothing: the default of callbacks."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class ServerParts:
    """Parts of a server process that differ between `raftreg server` and `raftreg dev`.

    Attributes:
        settings: Settings of the process.
        replica: The replica, not started yet.
        machine: The state machine of the replica.
        clock: Source of time.
        rng: Source of randomness.
        history_dir: Directory for the history of changes; None for no history.
        copies_dir: Directory for the catalogs of other datacenters; None keeps them in memory.
        undo_dir: Directory for the states before restores; None: they are not saved.
        reload: Called first in each reload. It may raise `ConfigurationError`.
        renew_certificates: Makes the ports use changed CAs.
        problems: Returns further problems of this host.
        collectors: Further metrics.
        start_checks, data: Further `checks` and `data` of `StartFiles`.
        loops: Further background tasks, by name.
        reloader: Reads the settings again; None: they stay as they are.
        failed: Returns a future that is done when the replica had to stop by itself.
        ready: Called once all parts have started, and this host has its lease.
    """

    settings: ServerSettings
    replica: ReplicaAPI
    machine: RegistryMachine
    clock: Clock
    rng: Random
    history_dir: Path | None = None
    copies_dir: Path | None = None
    undo_dir: Path | None = None
    reload: Callable[[], None] = _nothing
    renew_certificates: Callable[[], Awaitable[None]] | None = None
    problems: Callable[[], Iterable[Problem]] = tuple
    collectors: Sequence[Collector] = ()
    start_checks: Sequence[Callable[[ProcessSettings], None]] = ()
    data: Sequence[Path] = ()
    loops: Mapping[str, Callable[[], Awaitable[None]]] = dataclasses.field(default_factory=dict)
    reloader: SettingsReloader | None = None
    failed: Callable[[], asyncio.Future[BaseException]] | None = None
    ready: Callable[[], None] = _nothing

    def catalog(self) -> Catalog:
        """Return the present catalog of this server."""
        return self.machine.state.catalog


class _OwnServer:
    """The server in this process, as the agent inside it reaches it: without a port or TLS.

    Attributes:
        server: The server; None until it was created.
    """

    server: RegistryServer | None = None

    async def connect(self) -> socket.socket:
        """Open a connection."""
        if self.server is None:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "the server has not started")
        return await self.server.connect()


async def run_server_process(parts: ServerParts) -> None:
    """Run a server until a signal, a request to leave or a failure of the replica ends it.

    Raises:
        ConfigurationError: A part could not start with these settings.
        ServerFailed: The replica had to stop by itself.
    """
    settings, clock, rng = parts.settings, parts.clock, parts.rng
    own, own_token = _OwnServer(), new_id(rng)
    own_client = partial(
        RegistryClient, [_OWN_ADDRESS], token=own_token, dial=own.connect, clock=clock, rng=rng
    )
    host = settings.agent()
    async with (
        own_client() as client,
        own_client(attempt_timeout_s=host.lease_ttl_s * ATTEMPT_SHARE, hedges=HEDGES) as renewing,
        asyncio.TaskGroup() as tasks,
        AsyncExitStack() as stack,
    ):
        uplink = Uplink(
            client,
            lease_client=renewing,
            catalog=parts.catalog,
            config=lambda: parts.machine.state.config,
            own_servers=OwnServers(client, home=lambda: _OWN_ADDRESS),
        )
        agent = LocalAgent(Context(host, clock, rng), uplink)
        keep_sockets(agent.settings)
        hangup = asyncio.Event()
        with stop_on_signals(hangup.set, also=(RESTART_SIGNAL,)) as stop:
            server = await _start(stack, parts, agent, own, own_token, tasks)
            reloading: Callable[[], Awaitable[None]] = partial(_reload_on, hangup, agent)
            for name, run in {"reload": reloading, **parts.loops}.items():
                stack.callback(tasks.create_task(keep_running(name, run)).cancel)
            sd_notify(READY)
            _log.info(
                "server_started",
                node=settings.node,
                http=settings.local_http,
                dns=" ".join(join_host_port(host, settings.dns_port) for host in settings.dns_hosts)
                or "off",
            )
            stack.callback(tasks.create_task(_announce(agent, parts.ready)).cancel)
            failure = await _wait_for_end(stop, agent, parts.failed)
            begin_stop()
            server.cluster.readiness.is_stopping = True
            sd_notify(STOPPING)
            if stop.number is not None and failure is None and not agent.left.is_set():
                await _end_host(ending_of(stop.number, agent.settings), agent, parts.replica)
            await stack.aclose()
    if isinstance(failure, ConfigurationError):
        raise failure
    if failure is not None:
        raise ServerFailed(f"the server had to stop: {failure}") from failure


async def _start(
    stack: AsyncExitStack,
    parts: ServerParts,
    agent: LocalAgent,
    own: _OwnServer,
    own_token: str,
    tasks: asyncio.TaskGroup,
) -> RegistryServer:
    """Start the parts in the order of their dependencies; the stack stops them in reverse."""
    settings, replica, machine = parts.settings, parts.replica, parts.machine
    reloader = parts.reloader or SettingsReloader(settings)
    agent.follow(reloader, parts.reload)
    proxies = ProxyConfigService(agent, mesh_registry(replica, machine))
    # Created before the replica starts, so that it observes every change of role.
    server = own.server = RegistryServer(
        settings,
        replica,
        machine,
        parts.clock,
        parts.rng,
        Process(
            routes=agent_routes(
                agent,
                parts.catalog,
                stats=lambda: raft_stats(replica),
                proxy_configs=proxies,
            ),
            own_token=own_token,
            default_token=lambda: agent.tokens.default,
            recovery=agent.tokens.own_principal,
            renew_certificates=parts.renew_certificates,
            history_dir=parts.history_dir,
            copies_dir=parts.copies_dir,
            undo_dir=parts.undo_dir,
            problems=agent.problems,
        ),
        endpoints=(partial(local_endpoints, agent),),
    )
    _add_problems(agent, server, parts)
    agent.tokens.on_change(server.context.authorizer.default_token_changed)
    server.context.authorizer.held_secrets = agent.host.row_tokens.held
    watch_refused_reports(server.context.authorizer, agent)
    server.parts.metrics(AgentCollector(agent), *parts.collectors)
    agent.problems.add_source(
        partial(host_problems, agent, why_no_leader=lambda: replica.status().why_no_leader)
    )
    probes_all = settings.external_checks.enabled
    registry = ServerRegistry(settings.node, replica, machine, server, probes_all=probes_all)
    statuses = WrittenStatuses(parts.catalog, servers_probe=registry.probes)
    replica.on_role_change(lambda role, _: statuses.restart(leads=role is Role.LEADER))
    machine.on_change(statuses.changed)
    # `begin` forms or joins a cluster after all ports are open: a failed start changes no data.
    await _start_part(stack, partial(replica.start, begin=False), replica.stop)
    require_no_surprise(settings, machine.state)
    await _start_part(stack, partial(server.start, tasks), server.stop)
    metrics = MetricsListener(
        agent.settings,
        parts.catalog,
        MetricsPage(server.parts.registry, parts.clock, server.context.reads.hub).text,
        ProxyMetrics(proxies.proxies, settings.address).page,
    )
    await _start_part(stack, metrics.start, metrics.stop)
    await agent.start(tasks)
    stack.push_async_callback(_stop_unless_left, agent)
    checks = external_checks(settings, registry, parts.clock, parts.rng)
    server.parts.metrics(ExternalCollector(checks))

    def spawn(work: Coroutine[Any, Any, None]) -> None:
        stack.callback(tasks.create_task(work).cancel)

    spawn(keep_running("external checks", partial(checks.run, tasks)))
    if settings.dns_port >= 0:
        remote = DatacenterClient(
            settings.http, addresses=[_OWN_ADDRESS], token="", dial=own.connect, rng=parts.rng
        )
        stack.push_async_callback(remote.close)
        dns = server_dns.setup(server, agent, remote, spawn)
        await _start_part(stack, dns.start, dns.stop)
        reloader.on(DNS, lambda new: dns.configure(reloaded_dns(settings.dns, new.dns)))
    replica.begin()
    return server


def _add_problems(agent: LocalAgent, server: RegistryServer, parts: ServerParts) -> None:
    """Let the agent of this host also watch the server."""
    agent.problems.add_source(parts.problems)
    agent.problems.add_source(lambda: open_api(parts.settings, parts.machine.state.acl.settings))
    agent.problems.add_source(watch_work(agent.now))
    agent.problems.add_source(HeldTokens(agent, lambda: parts.machine.state.acl).problems)
    agent.problems.add_source(partial(narrowed_tokens, server.context.authorizer))
    agent.problems.add_source(server.context.meter.lookups.problems)
    agent.watch.looks.append(lambda: server.context.meter.lookups.look(parts.machine.state.catalog))
    agent.watch.limits.sources.append(server.usage)
    agent.watch.start_files.checks += parts.start_checks
    agent.watch.start_files.data += parts.data


async def _announce(agent: LocalAgent, ready: Callable[[], None]) -> None:
    """Call `ready` once the services of this host can be found."""
    await until(lambda: agent.lease.held)
    ready()


async def _end_host(ending: Ending, agent: LocalAgent, replica: ReplicaAPI) -> None:
    """Deregister this host or extend its lease, while the server still runs."""
    if ending is Ending.LEAVE:
        await agent.leave()
    elif ending is Ending.RESTART:
        if replica.status().role is Role.LEADER:
            with suppress(RaftregError):
                await replica.transfer_leadership()
        await agent.prepare_restart()


async def _stop_unless_left(agent: LocalAgent) -> None:
    if not agent.left.is_set():  # a request to leave has stopped it already
        await agent.stop()


async def _start_part(
    stack: AsyncExitStack,
    start: Callable[[], Awaitable[None]],
    stop: Callable[[], Awaitable[None]],
) -> None:
    """Start a part, and let the stack stop it. A part that fails to start is not stopped."""
    await start()
    stack.push_async_callback(stop)


async def _wait_for_end(
    stop: asyncio.Event,
    agent: LocalAgent,
    failed: Callable[[], asyncio.Future[BaseException]] | None,
) -> BaseException | None:
    """Wait for a signal, a request to leave or a failure of the replica; return the failure."""
    failure = failed() if failed else None
    async with asyncio.TaskGroup() as group:
        waits = [group.create_task(stop.wait()), group.create_task(agent.left.wait())]
        ends: list[asyncio.Future[Any]] = [*waits, *([failure] if failure is not None else [])]
        await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
        for wait in waits:
            wait.cancel()
    return failure.result() if failure is not None and failure.done() else None


async def _reload_on(hangup: asyncio.Event, agent: LocalAgent) -> None:
    """Read the files of this process again on each SIGHUP; invalid ones change nothing."""
    while True:
        await hangup.wait()
        hangup.clear()
        sd_notify(RELOADING)
        try:
            await agent.reload()
        except RaftregError as error:
            _log.error("reload_refused", reason=error.message)
        sd_notify(READY)
