"""The registry server: connects replica, state machine, leases and HTTP API."""

import asyncio
import errno
import socket
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import cached_property, partial
from pathlib import Path
from random import Random
from typing import Final

import re2  # noqa: F401  # a server must not depend on a late import; see core.patterns
from aiohttp import web
from prometheus_client import CollectorRegistry

from raftreg.config import ServerSettings
from raftreg.config.exposure import default_token_is_local
from raftreg.core.access.principals import Principal
from raftreg.core.access.records import hash_secret
from raftreg.core.access.rights import EVERYTHING
from raftreg.core.commands import Command
from raftreg.core.history.origin import Actor
from raftreg.core.results import Outcome
from raftreg.errors import ConfigurationError, NotProposed
from raftreg.http.access.authorizer import AUTHORIZER, Authorizer
from raftreg.http.fastpath.listener import HttpListener, http_listener
from raftreg.http.metrics.meter import HttpMeter
from raftreg.http.metrics.metrics_page import MetricsPage
from raftreg.http.middleware import answer_errors
from raftreg.http.operation import routes_of
from raftreg.http.overload.admission import Admission
from raftreg.http.overload.signs import OverloadSigns
from raftreg.http.readiness import Readiness
from raftreg.http.reads.delta_queries import catalog_follower
from raftreg.http.reads.delta_streams import DeltaStreams, Followed
from raftreg.http.reads.discovery import discovery_routes
from raftreg.http.reads.service_pages import service_pages_routes
from raftreg.http.reads.watch import WatchHub
from raftreg.http.ui.routes import page_routes
from raftreg.problems import Problems
from raftreg.problems.thresholds import LimitUse
from raftreg.raft.api import ReplicaAPI
from raftreg.raft.metrics import Distribution
from raftreg.runtime.background import keep_running, run_logged
from raftreg.runtime.clock import Clock, new_id
from raftreg.server.access.absent_hosts import AbsentHosts
from raftreg.server.access.authority import AuthorityRoutes
from raftreg.server.access.denials import AccessModes
from raftreg.server.access.first_tables import FirstTables
from raftreg.server.access.grants import HostGrants
from raftreg.server.access.invitations import Invitations
from raftreg.server.access.joining import Joining
from raftreg.server.access.policies import Policies, Roles
from raftreg.server.access.problems import (
    IgnoredRules,
    absent_hosts,
    ending_invitations,
    former_servers,
    lost_tokens,
)
from raftreg.server.access.reports import AccessReports
from raftreg.server.access.routes import AclExtras
from raftreg.server.access.tokens import Tokens
from raftreg.server.access.upkeep import AccessUpkeep
from raftreg.server.catalog.agent_routes import Internal
from raftreg.server.catalog.idle_checks import idle_checks
from raftreg.server.catalog.problems import catalog_problems
from raftreg.server.catalog.routes import Catalog
from raftreg.server.catalog.usage import Usage
from raftreg.server.chaos.dates import DateKeeper
from raftreg.server.chaos.findings import Findings
from raftreg.server.chaos.leader import ChaosLeader
from raftreg.server.chaos.problems import injected_faults
from raftreg.server.chaos.routes import ChaosExperiments
from raftreg.server.cluster.autopilot import Autopilot, leaders_members
from raftreg.server.cluster.disks import Disks
from raftreg.server.cluster.keyring import Keyring
from raftreg.server.cluster.leader_channel import LeaderChannel
from raftreg.server.cluster.leadership import Leadership
from raftreg.server.cluster.members import Member
from raftreg.server.cluster.problems import server_problems, without_a_spare
from raftreg.server.cluster.status import Operator, why_not_ready
from raftreg.server.config.bootstrap_entries import BootstrapEntries
from raftreg.server.config.chain import DiscoveryChains
from raftreg.server.config.history import ConfigHistory
from raftreg.server.config.intentions import Intentions
from raftreg.server.config.problems import IgnoredRestrictions
from raftreg.server.config.routes import ConfigEntries
from raftreg.server.coordinates.routes import CoordinateRoutes
from raftreg.server.coordinates.updates import CoordinateQueue, NearSorter
from raftreg.server.datacenters.agent_routes import RemoteRowRoutes
from raftreg.server.datacenters.expiries import expiring_anchors
from raftreg.server.datacenters.guests import Guests
from raftreg.server.datacenters.joining import DatacenterJoins
from raftreg.server.datacenters.outages import outages
from raftreg.server.datacenters.remotes import Remotes
from raftreg.server.datacenters.router import ServerRouter
from raftreg.server.datacenters.routes import DatacenterRoutes, datacenter_json
from raftreg.server.events.routes import Events
from raftreg.server.expiry.early_renewals import EXTEND, extend_permitted
from raftreg.server.expiry.external_ttl import ExternalTtls
from raftreg.server.expiry.keys import KeyExpiry
from raftreg.server.expiry.leases import Leases
from raftreg.server.expiry.renewals import RENEW, RenewalQueue
from raftreg.server.expiry.routes import Renewals
from raftreg.server.expiry.silence import SILENCE
from raftreg.server.expiry.time_records import record_time
from raftreg.server.fastpath.router import MoreEndpoints, server_router
from raftreg.server.handlers import Context
from raftreg.server.history.exchange import Exchange
from raftreg.server.history.past_routes import PastRoutes
from raftreg.server.history.recorder import Recorder
from raftreg.server.history.routes import HistoryRoutes
from raftreg.server.history.why_routes import WhyRoutes
from raftreg.server.kv.routes import KV
from raftreg.server.limits.quota import Quota
from raftreg.server.limits.tables import full_tables
from raftreg.server.login.issuers import Issuers
from raftreg.server.login.method_routes import AuthMethods
from raftreg.server.login.problems import expiring_methods, ignored_restrictions
from raftreg.server.login.routes import Logins
from raftreg.server.login.uses import TokenUses
from raftreg.server.machine import RegistryMachine
from raftreg.server.mesh.ca_routes import ConnectAuthority
from raftreg.server.mesh.call_records import CallRecords
from raftreg.server.mesh.certificate_issuer import CertificateIssuer
from raftreg.server.mesh.gateway_routes import Gateways
from raftreg.server.mesh.reach import MeshReach
from raftreg.server.mesh.root_expiry import ending_root
from raftreg.server.mesh.routes import CallRecordRoutes
from raftreg.server.mesh.service_history import ServiceHistory
from raftreg.server.metrics import (
    BackupCollector,
    HistoryCollector,
    LimitCollector,
    QuotaCollector,
    ServerCollector,
    counters_of,
)
from raftreg.server.migration.consul import Consul
from raftreg.server.migration.routes import SharedKeyRoutes
from raftreg.server.migration.shared_keys import SharedStore
from raftreg.server.openapi import OpenApi
from raftreg.server.prepared_queries.execution import QueryRunner
from raftreg.server.prepared_queries.routes import PreparedQueries
from raftreg.server.problems.keeper import ProblemKeeper
from raftreg.server.problems.routes import ProblemRoutes
from raftreg.server.problems.rule import Rule
from raftreg.server.reads import Reads
from raftreg.server.rollout.leader import RolloutLeader
from raftreg.server.rollout.routes import Rollouts
from raftreg.server.sessions.routes import Sessions
from raftreg.server.snapshots.backups import Backups
from raftreg.server.snapshots.routes import Snapshots
from raftreg.server.snapshots.undo_files import UndoFiles
from raftreg.server.txn.routes import Transactions
from raftreg.server.ui.routes import UserInterface
from raftreg.server.upkeep import Upkeep
from raftreg.server.view import ViewFeed
from raftreg.server.view.writer import ViewWriter
from raftreg.server.writes import Writes
from raftreg.tls.reloading import CertificateCollector
from raftreg.version import build

