"""The process `raftreg agent`: listeners, clients of the servers, view and DNS, connected."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from random import Random
from typing import Any
from urllib.parse import quote

import structlog
from aiohttp import web
from prometheus_client import CollectorRegistry

from raftreg.config import AgentSettings, join_host_port
from raftreg.config.exposure import default_token_is_local
from raftreg.config.processes import local_host
from raftreg.dns.backends import Backends
from raftreg.dns.server import DnsServer
from raftreg.dns.visible_view import VisibleView
from raftreg.errors import NotProposed
from raftreg.http.access.authorizer import AUTHORIZER, TOKEN_FROM_HEADER, TOKEN_HEADER
from raftreg.http.access.permissions import PUBLIC
from raftreg.http.error_responses import path_not_found
from raftreg.http.fastpath.listener import HttpListener, http_listener
from raftreg.http.fastpath.router import FastRouter
from raftreg.http.metrics.meter import HttpMeter
from raftreg.http.metrics.metrics_page import MetricsPage
from raftreg.http.middleware import answer_errors
from raftreg.http.operation import routes_of, undocumented
from raftreg.http.readiness import Readiness
from raftreg.http.reply import AGENT_HEADER
from raftreg.http.ui.routes import page_routes
from raftreg.problems.thresholds import LimitUse
from raftreg.remote.forwarding.current_server import CurrentServer
from raftreg.remote.forwarding.first_attempts import ForwardingClient
from raftreg.remote.forwarding.forwarder import (
    WATCH_BACKOFF,
    WATCH_CONNECTIONS_MAX,
    WATCHES_MAX,
    Forwarder,
)
from raftreg.remote.forwarding.other_datacenters import DatacenterClient, DatacenterForwarder
from raftreg.remote.links import Links
from raftreg.remote.servers import ServerFinder
from raftreg.remote.view.catalog_view import CatalogView
from raftreg.remote.view.saved_view import SavedView
from raftreg.runtime.background import keep_running, logged_errors, run_logged, watch_crashes
from raftreg.runtime.clock import Clock
from raftreg.tls.reloading import CertificateCollector
from raftreg_agent.access.decisions import AgentAuthorizer, Demand, DnsIdentity
from raftreg_agent.access.host_rights import HostRights
from raftreg_agent.access.problems import HeldTokens, narrowed_tokens
from raftreg_agent.api.routes import agent_routes
from raftreg_agent.catalog.discovery import ViewSource, agent_discovery_routes
from raftreg_agent.catalog.dns_backends import (
    IngressGatewayClient,
    PreparedQueryClient,
    ViewFreshness,
    backends_elsewhere,
)
from raftreg_agent.cluster.changed_tls import ChangedTls
from raftreg_agent.cluster.joining import check_server, http_address
from raftreg_agent.cluster.problem_reports import report_problems
from raftreg_agent.cluster.server_tls import server_tls
from raftreg_agent.cluster.trust import Trust
from raftreg_agent.datacenters.copy_client import OwnServers
from raftreg_agent.datacenters.routing import AgentRouter
from raftreg_agent.expiry.lease import ATTEMPT_SHARE, HEDGES
from raftreg_agent.fastpath.admission import AgentAdmission
from raftreg_agent.fastpath.router import agent_router
from raftreg_agent.host_problems import host_problems, watch_disk, why_not_ready
from raftreg_agent.local import LocalAgent
from raftreg_agent.mesh.config_service import ProxyConfigService, Registry
from raftreg_agent.mesh.proxy_metrics import ProxyMetrics
from raftreg_agent.mesh.routes import watch_refused_reports
from raftreg_agent.metrics.collector import AgentCollector
from raftreg_agent.metrics.listener import MetricsListener
from raftreg_agent.migration import ConsulAgent
from raftreg_agent.process.reloading import DNS, SettingsReloader, reloaded_dns

#: Time for one server to answer a sync; then the next server is asked, too.
ATTEMPT_S = 1.0

log = structlog.get_logger(__name__)


class AgentApp:
    """An agent with its HTTP and DNS listeners.

    Args:
        settings: Settings of the process; `join` names servers. If it is empty, the agent waits for
            an address from `/v1/agent/join`.
        clock: Source of time.
        rng: Source of jitter and ids.

    Attributes:
        view: Copy of the catalog; discovery and DNS read it.
        local: Services and checks of this host.
        links: Connections to the servers.
        servers: Finds the servers.
        access: Decides what callers may do.
        forwarder: Forwards all other requests to servers.
        readiness: Answers readiness probes.
        dns_ready: Set once the DNS listener is open.

    Raises:
        ConfigurationError: The data directory or a certificate can't be used.
    """

    def __init__(self, settings: AgentSettings, clock: Clock, rng: Random) -> None:
        self.settings = settings
        self._tls = server_tls(settings)
        self.links = Links(self._tls, clock, rng)
        self._create_clients(clock, rng)
        self.view = CatalogView(self._sync_client, clock, rng)
        self.local = LocalAgent(
            settings,
            self._sync_client,
            clock,
            rng,
            lease_client=self._lease_client,
            catalog=lambda: self.view.catalog,
            tunnel=self.links,
            hosts=self._count_hosts,
        )
        data_dir = Path(settings.data_dir) if settings.data_dir else None
        self.servers = ServerFinder(
            settings.join,
            self._clients,
            self.view,
            self.links,
            in_contact=lambda: self.view.leader_known and not self.local.lease.failing,
            tls=self._tls,
            data_dir=data_dir,
            clock=clock,
            rng=rng,
        )
        self.local.lease.is_in_large_fleet = lambda: self.links.is_in_large_fleet
        self.local.servers = lambda: self.servers.ping_targets
        self.proxy_configs = ProxyConfigService(
            self.local,
            Registry(
                catalog=lambda: self.view.catalog,
                entries=lambda: self.view.config,
                hub=self.view.hub,
                ready=self.view.ready.wait,
            ),
        )
        tokens = self.local.tokens

        def clock_ms() -> int:
            return int(clock.wall() * 1000)

        freshness = ViewFreshness(self.view, self._sync_client, settings.http.read_timeout_s)
        self.access = AgentAuthorizer(
            self.view,
            freshness,
            tokens,
            datacenter=settings.datacenter,
            node=settings.node,
            now_ms=clock_ms,
            demand=Demand.of(settings),
            default_is_local=default_token_is_local(settings),
        )
        self._create_forwarders(clock)
        self._consul = (
            ConsulAgent(settings, self.local, clock, rng) if settings.replace_consul else None
        )
        self._saved = SavedView(data_dir, self.view, clock) if data_dir else None
        if self._saved is not None:
            self.local.problems.add_source(self._saved.problems)
        self.metrics = CollectorRegistry()
        self._meter = HttpMeter(clock.monotonic)
        forwarded = self._request_client.count_requests
        self._admission = AgentAdmission(clock.monotonic, self._meter, forwarded)
        self._source = ViewSource(self.view, settings.datacenter, clock, rng)
        self._metrics_page = MetricsPage(self.metrics, clock, self.view.hub)
        self._metrics_listener = self._collect_metrics()
        self._clock = clock
        self._rng = rng
        self._http: HttpListener | None = None

        self._dns_identity = DnsIdentity(self.access, tokens, clock_ms)
        self._rights = HostRights(self.local, self.view, self.access)
        self._dns_view = VisibleView(lambda: self.view.catalog, self._dns_identity.rights)
        self._dns = self._dns_server(clock, rng, freshness)
        self._add_problems()
        self.readiness = Readiness(partial(why_not_ready, self.local, self.view))
        self.dns_ready = asyncio.Event()
        self._loops: list[asyncio.Task[None]] = []
        self._router: FastRouter | None = None
        tokens.on_change(self._identify)
        self._identify()
        self.view.on_access(self._access_changed)

    def _add_problems(self) -> None:
        self.local.problems.add_source(partial(self.servers.problems, self.settings.node))
        self.local.problems.add_source(
            partial(host_problems, self.local, self.view, join=lambda: self.servers.seeds)
        )
        self.local.problems.add_source(partial(self.access.problems, self.settings))
        self.local.problems.add_source(self._rights.problems)
        self.local.problems.add_source(HeldTokens(self.local, lambda: self.view.acl).problems)
        self.local.problems.add_source(partial(narrowed_tokens, self.access))
        self.local.watch.limits.sources.append(self._usage)
        self.local.problems.add_source(self._admission.problems)
        self.local.watch.looks.append(self._admission.look)
        if self.settings.dns_port >= 0:
            self.local.problems.add_source(self._dns_identity.problems)
        self.local.problems.add_source(self._dns.problems)
        self.local.watch.looks.append(self._dns.look)
        watch_refused_reports(self.access, self.local)
        self.local.problems.add_source(self._meter.lookups.problems)
        self.local.watch.looks.append(lambda: self._meter.lookups.look(self.view.catalog))

    def _create_clients(self, clock: Clock, rng: Random) -> None:
        """Give each kind of request its own connections, so that none delays syncs or renewals."""
        settings = self.settings
        common: dict[str, Any] = {"token": "", "clock": clock, "rng": rng, "may_be_empty": True}
        common |= {"addresses": settings.join, "tls": self._tls, "tunnel": self.links}
        client = partial(ForwardingClient, **common)
        self._sync_client = client(attempt_timeout_s=ATTEMPT_S, hedges=1)
        self._lease_client = client(
            attempt_timeout_s=settings.lease_ttl_s * ATTEMPT_SHARE, hedges=HEDGES
        )
        self._request_client = client(connections_max=WATCHES_MAX)
        self._watch_client = client(connections_max=WATCH_CONNECTIONS_MAX, backoff=WATCH_BACKOFF)
        self._probe_client = client(attempt_timeout_s=ATTEMPT_S / 2, hedges=1)
        self._rows_client = client()
        self._remote_client = DatacenterClient(settings.http, **common)
        self._own_clients = (self._sync_client, self._lease_client, self._rows_client)
        others = (self._request_client, self._watch_client, self._probe_client, self._remote_client)
        self._clients = (*self._own_clients, *others)

    def _create_forwarders(self, clock: Clock) -> None:
        """Create the forwarders. Their clients have no token: requests carry that of the caller."""
        limits, remote = self.settings.http, self.local.remote
        current = CurrentServer(
            self.view, self._probe_client, clock.monotonic, limits.read_timeout_s
        )

        def token(is_local: bool) -> str:
            return self.access.forwarded(self.access.default_for(is_local=is_local))

        self._current, parts = current, (current, limits, self.settings.node, token)
        self.forwarder = Forwarder(self._request_client, self._watch_client, *parts)
        self._remote_forwarder = DatacenterForwarder(self._remote_client, *parts)
        remote.config = lambda: self.view.config
        remote.servers = OwnServers(self._rows_client, self.local.servers, lambda: current.address)
        current.with_best_copy = remote.server_for

    def _collect_metrics(self) -> MetricsListener:
        """Register the collectors, and create the listener of `metrics_port`."""
        self.metrics.register(self._meter)
        self.metrics.register(CertificateCollector(self.settings))
        self.metrics.register(AgentCollector(self.local, self.view, self.forwarder, self.links))
        sidecars = ProxyMetrics(self.proxy_configs.proxies, self.settings.address)
        return MetricsListener(
            self.settings, self.local.catalog, self._metrics_page.text, sidecars.page
        )

    def _dns_server(self, clock: Clock, rng: Random, freshness: ViewFreshness) -> DnsServer:
        """Create the DNS server. It asks a server for what the view does not hold."""
        settings, client, remote = self.settings, self._request_client, self.local.remote
        rights = self._dns_identity.version

        def token() -> str:
            return self.access.forwarded(self.local.tokens.dns)

        return DnsServer(
            self._dns_view.catalog,
            settings.dns,
            host=settings.dns_hosts,
            port=max(settings.dns_port, 0),
            clock=clock,
            rng=rng,
            registry=self.metrics,
            backends=Backends(
                queries=PreparedQueryClient(client, settings.node, token, rights),
                ingress=IngressGatewayClient(client, settings.node, token, rights),
                freshness=freshness,
                ready=self.view.ready,
                remote=remote,
                elsewhere=backends_elsewhere(
                    self._remote_client,
                    settings.node,
                    token,
                    rights,
                    remote.directory,
                    self._current.steer,
                ),
            ),
        )

    def _usage(self) -> list[LimitUse]:
        connections = [self._http.limits.usage()] if self._http else []
        return [*connections, self.view.hub.usage(), self.forwarder.usage()]

    async def _count_hosts(self) -> int:
        await self.view.ready.wait()
        return len(self.view.catalog.nodes)

    def _identify(self) -> None:
        """Give the clients for the agent's own requests its name and token."""
        headers = {AGENT_HEADER: quote(self.settings.node), TOKEN_FROM_HEADER: "agent"}
        if token := self.local.tokens.agent:
            headers[TOKEN_HEADER] = token
        for client in self._own_clients:
            client.use_headers(headers)
        self._retried_by: object = None
        self._access_changed()

    def _access_changed(self) -> None:
        """Let changed rights take effect on DNS, on the fast path, and on refused registrations."""
        self._dns_view.refresh()
        if self._router is not None and self.access.lacks_tables():
            self._router.forget_routes()
        # A login mends no refusal, and each retry is a write.
        if self._retried_by != (
            now := (self.view.acl.generation_without_logins, self.view.refusal)
        ):
            self._retried_by = now
            self.local.ledger.retry_denied()
            self.local.registrar.kick()

    @property
    def dns_port(self) -> int:
        """Port of the DNS listener, once `dns_ready` is set."""
        return self._dns.port

    @property
    def http_port(self) -> int:
        """Port of the HTTP listener. The system chooses it if the settings have port 0."""
        assert self._http is not None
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
        reloader.on(("join",), lambda new: self.servers.use_join(new.join))
        reloader.on(DNS, lambda new: self._dns.configure(reloaded_dns(self.settings.dns, new.dns)))

    async def start(self, tasks: asyncio.TaskGroup) -> None:
        """Open the HTTP listener, register this host and its services, and follow the catalog.

        Args:
            tasks: Owns the agent's tasks. It fails with `ConfigurationError` if the DNS address is
                taken or the registry refuses this host.

        Raises:
            ConfigurationError: A definition file can't be used, or the HTTP address is taken.
        """
        self.local.problems.add_source(watch_crashes(self.local.now))
        self.links.start(tasks)
        self.servers.load()
        self.local.aliases.is_loading = self._saved is not None
        replaces = self._consul is not None and self._consul.runs
        if self._consul is not None and replaces:
            await self._consul.adopt()
        if self.settings.dns_port >= 0:
            self._loops.append(tasks.create_task(self._serve_dns()))
            if not replaces:  # the first request to a server may need it
                await self.dns_ready.wait()
        await self.local.start(tasks)
        if self._saved is not None:
            await self._saved.load_access()
            self._access_changed()
            self._keep_running(tasks, "saved view", self._saved.run)
        await self._prepare(tasks)
        await self._metrics_listener.start()
        if self._consul is not None and replaces:
            self._loops.append(tasks.create_task(self._replace(self._consul, tasks)))
        else:
            await self._listen()
        for name, run in (
            ("DNS token", partial(self._dns_identity.keep_fresh, self._dns_view)),
            ("denials", partial(self._rights.report, self._sync_client, self._rng)),
            ("token uses", partial(self._rights.report_uses, self._sync_client)),
            ("problems", self._report_problems),
            ("disk", partial(watch_disk, self.local)),
            ("view", self._follow_view),
            ("current server", self._current.run),
            ("servers", self.servers.run),
        ):
            self._keep_running(tasks, name, run)
        self._follow_ca(tasks)
        self._loops.append(tasks.create_task(self._end_when_refused()))
        self._loops.append(tasks.create_task(self._log_ready()))
        log.info("agent_started", node=self.settings.node, http=self.http_address)
        if not self.servers.knows_any:
            log.warning(
                "no_server_configured",
                consequence="nothing is registered or resolved yet",
                remedy="start with --join SERVER, or PUT /v1/agent/join/SERVER",
            )

    def _follow_ca(self, tasks: asyncio.TaskGroup) -> None:
        """Follow the servers' CA if its successor can be kept, and try changed files."""
        settings = self.settings
        if settings.tls.outgoing and settings.tls.ca_file and settings.data_dir:
            trust = Trust(settings, self._sync_client, self.local.problems)
            self._keep_running(tasks, "CA", partial(trust.run, self._count_hosts))
        if settings.tls.outgoing and settings.tls.ca_file:
            local = self.local
            changed = ChangedTls(
                settings, lambda: () if local.lease.failing else local.servers(), local.now
            )
            local.problems.add_source(changed.problems)
            self._keep_running(tasks, "changed TLS files", changed.run)

    async def _report_problems(self) -> None:
        node, problems = self.settings.node, self.local.problems
        await report_problems(node, problems, self._sync_client, self._count_hosts, self._rng)

    async def _follow_view(self) -> None:
        """Restore the saved view, and follow the catalog from there."""
        if self._saved is not None:
            with logged_errors("saved view"):
                await self._saved.load_catalog()
        self.local.aliases.is_loading = False
        await self.view.run()

    def _keep_running(
        self, tasks: asyncio.TaskGroup, name: str, run: Callable[[], Awaitable[None]]
    ) -> None:
        """Start a loop that ends with the agent, and whose errors do not end the agent."""
        self._loops.append(tasks.create_task(keep_running(name, run), name=name))

    async def _replace(self, consul: ConsulAgent, tasks: asyncio.TaskGroup) -> None:
        """Open the HTTP listener as soon as Consul's agent on this host has closed its own."""
        async with consul.following(tasks):
            await consul.until_http_is_free()
        await self._listen()
        await consul.finish()

    async def _prepare(self, tasks: asyncio.TaskGroup) -> None:
        """Create the HTTP listener."""
        settings = self.settings
        router = self._router = agent_router(
            self.local,
            self.view,
            self._source,
            self.forwarder,
            self._meter,
            lambda work: tasks.create_task(
                run_logged("fast path", self._admission.run_paced(work))
            ),
            self.access,
        )
        self._http = http_listener(
            settings,
            self._web_app(self._source, self._clock),
            router,
            self._meter,
            self._clock.monotonic,
            self._admission,
        )
        await self._http.setup()

    async def _listen(self) -> None:
        """Open the HTTP listener.

        Raises:
            ConfigurationError: The address can't be used.
        """
        assert self._http is not None
        await self._http.listen()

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
        self.view.hub.close(NotProposed("the agent is stopping"))
        self.forwarder.end_watches()
        self._remote_forwarder.end_watches()
        await self._metrics_listener.stop()
        if self._http is not None:
            await self._http.stop()
        for loop in self._loops:
            loop.cancel()
        await asyncio.gather(*self._loops, return_exceptions=True)
        for client in self._clients:
            await client.close()
        await self.links.close()
        if self._consul is not None:
            await self._consul.close()

    async def _log_ready(self) -> None:
        """Log the addresses once HTTP and DNS serve the catalog."""
        http, dns = self.http_address, "off"  # read now: the listener may be closed after the wait
        await self.view.ready.wait()
        if self.settings.dns_port >= 0:
            await self.dns_ready.wait()
            dns = self._dns.address
        log.info("agent_ready", node=self.settings.node, http=http, dns=dns)

    async def _end_when_refused(self) -> None:
        """End the agent if the registry refuses it before its first registration.

        A refusal later on is only logged, as a registered host goes on serving its view.
        """
        lease = self.local.lease
        await lease.claim.refused.wait()
        if lease.renewed_at_s is None and lease.claim.refusal is not None:
            raise lease.claim.refusal

    async def _serve_dns(self) -> None:
        """Serve DNS, also before a server was reached: this host may need it to find one."""
        if self._consul is not None and self._consul.runs:
            await self.view.ready.wait()
            await self._consul.until_dns_is_free()
        await self._dns.start()
        self.dns_ready.set()
        try:
            await asyncio.get_running_loop().create_future()
        finally:
            await self._dns.stop()

    def _web_app(self, source: ViewSource, clock: Clock) -> web.Application:
        """Create the HTTP application. The first matching route counts.

        These are the agent's own routes, then reads from the view, then all others for the servers.
        """
        forwarders = self.forwarder, self._remote_forwarder
        router = AgentRouter(self.settings.datacenter, self.local.remote.directory, *forwarders)
        app = web.Application(
            middlewares=[answer_errors(self._meter, clock.monotonic, self.access, router)],
            client_max_size=self.settings.http.body_bytes_max,
        )
        app[AUTHORIZER] = self.access
        app.add_routes(
            agent_routes(
                self.local,
                lambda: self.view.catalog,
                join=self._join,
                proxy_configs=self.proxy_configs,
            )
        )
        app.add_routes(routes_of(self._metrics_page, self.readiness))
        app.router.add_post("/v1/internal/acl/authorize", self.forwarder.handle)
        app.router.add_route("*", "/v1/internal/ui/{tail:(?s:.*)}", self.forwarder.handle)
        app.router.add_route("*", "/v1/agent/{tail:(?s:.*)}", _unknown)
        app.router.add_route("*", "/v1/internal/{tail:(?s:.*)}", _unknown)
        app.add_routes(
            agent_discovery_routes(
                self.view, source, self.forwarder.handle, self.settings.http.watchers_max
            )
        )
        app.router.add_route("*", "/v1/{tail:(?s:.*)}", router.forward)
        app.add_routes(page_routes())
        return app

    async def _join(self, address: str) -> None:
        """Add a server for all requests, after a check that it is a server of this datacenter."""
        await check_server(address, self.settings.datacenter, self._tls)
        self.servers.add(http_address(address))


@undocumented(needs=PUBLIC)
async def _unknown(request: web.Request) -> web.StreamResponse:
    del request
    return path_not_found()
