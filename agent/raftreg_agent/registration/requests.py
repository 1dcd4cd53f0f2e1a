"""Requests of API clients that change registrations: each waits for the disk and the catalog."""

from collections.abc import Coroutine
from typing import Any

from raftreg.client.liveness.port_check import FOLLOWS_INSTANCE
from raftreg.errors import NotProposed, Rejected
from raftreg.model import SIDECAR_CHECK_PREFIX, Status
from raftreg.schema.catalog.checks import CheckDefinition
from raftreg.schema.catalog.node_sync import RowCause, check_key, service_key
from raftreg.schema.catalog.service_definition import ServiceDefinition
from raftreg_agent.expiry.lease import LeaseKeeper
from raftreg_agent.parts import Context, Parts
from raftreg_agent.registration.causes import UNKNOWN
from raftreg_agent.registration.host import Host
from raftreg_agent.registration.own_rows import maintenance_check
from raftreg_agent.registration.state import Source, unknown_id

#: Longest time that a registration request waits until the catalog has it. Then it succeeds anyway.
SYNC_WAIT_S = 5.0
#: The same while the lease is lost and can't be renewed.
CUT_OFF_WAIT_S = 0.25


def setup(context: Context, parts: Parts, host: Host, lease: LeaseKeeper) -> RegistrationRequests:
    """Accept changes until the agent stops."""
    requests = RegistrationRequests(context, host, lease)
    parts.on_stop(requests.stop)
    return requests


