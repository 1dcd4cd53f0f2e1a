"""The registry server: the list of its subjects, and its HTTP port."""

import asyncio
import errno
import socket
from collections.abc import Sequence
from random import Random

import re2  # noqa: F401  # a server must not depend on a late import; see core.patterns
from aiohttp import web

from raftreg.config import ServerSettings
from raftreg.core.commands import Command
from raftreg.core.history.origin import Actor
from raftreg.core.results import Outcome
from raftreg.errors import ConfigurationError, NotProposed
from raftreg.http.access.authorizer import AUTHORIZER
from raftreg.http.fastpath.listener import HttpListener, http_listener
from raftreg.http.middleware import answer_errors
from raftreg.http.overload.admission import Admission
from raftreg.problems.thresholds import LimitUse
from raftreg.raft.api import ReplicaAPI
from raftreg.runtime.background import run_logged
from raftreg.runtime.clock import Clock
from raftreg.server import metrics
from raftreg.server.access import wiring as access
from raftreg.server.catalog import wiring as catalog
from raftreg.server.chaos import wiring as chaos
from raftreg.server.cluster import wiring as cluster
from raftreg.server.config import wiring as config
from raftreg.server.context import Process, new_context
from raftreg.server.coordinates import wiring as coordinates
from raftreg.server.datacenters import wiring as datacenters
from raftreg.server.drains import wiring as drains
from raftreg.server.events import wiring as events
from raftreg.server.expiry import wiring as expiry
from raftreg.server.fastpath.router import MoreEndpoints, server_router
from raftreg.server.history import wiring as history
from raftreg.server.kv import wiring as kv
from raftreg.server.limits import wiring as limits
from raftreg.server.login import wiring as login
from raftreg.server.machine import RegistryMachine
from raftreg.server.mesh import wiring as mesh
from raftreg.server.migration import wiring as migration
from raftreg.server.parts import Parts
from raftreg.server.prepared_queries import wiring as prepared_queries
from raftreg.server.problems import wiring as problems
from raftreg.server.rollout import wiring as rollout
from raftreg.server.sessions import wiring as sessions
from raftreg.server.snapshots import wiring as snapshots
from raftreg.server.txn import wiring as txn
from raftreg.server.ui import wiring as ui
from raftreg.server.view import wiring as view


class RegistryServer:
    """HTTP API and background tasks of a server, on top of its replica.

    Each subject wires itself in the `setup` of its folder. The attributes are the results.

    Args:
        settings: Addresses and limits.
        replica: Replicates `machine`. The caller starts it, after this constructor, and stops it.
        machine: The registry's state machine.
        clock: Source of time.
        rng: Source of jitter and of ids.
        process: Tokens, directories and routes of the process; None for a server alone.
        endpoints: More endpoints for the fast path: those of the agent inside the server.

    Attributes:
        port: The HTTP port, once started. The settings may ask for any free port.
    """

    def __init__(
        self,
        settings: ServerSettings,
        replica: ReplicaAPI,
        machine: RegistryMachine,
        clock: Clock,
        rng: Random,
        process: Process | None = None,
        endpoints: Sequence[MoreEndpoints] = (),
    ) -> None:
        process = process or Process()
        self.context = context = new_context(settings, replica, machine, clock, rng, process)
        self.parts = parts = Parts(context.leadership)
        parts.loop("waiting reads", context.reads.run)
        parts.duty("upkeep", context.upkeep.run)

        self.history = history.setup(context, parts, process.history_dir)
        self.backups = snapshots.setup(context, parts, process.undo_dir)
        self.expiry = expiry.setup(context, parts)
        leases, external_ttls = self.expiry.leases, self.expiry.external_ttls
        self.cluster = cluster.setup(context, parts, leases, self.backups, self.history)
        issuer = mesh.setup_authority(context, parts)
        self.datacenters, self._router = datacenters.setup(
            context, parts, issuer, process.copies_dir
        )
        self.mesh = mesh.setup(context, parts, self.datacenters)
        config.setup(context, parts, issuer, self.mesh.reach)
        self.chaos = chaos.setup(context, parts, leases, self.mesh.records)
        drains.setup(context, parts, self.cluster.members, self.mesh.reach, self.chaos.leader.renew)
        self.rollouts = rollout.setup(context, parts, self.mesh.records)
        # After `config`: a new cluster has its first entries and its default deny before it opens.
        self.access_reports = access.setup(context, parts, process.renew_certificates)
        self.issuers = login.setup(context, parts)
        views = view.setup(context, parts)
        catalog.setup(context, parts, external_ttls, views, self.datacenters, self.cluster.members)
        stores = migration.setup(context, parts)
        kv.setup(context, parts, stores)
        sessions.setup(context, parts, stores)
        txn.setup(context, parts, stores)
        self.queries = prepared_queries.setup(context, parts, self.datacenters)
        self.coordinates = coordinates.setup(context, parts)
        events.setup(context, parts)
        limits.setup(context, parts)
        self.problems = problems.setup(context, parts, self.history)
        metrics.setup(context, parts)
        ui.setup(context, parts)
        parts.add_routes(process.routes)

        self.port = settings.http_port
        self._endpoints = endpoints
        self._work: asyncio.Task[None] | None = None
        self._http: HttpListener | None = None

    def application(self) -> web.Application:
        """Build the aiohttp application with all routes."""
        context = self.context
        errors = answer_errors(
            context.meter, context.clock.monotonic, context.authorizer, self._router
        )
        app = web.Application(
            middlewares=[errors], client_max_size=context.settings.http.body_bytes_max
        )
        app[AUTHORIZER] = context.authorizer
        app.router.add_routes(self.parts.all_routes())
        return app

    async def start(self, tasks: asyncio.TaskGroup) -> None:
        """Open the HTTP port and start the background tasks.

        Args:
            tasks: Runs the server's tasks until `stop`.

        Raises:
            ConfigurationError: The address can't be listened on.
        """
        context, now = self.context, self.context.clock.monotonic
        context.reads.start()
        self._work = tasks.create_task(self.parts.run(), name="registry server")
        admission = Admission(now, context.overload, context.meter)
        router = server_router(
            context,
            admission,
            lambda work: tasks.create_task(run_logged("fast path", work)),
            self._endpoints,
        )
        self._http = http_listener(
            context.settings, self.application(), router, context.meter, now, admission
        )
        await self._http.setup()
        try:
            await self._http.listen()
        except ConfigurationError:
            await self.stop()
            raise
        self.port = self._http.port
        self.parts.start()
        context.overload.watch_loop()

    async def stop(self) -> None:
        """End blocking queries, close the HTTP port and cancel the background tasks."""
        self.context.overload.stop()
        self.context.reads.hub.close(NotProposed("this server is stopping: ask another one"))
        await self.datacenters.stop()
        if self._http is not None:
            await self._http.stop()
            self._http = None
        if self._work is not None:
            self._work.cancel()
            await asyncio.wait((self._work,))
            self._work = None
        await self.parts.stop()

    async def connect(self) -> socket.socket:
        """Open a connection to the HTTP API for this process; see `HttpListener.connect`."""
        if self._http is None:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "the server has not started")
        return await self._http.connect()

    def usage(self) -> list[LimitUse]:
        """Return the use of the limits for clients."""
        connections = [self._http.limits.usage()] if self._http else []
        return [*connections, self.context.reads.hub.usage(self.context.streams.count)]

    async def write(self, command: Command) -> Outcome:
        """Propose the result of an external check; see `Writes.propose`."""
        return await self.context.writes.propose(command, Actor(cause="external check"))