#: The other parts of this process, such as the agent inside a server.
_OWN: Final = Principal(accessor="", description="this server", rights=EVERYTHING)


class RegistryServer:
    """HTTP API and background tasks of a server, on top of its replica.

    Args:
        settings: Addresses and limits.
        replica: Replicates `machine`. The caller starts and stops it.
        machine: The registry's state machine.
        clock: Source of time.
        rng: Source of jitter and of ids.
        extra_routes: More routes for the same application: those of the agent inside the server.
        extra_endpoints: More endpoints for the fast path, likewise.
        own_token: Secret by which other parts of this process may do everything; "" for none.
        default_token: Returns the secret for requests without a token; "" for none. Call
            `authorizer.default_token_changed` after each change.
        recovery: Returns the principal of the recovery token of this process; None for others.
        history_dir: Directory for the history of changes; None for no history.
        copies_dir: Directory for the catalogs of other datacenters; None keeps them in memory.
        undo_dir: Directory for the states before restores; None: they are not saved.
        own_problems: The problems of this process, which its other parts add to.

    Attributes:
        authorizer: Finds the rights of callers.
        access_reports: Denials of the cluster.
        backups: Writes the scheduled backups.
        datacenters: The other datacenters.
        hub: Wakes blocking queries.
        metrics: Registry for the metrics of the whole process.
        overload: Signs that this server is overloaded.
        problems: The problems of the cluster.
        queries: Executes prepared queries.
        quota: Quota of the store.
        readiness: Answers readiness probes.
        recorder: Writes and reads the history of changes.
        renew_certificates: Makes the ports use changed CAs; the owner of the replica sets it.
        port: The HTTP port, once started. The settings may ask for any free port.
    """

    def __init__(  # noqa: PLR0913 - the parts of a process, by name
        self,
        settings: ServerSettings,
        replica: ReplicaAPI,
        machine: RegistryMachine,
        clock: Clock,
        rng: Random,
        *,
        extra_routes: Iterable[web.RouteDef] = (),
        extra_endpoints: Sequence[MoreEndpoints] = (),
        own_token: str = "",
        default_token: Callable[[], str] = lambda: "",
        recovery: Callable[[str], Principal | None] = lambda _: None,
        history_dir: Path | None = None,
        copies_dir: Path | None = None,
        undo_dir: Path | None = None,
        own_problems: Problems | None = None,
    ) -> None:
        self.settings, self.own_problems = settings, own_problems or Problems()
        self.hub = WatchHub(settings.http.watchers_max)
        self.metrics = CollectorRegistry()
        self.port = settings.http_port
        self.renew_certificates: Callable[[], Awaitable[None]] = partial(asyncio.sleep, 0)
        self.meter = HttpMeter(clock.monotonic)
        self.overload = OverloadSigns(clock.monotonic)
        self.readiness = Readiness(lambda: why_not_ready(replica.status()))
        leader = LeaderChannel(replica)
        self.leases = Leases(
            replica,
            machine,
            clock,
            address=settings.address,
            node_ttl_s=settings.lease_ttl_s,
            reap_after_s=settings.reap_after_s,
            session_ttl_multiplier=settings.session_ttl_multiplier,
            overload=self.overload,
        )
        self.reads = Reads(
            replica,
            machine,
            self.hub,
            clock,
            rng,
            datacenter=settings.datacenter,
            timeout_s=settings.http.read_timeout_s,
        )

        make_id, leadership = partial(new_id, rng), Leadership(replica, clock.monotonic)
        self._clock, self._rng = clock, rng
        self.expiry = KeyExpiry(replica, machine, clock)
        self.external_ttls = ExternalTtls(
            replica,
            leader,
            machine,
            clock,
            enabled=settings.external_checks.enabled,
            delay_s=self.leases.delay_s,
        )
        self.records = CallRecords(replica, leader, machine, clock)
        self.recorder = Recorder(history_dir, settings.history, machine, clock)
        self._exchange = Exchange(replica, leader, self.recorder)
        self.quota = Quota(machine, settings.quota_bytes)
        self.backups = Backups(settings, replica, machine, clock)
        self._disks = Disks(
            replica,
            leader,
            clock,
            settings.data_dir,
            partial(_log_syncs, replica),
            self.quota,
            self.backups.report,
            self.recorder.coverage,
        )
        self.history = ServiceHistory(
            replica, leader, machine, self.records, clock, self.reads.rendered
        )
        self.chaos = ChaosLeader(replica, leader, machine, self.leases, self.records, clock, rng)
        leader.handle(RENEW, self.chaos.renew)
        leader.handle(SILENCE, self.leases.silence.report)
        self.rollouts = RolloutLeader(replica, machine, self.records, clock)
        self.dates = DateKeeper(replica, machine, clock)
        writes = Writes(replica, machine, settings.http.write_timeout_s, self.quota, clock)
        self._issuer = CertificateIssuer(
            replica,
            machine,
            writes,
            clock,
            make_id,
            datacenter=settings.datacenter,
            timeout_s=settings.http.read_timeout_s,
        )
        tables = FirstTables(settings.acl, machine, self.reads.read_index)
        self.authorizer = Authorizer(
            lambda: machine.state.acl,
            settings.datacenter,
            tables.confirm,
            lambda: int(clock.wall() * 1000),
            default_token,
            settings.node,
            partial(_own_principal, hash_secret(own_token) if own_token else b"", recovery),
            lags=lambda: not leadership.is_certain(),
            awaits_tables=tables.are_awaited,
            is_closed=tables.is_closed,
            default_is_local=default_token_is_local(settings),
        )
        leader.handle(EXTEND, partial(extend_permitted, self.authorizer, self.leases.extend))
        self.access_reports = AccessReports(
            replica,
            leader,
            self.authorizer.denials,
            machine,
            clock,
            settings.node,
        )
        self.queries = QueryRunner(
            machine,
            rng,
            self.authorizer,
            datacenter=settings.datacenter,
            node=settings.node,
        )
        bootstrap = BootstrapEntries(settings.config_entries_dir, replica, machine, clock)
        access = AccessUpkeep(settings.acl, machine, clock, make_id, replica.cluster_time_ms)
        self._upkeep = Upkeep(
            replica,
            machine,
            clock,
            make_id,
            bootstrap,
            access,
            self.quota,
            denies_calls=settings.default_intention_policy == "deny",
        )
        self._store = SharedStore(
            Consul(settings.consul, settings.http, clock, rng),
            self.reads,
            writes,
            make_id,
            settings.http.write_timeout_s,
        )
        self._context = Context(
            settings=settings,
            authorizer=self.authorizer,
            replica=replica,
            machine=machine,
            reads=self.reads,
            writes=writes,
            store=self._store,
            leader=leader,
            overload=self.overload,
            renewals=RenewalQueue(leader, self.overload, settings.node),
            feed=ViewFeed(machine, epoch=self._upkeep.epoch),
            streams=DeltaStreams(
                Followed(
                    hub=self.hub,
                    ready=self.reads.ready,
                    epoch=self._upkeep.epoch,
                    newest=lambda: machine.state.index,
                ),
                settings.http.watchers_max,
            ),
            clock=clock,
            new_id=make_id,
        )
        self._views = ViewWriter(self._context.feed, replica.status, self.authorizer)
        self._issuers, self._uses = Issuers(machine, clock), TokenUses(self._context)
        self._coordinates = CoordinateQueue(self._context.writes)
        self._undo_files = UndoFiles(self._context, undo_dir)
        self.datacenters = Remotes(self._context, rng, copies_dir)
        self.queries.others = self.datacenters.catalogs
        self._extra_routes, self._extra_endpoints = list(extra_routes), tuple(extra_endpoints)
        self._work: asyncio.Task[None] | None = None
        self._http: HttpListener | None = None
        self.problems = ProblemKeeper(self._context, self.own_problems, self._rules())
        self._collect_metrics()

    @cached_property
    def _reach(self) -> MeshReach:
        return MeshReach(self._context, self.records, self.datacenters)

    @cached_property
    def _limits(self) -> LimitCollector:
        return LimitCollector(self._context.replica)

    def _rules(self) -> Sequence[Rule]:
        """Return the rules of problems, in the order of the list."""
        remotes = self.datacenters.nearest_first
        replica, shares = self._context.replica, self._limits.shares

        def members() -> Sequence[Member]:
            status = self._context.replica.status()
            return leaders_members(status, self._disks, self.leases.silence.present())

        return (
            Rule("servers", lambda _: server_problems(members(), self.settings.node)),
            Rule("the number of servers", lambda _: without_a_spare(members())),
            Rule("calls", self.records.problems, from_memory=True),
            Rule("entries", IgnoredRestrictions().problems),
            Rule("injected faults", injected_faults),
            Rule("rollouts", lambda _: self.rollouts.problems()),
            Rule(
                "external checks",
                lambda now: idle_checks(
                    now.state.catalog,
                    now.state.config,
                    enabled=self.settings.external_checks.enabled,
                ),
            ),
            Rule("host tokens", lost_tokens),
            Rule("former servers", partial(former_servers, replica.status)),
            Rule("hosts", lambda now: catalog_problems(now.state, members(), now.wall_s)),
            Rule("routes", self._reach.problems, from_memory=True),
            Rule("absent hosts", partial(absent_hosts, replica.cluster_time_ms)),
            Rule("limits", partial(full_tables, lambda: len(replica.status().servers), shares)),
            Rule("mesh root", lambda now: [ending_root(now.state, now.wall_s)]),
            Rule("invitations", partial(ending_invitations, self._context.replica.status)),
            Rule("auth methods", expiring_methods),
            Rule("binding rules", ignored_restrictions),
            Rule("policies", IgnoredRules().problems),
            Rule("anchors", expiring_anchors),
            Rule(
                "datacenters",
                lambda now: outages([datacenter_json(each, now.state.acl) for each in remotes()]),
            ),
        )

    def _collect_metrics(self) -> None:
        settings, replica, machine = self.settings, self._context.replica, self._context.machine
        for collector in (
            self.datacenters,
            self.problems,
            self.meter,
            self._views,
            self._limits,
            QuotaCollector(self.quota),
            BackupCollector(self.backups),
            HistoryCollector(self.recorder),
            CertificateCollector(settings),
            ServerCollector(
                replica, machine, self.hub, self.leases, self.expiry, self.authorizer.url_tokens
            ),
        ):
            self.metrics.register(collector)

    async def start(self, tasks: asyncio.TaskGroup) -> None:
        """Open the HTTP port and start the background tasks.

        Args:
            tasks: Runs the server's tasks until `stop`.

        Raises:
            ConfigurationError: The address can't be listened on.
        """
        self.reads.start()
        self._work = tasks.create_task(self._run(), name="registry server")
        settings = self.settings
        admission = Admission(self._clock.monotonic, self.overload, self.meter)
        router = server_router(
            self._context,
            self.meter,
            admission,
            lambda work: tasks.create_task(run_logged("fast path", work)),
            self._extra_endpoints,
        )
        self._http = http_listener(
            settings, self.application(), router, self.meter, self._clock.monotonic, admission
        )
        await self._http.setup()
        try:
            await self._http.listen()
        except ConfigurationError:
            await self.stop()
            raise
        self.port = self._http.port
        replica = self._context.replica
        self.recorder.start(replica.status().id, replica.cluster_time_ms)
        self.overload.watch_loop()

    async def connect(self) -> socket.socket:
        """Open a connection to the HTTP API for this process; see `HttpListener.connect`."""
        if self._http is None:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "the server has not started")
        return await self._http.connect()

    def usage(self) -> list[LimitUse]:
        """Return the use of the limits for clients."""
        connections = [self._http.limits.usage()] if self._http else []
        return [*connections, self.hub.usage(self._context.streams.count)]

    async def write(self, command: Command) -> Outcome:
        """Propose the result of an external check; see `Writes.propose`."""
        return await self._context.writes.propose(command, Actor(cause="external check"))

    async def stop(self) -> None:
        """End blocking queries, close the HTTP port and cancel the background tasks."""
        self.overload.stop()
        self.hub.close(NotProposed("this server is stopping: ask another one"))
        await self.datacenters.stop()
        if self._http is not None:
            await self._http.stop()
            self._http = None
        if self._work is not None:
            self._work.cancel()
            await asyncio.wait((self._work,))
            self._work = None
        self.records.close()
        await self.recorder.stop()
        await self._store.close()

    async def _run(self) -> None:
        """Run the background tasks; see `raftreg.runtime.background` for their errors."""
        optional = {
            "waiting reads": self.reads.run,
            "maintenance": self._upkeep.run,
            "call records": self.records.run,
            "service history": self.history.run,
            "history exchange": self._exchange.run,
            "datacenters": self.datacenters.run,
            "disks": self._disks.run,
            "problems": self.problems.run,
            "backups": self.backups.run,
            "undo files": self._undo_files.run,
            "access reports": self.access_reports.run,
            "issuers": self._issuers.run,
            "token uses": self._uses.run,
            "rollouts": self.rollouts.run,
            "orphaned rollouts": self.rollouts.orphans.run,
            "dates": self.dates.run,
            "chaos experiments": self.chaos.run,
            "coordinates": self._coordinates.run,
            "cluster time": lambda: record_time(self._context.replica, self._context.machine),
        }
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.leases.run(tasks), name="leases")
            tasks.create_task(self._context.renewals.run(tasks), name="renewals")
            tasks.create_task(self.expiry.run(), name="key expiry")
            tasks.create_task(self.external_ttls.run(tasks), name="external TTLs")
            for name, run in optional.items():
                tasks.create_task(keep_running(name, run), name=name)

    def application(self) -> web.Application:
        """Build the aiohttp application with all routes."""
        context, remotes = self._context, self.datacenters
        guests = Guests(context, remotes)
        router = ServerRouter(context, remotes, guests)
        app = web.Application(
            middlewares=[answer_errors(self.meter, self._clock.monotonic, self.authorizer, router)],
            client_max_size=self.settings.http.body_bytes_max,
        )
        app[AUTHORIZER] = self.authorizer
        # During a migration, Consul answers for the keys and sessions that it owns.
        stored = map(self._store.wrap, routes_of(KV(context), Sessions(context)))
        past = PastRoutes(context, self.recorder)
        app.router.add_routes(map(past.wrap, stored))
        logins, joining = Logins(context, self._issuers), Joining(context)
        self.own_problems.add_source(lambda: (*logins.problems(), *joining.problems()))
        groups = (
            past,
            guests,
            RemoteRowRoutes(context, remotes),
            DatacenterRoutes(context, remotes),
            DatacenterJoins(context, remotes, self._issuer, self._rng),
            HistoryRoutes(context, self.recorder),
            WhyRoutes(context, self.recorder),
            Catalog(context, self.external_ttls),
            Renewals(context),
            SharedKeyRoutes(context),
            PreparedQueries(context, self.queries, remotes),
            CoordinateRoutes(context, self._coordinates),
            Transactions(context),
            Operator(context),
            self.readiness,
            Autopilot(context, self._disks),
            ProblemRoutes(context, self.problems),
            Usage(context),
            Keyring(context),
            AccessModes(context, self.access_reports),
            AuthorityRoutes(context, self.renew_certificates),
            Tokens(context),
            Policies(context),
            Roles(context),
            Invitations(context),
            HostGrants(context),
            AclExtras(context),
            AuthMethods(context, self._issuers),
            logins,
            joining,
            AbsentHosts(context),
            self._uses,
            Snapshots(context, self._undo_files),
            Events(context),
            UserInterface(context),
            ConfigEntries(context),
            ConfigHistory(context, self._reach),
            Intentions(context),
            DiscoveryChains(context, self._issuer),
            Gateways(context),
            ConnectAuthority(context, self._issuer),
            Internal(context, self._views),
            CallRecordRoutes(context, self.records, self.history),
            Rollouts(context, self.records),
            Findings(context),
            ChaosExperiments(context),
            MetricsPage(self.metrics, self._clock, self.hub),
            OpenApi(build()),
        )
        app.router.add_routes(routes_of(*groups))
        follow = catalog_follower(context.streams, self.reads)
        near = NearSorter(context.machine, self.settings.node)
        discovery = discovery_routes(self.reads, follow, near, remotes.catalogs)
        app.router.add_routes(map(past.wrap, discovery))
        app.router.add_routes(service_pages_routes(self.reads, context.streams))
        app.router.add_routes(page_routes())
        app.router.add_routes(self._extra_routes)
        return app


def _own_principal(
    own_hash: bytes, recovery: Callable[[str], Principal | None], secret: str
) -> Principal | None:
    return _OWN if own_hash and hash_secret(secret) == own_hash else recovery(secret)


def _log_syncs(replica: ReplicaAPI) -> Distribution | None:
    counters = counters_of(replica)
    return None if counters is None else counters.fsync_s
