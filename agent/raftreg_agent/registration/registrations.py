"""Changes of this host's registrations, each with everything that depends on it.

A change updates the rows, the schedules of checks and the stored records together, without waiting
for disk or network. `RegistrationRequests` starts the sync and waits if the caller wants that.
"""

import asyncio
from collections.abc import Callable, Collection, Iterator, Mapping
from pathlib import Path

import structlog
from msgspec.structs import replace

from raftreg.client.liveness.program_check import owner_of_proxy
from raftreg.config import AgentSettings
from raftreg.core.results import quoted
from raftreg.dns.name_warnings import NameWarnings
from raftreg.errors import ConfigurationError, InvalidRequest, NotFound, Rejected, TooLarge
from raftreg.model import SIDECAR_PORT_MAX, SIDECAR_PORT_MIN, ServiceInstance, Status
from raftreg.problems import Problem
from raftreg.runtime.clock import Clock
from raftreg.schema.catalog.checks import CheckDefinition, CheckKind
from raftreg.schema.catalog.proxies import sidecar_id
from raftreg.schema.catalog.service_definition import ServiceDefinition, with_port
from raftreg.wording import listed
from raftreg_agent.checks.alias import AliasChecks
from raftreg_agent.checks.grpc import require_grpc
from raftreg_agent.checks.machine import CheckResult
from raftreg_agent.checks.scheduler import CheckScheduler
from raftreg_agent.registration import definitions
from raftreg_agent.registration.causes import DEFINITION_FILE
from raftreg_agent.registration.local_limits import refuse_large_check, refuse_large_service
from raftreg_agent.registration.persistence import RegistrationPersistence
from raftreg_agent.registration.state import LocalState, Source
from raftreg_agent.registration.store import StoredRegistrations

log = structlog.get_logger(__name__)


