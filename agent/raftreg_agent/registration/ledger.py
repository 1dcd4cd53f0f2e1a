"""Differences between this host's registrations and what the registry is known to hold. Pure.

There are two kinds of syncs, as in Consul's `agent/ae`. A *full* sync sends all rows and makes the
registry remove all others of this host. A *changes* sync sends only rows that differ from those
acknowledged. If the outcome of a sync is unknown, the next one is full, as the registry may hold a
row that this ledger does not know.

A sync has whole groups of rows (`groups`). After the refusal of a group, a *health* sync writes its
statuses into the rows that the registry has.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Protocol

import msgspec
from msgspec.structs import replace

from raftreg.core.catalog.digest import node_digest
from raftreg.core.commands import NodeSync
from raftreg.core.limits.sizes import encoded_bytes, without_tags
from raftreg.model import SIDECAR_CHECK_PREFIX, Check, Node, ServiceInstance, Status
from raftreg.schema.catalog.node_sync import RefusedRow, check_key, service_key
from raftreg_agent.registration.causes import RowCauses
from raftreg_agent.registration.groups import (
    Group,
    GroupId,
    difference,
    group_of,
    health_only,
    severity,
)

#: Below the body limit of a server (1 MiB) and of a log entry (1.5 MiB), with margin for framing.
SYNC_BYTES_MAX = 700_000

#: The output of a sidecar's check changes rarely, and is the cause in the list of problems.
_SIDECAR_OUTPUT_S = 5.0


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

    def checks_of(self, service_id: str) -> Iterable[Check]:
        """Return the rows of an instance's checks."""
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
        groups: Groups of these rows.
        is_partial: Its group is too large for one sync, so the command lacks some of the checks.
        is_health: It is a health sync, after which its rows are still refused.
    """

    command: NodeSync
    revision: int | None
    services: tuple[str, ...] = ()
    checks: tuple[str, ...] = ()
    groups: tuple[GroupId, ...] = ()
    is_partial: bool = False
    is_health: bool = False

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
        causes: Reasons of the changes that the registry lacks.
    """

    def __init__(self, output_interval_s: float = 300.0) -> None:
        self.full = True
        self.revision = 1
        self.synced = 0
        self.refused: dict[str, str] = {}
        self.causes = RowCauses()
        self._output_interval_s = output_interval_s
        self._services: dict[str, ServiceInstance] = {}
        self._checks: dict[str, Check] = {}
        self._groups: dict[GroupId, dict[str, Check]] = {}
        self._node: Node | None = None
        #: The node as the registry showed it, if no sync was acknowledged since.
        self._read_node: Node | None = None
        #: Refused groups that wait for a health sync, and whether it may grow the store.
        self._health_due: dict[GroupId, bool] = {}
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
        return not (self.full or self._dirty_services or self._dirty_checks or self._health_due)

    @property
    def is_exact(self) -> bool:
        """False if the registry holds an unknown version of a refused row, so digests differ."""
        keys = (key.partition(" ") for key in self.refused)
        rows = (
            self._services.get(row_id) if kind == "service" else self._checks.get(row_id)
            for kind, _, row_id in keys
        )
        return all(row is None or row.node for row in rows)

    def touch_service(self, service_id: str) -> int:
        """Mark an instance as changed. Return the revision that contains the change."""
        self._dirty_services[service_id] = None
        self.refused.pop(service_key(service_id), None)
        self.revision += 1
        return self.revision

    def touch_check(self, check_id: str) -> int:
        """Mark a check as changed. Return the revision that contains the change."""
        self._dirty_checks[check_id] = None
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
            if paid_s - now_s > self._interval_s(check_id):
                return False
            self._paid_s[check_id] = paid_s + self._interval_s(check_id)
        self._outputs[check_id] = None
        return True

    def allow_output(self, check_id: str) -> None:
        """Restart the rate limit of `touch_output` for a check."""
        self._paid_s.pop(check_id, None)

    def _interval_s(self, check_id: str) -> float:
        is_of_sidecar = check_id.startswith(SIDECAR_CHECK_PREFIX)
        return _SIDECAR_OUTPUT_S if is_of_sidecar else self._output_interval_s

    def sent_tags(self, service_id: str) -> tuple[str, ...] | None:
        """Return the tags of an instance as last acknowledged; None if it never was."""
        sent = self._services.get(service_id)
        return None if sent is None or not sent.node else sent.tags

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
            if now_s - self._sent_s.get(check_id, now_s) >= self._interval_s(check_id):
                self._dirty_checks[check_id] = None
        return len(self._dirty_checks) > before

    def presume(self, host: HostRegistrations, now_s: float) -> None:
        """Count the present rows as held by the registry, as they are after most restarts.

        Call `require_full` unless the registry confirms the `digest`.
        """
        self.acknowledged(replace(self._full_batch(host), revision=None), now_s)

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
            rows_max: Largest number of rows in a changes sync, unless one group has more.
        """
        if self.full:
            return self._full_batch(host)
        if health := self._health_batch(host):
            return health
        self._dirty_checks |= self._outputs
        self._outputs.clear()
        batch = self._changes(host, rows_max)
        if not batch.rows:
            self.synced = self.revision
            return None
        return batch

    def reports_failure(self, batch: Batch) -> bool:
        """Return whether a batch removes an instance, or worsens the status of a check."""
        return bool(batch.command.remove_services) or any(
            severity(row) > severity(self._checks.get(row.check_id, row))
            for row in batch.command.checks
        )

    def acknowledged(self, batch: Batch, now_s: float, refused: Iterable[RefusedRow] = ()) -> None:
        """Record that the registry has a batch, except for rows that it refused.

        Refused rows are sent again when their group changes, or after `retry_denied`.
        """
        self._hold(batch.command, now_s)
        if self.refused and not batch.is_health:
            self._forget_refusals(batch.services, batch.checks)
        if groups := [group for row in refused for group in self._keep_refused(row)]:
            self._after_refusal(batch, groups)
        elif batch.is_health:
            self._health_due.pop(batch.groups[0], None)
        elif batch.is_partial:
            self._dirty_checks |= dict.fromkeys(batch.checks)
        elif batch.revision is not None:
            self.synced = max(self.synced, batch.revision)

    def _hold(self, command: NodeSync, now_s: float) -> None:
        """Apply a sync to the rows that the registry is known to hold."""
        if command.full:
            self._start_again()
        for service_id in command.remove_services:
            self._services.pop(service_id, None)
            for check_id in list(self._groups.get(GroupId(service_id), ())):
                self._hold_check(check_id, None)
        for check_id in command.remove_checks:
            self._hold_check(check_id, None)
        self._services.update((service.id, service) for service in command.services)
        for check in command.checks:
            self._hold_check(check.check_id, check)
            self._sent_s[check.check_id] = now_s
        self._node, self._read_node, self._digest = command.node, None, None

    def _hold_check(self, check_id: str, row: Check | None) -> None:
        """Record the registry's row of a check; None if it has none."""
        if old := self._checks.pop(check_id, None):
            group = group_of(old)
            del self._groups[group][check_id]
            if not self._groups[group]:
                del self._groups[group]
        if row is not None:
            self._checks[check_id] = self._groups.setdefault(group_of(row), {})[check_id] = row
        else:
            self._sent_s.pop(check_id, None)
            self._paid_s.pop(check_id, None)

    def _start_again(self) -> None:
        self.full = False
        self._services, self._checks, self._groups, self._digest = {}, {}, {}, None
        self._sent_s, self._paid_s = {}, {}

    def _forget_refusals(self, service_ids: Iterable[str], check_ids: Iterable[str]) -> None:
        for key in (*map(service_key, service_ids), *map(check_key, check_ids)):
            self.refused.pop(key, None)

    def _keep_refused(self, row: RefusedRow) -> list[GroupId]:
        """Record a refusal, and what the registry holds instead. Return the groups of both rows."""
        self.refused[row.key] = row.reason
        kind, _, row_id = row.key.partition(" ")
        if kind == "service":
            self._services.pop(row_id, None)
            if row.service is not None:
                self._services[row_id] = row.service
            return [GroupId(row_id)]
        sent = self._checks.get(row_id)
        self._hold_check(row_id, row.check)
        return [group_of(check) for check in (sent, row.check) if check]

    def _after_refusal(self, batch: Batch, groups: Iterable[GroupId]) -> None:
        """Plan health syncs. After the refusal of one, try one that does not grow the store."""
        if not batch.is_health:
            self._health_due |= dict.fromkeys(groups, True)
        elif self._health_due.pop(batch.groups[0], False):
            self._health_due[batch.groups[0]] = False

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

        They are sent again when their group changes, or after `retry_denied`.
        """
        for service_id in batch.services:
            self.refused[service_key(service_id)] = why
        for check_id in batch.checks:
            self.refused[check_key(check_id)] = why
        self._after_refusal(batch, batch.groups)

    def assume(
        self, host: HostRegistrations, service_ids: Iterable[str], check_ids: Iterable[str]
    ) -> None:
        """Start again from the ids that the registry holds, with unknown content.

        All rows of this host are then sent in parts, and ids that are not registered here are
        removed. This is for hosts whose full sync is too large or refused.
        """
        self._start_again()
        self.learn(
            None,
            (ServiceInstance(node="", id=key, name="") for key in service_ids),
            (Check(node="", check_id=key) for key in check_ids),
        )
        self._dirty_services = dict.fromkeys([*host.service_rows(), *self._services])
        self._dirty_checks = dict.fromkeys([*host.check_ids(), *self._checks])
        self.revision += 1

    def learn(
        self, node: Node | None, services: Iterable[ServiceInstance], checks: Iterable[Check]
    ) -> None:
        """Record rows as the API of the registry shows them, for health syncs after `assume`.

        The API omits details. So the rows are kept without a node name, and equal no row here.
        """
        self._read_node = node
        self._services.update((row.id, replace(row, node="")) for row in services)
        for row in checks:
            self._hold_check(row.check_id, replace(row, node=""))

    def _full_batch(self, host: HostRegistrations) -> Batch:
        """Take all rows. The size is not limited; see `assume` for hosts that are too large."""
        rows = [host.check_row(check_id) for check_id in host.check_ids()]
        services = tuple(host.service_rows().values())
        checks = tuple(row for row in rows if row is not None)
        self._dirty_services.clear()
        self._dirty_checks.clear()
        self._outputs.clear()
        self._health_due.clear()
        return Batch(
            command=NodeSync(node=host.node, services=services, checks=checks, full=True),
            revision=self.revision,
            services=tuple(service.id for service in services),
            checks=tuple(check.check_id for check in checks),
        )

    def _versions(self, host: HostRegistrations, group: GroupId) -> tuple[Group, Group]:
        """Return a group as this host has it, and as the registry does.

        A check that has moved belongs only to its new group.
        """
        service_id, check_id = group.service_id, group.check_id
        rows = host.checks_of(service_id) if service_id else [host.check_row(check_id)]
        own = {row.check_id: row for row in rows if row and row.service_id == service_id}
        held = {
            key: row
            for key, row in self._groups.get(group, {}).items()
            if key in own or host.check_row(key) is None
        }
        service = host.service_rows().get(service_id)
        return Group(service, own), Group(self._services.get(service_id), held)

    def _health_batch(self, host: HostRegistrations) -> Batch | None:
        """Return the next health sync; None if no refused group needs one."""
        node = self._read_node or self._node or host.node
        if node.id != host.node.id:  # the rows of another host with this name must not change
            node = host.node
        while self._health_due:
            group, may_grow = next(iter(self._health_due.items()))
            command = health_only(node, *self._versions(host, group), may_grow=may_grow)
            if _count(command):
                return replace(_batch(node, {group: command}), is_health=True)
            del self._health_due[group]
        return None

    def _dirty_groups(self, host: HostRegistrations) -> Iterator[GroupId]:
        """Yield the group of the first marked row, until the caller has removed all marks."""
        while self._dirty_services:
            yield GroupId(next(iter(self._dirty_services)))
        while self._dirty_checks:
            check_id = next(iter(self._dirty_checks))
            row = host.check_row(check_id) or self._checks.get(check_id)
            yield group_of(row) if row else GroupId("", check_id)

    def _changes(self, host: HostRegistrations, rows_max: int) -> Batch:
        """Collect the groups that differ: as many as fit, and at least one."""
        parts: dict[GroupId, NodeSync] = {}
        rows = size_bytes = 0
        for group in self._dirty_groups(host):
            own, held = self._versions(host, group)
            part = difference(host.node, own, held, self._dirty_checks)
            more = _count(part)
            rows += more
            size_bytes += encoded_bytes((part.services, [*map(without_tags, part.checks)]))
            if parts and (rows > rows_max or size_bytes > SYNC_BYTES_MAX):
                return _batch(host.node, parts)
            members = {group.check_id, *own.checks, *held.checks}
            self._dirty_services.pop(group.service_id, None)
            for check_id in members:
                self._dirty_checks.pop(check_id, None)
            if self.refused:
                services, checks = _ids(part)
                self._forget_refusals({group.service_id} - {*services}, members - {*checks})
            if more:
                parts[group] = part
                if size_bytes > SYNC_BYTES_MAX:
                    first = _first_part(part)
                    return replace(_batch(host.node, parts), command=first, is_partial=True)
        return _batch(host.node, parts, self.revision)


def _count(sync: NodeSync) -> int:
    """Return the number of rows that a sync names."""
    written = len(sync.services) + len(sync.checks)
    return written + len(sync.remove_services) + len(sync.remove_checks)


def _ids(command: NodeSync) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return the ids of the instances and of the checks that a sync names."""
    return (
        (*(row.id for row in command.services), *command.remove_services),
        (*(row.check_id for row in command.checks), *command.remove_checks),
    )


def _batch(node: Node, parts: Mapping[GroupId, NodeSync], revision: int | None = None) -> Batch:
    """Join the syncs of groups."""
    command = NodeSync(
        node=node,
        services=tuple(row for part in parts.values() for row in part.services),
        checks=tuple(row for part in parts.values() for row in part.checks),
        remove_services=tuple(key for part in parts.values() for key in part.remove_services),
        remove_checks=tuple(key for part in parts.values() for key in part.remove_checks),
    )
    services, checks = _ids(command)
    return Batch(
        command=command, revision=revision, services=services, checks=checks, groups=tuple(parts)
    )


def _first_part(command: NodeSync) -> NodeSync:
    """Cut the sync of one group to `SYNC_BYTES_MAX`. Its worst checks stay, and so its health."""
    checks, size_bytes = [], encoded_bytes(command.services)
    for row in sorted(command.checks, key=severity, reverse=True):
        checks.append(row)
        size_bytes += encoded_bytes(without_tags(row))
        if size_bytes > SYNC_BYTES_MAX:
            break
    return replace(command, checks=tuple(checks))
