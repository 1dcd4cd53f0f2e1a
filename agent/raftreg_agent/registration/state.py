"""Services and checks of this host, with their health. Pure.

Time is an argument. Each change marks the changed rows in the ledger. The caller stores and syncs.
"""

import enum
import math
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping

import msgspec

from raftreg.caches import KIB, memo
from raftreg.core.catalog.reserved_checks import is_maintenance
from raftreg.core.results import quoted
from raftreg.durations import format_duration
from raftreg.errors import NotFound, Rejected
from raftreg.model import (
    NODE_MAINTENANCE,
    SERVICE_MAINTENANCE_PREFIX,
    Check,
    Node,
    ServiceInstance,
    Status,
    worst_status,
)
from raftreg.schema.catalog.checks import CheckDefinition
from raftreg.schema.catalog.node_sync import check_key, service_key
from raftreg.schema.catalog.proxies import (
    inheriting,
    registered_itself_for,
    routes_plaintext,
    sidecar_id,
)
from raftreg.schema.catalog.service_definition import ServiceDefinition
from raftreg_agent.checks.machine import CheckMachine, CheckResult, Damping, thresholds_of
from raftreg_agent.registration.causes import TIMEOUT, UNKNOWN
from raftreg_agent.registration.last_results import STORE_AFTER_SHARE, lifetime_s
from raftreg_agent.registration.ledger import SyncLedger

NOTE_BYTES_MAX = 4096


class Source(enum.Enum):
    """Origin of a registration: an API client, a definition file, or the agent itself."""

    API = "api"
    BUILTIN = "builtin"
    CONFIG = "config"


class KnownStatus(msgspec.Struct, frozen=True):
    """Status of a check from before a restart.

    Attributes:
        boot: Id of the host's boot in which it was seen; "" if unknown.
        critical_s: Time that counts towards `DeregisterCriticalServiceAfter`, also after a reboot.
    """

    check_id: str
    status: Status
    output: str = ""
    boot: str = ""
    critical_s: float = 0.0


class LocalService(msgspec.Struct, frozen=True):
    """An instance of this host.

    Attributes:
        row: The row for the catalog. With `EnableTagOverride` it has the catalog's tags. A sidecar
            that has registered itself has the present tags and metadata of its instance.
        registered: The row as it was registered.
        source: Origin of the registration.
        sidecar_of: Id of the instance whose registration contained this sidecar; "" for none. Both
            are removed together.
    """

    row: ServiceInstance
    registered: ServiceInstance
    source: Source
    sidecar_of: str = ""


class LocalCheck:
    """A check of this host with its health.

    Attributes:
        definition: The definition.
        source: Origin of the registration.
        machine: Its health. Maintenance checks have one that never changes.
        row: The row as last built; None if it must be built again.
        store_at_s: From this time on, a result is passed to the callbacks of `on_result`.
        target: Address of the last probe, if the check follows its instance.
    """

    __slots__ = ("definition", "machine", "row", "source", "store_at_s", "target")

    def __init__(self, definition: CheckDefinition, source: Source, machine: CheckMachine) -> None:
        self.definition = definition
        self.source = source
        self.machine = machine
        self.row: Check | None = None
        self.store_at_s = math.inf
        self.target = ""