class Registrations:
    """Registers and removes services and checks of this host.

    Args:
        settings: The definition files, and which checks may run.
        state: Services and checks of this host.
        scheduler: Runs the checks.
        aliases: Updates the alias checks.
        persistence: Stores registrations over a restart.
        clock: Source of time.
        changed: Called after each change.
    """

    def __init__(
        self,
        settings: AgentSettings,
        state: LocalState,
        scheduler: CheckScheduler,
        aliases: AliasChecks,
        persistence: RegistrationPersistence,
        clock: Clock,
        changed: Callable[[], None],
    ) -> None:
        self._settings = settings
        self._state = state
        self._scheduler = scheduler
        self._aliases = aliases
        self._persistence = persistence
        self._clock = clock
        self._changed = changed
        self._from_files = definitions.Definitions()
        self._names = NameWarnings()
        #: Reasons by the ids of checks.
        self._not_run: dict[str, str] = {}

    @property
    def defined_tokens(self) -> Mapping[str, str]:
        """Tokens in definition files, by `service_key` or `check_key`."""
        return self._from_files.tokens

    def put_service(
        self, definition: ServiceDefinition, source: Source, *, replace_checks: bool
    ) -> None:
        """Register an instance with its checks, or change it.

        The caller stores registrations by API for a restart.

        Args:
            definition: The instance.
            source: Origin of the registration.
            replace_checks: Remove checks of the instance that the definition does not name.

        Raises:
            TooLarge: It exceeds a limit, or would with its sidecar.
        """
        refuse_large_service(self._state, definition, replace_checks=replace_checks)
        self._put_service(definition, source, replace_checks=replace_checks)

    def _put_service(
        self, definition: ServiceDefinition, source: Source, *, replace_checks: bool
    ) -> None:
        """Register an instance at any size: the registry may hold it from before a limit."""
        now_s = self._clock.monotonic()
        self._names.look_at(definition.service.name)
        gone = self._state.put_service(definition, source, now_s, replace_checks=replace_checks)
        for check_id in gone:
            self._forget_check(check_id)
        for check in definition.checks:
            self._schedule(check)
        self._changed()

    def sidecar_with_port(self, definition: ServiceDefinition) -> ServiceDefinition | None:
        """Return the sidecar that a definition contains, with a port; None if it contains none.

        Raises:
            Rejected: No port is free.
        """
        sidecar = definition.sidecar
        return None if sidecar is None else with_free_port(sidecar, self._state.service_rows())

    def remove_service(self, service_id: str) -> bool:
        """Remove an instance with its checks and sidecar. Return False if there is none."""
        if sidecar := self._state.sidecar(service_id):
            self.remove_service(sidecar)
        checks = self._state.remove_service(service_id)
        if checks is None:
            return False
        for check_id in checks:
            self._forget_check(check_id)
        self._persistence.drop_service(service_id)
        proxy = self._state.service_rows().get(sidecar_id(service_id))
        if proxy is not None and owner_of_proxy(proxy.proxy) in checks:
            self.remove_service(proxy.id)
        self._changed()
        return True

    def probe_anew(self, service_id: str) -> None:
        """Drop the results of an instance's probes, as a new process serves it."""
        unknown = CheckResult(Status.CRITICAL, "not probed since the start of the program")
        for row in self._state.checks_of(service_id):
            if self._state.checks[row.check_id].definition.interval_s:
                if row.status is not Status.CRITICAL:
                    self._state.mirror(row.check_id, unknown, self._clock.monotonic())
                self._scheduler.hurry(row.check_id)

    def probe_failed(self, service_id: str) -> None:
        """Repeat the failed probes of a sidecar now, as it has opened its port."""
        for row in self._state.checks_of(service_id):
            if row.status is Status.CRITICAL:
                self._scheduler.hurry(row.check_id)

    def put_check(self, check: CheckDefinition, source: Source) -> None:
        """Register a check, or change it. As in `put_service`, the caller stores it.

        Raises:
            NotFound: Its service is not registered on this host.
            TooLarge: It exceeds a limit.
        """
        refuse_large_check(self._state, check)
        self._put_check(check, source)

    def _put_check(self, check: CheckDefinition, source: Source) -> None:
        """Register a check at any size, as `_put_service` does."""
        self._state.put_check(check, source, self._clock.monotonic())
        self._schedule(check)
        self._changed()

    def remove_check(self, check_id: str) -> bool:
        """Remove a check. Return False if there is none."""
        check = self._state.checks.get(check_id)
        if check is None:
            return False
        self._state.remove_check(check_id)
        self._forget_check(check_id)
        # The stored record of an instance contains its checks: write it again without this one.
        self._persistence.put_service(check.definition.service_id)
        self._changed()
        return True

    def _forget_check(self, check_id: str) -> None:
        """Stop a check that was removed from the state, and delete its stored record."""
        self._not_run.pop(check_id, None)
        self._aliases.remove(check_id)
        self._scheduler.remove(check_id)
        self._persistence.drop_check(check_id)

    def _schedule(self, check: CheckDefinition) -> None:
        """Run a check, unless it is a stored one that this host may no longer run."""
        self._not_run.pop(check.check_id, None)
        try:
            self.admit(check, self._state.checks[check.check_id].source)
        except InvalidRequest as error:
            self._not_run[check.check_id] = error.message
            self._scheduler.remove(check.check_id)
            return
        self._scheduler.put(check)
        machine = self._state.checks[check.check_id].machine
        self._scheduler.expect(check.check_id, machine.ttl_deadline_s)
        self._aliases.put(check)

    def admit(self, check: CheckDefinition, source: Source = Source.API) -> None:
        """Refuse a check that this host can't or may not run.

        Raises:
            InvalidRequest: Scripts are not enabled for this source, or a library is missing.
        """
        settings = self._settings
        if check.kind in (CheckKind.SCRIPT, CheckKind.DOCKER) and not settings.enable_script_checks:
            if settings.enable_local_script_checks and source is not Source.CONFIG:
                raise InvalidRequest(
                    "Scripts are disabled on this agent from remote calls; define the check in a "
                    "file of --config-dir"
                )
            if not settings.enable_local_script_checks and check.kind is CheckKind.SCRIPT:
                raise InvalidRequest(
                    "Scripts are disabled on this agent; to enable, start it with "
                    f"--enable-{'local-' if source is Source.CONFIG else ''}script-checks"
                )
        if check.kind is CheckKind.GRPC:
            require_grpc()

    def refuse_taken(self, check: CheckDefinition, leaving: Collection[str] = ()) -> None:
        """Refuse a check whose id another instance has, or the host: that would lose its check.

        Args:
            check: The new check.
            leaving: Ids of instances that are about to be removed.

        Raises:
            InvalidRequest: The id is taken.
        """
        present = self._state.checks.get(check.check_id)
        owner = present.definition.service_id if present else check.service_id
        if owner != check.service_id and owner not in leaving:
            raise InvalidRequest(
                f"the check ID {quoted(check.check_id)} belongs to "
                f"{f'the instance {quoted(owner)}' if owner else 'this host'}: give each check its "
                "own ID, or deregister the other one first"
            )

    def refuse_builtin(self, service_id: str) -> None:
        """Refuse a change of the instance that represents this server.

        Raises:
            InvalidRequest: `service_id` is that instance.
        """
        known = self._state.services.get(service_id)
        if known is not None and known.source is Source.BUILTIN:
            raise InvalidRequest(f"service {service_id!r} is the server itself")

    # -- definition files and restart --------------------------------------------------------

    async def restore(self, stored: StoredRegistrations) -> None:
        """Register everything from before a restart and from definition files.

        A definition file takes precedence over a stored registration with the same id.

        Raises:
            ConfigurationError: A definition file can't be used.
        """
        if self._settings.config_dir:
            self._from_files = await self._load_files()
        self._restore_stored(stored, self._from_files)
        with self._state.causes.by(DEFINITION_FILE):
            self._adopt_files(self._from_files)
        self._persistence.forget_lost()

    async def reload(self) -> None:
        """Read the definition files again: register changes, remove what they no longer define.

        Raises:
            ConfigurationError: A file can't be used. Nothing was changed.
        """
        fresh = await self._load_files()
        self._refuse_unfit(fresh)
        before, self._from_files = self._from_files, fresh
        with self._state.causes.by(DEFINITION_FILE):
            for service_id in before.services.keys() - fresh.services.keys():
                self.remove_service(service_id)
            for check_id in before.checks.keys() - fresh.checks.keys():
                self.remove_check(check_id)
            self._adopt_files(fresh)
        log.info("definitions_reloaded", services=len(fresh.services), checks=len(fresh.checks))

    def _refuse_unfit(self, loaded: definitions.Definitions) -> None:
        """Raise `ConfigurationError` if a definition exceeds a limit, or takes an API's check."""
        what, leaving = "", self._from_files.services.keys() - loaded.services.keys()
        try:
            for service_id, service in loaded.services.items():
                what = f"service {service_id!r}"
                refuse_large_service(self._state, service, replace_checks=True)
            for check_id, check in loaded.checks.items():
                what = f"check {check_id!r}"
                refuse_large_check(self._state, check)
            for check in loaded.all_checks():
                what, present = f"check {check.check_id!r}", self._state.checks.get(check.check_id)
                if present is not None and present.source is not Source.CONFIG:
                    self.refuse_taken(check, leaving)
        except (TooLarge, InvalidRequest) as error:
            text = f"{self._settings.config_dir}: {what}: {error.message}"
            raise ConfigurationError(text) from error

    async def _load_files(self) -> definitions.Definitions:
        return await asyncio.to_thread(self.read_files, Path(self._settings.config_dir))

    def read_files(self, directory: Path) -> definitions.Definitions:
        """Read definition files. It blocks, and changes nothing.

        Raises:
            ConfigurationError: A file can't be used, or this host may not run a check in it.
        """
        loaded = definitions.load(directory, self._state.node.name)
        for check in loaded.all_checks():
            try:
                self.admit(check, Source.CONFIG)
            except InvalidRequest as error:
                raise ConfigurationError(
                    f"{directory}: check {check.check_id!r}: {error.message}"
                ) from error
        return loaded

    def _adopt_files(self, loaded: definitions.Definitions) -> None:
        """Register all definitions. A check of an unknown service is logged and left out."""
        for service in loaded.services.values():
            service_id = service.service.id
            present = self._state.services.get(service_id)
            self._put_service(service, Source.CONFIG, replace_checks=True)
            if present is not None and present.source is Source.API:
                self._persistence.hand_over(service_id)
            self._adopt_sidecar(service)
        for check in loaded.checks.values():
            try:
                self._put_check(check, Source.CONFIG)
            except NotFound as error:
                log.warning("check_definition_ignored", check=check.check_id, error=error.message)

    def _adopt_sidecar(self, definition: ServiceDefinition) -> None:
        """Register the sidecar of a definition; remove it if the definition has none any more."""
        try:
            sidecar = self.sidecar_with_port(definition)
        except Rejected as error:
            log.warning("sidecar_ignored", service=definition.service.id, error=error.message)
            return
        if sidecar is not None:
            self._put_service(sidecar, Source.CONFIG, replace_checks=True)
        elif gone := self._state.sidecar(definition.service.id):
            self.remove_service(gone)

    def _restore_stored(self, stored: StoredRegistrations, files: definitions.Definitions) -> None:
        """Register what API clients had registered, except for ids that the files define.

        The records of these ids are deleted, as in Consul. Checks that this host may not run now
        keep their last status. A check whose id a file gives to another instance gets a new id.
        """
        defined = {check.check_id: check.service_id for check in files.all_checks()}
        self._persistence.recall(stored, self._clock, self._settings.restart_lease_s)
        self._persistence.recall_tokens({row.key: row.secret for row in stored.tokens})
        for service in stored.services:
            if service.service.id in files.services:
                self._persistence.drop_service(service.service.id)
            else:
                checks = tuple(_apart_from(defined, check) for check in service.checks)
                kept = ServiceDefinition(service.service, checks, service.sidecar_of)
                self._put_service(kept, Source.API, replace_checks=False)
        for check in stored.checks:
            if check.check_id in defined:
                self._persistence.drop_check(check.check_id)
                continue
            if check.service_id in files.services:
                self._put_service(
                    files.services[check.service_id], Source.CONFIG, replace_checks=False
                )
            try:
                self._put_check(check, Source.API)
            except NotFound as error:
                log.warning("stored_check_ignored", check=check.check_id, error=error.message)
                self._persistence.drop_check(check.check_id)
        self._persistence.recall_places(stored.services, stored.checks)

    def problems(self) -> Iterator[Problem]:
        """Yield a problem for the stored checks that this host may not run."""
        for reason in sorted(set(self._not_run.values())):
            names = listed(sorted(name for name, why in self._not_run.items() if why == reason))
            fact = f"These checks are not run, and keep their last status: {names}."
            yield Problem("check_not_run", fact, f"{reason}.", part=reason)


