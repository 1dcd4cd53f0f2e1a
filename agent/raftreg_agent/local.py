"""`LocalAgent`: the subjects that keep this host registered, and their start and stop.

`raftreg agent` and server processes use the same class. In a server process its client connects to
the server in that process.
"""

import asyncio
from collections.abc import Callable

import structlog

from raftreg.errors import RaftregError
from raftreg.model import Node
from raftreg.runtime.background import finish_in_thread
from raftreg.schema.catalog.node_sync import CAUSE_HEADER
from raftreg_agent import chaos, coordinates
from raftreg_agent.access import tokens
from raftreg_agent.cluster.uplink import Uplink
from raftreg_agent.datacenters import remote_names
from raftreg_agent.expiry import wiring as expiry
from raftreg_agent.mesh import certificates, reports
from raftreg_agent.parts import Context, Parts
from raftreg_agent.process import wiring as process
from raftreg_agent.process.background_tasks import BackgroundTasks
from raftreg_agent.process.reloading import SettingsReloader
from raftreg_agent.process.stopping import begin_stop
from raftreg_agent.registration import drains, requests
from raftreg_agent.registration import wiring as registration
from raftreg_agent.registration.store import StoredRegistrations

LEAVE_DEADLINE_S = 5.0

log = structlog.get_logger(__name__)


class LocalAgent:
    """The agent of this host. `api.routes` lists its routes.

    Args:
        context: What its subjects share.
        uplink: Reaches the registry.

    Attributes:
        host: Services and checks of this host. `state`, `ledger` and `registrar` are parts of it.
        requests: Changes them for API clients.
        remote: Services and nodes of other datacenters.
        watch: Finds the problems of this process.
        problems: What is wrong on this host now.
        left: Set when the agent has deregistered this host.

    Raises:
        ConfigurationError: The data directory or a token file can't be used.
    """

    def __init__(self, context: Context, uplink: Uplink) -> None:
        self.settings, self.problems = context.settings, context.problems
        self._clock = context.clock
        self.client, self.catalog = uplink.client, uplink.catalog
        self.background = BackgroundTasks()
        self.left = asyncio.Event()
        self._parts = parts = Parts(context)

        data_dir = registration.open_data_dir(context)
        self.tokens = tokens.setup(context, parts)
        self.host = host = registration.setup(context, parts, uplink, data_dir, self.tokens)
        self.chaos = chaos.setup(context, parts, host)
        self.lease = expiry.setup(context, parts, uplink, host, self.chaos)
        self.requests = requests.setup(context, parts, host, self.lease)
        drains.setup(parts, host, self.lease, self.requests)
        self.watch, self._reload = process.setup(context, parts, self.tokens, host)
        self.coordinates = coordinates.setup(context, parts, uplink)
        self.certificates = certificates.setup(context, parts, uplink)
        self.reports = reports.setup(context, parts, uplink)
        self.remote = remote_names.setup(uplink, self.background)

        self.state, self.ledger, self.registrar = host.state, host.ledger, host.registrar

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
        self._parts.on_stop(callback)

    def adopt(self, found: StoredRegistrations) -> None:
        """Add registrations of another agent to those from before a restart, before `start`.

        They are not stored: a registration through `requests` does that.
        """
        self.host.stored = self.host.stored.merged(found)

    async def start(self, tasks: asyncio.TaskGroup) -> None:
        """Restore registrations, then start checks, syncs and the lease.

        Args:
            tasks: Owns the agent's tasks; `stop` ends them.

        Raises:
            ConfigurationError: A definition file can't be used.
        """
        self._parts.open(tasks)
        await self.host.restore()
        # After a forgotten status the registry holds an outdated one, whose lease is not renewed.
        if self.settings.data_dir and not self.state.forgot_status:
            self.lease.resume()
        self._parts.start_loops()
        self.background.open(tasks)
        self.remote.follow_kept()

    async def stop(self) -> None:
        """End checks, syncs and renewals. The host stays registered until its lease ends."""
        self._parts.begin_stop()
        await self.background.close()
        await self._parts.end_tasks()
        await self.host.close()

    async def prepare_restart(self) -> None:
        """Extend the lease, and let the statuses of checks outlast the restart. `stop` follows."""
        await self.lease.extend(self.settings.restart_lease_s)
        await finish_in_thread(self.host.store.note_restart)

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

    def follow(self, reloader: SettingsReloader, first: Callable[[], None] | None = None) -> None:
        """Let `reload` read the settings again, and apply new tokens and metadata of this host.

        Args:
            reloader: Reads the settings.
            first: First step of each reload, for the files of the server in this process.
        """
        self._reload.follow(reloader, first)
        self._parts.follow(reloader)

    async def reload(self) -> None:
        """Read settings, tokens, certificates and definition files again, and apply the changes.

        The sync runs in the background. A refusal and settings that need a restart are problems of
        this host until the next reload.

        Raises:
            ConfigurationError: A file can't be used. Nothing that it defines was changed.
        """
        await self._reload.run()