class LocalState:
    """Services and checks of this host.

    Args:
        node: Catalog entry of this host.
        ledger: Records which rows changed.
        damping: Settings of flap damping for all checks; None: the defaults.

    Attributes:
        causes: Gets each change of a row.
        changes_total: Rises when a check is added or removed, or its definition, its status or its
            instance changes.
        forgot_status: True if a status from before a restart was dropped, as it is too old.
        critical_before_s: `KnownStatus.critical_s` of checks that are yet to be registered.
        on_status: Called with a check whose status has changed, that status, and its output.
    """

    def __init__(self, node: Node, ledger: SyncLedger, damping: Damping | None = None) -> None:
        self.node = node
        self.causes = ledger.causes
        self.changes_total = 0
        self.forgot_status = False
        self.critical_before_s: dict[str, float] = {}
        self.on_status: Callable[[CheckDefinition, Status, str], None] = lambda *_: None
        self.services: dict[str, LocalService] = {}
        self.checks: dict[str, LocalCheck] = {}
        self._ledger = ledger
        self._damping = damping or Damping()
        self._of_service: dict[str, dict[str, None]] = {}
        self._known: dict[str, KnownStatus] = {}
        self._results_at_s: Mapping[str, float] = {}
        self._on_result: list[Callable[[str, float], None]] = []
        self._on_edge: list[Callable[[str], None]] = []
        self._on_service: list[Callable[[], None]] = []
        self._on_registered: list[Callable[[ServiceInstance], None]] = []
        self._on_output: list[Callable[[], None]] = []

    def on_edge(self, callback: Callable[[str], None]) -> None:
        """Add a callback for ids of checks whose status changed, or that were added or removed."""
        self._on_edge.append(callback)

    def on_service(self, callback: Callable[[], None]) -> None:
        """Add a callback for instances that were added, changed or removed."""
        self._on_service.append(callback)

    def on_registered(self, callback: Callable[[ServiceInstance], None]) -> None:
        """Add a callback for the rows of new or changed registrations, the present ones first."""
        self._on_registered.append(callback)
        for service in self.services.values():
            callback(service.row)

    def on_output(self, callback: Callable[[], None]) -> None:
        """Add a callback for changed outputs that should be sent soon."""
        self._on_output.append(callback)

    def on_result(self, callback: Callable[[str, float], None]) -> None:
        """Add a callback for the id of a check that is not critical, and the time of its result.

        Results that follow each other closely are left out; see `STORE_AFTER_SHARE`.
        """
        self._on_result.append(callback)

    def recall(self, known: Iterable[KnownStatus], results_at_s: Mapping[str, float]) -> None:
        """Set the health from before a restart, for checks that are registered after this.

        Args:
            known: The statuses.
            results_at_s: Time of the last result by check id. Other checks count as current.
        """
        self._known = {status.check_id: status for status in known}
        self._results_at_s = results_at_s

    # -- `HostRegistrations` of the ledger -----------------------------------------------------

    def service_rows(self) -> Mapping[str, ServiceInstance]:
        """Return the instances by id."""
        return _Rows(self.services)

    def overridable(self) -> Collection[str]:
        """Return the ids of instances with `EnableTagOverride`: the catalog decides their tags."""
        return [id_ for id_, service in self.services.items() if service.row.enable_tag_override]

    def take_tags(self, service_id: str, tags: tuple[str, ...]) -> None:
        """Replace the tags of an instance by those of the catalog."""
        service = self.services.get(service_id)
        if service is not None and service.row.tags != tags:
            row = msgspec.structs.replace(service.row, tags=tags)
            self.services[service_id] = msgspec.structs.replace(service, row=row)
            self._service_changed(service_id)

    def sidecar(self, service_id: str) -> str:
        """Return the id of the sidecar that came with an instance; "" if there is none."""
        found = self.services.get(sidecar_id(service_id))
        return found.row.id if found is not None and found.sidecar_of == service_id else ""

    def check_ids(self) -> Iterable[str]:
        """Return the ids of all checks."""
        return self.checks.keys()

    def check_row(self, check_id: str) -> Check | None:
        """Return the present row of a check; None if there is none."""
        check = self.checks.get(check_id)
        if check is None:
            return None
        row = check.row
        machine = check.machine
        if row is None or row.status is not machine.status or row.output != machine.output:
            row = check.row = self._build_row(check)
        return row

    def checks_of(self, service_id: str) -> Iterator[Check]:
        """Yield the rows of an instance's checks; "" for those of the host."""
        for check_id in self._of_service.get(service_id, ()):
            row = self.check_row(check_id)
            if row is not None:
                yield row

    def check_count(self, service_id: str) -> int:
        """Return the number of an instance's checks; "" for those of the host."""
        return len(self._of_service.get(service_id, ()))

    def node_checks(self) -> Iterator[Check]:
        """Yield the rows of the checks of the host itself."""
        return self.checks_of("")

    # -- registrations -----------------------------------------------------------------------

    def put_service(
        self,
        definition: ServiceDefinition,
        source: Source,
        now_s: float,
        *,
        replace_checks: bool = False,
    ) -> list[str]:
        """Register an instance with its checks. Checks that exist already keep their health.

        Args:
            definition: The instance and its checks.
            source: Origin of the registration.
            now_s: Present time of the agent's clock, in seconds.
            replace_checks: Remove checks of the instance that the definition does not name.

        Returns:
            Ids of checks that were removed.
        """
        registered = row = msgspec.structs.replace(definition.service, node=self.node.name)
        row, before = self._inherited(row), self.services.get(row.id)
        if before and row.enable_tag_override and row.tags == before.registered.tags:
            row = msgspec.structs.replace(row, tags=before.row.tags)
        self.services[row.id] = LocalService(row, registered, source, definition.sidecar_of)
        if before is None or before.row != row:
            self.causes.record(service_key(row.id))
            self._service_changed(row.id)
            for callback in self._on_registered:
                callback(row)
        for check in definition.checks:
            self._put(check, source, now_s)
        if not replace_checks:
            return []
        named = {check.check_id for check in definition.checks}
        kept = {SERVICE_MAINTENANCE_PREFIX + row.id}
        # A reload replaces the checks of definition files. Checks that API clients added stay.
        gone = [
            key
            for key in self._of_service.get(row.id, ())
            if key not in named | kept
            and (source is Source.API or self.checks[key].source is source)
        ]
        for check_id in gone:
            self.remove_check(check_id)
        return gone

    def remove_service(self, service_id: str) -> list[str] | None:
        """Remove an instance and its checks.

        Return the checks' ids; None if there is no such instance.
        """
        if self.services.pop(service_id, None) is None:
            return None
        gone = list(self._of_service.get(service_id, ()))
        for check_id in gone:
            self.remove_check(check_id)
        self.causes.record(service_key(service_id))
        self._service_changed(service_id)
        return gone

    def put_check(self, check: CheckDefinition, source: Source, now_s: float) -> None:
        """Register a check of the host or of one of its instances.

        Raises:
            NotFound: The instance is unknown.
        """
        if check.service_id and check.service_id not in self.services:
            raise NotFound(f"ServiceID {quoted(check.service_id)} does not exist")
        self._put(check, source, now_s)

    def remove_check(self, check_id: str) -> bool:
        """Remove a check. Return False if there is none."""
        check = self.checks.pop(check_id, None)
        if check is None:
            return False
        self._unlink(check)
        self.causes.record(check_key(check_id))
        self._changed(check_id)
        return True

    # -- health ------------------------------------------------------------------------------

    def note_target(self, check_id: str, target: str) -> None:
        """Record the address of a probe. The output for a new one is not held back."""
        check = self.checks.get(check_id)
        if check is not None and check.target != target:
            check.target = target
            self._ledger.allow_output(check_id)

    def observe(self, check_id: str, result: CheckResult, now_s: float) -> bool:
        """Apply the result of a probe. Return True if the status changed."""
        check = self.checks.get(check_id)
        if check is None:
            return False
        edge = check.machine.observe(result, now_s)
        return self._after_result(check, edge=edge, now_s=now_s)

    def mirror(self, check_id: str, result: CheckResult, now_s: float) -> bool:
        """Set a status without thresholds or damping, as that of an alias check.

        Return True if it changed.
        """
        check = self.checks.get(check_id)
        if check is None:
            return False
        edge = check.machine.set_status(result.status, result.output, now_s)
        return self._after_result(check, edge=edge, now_s=now_s)

    def set_ttl_status(self, check_id: str, status: Status, output: str, now_s: float) -> bool:
        """Set the status of a TTL check and restart its TTL. Return True if the status changed.

        Raises:
            NotFound: There is no such check.
            Rejected: It is no TTL check.
        """
        check = self.checks.get(check_id)
        if check is None:
            raise unknown_id("check", check_id)
        if check.definition.ttl_s <= 0:
            raise Rejected(f'CheckID "{check_id}" does not have associated TTL')
        edge = check.machine.set_status(status, output and _clipped(output), now_s)
        return self._after_result(check, edge=edge, now_s=now_s)

    def expire(self, check_id: str, now_s: float) -> bool:
        """Make a TTL check critical if its TTL is over. Return True if the status changed."""
        check = self.checks.get(check_id)
        if check is None or not check.machine.expire(now_s):
            return False
        with self.causes.by(TIMEOUT):
            return self._after_result(check, edge=True, now_s=now_s)

    def critical_too_long(self, now_s: float) -> list[str]:
        """Return the ids of instances to remove by `DeregisterCriticalServiceAfter`."""
        return sorted(
            {
                check.definition.service_id
                for check in self.checks.values()
                if check.definition.service_id
                and check.machine.deregister_due(check.definition.deregister_after_s, now_s)
            }
        )

    def health_of(self, service_id: str) -> tuple[Status, list[Check], bool]:
        """Return the health of an instance: the worst status of its checks and those of its host.

        Returns:
            The status, the checks that it depends on, and whether maintenance is on.

        Raises:
            NotFound: There is no such instance.
        """
        if service_id not in self.services:
            raise NotFound(f"ServiceId {service_id} not found")
        checks = [*self.checks_of(service_id), *self.node_checks()]
        maintenance = {NODE_MAINTENANCE, SERVICE_MAINTENANCE_PREFIX + service_id}
        in_maintenance = any(check.check_id in maintenance for check in checks)
        return worst_status(checks), checks, in_maintenance

    # -- inside ------------------------------------------------------------------------------

    def _put(self, definition: CheckDefinition, source: Source, now_s: float) -> None:
        """Add a check, or change its definition and keep its health.

        That restarts its TTL, unless the check is only restored or read from its file again.
        """
        check = self.checks.get(definition.check_id)
        if check is None:
            check = self.checks[definition.check_id] = self._new_check(definition, source, now_s)
        elif source is check.source is Source.CONFIG and definition == check.definition:
            return
        else:
            if definition != check.definition:
                self.causes.amend(check_key(definition.check_id))
            self._unlink(check)
            check.definition, check.source = definition, source
        at_s = self._results_at_s.get(definition.check_id, now_s)
        if check.machine.status is Status.CRITICAL:
            at_s = now_s
        check.machine.reconfigure(thresholds_of(definition), definition.ttl_s, at_s)
        if now_s - at_s > lifetime_s(definition) and check.machine.outdate(now_s):
            self.forgot_status = True
            self.on_status(definition, Status.CRITICAL, "its result before the restart is too old")
        self._had_result(check, at_s)
        self._of_service.setdefault(definition.service_id, {})[definition.check_id] = None
        self._changed(definition.check_id)

    def _had_result(self, check: LocalCheck, at_s: float) -> None:
        """Call the callbacks of `on_result`, if the status is one that can become too old."""
        check.store_at_s = at_s + lifetime_s(check.definition) * STORE_AFTER_SHARE
        if check.machine.status is not Status.CRITICAL and math.isfinite(check.store_at_s):
            for callback in self._on_result:
                callback(check.definition.check_id, at_s)

    def _new_check(self, definition: CheckDefinition, source: Source, now_s: float) -> LocalCheck:
        """Create a check. It starts with its status from before a restart, if that is known."""
        known = self._known.pop(definition.check_id, None)
        self.causes.record(check_key(definition.check_id), UNKNOWN if known else None)
        status = known.status if known else definition.status or Status.CRITICAL
        machine = CheckMachine(
            thresholds_of(definition),
            now_s,
            status=status,
            output=known.output if known else "",
            ttl_s=definition.ttl_s,
            damping=self._damping,
        )
        passed_s = self.critical_before_s.pop(definition.check_id, 0.0)
        machine.resume(definition, definition.deregister_after_s, passed_s)
        return LocalCheck(definition, source, machine)

    def _after_result(self, check: LocalCheck, *, edge: bool, now_s: float) -> bool:
        """Mark a check for the next sync if its status or reason changed. Return `edge`."""
        check_id, machine = check.definition.check_id, check.machine
        if edge or now_s >= check.store_at_s:
            self._had_result(check, now_s)
        if edge:
            self.causes.record(check_key(check_id))
            self.on_status(check.definition, machine.status, machine.output)
            self._changed(check_id)
        elif self._ledger.touch_output(check_id, machine.status, machine.output, now_s):
            for callback in self._on_output:
                callback()
        return edge

    def _inherited(self, row: ServiceInstance) -> ServiceInstance:
        """Return a row, with the values of its instance if it has registered itself as sidecar."""
        of = self.services.get(row.proxy.get("DestinationServiceID", ""))
        if of is None or not registered_itself_for(row, of.row):
            return row
        tags = () if routes_plaintext(of.row.tags) else of.row.tags
        return inheriting(row, msgspec.structs.replace(of.row, tags=tags))

    def _service_changed(self, service_id: str) -> None:
        """Mark an instance, and the rows that repeat its tags: its checks and its sidecar."""
        sidecar = service_id in self.services and self.services.get(sidecar_id(service_id))
        if sidecar and registered_itself_for(sidecar.row, self.services[service_id].row):
            row = self._inherited(sidecar.registered)
            if row != sidecar.row:
                self.services[row.id] = msgspec.structs.replace(sidecar, row=row)
                self.causes.record(service_key(row.id))
                self._service_changed(row.id)
        self._ledger.touch_service(service_id)
        for check_id in self._of_service.get(service_id, ()):
            self._changed(check_id)
        for callback in self._on_service:
            callback()

    def _changed(self, check_id: str) -> None:
        """Mark a check for the next sync and notify the callbacks of `on_edge`."""
        self.changes_total += 1
        check = self.checks.get(check_id)
        if check is not None:
            check.row = None
        self._ledger.touch_check(check_id)
        for callback in self._on_edge:
            callback(check_id)

    def _unlink(self, check: LocalCheck) -> None:
        if check.definition.service_id:  # the ledger can't find it by this check any more
            self._ledger.touch_service(check.definition.service_id)
        siblings = self._of_service.get(check.definition.service_id)
        if siblings is not None:
            siblings.pop(check.definition.check_id, None)
            if not siblings:
                del self._of_service[check.definition.service_id]

    def _build_row(self, check: LocalCheck) -> Check:
        definition = check.definition
        service = self.services.get(definition.service_id)
        return Check(
            node=self.node.name,
            check_id=definition.check_id,
            name=definition.name,
            status=check.machine.status,
            notes=definition.notes,
            output=check.machine.output,
            service_id=definition.service_id,
            service_name=service.row.name if service else "",
            service_tags=service.row.tags if service else (),
            type=check_type(definition),
            definition=_times(definition.interval_s, definition.timeout_s),
        )