class RegistrationRequests:
    """Changes services, checks and maintenance of this host for API clients.

    The argument `by` of a method names the caller for the history.

    Args:
        context: Has the clock, and the data directory for error texts.
        host: The registrations.
        lease: Reports whether the servers can be reached.

    Attributes:
        programs: The instances that belong to a `raftreg run`.
        maintenance_s: Monotonic time of the last `set_maintenance`.
    """

    def __init__(self, context: Context, host: Host, lease: LeaseKeeper) -> None:
        self._state = host.state
        self._registrations = host.registrations
        self._scheduler = host.scheduler
        self._persistence = host.persistence
        self._ledger = host.ledger
        self._registrar = host.registrar
        self._lease = lease
        self._clock = context.clock
        self._data_dir = context.settings.data_dir
        self._stopped = False
        self.programs = host.programs
        self.maintenance_s = float("-inf")

    def stop(self) -> None:
        """Refuse all further changes with `NotProposed`."""
        self._stopped = True

    async def register_service(
        self,
        definition: ServiceDefinition,
        *,
        replace_checks: bool = False,
        token: str = "",
        by: RowCause = UNKNOWN,
    ) -> None:
        """Register an instance for an API client; return when the catalog has it.

        If no server can be reached, return after a bounded wait. The agent keeps the registration
        and sends it later.

        Args:
            definition: The instance with its checks and sidecar.
            replace_checks: Remove checks of the instance that the definition does not name.
            token: Secret with which the servers register it; "" for the tokens of this process.
            by: The caller.

        Raises:
            InvalidRequest: A check can't run on this host, or another instance has its id.
            Rejected: The registry refuses it, or it could not be written to disk.
        """
        await self.start_registration(definition, replace_checks=replace_checks, token=token, by=by)

    def start_registration(
        self,
        definition: ServiceDefinition,
        *,
        replace_checks: bool,
        token: str,
        by: RowCause = UNKNOWN,
    ) -> Coroutine[Any, Any, None]:
        """Register an instance on this host at once; see `register_service`.

        Returns:
            A coroutine that starts the sync, and ends when the disk and the catalog have it.
        """
        self._require_running()
        service_id = definition.service.id
        sidecar = self._registrations.sidecar_with_port(definition)
        for check in (*definition.checks, *(sidecar.checks if sidecar else ())):
            self._registrations.admit(check)
            self._registrations.refuse_taken(check)
        self._registrations.refuse_builtin(service_id)
        with self._state.causes.by(by):
            self.programs.make_room(definition)
        keys = []
        for each in (definition, sidecar):
            if each is not None:
                with self._state.causes.by(by):
                    self._registrations.put_service(each, Source.API, replace_checks=replace_checks)
                self._persistence.put_service(each.service.id)
                self._persistence.put_token(service_key(each.service.id), token)
                self._ledger.touch_service(each.service.id)  # there may be room for it by now
                keys.append(service_key(each.service.id))
                keys += (check_key(check.check_id) for check in each.checks)
        for check in definition.checks:
            self.programs.heard(check.check_id)
            if check.notes == FOLLOWS_INSTANCE:  # `services register` waits for the result
                self._scheduler.hurry(check.check_id)
        return self._settle(*keys)

    async def deregister_service(self, service_id: str, *, by: RowCause = UNKNOWN) -> None:
        """Remove an instance with its checks and sidecar; return when the catalog has it no more.

        Raises:
            InvalidRequest: It is the instance that represents this server.
            NotFound: There is no such instance.
        """
        self._require_running()
        self._registrations.refuse_builtin(service_id)
        with self._state.causes.by(by):
            existed = self._registrations.remove_service(service_id)
        if not existed:
            raise unknown_id("service", service_id)
        await self._settle()

    async def register_check(
        self, check: CheckDefinition, *, token: str = "", by: RowCause = UNKNOWN
    ) -> None:
        """Register a check for an API client; see `register_service`."""
        self._require_running()
        self._registrations.admit(check)
        self._registrations.refuse_taken(check)
        with self._state.causes.by(by):
            self._registrations.put_check(check, Source.API)
        self._persistence.put_check(check.check_id)
        self._persistence.put_token(check_key(check.check_id), token)
        await self._settle(check_key(check.check_id))

    async def deregister_check(self, check_id: str, *, by: RowCause = UNKNOWN) -> None:
        """Remove a check; return when the catalog does not have it any more.

        Raises:
            NotFound: There is no such check.
        """
        self._require_running()
        with self._state.causes.by(by):
            existed = self._registrations.remove_check(check_id)
        if not existed:
            raise unknown_id("check", check_id)
        await self._settle()

    async def set_check_status(
        self, check_id: str, status: Status, output: str, *, by: RowCause = UNKNOWN
    ) -> None:
        """Set the status of a TTL check and restart its TTL; return when the catalog has it.

        If no server can be reached, return after a bounded wait, as `register_service` does.

        Raises:
            NotFound: There is no such check.
            Rejected: It is no TTL check, or the status could not be written to disk.
            NotProposed: The agent is stopping.
        """
        with self._state.causes.by(by):
            change = self.start_check_status(check_id, status, output)
        if change is not None:
            await change

    def start_check_status(
        self, check_id: str, status: Status, output: str
    ) -> Coroutine[Any, Any, None] | None:
        """Set the status of a TTL check and restart its TTL, without waiting for the catalog.

        Returns:
            A coroutine that starts the sync and ends when the catalog has the change. It raises the
            other errors of `set_check_status`. None if the status stayed the same; the ledger
            decides when a changed output is sent.

        Raises:
            NotFound, Rejected: There is no such check, or it is no TTL check.
            NotProposed: The status differs, and the agent is stopping.
        """
        check = self._state.checks.get(check_id)
        if check is not None and check.machine.status is not status:
            self._require_running()
        edge = self._state.set_ttl_status(check_id, status, output, self._clock.monotonic())
        check = self._state.checks[check_id]
        self._scheduler.expect(check_id, check.machine.ttl_deadline_s)
        if self.programs.heard(check_id) and edge and status is Status.PASSING:
            self._registrations.probe_anew(check.definition.service_id)
        elif edge and status is Status.PASSING and check_id.startswith(SIDECAR_CHECK_PREFIX):
            self._registrations.probe_failed(check.definition.service_id)
        return self._settle() if edge else None

    async def set_maintenance(
        self, service_id: str, enable: bool, reason: str, *, by: RowCause = UNKNOWN
    ) -> None:
        """Start or end maintenance of an instance, or of this host if `service_id` is empty.

        Raises:
            NotFound: There is no such instance.
            Rejected: The registry refuses the start.
        """
        self.maintenance_s = self._clock.monotonic()
        if key := self.mark_maintenance(service_id, enable, reason, by):
            await (self._settle(key) if enable else self._settle())
            self._lease.is_due.set()  # a drain follows with the next renewal

    def mark_maintenance(self, service_id: str, enable: bool, reason: str, by: RowCause) -> str:
        """Change maintenance in memory; return the key of its check, or "" if nothing changes."""
        self._require_running()
        if service_id and service_id not in self._state.services:
            raise unknown_id("service", service_id)
        check = maintenance_check(service_id, reason)
        if enable:
            if present := self._state.checks.get(check.check_id):
                if present.definition == maintenance_check(service_id, present.definition.notes):
                    return ""  # keep the first reason, as Consul does
                # Somebody has registered a check with this id. Its status must not stay.
                self._registrations.remove_check(check.check_id)
            self._registrations.put_check(check, Source.API)
            self._persistence.put_check(check.check_id)
            self._state.on_status(check, Status.CRITICAL, check.notes)
        elif self._registrations.remove_check(check.check_id):
            self._state.on_status(check, Status.PASSING, "ended")
        else:
            return ""
        self._state.causes.record(key := check_key(check.check_id), by)
        return key

    def _require_running(self) -> None:
        """Refuse a change during a stop. Call this first: the stop stores what has changed."""
        if self._stopped:
            raise NotProposed("this agent is stopping")

    async def _settle(self, *keys: str) -> None:
        """Wait until a change is on disk and in the catalog.

        Args:
            *keys: Keys in `SyncLedger.refused` of the rows whose refusal is an error.

        Raises:
            Rejected: The registry refuses a row, or it could not be written to disk.
        """
        revision = self._ledger.revision
        cut_off = self._lease.failing and not self._lease.held
        wait_s = CUT_OFF_WAIT_S if cut_off else SYNC_WAIT_S
        # Sync and disk write run at the same time, so waiting for one after the other takes no
        # longer.
        self._registrar.kick()
        written = await self._persistence.flush()
        await self._registrar.synced(revision, wait_s)
        if written is not None:
            raise Rejected(f"registered, but not written to {self._data_dir}: {written}")
        for key in keys:
            if key in self._ledger.refused:
                raise Rejected(f"the registry refuses {key}: {self._ledger.refused[key]}")