def _apart_from(owners: Mapping[str, str], check: CheckDefinition) -> CheckDefinition:
    """Return a check, with a new id if `owners` names another instance for its id."""
    if owners.get(check.check_id, check.service_id) == check.service_id:
        return check
    return replace(check, check_id=f"service:{check.service_id}:{check.check_id}")


def with_free_port(
    sidecar: ServiceDefinition, services: Mapping[str, ServiceInstance]
) -> ServiceDefinition:
    """Give a sidecar a port: its own, the one that it has already, or the lowest free one.

    Args:
        sidecar: Definition of the sidecar.
        services: Instances of this host by id.

    Raises:
        Rejected: No port is free.
    """
    row = sidecar.service
    return with_port(sidecar, row.port or _free_port(row.id, services))


def _free_port(service_id: str, services: Mapping[str, ServiceInstance]) -> int:
    present = services.get(service_id)
    if present is not None and SIDECAR_PORT_MIN <= present.port <= SIDECAR_PORT_MAX:
        return present.port
    used = {row.port for row in services.values()}
    for port in range(SIDECAR_PORT_MIN, SIDECAR_PORT_MAX + 1):
        if port not in used:
            return port
    raise Rejected(
        "no port provided for sidecar_service and none left in the configured range "
        f"[{SIDECAR_PORT_MIN}, {SIDECAR_PORT_MAX}]"
    )