def unknown_id(kind: str, asked: str) -> NotFound:
    """Return Consul's error for the id of a "service" or "check" that this host does not have."""
    advice = f"Ensure that the {kind} ID is passed, not the {kind} name."
    return NotFound(f"Unknown {kind} ID {quoted(asked)}. {advice}")


def _clipped(note: str) -> str:
    """Cut the output of a TTL check at `NOTE_BYTES_MAX`. The text then ends as in Consul."""
    if len(note) * 4 <= NOTE_BYTES_MAX:  # no character takes more bytes
        return note
    data = note.encode("utf-8", "replace")
    if len(data) <= NOTE_BYTES_MAX:
        return note
    kept = data[:NOTE_BYTES_MAX].decode("utf-8", "ignore")
    return f"{kept} ... (captured {NOTE_BYTES_MAX} of {len(data)} bytes)"


@memo("check_times", 32 * KIB)  # most checks share a few combinations
def _times(interval_s: float, timeout_s: float) -> dict[str, str]:
    """Return the times of a definition for the catalog; empty without an interval."""
    if not interval_s:
        return {}
    return {"Interval": format_duration(interval_s), "Timeout": format_duration(timeout_s)}


def check_type(definition: CheckDefinition) -> str:
    """Return `Type` of a check in the API; "maintenance" for maintenance checks."""
    if is_maintenance(definition.check_id):
        return "maintenance"
    return definition.kind.value


class _Rows(Mapping[str, ServiceInstance]):
    """Read-only view of the instances' rows, without a copy."""

    def __init__(self, services: dict[str, LocalService]) -> None:
        self._services = services

    def __getitem__(self, key: str) -> ServiceInstance:
        return self._services[key].row

    def __iter__(self) -> Iterator[str]:
        return iter(self._services)

    def __len__(self) -> int:
        return len(self._services)
