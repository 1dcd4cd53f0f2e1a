"""Differences between this host's registrations and what the registry is known to hold. Pure.

There are two kinds of syncs, as in Consul's `agent/ae`. A *full* sync sends all rows and makes the
registry remove all others of this host. A *changes* sync sends only rows that differ from those
acknowledged. If the outcome of a sync is unknown, the next one is full, as the registry may hold a
row that this ledger does not know.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Protocol

import msgspec

from raftreg.core.commands import NodeSync
from raftreg.core.digest import node_digest
from raftreg.core.sizes import encoded_bytes, without_tags
from raftreg.model import Check, Node, ServiceInstance, Status
from raftreg.schema.node_sync import RefusedRow, check_key, service_key

#: Below the body limit of a server (1 MiB) and of a log entry (1.5 MiB), with margin for framing.
SYNC_BYTES_MAX = 700_000


class HostRegistrations(Protocol):
    """The registrations of this host (`LocalState`), as the ledger reads them."""

    @property
    def node(self) -> Node:
        """Catalog entry of this host."""
        ...

    def service_rows(self) -> Mapping[str, ServiceInstance]:
        """Return the instances by id."""
        ...

    def check_ids(self) -> Iterable[str]:
        """Return the ids of all checks."""
        ...

    def check_row(self, check_id: str) -> Check | None:
        """Return the present row of a check; None if there is none."""
        ...

    def overridable(self) -> Collection[str]:
        """Return the ids of instances with `EnableTagOverride`: the catalog decides their tags."""
        ...

    def take_tags(self, service_id: str, tags: tuple[str, ...]) -> None:
        """Replace the tags of an instance by those of the catalog."""
        ...


class Batch(msgspec.Struct, frozen=True, kw_only=True):
    """A sync: the command and the rows that it settles.

    Attributes:
        command: Command to send.
        revision: The command completes all local changes up to this revision; None if some remain
            for another batch.
        services, checks: Ids of rows that it adds, changes or removes.
    """

    command: NodeSync
    revision: int | None
    services: tuple[str, ...] = ()
    checks: tuple[str, ...] = ()

    @property
    def rows(self) -> int:
        """Number of ids in the batch."""
        return len(self.services) + len(self.checks)


class SyncLedger:
    """Tracks which rows were changed here and which the registry has acknowledged.

    Args:
        output_interval_s: Seconds for which a check's changed output is held back if its status is
            the same. The reason of a failure may change twice at once, and then once in this time.

    Attributes:
        full: True if the next sync must be a full one.
        revision: Number of the last local change.
        synced: All changes up to this revision are in the registry, or refused by it.
        refused: Reason of each row that the registry refused, by `service_key` or `check_key`.
    """

    def __init__(self, output_interval_s: float = 300.0) -> None:
        self.full = True
        self.revision = 1
        self.synced = 0
        self.refused: dict[str, str] = {}
        self._output_interval_s = output_interval_s
        self._services: dict[str, ServiceInstance] = {}
        self._checks: dict[str, Check] = {}
        self._node: Node | None = None
        self._sent_s: dict[str, float] = {}
        #: Rate limit for early outputs (GCRA): time at which a check has its full allowance again.
        self._paid_s: dict[str, float] = {}
        # Dicts, for their order: what changed first is sent first.
        self._dirty_services: dict[str, None] = {}
        self._dirty_checks: dict[str, None] = {}
        self._outputs: dict[str, None] = {}
        self._digest: str | None = None

    @property
    def settled(self) -> bool:
        """True if nothing has to be sent."""
        return not (self.full or self._dirty_services or self._dirty_checks)

    @property
    def is_exact(self) -> bool:
        """False if the registry holds an unknown version of a refused row, so digests differ."""
        rows = (key.partition(" ") for key in self.refused)
        return not any(
            self._services.get(row_id) is _UNKNOWN_SERVICE
            if kind == "service"
            else self._checks.get(row_id) is _UNKNOWN_CHECK
            for kind, _, row_id in rows
        )

    def touch_service(self, service_id: str) -> int:
        """Mark an instance as changed. Return the revision that contains the change."""
        self._dirty_services[service_id] = None
        self.refused.pop(service_key(service_id), None)
        self.revision += 1
        return self.revision

    def touch_check(self, check_id: str) -> int:
        """Mark a check as changed. Return the revision that contains the change."""
        self._dirty_checks[check_id] = None
        self.refused.pop(check_key(check_id), None)
        self.revision += 1
        return self.revision

    def touch_output(self, check_id: str, status: Status, output: str, now_s: float) -> bool:
        """Add a check to the next batch if its new output may be sent early.

        This is for changed outputs with the same status. The first output and a new reason of a
        failure are sent early, within a rate limit: outputs that differ each time must not load the
        registry. All other changes wait for `touch_stale_outputs`.

        Args:
            check_id: The check.
            status: Its present status.
            output: Its present output.
            now_s: Present time of the agent's clock, in seconds.

        Returns:
            True if the check is in the next batch. `settled` does not change: the registry still
            holds the rows that this ledger expects.
        """
        if self.refused and check_key(check_id) in self.refused:
            return False
        sent = self._checks.get(check_id)
        # Without a row the registration was not acknowledged yet. It may have been sent without
        # this output.
        if sent is not None:
            if sent.output == output or (sent.output and status is Status.PASSING):
                return False
            paid_s = max(now_s, self._paid_s.get(check_id, now_s))
            if paid_s - now_s > self._output_interval_s:
                return False
            self._paid_s[check_id] = paid_s + self._output_interval_s
        self._outputs[check_id] = None
        return True

    def sent_tags(self, service_id: str) -> tuple[str, ...] | None:
        """Return the tags of an instance as last acknowledged; None if it never was."""
        sent = self._services.get(service_id)
        return None if sent is None or sent is _UNKNOWN_SERVICE else sent.tags

    def require_full(self) -> None:
        """Make the next sync a full one."""
        self.full = True

    def touch_stale_outputs(self, host: HostRegistrations, now_s: float) -> bool:
        """Mark checks whose output was held back for `output_interval_s`.

        Return True if there are any.
        """
        before = len(self._dirty_checks)
        for check_id, sent in self._checks.items():
            row = host.check_row(check_id)
            if row is None or row.output == sent.output:
                continue
            if now_s - self._sent_s.get(check_id, now_s) >= self._output_interval_s:
                self._dirty_checks[check_id] = None
        return len(self._dirty_checks) > before

    def presume(self, host: HostRegistrations, now_s: float) -> None:
        """Count the present rows as held by the registry, as they are after most restarts.

        Call `require_full` unless the registry confirms the `digest`.
        """
        self.acknowledged(msgspec.structs.replace(self._full_batch(host), revision=None), now_s)

    def digest(self) -> str | None:
        """Return the digest of what the registry should hold; None before the first full sync."""
        if self._node is None:
            return None
        if self._digest is None:
            self._digest = node_digest(self._node, self._services.values(), self._checks.values())
        return self._digest

    def next_batch(self, host: HostRegistrations, *, rows_max: int = 4096) -> Batch | None:
        """Take the next rows to send; None if there are none.

        The rows of the batch are no longer marked as changed. The caller reports the outcome by
        `acknowledged`, `failed` (which marks them again) or `refuse`.

        Args:
            host: Present registrations of this host.
            rows_max: Largest number of rows in a changes sync (1 finds the row that the registry
                refuses).
        """
        if self.full:
            return self._full_batch(host)
        self._dirty_checks |= self._outputs
        self._outputs.clear()
        batch = self._changes(host, rows_max)
        if not batch.rows:
            self.synced = self.revision
            return None
        return batch

    def acknowledged(self, batch: Batch, now_s: float, refused: Iterable[RefusedRow] = ()) -> None:
        """Record that the registry has a batch, except for rows that it refused.

        Refused rows are sent again when they change, or after `retry_denied`.
        """
        command = batch.command
        if command.full:
            self.full = False
            self._services.clear()
            self._checks.clear()
        for service_id in command.remove_services:
            self._services.pop(service_id, None)
        for check_id in command.remove_checks:
            self._checks.pop(check_id, None)
            self._sent_s.pop(check_id, None)
            self._paid_s.pop(check_id, None)
        self._services.update((service.id, service) for service in command.services)
        self._checks.update((check.check_id, check) for check in command.checks)
        self._sent_s.update((check.check_id, now_s) for check in command.checks)
        for service_id in batch.services:
            self.refused.pop(service_key(service_id), None)
        for check_id in batch.checks:
            self.refused.pop(check_key(check_id), None)
        for row in refused:
            self._keep_refused(row)
        self._node = command.node
        self._digest = None
        if batch.revision is not None:
            self.synced = max(self.synced, batch.revision)

    def _keep_refused(self, row: RefusedRow) -> None:
        """Record the reason of a refusal, and what the registry holds instead of the row."""
        self.refused[row.key] = row.reason
        kind, _, row_id = row.key.partition(" ")
        if kind == "service":
            self._services.pop(row_id, None)
            if row.service is not None:
                self._services[row_id] = row.service
        else:
            self._checks.pop(row_id, None)
            if row.check is not None:
                self._checks[row_id] = row.check

    def retry_denied(self) -> None:
        """Mark refused rows to be sent again: there may be a permission, or room, by now."""
        self.full |= not self.is_exact
        for key in self.refused:
            kind, _, row_id = key.partition(" ")
            (self._dirty_services if kind == "service" else self._dirty_checks)[row_id] = None

    def failed(self, batch: Batch, *, definite: bool) -> None:
        """Put the rows of a failed batch back.

        Args:
            batch: The batch.
            definite: True if it certainly had no effect. Otherwise the next sync is full.
        """
        if batch.command.full or not definite:
            self.full = True
            return
        self._dirty_services = dict.fromkeys(batch.services) | self._dirty_services
        self._dirty_checks = dict.fromkeys(batch.checks) | self._dirty_checks

    def refuse(self, batch: Batch, why: str) -> None:
        """Record that the registry refuses these rows.

        They are sent again when they change, or after `retry_denied`.
        """
        for service_id in batch.services:
            self.refused[service_key(service_id)] = why
        for check_id in batch.checks:
            self.refused[check_key(check_id)] = why
        if batch.revision is not None:
            self.synced = max(self.synced, batch.revision)

    def assume(
        self, host: HostRegistrations, service_ids: Iterable[str], check_ids: Iterable[str]
    ) -> None:
        """Start again from the ids that the registry holds, with unknown content.

        All rows of this host are then sent in parts, and ids that are not registered here are
        removed. This is for hosts whose full sync is too large or refused.
        """
        self.full = False
        self._services = dict.fromkeys(service_ids, _UNKNOWN_SERVICE)
        self._checks = dict.fromkeys(check_ids, _UNKNOWN_CHECK)
        self._digest = None
        self._dirty_services = dict.fromkeys([*host.service_rows(), *self._services])
        self._dirty_checks = dict.fromkeys([*host.check_ids(), *self._checks])
        self.revision += 1

    def _full_batch(self, host: HostRegistrations) -> Batch:
        """Take all rows. The size is not limited; see `assume` for hosts that are too large."""
        rows = [host.check_row(check_id) for check_id in host.check_ids()]
        services = tuple(host.service_rows().values())
        checks = tuple(row for row in rows if row is not None)
        self._dirty_services.clear()
        self._dirty_checks.clear()
        self._outputs.clear()
        return Batch(
            command=NodeSync(node=host.node, services=services, checks=checks, full=True),
            revision=self.revision,
            services=tuple(service.id for service in services),
            checks=tuple(check.check_id for check in checks),
        )

    def _changes(self, host: HostRegistrations, rows_max: int) -> Batch:
        """Collect the rows that differ. Services come first, as a check needs its service."""
        capacity = _Capacity(rows_max)
        gone_services, services = [], []
        desired = host.service_rows()
        for service_id in _take(self._dirty_services, capacity):
            service = desired.get(service_id)
            if service is None and service_id in self._services:
                gone_services.append(service_id)
            elif service is not None and service != self._services.get(service_id):
                services.append(service)
                capacity.use(service)
        gone_checks, checks = [], []
        for check_id in _take(self._dirty_checks, capacity):
            row = host.check_row(check_id)
            if row is None and check_id in self._checks:
                gone_checks.append(check_id)
            elif row is not None and row != self._checks.get(check_id):
                checks.append(row)
                capacity.use(row)
        return Batch(
            command=NodeSync(
                node=host.node,
                services=tuple(services),
                checks=tuple(checks),
                remove_services=tuple(gone_services),
                remove_checks=tuple(gone_checks),
            ),
            revision=None if self._dirty_services or self._dirty_checks else self.revision,
            services=(*(service.id for service in services), *gone_services),
            checks=(*(check.check_id for check in checks), *gone_checks),
        )


class _Capacity:
    """Number of rows and bytes that still fit into a batch."""

    def __init__(self, rows_max: int) -> None:
        self._rows = rows_max
        self._bytes = SYNC_BYTES_MAX

    @property
    def left(self) -> bool:
        return self._rows > 0 and self._bytes > 0

    def use(self, row: ServiceInstance | Check) -> None:
        self._rows -= 1
        self._bytes -= encoded_bytes(without_tags(row) if isinstance(row, Check) else row)


def _take(dirty: dict[str, None], capacity: _Capacity) -> Iterable[str]:
    """Remove and yield ids from the front while there is capacity."""
    while dirty and capacity.left:
        key = next(iter(dirty))
        del dirty[key]
        yield key


#: Rows with unknown content. They equal no real row, so the real one is always sent.
_UNKNOWN_SERVICE = ServiceInstance(node="", id="", name="")
_UNKNOWN_CHECK = Check(node="", check_id="")
