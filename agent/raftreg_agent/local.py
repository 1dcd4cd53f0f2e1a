"""`LocalAgent`: connects, starts, reloads and stops the parts that keep this host registered.

`raftreg agent` and server processes use the same class. In a server process its client connects to
the server in that process.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from pathlib import Path
from random import Random

import msgspec
import structlog

from raftreg.client.api import RegistryClient
from raftreg.client.http import Tunnel
from raftreg.client.liveness.port_check import reports_closed_port
from raftreg.config import AgentSettings
from raftreg.config.node_name import is_whole_host_name
from raftreg.config.processes import ProcessSettings
from raftreg.config.tls import TlsSettings
from raftreg.core.catalog.table import Catalog
from raftreg.errors import ConfigurationError, NotProposed, RaftregError
from raftreg.model import SERVER_SERVICE, Node, ServiceInstance
from raftreg.problems import Problems
from raftreg.runtime.background import finish_in_thread, keep_running
from raftreg.runtime.clock import Clock
from raftreg.schema.catalog.checks import CheckKind
from raftreg.schema.catalog.node_sync import CAUSE_HEADER
from raftreg.schema.catalog.service_definition import ServiceDefinition
from raftreg.tls.reloading import certificate_files
from raftreg_agent.access.tokens import ProcessTokens
from raftreg_agent.chaos import HostChaos
from raftreg_agent.checks.alias import AliasChecks
from raftreg_agent.checks.change_log import ChangeLog
from raftreg_agent.checks.default_runners import default_runners
from raftreg_agent.checks.machine import CheckResult, Damping
from raftreg_agent.checks.runners import Runner
from raftreg_agent.checks.scheduler import CheckScheduler
from raftreg_agent.cluster.server_tls import server_tls
from raftreg_agent.coordinates import CoordinateKeeper, HttpProber, servers_of
from raftreg_agent.datacenters.copy_client import OwnServers
from raftreg_agent.datacenters.remote_names import RemoteNames
from raftreg_agent.expiry.lease import LeaseKeeper
from raftreg_agent.mesh.certificates import MeshCertificates
from raftreg_agent.mesh.reports import ReportForwarder
from raftreg_agent.process.background_tasks import BackgroundTasks
from raftreg_agent.process.reloading import TOKENS, SettingsReloader
from raftreg_agent.process.stopping import begin_stop
from raftreg_agent.process.watch import ProcessWatch
from raftreg_agent.registration.causes import CLOSED_PORT, TIMEOUT
from raftreg_agent.registration.denied import DeniedRegistrations
from raftreg_agent.registration.ledger import SyncLedger
from raftreg_agent.registration.own_rows import node_row, server_meta
from raftreg_agent.registration.persistence import RegistrationPersistence
from raftreg_agent.registration.registrar import Registrar
from raftreg_agent.registration.registrations import Registrations
from raftreg_agent.registration.requests import RegistrationRequests
from raftreg_agent.registration.row_tokens import RowTokens
from raftreg_agent.registration.state import LocalState, Source
from raftreg_agent.registration.store import Store, StoredRegistrations

REAP_EVERY_S = 30.0
LEAVE_DEADLINE_S = 5.0

log = structlog.get_logger(__name__)


class LocalAgent:
    """The agent of this host.

    Args:
        settings: Names, addresses, directories and times.
        client: Client for the servers.
        clock: Source of time.
        rng: Source of jitter and ids.
        lease_client: Client for renewals, with short attempts (see `LeaseKeeper`); None: `client`.
        catalog: Returns the catalog, for alias checks of other hosts; None: other hosts are
            unknown.
        runners: Runner for each kind of check; None: `default_runners`.
        damping: Settings of flap damping; None: the defaults.
        tunnel: Carries the pings of servers.
        hosts: Returns the size of the fleet once it is known; None in a server.

    Attributes:
        aliases: Updates the alias checks.
        catalog: See the argument.
        denied: Registrations that lacked the permission.
        problems: What is wrong on this host now.
        remote: Services and nodes of other datacenters.
        requests: Changes registrations for API clients.
        servers: Returns the HTTP addresses of the servers whose distance is measured.
        tokens: Tokens of this process.
        watch: Finds the problems of this process.
        reload_first: First step of `reload`, for the files of the server in this process.
        left: Set when the agent has deregistered this host.
    """

    def __init__(  # noqa: PLR0913 - the parts of a process, by name
        self,
        settings: AgentSettings,
        client: RegistryClient,
        clock: Clock,
        rng: Random,
        *,
        lease_client: RegistryClient | None = None,
        catalog: Callable[[], Catalog] | None = None,
        runners: Mapping[CheckKind, Runner] | None = None,
        damping: Damping | None = None,
        tunnel: Tunnel | None = None,
        hosts: Callable[[], Awaitable[int]] | None = None,
    ) -> None:
        self.problems = Problems()
        self.denied = DeniedRegistrations(clock.monotonic)
        self.settings = settings
        self.client = client
        self.left = asyncio.Event()
        self._clock = clock
        self._rng = rng
        data_dir = Path(settings.data_dir) if settings.data_dir else None
        self._store = Store(data_dir)
        if settings.replace_consul and is_whole_host_name(settings.node):
            self._store.keep_whole_name()
        self._stored = self._store.open()
        self.tokens = ProcessTokens(settings.acl, data_dir, settings.node)
        self.tokens.load()
        self.ledger = SyncLedger()
        self.state = LocalState(
            node_row(settings, settings.node_id or self._store.node_id(rng)),
            self.ledger,
            damping=damping,
        )
        self.state.on_status = partial(ChangeLog("check_changed").changed, settings.node)
        self._persistence = RegistrationPersistence(self._store, self.state)
        self.problems.add_source(self._persistence.problems)
        self.row_tokens = RowTokens(
            self.state,
            self._persistence,
            self.tokens,
            lambda: self.registrations.defined_tokens,
        )
        self.registrar = Registrar(
            client, self.ledger, self.state, clock, rng, tokens=self.row_tokens.of_rows
        )
        self.registrar.on_checks = self._persistence.keep_outputs
        self.state.on_output(self.registrar.kick_soon)
        self.lease = LeaseKeeper(
            lease_client or client,
            self.ledger,
            self.state,
            self.registrar,
            clock,
            rng,
            renew_s=settings.renew_s,
            ttl_s=settings.lease_ttl_s,
            replace_id=None if settings.node_id else self._replace_id,
        )
        self.problems.add_source(self.lease.claim.problems)
        self.scheduler = CheckScheduler(
            default_runners(programs=settings.runs_programs) if runners is None else runners,
            clock,
            rng,
            observed=self._observed,
            expired=self._expired,
        )
        self._loops: list[asyncio.Task[None]] = []
        self.background = BackgroundTasks()
        self.remote = RemoteNames(OwnServers(client), self.background.start)
        self._reloader = SettingsReloader(settings)
        self._reloading = asyncio.Lock()
        self.reload_first: Callable[[], None] = lambda: None
        self.aliases = AliasChecks(self.state, catalog or Catalog, clock.monotonic, self._edge)
        self.registrations = Registrations(
            settings,
            self.state,
            self.scheduler,
            self.aliases,
            self._persistence,
            clock,
            self._notify,
        )
        self.requests = RegistrationRequests(
            state=self.state,
            registrations=self.registrations,
            scheduler=self.scheduler,
            persistence=self._persistence,
            ledger=self.ledger,
            registrar=self.registrar,
            lease=self.lease,
            clock=clock,
            data_dir=settings.data_dir,
        )
        self.chaos = HostChaos(
            settings.chaos, self.state, self.registrations, clock, self.registrar.kick
        )
        self.lease.chaos = self.chaos
        self.catalog = catalog or Catalog
        self.servers: Callable[[], Iterable[str]] = self._fellow_servers
        self.coordinates = CoordinateKeeper(
            settings.node,
            client,
            lambda: self.servers(),  # noqa: PLW0108 (it may be replaced)
            HttpProber(settings.node, clock, rng, server_tls(settings), tunnel),
            clock,
            rng,
        )
        if hosts is not None:
            self.coordinates.hosts = hosts
        self.certificates = MeshCertificates(client, settings.datacenter, clock, rng)
        self.reports = ReportForwarder(client, clock, rng, hosts)
        self._changed: list[Callable[[], None]] = []
        self._stopping: list[Callable[[], None]] = []
        self.watch = ProcessWatch(settings, self.state, self.registrations, self.now)
        self.scheduler.aimed = self.watch.addresses.aimed
        for part in (self.watch, self.registrations, self.requests.programs, self.certificates):
            self.problems.add_source(part.problems)

    @property
    def node(self) -> Node:
        """Catalog entry of this host."""
        return self.state.node

    def now(self) -> float:
        """Return monotonic seconds."""
        return self._clock.monotonic()

    def wall(self) -> float:
        """Return seconds since the Unix epoch, for timestamps that people read."""
        return self._clock.wall()

    def on_stop(self, callback: Callable[[], None]) -> None:
        """Add a callback that runs when the agent begins to stop."""
        self._stopping.append(callback)

    def on_change(self, callback: Callable[[], None]) -> None:
        """Add a callback that runs after each change of a service or of a check's status."""
        self._changed.append(callback)

    # -- life --------------------------------------------------------------------------------

    def adopt(self, found: StoredRegistrations) -> None:
        """Add registrations of another agent to those from before a restart, before `start`.

        They are not stored: a registration through `requests` does that.
        """
        self._stored = self._stored.merged(found)

    async def start(self, tasks: asyncio.TaskGroup) -> None:
        """Restore registrations, then start checks, syncs and the lease.

        Registrations come from the data directory and from definition files.

        Args:
            tasks: Owns the agent's tasks; `stop` ends them.

        Raises:
            ConfigurationError: A definition file can't be used.
        """
        await self.registrations.restore(self._stored)
        self._stored = StoredRegistrations()
        if self.settings.server:
            row = ServiceInstance(
                node=self.node.name,
                id=SERVER_SERVICE,
                name=SERVER_SERVICE,
                port=self.settings.raft_port,
                meta=server_meta(self.settings),
            )
            self.state.put_service(ServiceDefinition(row), Source.BUILTIN, self._clock.monotonic())
        # After a forgotten status the registry holds an outdated one, whose lease is not renewed.
        if self.settings.data_dir and not self.state.forgot_status:
            self.lease.resume()
        for name, run in self._all_loops(tasks).items():
            self._loops.append(tasks.create_task(keep_running(name, run), name=name))
        self.background.open(tasks)
        self.remote.follow_kept()

    def _all_loops(self, tasks: asyncio.TaskGroup) -> dict[str, Callable[[], Awaitable[None]]]:
        return {
            "checks": lambda: self.scheduler.run(tasks),
            "registrations": self.registrar.run,
            "lease": self.lease.run,
            "alias checks": self.aliases.run,
            "stored statuses": self._persistence.run,
            "own coordinate": self.coordinates.run,
            "mesh roots": self.certificates.run,
            "reports of proxies": self.reports.run,
            "clean-up": self._clean_up,
            "limits and files": lambda: self.watch.run(self._reloader),
            "token files": self.tokens.run,
            "chaos orders": self.chaos.run,
        }

    def _fellow_servers(self) -> list[str]:
        """List the HTTP addresses in `join`, and on a server those of all others in the catalog."""
        fellows = servers_of(self.catalog()) if self.settings.server else []
        return list(dict.fromkeys((*self.settings.join, *fellows)))

    async def _replace_id(self) -> None:
        """Give this host a new id, and register it anew."""
        node_id = await finish_in_thread(self._store.new_node_id, self._rng)
        self.state.node = msgspec.structs.replace(self.state.node, id=node_id)
        self.registrar.require_full()

    async def stop(self) -> None:
        """End checks, syncs and renewals. The host stays registered until its lease ends."""
        self.requests.stop()
        self.certificates.hub.close(NotProposed("the agent is stopping"))
        for callback in self._stopping:
            callback()
        for check_id in list(self.state.checks):
            self.scheduler.remove(check_id)
        await self.background.close()
        for loop in self._loops:
            loop.cancel()
        await asyncio.gather(*self._loops, return_exceptions=True)
        self._loops.clear()
        self.registrar.release_waiters()
        await self._store.close()

    async def prepare_restart(self) -> None:
        """Extend the lease, and let the statuses of checks outlast the restart. `stop` follows."""
        await self.lease.extend(self.settings.restart_lease_s)
        await finish_in_thread(self._store.note_restart)

    async def leave(self) -> None:
        """Stop, then deregister this host with its services and checks.

        If no server answers, they stay registered until the lease ends.
        """
        begin_stop()
        admitted = self.registrar.may_send.is_set()
        await self.stop()
        if not admitted:  # the registry may have another host under this name
            self.left.set()
            return
        try:
            await self.client.request(
                "PUT",
                "/v1/catalog/deregister",
                json={"Node": self.node.name},
                headers={CAUSE_HEADER: "shutdown"},
                deadline_s=LEAVE_DEADLINE_S,
            )
            log.info("host_deregistered", node=self.node.name)
        except RaftregError as error:
            log.warning("host_not_deregistered", error=error.message)
        self.left.set()

    def follow(self, reloader: SettingsReloader) -> None:
        """Let `reload` read the settings again, and apply new tokens and metadata of this host."""
        self._reloader = reloader
        reloader.on(TOKENS, lambda new: self.tokens.use(new.acl))
        reloader.on(("node_meta", "forget_after_s"), self._use_meta)

    def _use_meta(self, new: ProcessSettings) -> None:
        forget_after_s = new.forget_after_s if isinstance(new, AgentSettings) else None
        self.settings = msgspec.structs.replace(
            self.settings, node_meta=new.node_meta, forget_after_s=forget_after_s
        )
        self.state.node = node_row(self.settings, self.node.id)
        self.registrar.require_full()

    async def reload(self) -> None:
        """Read settings, tokens, certificates and definition files again, and apply the changes.

        The sync runs in the background. A refusal and settings that need a restart are problems of
        this host until the next reload.

        Raises:
            ConfigurationError: A file can't be used. Nothing that it defines was changed.
        """
        errors = []
        async with self._reloading:
            for step in (
                self._reload_server,
                self._reloader.reload,
                self._reload_secrets,
                self._reload_definitions,
            ):
                try:
                    await step()
                except ConfigurationError as error:
                    errors.append(error)
        self.watch.reload_error = errors[0].message if errors else ""
        self.problems.clear("reload_refused")
        self.problems.clear("restart_needed")
        if waiting := self._reloader.waiting:
            fact = f"Changed settings are not in force: {', '.join(waiting)}."
            self.problems.set("restart_needed", fact, "Restart this process.", warning=True)
        if errors:
            fact = f"The last reload was refused: {errors[0].message}."
            remedy = "Correct it, and reload again: the next start fails with it."
            self.problems.set("reload_refused", fact, remedy)
            raise errors[0]

    async def _reload_server(self) -> None:
        self.reload_first()

    async def _reload_secrets(self) -> None:
        self.tokens.reload()
        if self.settings.tls != TlsSettings():
            certificate_files(self.settings).reload()

    async def _reload_definitions(self) -> None:
        if self.settings.config_dir:
            await self.registrations.reload()
            self.ledger.retry_denied()  # a definition may have another token now
            self.registrar.kick()

    # -- events ------------------------------------------------------------------------------

    def _observed(self, check_id: str, result: CheckResult) -> None:
        if not self.state.observe(check_id, result, self._clock.monotonic()):
            return
        service_id = self.state.checks[check_id].definition.service_id
        if service_id and reports_closed_port(check_id, result.output):
            log.info("closed_service_deregistered", service=service_id)
            with self.state.causes.by(CLOSED_PORT):
                self.registrations.remove_service(service_id)
        self._edge()

    def _expired(self, check_id: str) -> None:
        check = self.state.checks.get(check_id)
        if check is None:
            return
        self.requests.programs.prolong_held(check_id)
        if self.state.expire(check_id, self._clock.monotonic()):
            self._edge()
        # If its owner has renewed it meanwhile, there is a later deadline.
        self.scheduler.expect(check_id, check.machine.ttl_deadline_s)

    def _edge(self) -> None:
        self.registrar.kick()
        self._notify()

    def _notify(self) -> None:
        for callback in self._changed:
            callback()

    # -- loops -------------------------------------------------------------------------------

    async def _clean_up(self) -> None:
        # Agents that start together must not send their outputs together.
        await asyncio.sleep(REAP_EVERY_S * self._rng.random())
        while True:
            await asyncio.sleep(REAP_EVERY_S)
            await self.clean_up_once()

    async def clean_up_once(self) -> None:
        """Remove instances that were critical for too long; send outputs that were held back."""
        now_s = self._clock.monotonic()
        for service_id in self.state.critical_too_long(now_s):
            log.warning("critical_service_deregistered", service=service_id)
            with self.state.causes.by(TIMEOUT):
                self.registrations.remove_service(service_id)
        self._persistence.keep_critical_times()
        self.ledger.touch_stale_outputs(self.state, now_s)
        self.ledger.retry_denied()
        self.registrar.kick()
        await self._persistence.flush()
