"""The services and checks of this host, with the steps that involve several of their parts."""

import asyncio
from collections.abc import Callable

import msgspec
import structlog

from raftreg.client.liveness.port_check import reports_closed_port
from raftreg.config import AgentSettings
from raftreg.config.processes import ProcessSettings
from raftreg.model import SERVER_SERVICE, ServiceInstance
from raftreg.runtime.background import finish_in_thread
from raftreg.schema.catalog.service_definition import ServiceDefinition
from raftreg_agent.access.tokens import ProcessTokens
from raftreg_agent.checks import wiring as checks
from raftreg_agent.checks.machine import CheckResult
from raftreg_agent.cluster.uplink import Uplink
from raftreg_agent.parts import Context, Parts
from raftreg_agent.registration.addresses import InstanceAddresses
from raftreg_agent.registration.causes import CLOSED_PORT, TIMEOUT
from raftreg_agent.registration.denied import DeniedRegistrations
from raftreg_agent.registration.ledger import SyncLedger
from raftreg_agent.registration.own_rows import node_row, server_meta
from raftreg_agent.registration.persistence import RegistrationPersistence
from raftreg_agent.registration.programs import Programs
from raftreg_agent.registration.registrar import Registrar
from raftreg_agent.registration.registrations import Registrations
from raftreg_agent.registration.row_tokens import RowTokens
from raftreg_agent.registration.state import LocalState, Source
from raftreg_agent.registration.store import Store, StoredRegistrations

REAP_EVERY_S = 30.0

#: The opened store, and the registrations that it held.
type DataDir = tuple[Store, StoredRegistrations]

log = structlog.get_logger(__name__)


class Host:
    """The registrations of this host; the package describes its parts.

    Checks are set up here, too: registrations start checks, and their results end registrations.

    Attributes:
        stored: Registrations from before a restart, until `restore`.
        denied: Registrations that lacked the permission.
    """

    def __init__(
        self,
        context: Context,
        parts: Parts,
        uplink: Uplink,
        data_dir: DataDir,
        tokens: ProcessTokens,
    ) -> None:
        settings, clock, rng = context.settings, context.clock, context.rng
        self._settings, self._now, self._rng = settings, clock.monotonic, rng
        self._changed: list[Callable[[], None]] = []
        self.store, self.stored = data_dir
        self.ledger = SyncLedger()
        node = node_row(settings, settings.node_id or self.store.node_id(rng))
        self.state = state = LocalState(node, self.ledger)
        self.persistence = RegistrationPersistence(self.store, state)
        self.addresses = InstanceAddresses(state, self._now)
        self.scheduler, self.aliases = checks.setup(
            context,
            parts,
            state,
            uplink.catalog,
            self.addresses,
            observed=self._observed,
            expired=self._expired,
            edge=self._edge,
        )
        self.registrations = Registrations(
            settings, state, self.scheduler, self.aliases, self.persistence, clock, self._notify
        )
        self.row_tokens = RowTokens(
            state, self.persistence, tokens, lambda: self.registrations.defined_tokens
        )
        self.registrar = Registrar(
            uplink.client, self.ledger, state, clock, rng, tokens=self.row_tokens.of_rows
        )
        self.registrar.on_checks = self.persistence.keep_outputs
        state.on_output(self.registrar.kick_soon)
        self.programs = Programs(state, self.registrations, self._now, self.registrar.kick)
        self.denied = DeniedRegistrations(self._now)

    # -- life --------------------------------------------------------------------------------

    async def restore(self) -> None:
        """Register what the data directory and the definition files hold, and a server itself.

        Raises:
            ConfigurationError: A definition file can't be used.
        """
        settings = self._settings
        await self.registrations.restore(self.stored)
        self.stored = StoredRegistrations()
        if settings.server:
            row = ServiceInstance(
                node=self.state.node.name,
                id=SERVER_SERVICE,
                name=SERVER_SERVICE,
                port=settings.raft_port,
                meta=server_meta(settings),
            )
            self.state.put_service(ServiceDefinition(row), Source.BUILTIN, self._now())

    async def reload_definitions(self) -> None:
        """Apply the changes of the definition files. Raises `ConfigurationError` for a bad one."""
        if self._settings.config_dir:
            await self.registrations.reload()
            self.retry_denied()  # a definition may have another token now

    def use_meta(self, new: ProcessSettings) -> None:
        """Register this host with the metadata of reloaded settings."""
        forget_after_s = new.forget_after_s if isinstance(new, AgentSettings) else None
        settings = msgspec.structs.replace(
            self._settings, node_meta=new.node_meta, forget_after_s=forget_after_s
        )
        self.state.node = node_row(settings, self.state.node.id)
        self.registrar.require_full()

    async def replace_id(self) -> None:
        """Give this host a new id, and register it anew."""
        node_id = await finish_in_thread(self.store.new_node_id, self._rng)
        self.state.node = msgspec.structs.replace(self.state.node, id=node_id)
        self.registrar.require_full()

    def retry_denied(self) -> None:
        """Send the rows again that the registry has denied."""
        self.ledger.retry_denied()
        self.registrar.kick()

    async def close(self) -> None:
        """End the waits for a sync, and close the store. The loops must have ended."""
        self.registrar.release_waiters()
        await self.store.close()

    # -- events ------------------------------------------------------------------------------

    def on_change(self, callback: Callable[[], None]) -> None:
        """Add a callback that runs after each change of a service or of a check's status."""
        self._changed.append(callback)

    def _observed(self, check_id: str, result: CheckResult) -> None:
        """Apply the result of a probe. A service that reports its port closed is deregistered."""
        if not self.state.observe(check_id, result, self._now()):
            return
        service_id = self.state.checks[check_id].definition.service_id
        if service_id and reports_closed_port(check_id, result.output):
            log.info("closed_service_deregistered", service=service_id)
            with self.state.causes.by(CLOSED_PORT):
                self.registrations.remove_service(service_id)
        self._edge()

    def _expired(self, check_id: str) -> None:
        """Handle the deadline of a TTL check."""
        check = self.state.checks.get(check_id)
        if check is None:
            return
        self.programs.prolong_held(check_id)
        if self.state.expire(check_id, self._now()):
            self._edge()
        # If its owner has renewed it meanwhile, there is a later deadline.
        self.scheduler.expect(check_id, check.machine.ttl_deadline_s)

    def _edge(self) -> None:
        self.registrar.kick()
        self._notify()

    def _notify(self) -> None:
        for callback in self._changed:
            callback()

    # -- clean-up ----------------------------------------------------------------------------

    async def keep_clean(self) -> None:
        """Call `clean_up` regularly, until cancelled."""
        # Agents that start together must not send their outputs together.
        await asyncio.sleep(REAP_EVERY_S * self._rng.random())
        while True:
            await asyncio.sleep(REAP_EVERY_S)
            await self.clean_up()

    async def clean_up(self) -> None:
        """Remove instances that were critical for too long; send outputs that were held back."""
        now_s = self._now()
        for service_id in self.state.critical_too_long(now_s):
            log.warning("critical_service_deregistered", service=service_id)
            with self.state.causes.by(TIMEOUT):
                self.registrations.remove_service(service_id)
        self.persistence.keep_critical_times()
        self.ledger.touch_stale_outputs(self.state, now_s)
        self.retry_denied()
        await self.persistence.flush()
