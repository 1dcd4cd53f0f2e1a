"""The process `raftreg agent`: its subjects, and the order of their start and stop."""

import asyncio
from random import Random

import structlog

from raftreg.config import AgentSettings, join_host_port
from raftreg.config.processes import local_host
from raftreg.problems.work import watch_work
from raftreg.remote.servers import ServerFinder
from raftreg.runtime.clock import Clock
from raftreg_agent import dns, forwarding, host_problems, listener, migration
from raftreg_agent import view as view_wiring
from raftreg_agent.access import wiring as access_wiring
from raftreg_agent.api import wiring as api
from raftreg_agent.catalog import wiring as catalog
from raftreg_agent.cluster import wiring as cluster
from raftreg_agent.cluster.connections import Connections
from raftreg_agent.fastpath import wiring as fastpath
from raftreg_agent.local import LocalAgent
from raftreg_agent.mesh import wiring as mesh
from raftreg_agent.metrics import wiring as metrics
from raftreg_agent.parts import AppParts, Context
from raftreg_agent.process.reloading import SettingsReloader

log = structlog.get_logger(__name__)


class AgentApp:
    """An agent with its HTTP and DNS listeners.

    Args:
        settings: Settings of the process; `join` names servers. If it is empty, the agent waits for
            an address from `/v1/agent/join`.
        clock: Source of time.
        rng: Source of jitter and ids.

    Attributes:
        connections: Clients of the servers.
        view: Copy of the catalog; discovery and DNS read it.
        local: Services and checks of this host.
        servers: Finds the servers.
        readiness: Answers readiness probes.
        access: Decides what callers may do.
        router: Forwards all other requests to servers; `forwarder`: those for this datacenter.
        application: The routes.

    Raises:
        ConfigurationError: The data directory or a certificate can't be used.
    """

    servers: ServerFinder

    def __init__(self, settings: AgentSettings, clock: Clock, rng: Random) -> None:
        self.settings = settings
        context = Context(settings, clock, rng)
        self._parts = parts = AppParts(context)
        self.connections = connections = Connections(context)
        self.view = view = connections.view
        uplink = connections.uplink(lambda: self.servers.ping_targets)
        self.local = local = LocalAgent(context, uplink)

        self._saved = view_wiring.setup(context, parts, view, local)
        self.servers = servers = cluster.setup(context, parts, connections, local)
        self.readiness = host_problems.setup(parts, local, view, servers)
        self.access = access = access_wiring.setup(context, parts, connections, local)
        proxies = mesh.setup(view, local, access)
        api.setup(context, parts, connections, local, servers, proxies)
        self.router = router = forwarding.setup(context, parts, connections, local, access)
        self.forwarder = forwarder = router.here
        meter, self._metrics = metrics.setup(context, parts, connections, local, forwarder, proxies)
        source = catalog.setup(context, parts, view, local, forwarder, meter)
        fast = fastpath.setup(context, parts, connections, local, access, forwarder, source, meter)
        self.dns = dns.setup(context, parts, connections, local, access)
        self._consul = migration.setup(context, local)
        self.application, self._http = listener.setup(
            context, parts, view, local, access, router, fast
        )

    @property
    def dns_port(self) -> int:
        """Port of the DNS listener, once `dns.ready` is set."""
        return self.dns.server.port

    @property
    def http_port(self) -> int:
        """Port of the HTTP listener. The system chooses it if the settings have port 0."""
        return self.settings.http_port if self._http.port < 0 else self._http.port

    @property
    def http_address(self) -> str:
        """Address of the HTTP listener: "host:port", or a URL if there is no plain HTTP."""
        if self.settings.http_port < 0:
            return self.settings.local_http
        return join_host_port(local_host(self.settings.http_hosts), self.http_port)

    def follow(self, reloader: SettingsReloader) -> None:
        """Let a reload apply changed settings."""
        self.local.follow(reloader)
        self._parts.follow(reloader)

    async def start(self, tasks: asyncio.TaskGroup) -> None:
        """Open the HTTP listener, register this host and its services, and follow the catalog.

        Args:
            tasks: Owns the agent's tasks. It fails with `ConfigurationError` if the DNS address is
                taken or the registry refuses this host.

        Raises:
            ConfigurationError: A definition file can't be used, or the HTTP address is taken.
        """
        parts, consul = self._parts, self._consul
        parts.open(tasks)
        parts.problems(watch_work(self.local.now))
        self.connections.links.start(tasks)
        self.servers.load()
        if consul is not None:
            await consul.adopt()
        await self._start_dns()
        await self.local.start(tasks)
        if self._saved is not None:
            await self._saved.load_access()
            self.access.changed()
        await self._http.setup()
        await self._metrics.start()
        if consul is None:
            await self._http.listen()
        else:
            parts.spawn("replacing Consul", self._replace(consul))
        parts.start_loops()
        parts.spawn("first registration", self._end_when_refused())
        parts.spawn("ready", self._log_ready())
        log.info("agent_started", node=self.settings.node, http=self.http_address)
        if not self.servers.knows_any:
            log.warning(
                "no_server_configured",
                consequence="nothing is registered or resolved yet",
                remedy="start with --join SERVER, or PUT /v1/agent/join/SERVER",
            )

    async def stop(self, *, leave: bool) -> None:
        """Close the listeners and end all tasks.

        Args:
            leave: Deregister this host first. Otherwise it stays registered until its lease ends.
        """
        if leave and not self.local.left.is_set():
            await self.local.leave()
        if self._saved is not None:
            await self._saved.save()  # while the lease runs: a large view takes seconds
        await self.local.stop()
        self._parts.begin_stop()
        await self._metrics.stop()
        await self._http.stop()
        await self._parts.end_tasks()
        await self.connections.close()
        if self._consul is not None:
            await self._consul.close()

    async def _start_dns(self) -> None:
        """Serve DNS, also before a server was reached: this host may need it to find one.

        Consul's agent keeps the port until it stops and the view is ready.
        """
        if self.settings.dns_port < 0:
            return
        if self._consul is None:
            self._parts.spawn("DNS", self.dns.serve())
            await self.dns.ready.wait()
        else:
            serving = self.dns.serve(self.view.ready.wait, self._consul.until_dns_is_free)
            self._parts.spawn("DNS", serving)

    async def _replace(self, consul: migration.ConsulAgent) -> None:
        """Open the HTTP listener as soon as Consul's agent on this host has closed its own."""
        async with consul.following(self._parts.tasks):
            await consul.until_http_is_free()
        await self._http.listen()
        await consul.finish()

    async def _end_when_refused(self) -> None:
        """End the agent if the registry refuses it before its first registration.

        A refusal later on is only logged, as a registered host goes on serving its view.
        """
        lease = self.local.lease
        await lease.claim.refused.wait()
        if lease.renewed_at_s is None and lease.claim.refusal is not None:
            raise lease.claim.refusal

    async def _log_ready(self) -> None:
        """Log the addresses once HTTP and DNS serve the catalog."""
        http, at = self.http_address, "off"  # read now: the listener may be closed after the wait
        await self.view.ready.wait()
        if self.settings.dns_port >= 0:
            await self.dns.ready.wait()
            at = self.dns.server.address
        log.info("agent_ready", node=self.settings.node, http=http, dns=at)
