"""Checks of hosts without an agent. Each of these checks runs on one of the servers.

Every server computes by itself which checks it runs. Among the live servers (the leases of their
hosts show it), the one with the highest hash over its name and the check's owns the check
(rendezvous hashing, Thaler and Ravishankar 1998). When a server dies, only its checks move, to the
others in equal shares, as soon as its lease has ended. For a moment two servers, or none, may run a
check. That does no harm: only changes of a check's status are written, and only if the catalog
still has the row that was compared.

A server that has had no contact with a leader for a while stops probing: it could not write
results, and the others have taken over. A new owner begins with the status in the catalog.

Probes connect to any address in the catalog, so they must be enabled in `[external_checks]`,
except for the outside services that an operator has listed. Scripts never run here.
"""

import asyncio
from collections.abc import Callable, Coroutine, Iterable, Mapping
from random import Random
from typing import Any, Protocol

import msgspec
import structlog

from raftreg.config import ExternalCheckSettings
from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import ALL, Topic
from raftreg.core.commands import CatalogVerb, CheckOp, Command, Deregister, ServiceOp, Txn
from raftreg.core.config.entries import TERMINATING_GATEWAY
from raftreg.core.view.delta import CatalogDelta
from raftreg.digests import blake2b
from raftreg.errors import RaftregError, StoreFull
from raftreg.model import Check, Node, ServiceInstance, Status
from raftreg.runtime.background import keep_running, run_logged
from raftreg.runtime.clock import Clock
from raftreg.schema.catalog.checks import CheckDefinition, CheckKind
from raftreg.schema.catalog.external_checks import (
    HOST_CHECK,
    HOST_CHECK_NAME,
    external_definition,
    host_definition,
    is_external,
)
from raftreg_agent.checks.change_log import ChangeLog
from raftreg_agent.checks.machine import CheckMachine, CheckResult, thresholds_of
from raftreg_agent.checks.runners import Runner
from raftreg_agent.checks.scheduler import CheckScheduler

TICK_S = 0.5
WRITES_MAX = 32  #: writes in flight at once

_log = structlog.get_logger(__name__)


class ExternalRegistry(Protocol):
    """Access of external checks to this server and the registry."""

    def me(self) -> str:
        """Return the name of this server."""
        ...

    def members(self) -> frozenset[str]:
        """Return the names of the live servers; empty while this server knows no leader."""
        ...

    def catalog(self) -> Catalog:
        """Return the catalog of this server."""
        ...

    def probes(self, node: str, service_id: str) -> bool:
        """Return whether servers run the checks of an instance; "": those of the host itself."""
        ...

    def critical_s(self, node: str, check_id: str) -> float:
        """Return the seconds for which a check has been critical; 0 if that is unknown."""
        ...

    def on_change(
        self,
        changed: Callable[[tuple[Topic, ...], tuple[CatalogDelta, ...], int], None],
    ) -> None:
        """Add a callback for changes of the catalog."""
        ...

    async def write(self, command: Command) -> bool:
        """Write a command. Return False if a condition in it did not hold.

        Raises:
            RaftregError: It was not written, or the outcome is unknown.
        """
        ...


def owner_of(key: str, members: Iterable[str]) -> str:
    """Return the member that owns a check.

    Args:
        key: Key of the check.
        members: Names of the live servers; at least one.
    """
    return max(members, key=lambda member: (_weight(member, key), member))


def _weight(member: str, key: str) -> bytes:
    return blake2b(f"{member}\0{key}".encode(), 8)


class _OwnedCheck:
    __slots__ = ("definition", "machine", "node", "writing")

    def __init__(self, node: str, definition: CheckDefinition, machine: CheckMachine) -> None:
        self.node = node
        self.definition = definition
        self.machine = machine
        self.writing = False


class ExternalChecks:
    """Runs this server's share of the checks of all hosts without an agent.

    Args:
        registry: Access to this server and the registry.
        runners: Runner for each kind of check.
        settings: Limits.
        clock: Source of time.
        rng: Source of jitter.
        forget_after_s: Seconds after which an unreachable host is deregistered.

    Attributes:
        edges_total: Number of changed statuses that were written.
    """

    def __init__(
        self,
        registry: ExternalRegistry,
        runners: Mapping[CheckKind, Runner],
        settings: ExternalCheckSettings,
        clock: Clock,
        rng: Random,
        *,
        forget_after_s: float,
    ) -> None:
        self._registry = registry
        self._settings = settings
        self._clock = clock
        self._forget_after_s = forget_after_s
        pacer = _Pacer(clock, settings.probes_per_s_max)
        self._kinds = _PROBED & runners.keys()
        self._scheduler = CheckScheduler(
            {kind: _Paced(runners[kind], pacer) for kind in self._kinds},
            clock,
            rng,
            observed=self._observed,
            expired=lambda _: None,
            in_flight_max=settings.in_flight_max,
        )
        self._members: frozenset[str] = frozenset()
        #: Hosts without an agent, with the keys of their checks that run here.
        self._nodes: dict[str, set[str]] = {}
        #: Checks that run here, by "node NUL check id".
        self._owned: dict[str, _OwnedCheck] = {}
        self._changed_nodes: set[str] = set()
        self._all_changed = True
        self._limit_logged = False
        self._wake = asyncio.Event()
        self._tasks: asyncio.TaskGroup | None = None
        self._writes = asyncio.Semaphore(WRITES_MAX)
        self._change_log = ChangeLog("external_check_changed")
        self.edges_total = 0
        registry.on_change(self._on_change)

    @property
    def count(self) -> int:
        """Number of checks that run here now."""
        return len(self._owned)

    @property
    def probes_total(self) -> int:
        """Number of probes that have ended."""
        return self._scheduler.probes_total

    async def run(self, tasks: asyncio.TaskGroup) -> None:
        """Run checks until cancelled.

        Args:
            tasks: Owns the tasks of probes and writes.
        """
        self._tasks = tasks
        self._all_changed = True  # a run that has failed has given up its checks
        scheduling = tasks.create_task(keep_running("probes", lambda: self._scheduler.run(tasks)))
        try:
            while True:
                self.step()
                self._wake.clear()
                try:
                    async with asyncio.timeout(TICK_S if self._nodes else None):
                        await self._wake.wait()
                except TimeoutError:
                    continue
        finally:
            for key in list(self._owned):
                self._disown(key)
            scheduling.cancel()

    def look(self) -> None:
        """Start what is due now.

        Tests and the simulator call this after they have moved the clock.
        """
        self.step()
        self._scheduler.step()

    def step(self) -> None:
        """Start and stop checks after changes of the catalog or of the live servers.

        Also deregister services and hosts that are critical for too long.
        """
        members = self._registry.members()
        if members != self._members:
            self._members = members
            self._changed_nodes |= self._nodes.keys()
        if self._all_changed:
            self._all_changed = False
            nodes = self._registry.catalog().nodes
            found = {name for name, node in nodes.items() if is_external(node)}
            self._changed_nodes |= found | self._nodes.keys()
        for name in sorted(self._changed_nodes):
            self._assign(name)
        self._changed_nodes.clear()
        self._deregister_due()

    # -- owned checks ----------------------------------------------------------------------------

    def _on_change(
        self, topics: tuple[Topic, ...], deltas: tuple[CatalogDelta, ...], index: int
    ) -> None:
        """Mark changed hosts without an agent for the next `step`, and wake `run`."""
        del index
        if ALL in topics or ("config", TERMINATING_GATEWAY) in topics:
            self._all_changed = True
            self._wake.set()
            return
        for delta in deltas:
            known = delta.node in self._nodes
            if known or (isinstance(delta.row, Node) and is_external(delta.row)):
                self._changed_nodes.add(delta.node)
                self._wake.set()

    def _assign(self, name: str) -> None:
        """Start the checks of a host that this server owns, and stop all others."""
        node = self._registry.catalog().nodes.get(name)
        wanted: dict[str, CheckDefinition] = {}
        if node is not None and is_external(node):
            self._nodes.setdefault(name, set())
            if self._registry.me() in self._members:
                wanted = self._owned_checks(node)
        for key in sorted(self._nodes.get(name, set()) - wanted.keys()):
            self._disown(key)
        for key, definition in wanted.items():
            self._own_check(key, name, definition)
        if not is_external(node):
            self._nodes.pop(name, None)

    def _owned_checks(self, node: Node) -> dict[str, CheckDefinition]:
        """Return the checks of a host that this server owns, by key.

        These are the checks in the catalog that can be probed, and the check of the host itself.
        """
        catalog = self._registry.catalog()
        found = [external_definition(check, node.address) for check in catalog.checks_of(node.name)]
        found.append(host_definition(node, catalog))
        keyed = {
            f"{node.name}\0{one.check_id}": one
            for one in found
            if one is not None and one.kind in self._kinds
            if self._registry.probes(node.name, one.service_id)
        }
        me = self._registry.me()
        return {key: one for key, one in keyed.items() if owner_of(key, self._members) == me}

    def _own_check(self, key: str, node: str, definition: CheckDefinition) -> None:
        """Start a check, or apply its new definition. Beyond `checks_max` only log a warning."""
        check = self._owned.get(key)
        if check is None:
            if len(self._owned) >= self._settings.checks_max:
                self._log_limit(key)
                return
            row = self._row(node, definition.check_id)
            machine = CheckMachine(
                thresholds_of(definition),
                self._clock.monotonic(),
                status=Status.CRITICAL if row is None else row.status,
                output="" if row is None else row.output,
            )
            passed_s = self._registry.critical_s(node, definition.check_id)
            machine.resume(definition, self._after_s(definition), passed_s)
            self._owned[key] = _OwnedCheck(node, definition, machine)
            self._nodes[node].add(key)
        elif check.definition != definition:
            check.definition = definition
            check.machine.reconfigure(thresholds_of(definition), 0.0, self._clock.monotonic())
        self._scheduler.put(msgspec.structs.replace(definition, check_id=key))

    def _log_limit(self, key: str) -> None:
        if not self._limit_logged:
            self._limit_logged = True
            limit = self._settings.checks_max
            _log.warning("too_many_external_checks", limit=limit, first=key.replace("\0", "/"))

    def _disown(self, key: str) -> None:
        check = self._owned.pop(key, None)
        if check is not None:
            self._scheduler.remove(key)
            self._nodes[check.node].discard(key)
            self._limit_logged = False

    def _row(self, node: str, check_id: str) -> Check | None:
        return self._registry.catalog().check(node, check_id)

    # -- results ---------------------------------------------------------------------------------

    def _observed(self, key: str, result: CheckResult) -> None:
        """Apply the result of a probe, and write the status if the catalog has another."""
        check = self._owned.get(key)
        if check is None:
            return
        check.machine.observe(result, self._clock.monotonic())
        row = self._row(check.node, check.definition.check_id)
        # Write the first output, as the reason of a check that fails from the start. Later ones are
        # not written.
        has_output = row is not None and (row.output or not check.machine.output)
        if row is not None and row.status is check.machine.status and has_output:
            return
        if row is None and check.definition.check_id != HOST_CHECK:
            return  # deregistered meanwhile
        self._spawn(check, self._write_status(check, row))

    async def _write_status(self, check: _OwnedCheck, row: Check | None) -> None:
        """Write the status of a check, if the catalog still has the row that was compared."""
        machine = check.machine
        if row is None:
            row = Check(node=check.node, check_id=HOST_CHECK, name=HOST_CHECK_NAME)
        shown = msgspec.structs.replace(row, status=machine.status, output=machine.output)
        is_new = shown.status is not row.status
        rows = [shown, msgspec.structs.replace(shown, output="")] if is_new else [shown]
        ops = (CheckOp(verb=CatalogVerb.CAS, check=each, index=row.modify_index) for each in rows)
        if await self._write(check, *(Txn(operations=(op,)) for op in ops)):
            self.edges_total += 1
            self._change_log.changed(check.node, check.definition, shown.status, shown.output)

    def _after_s(self, check: CheckDefinition) -> float:
        return self._forget_after_s if check.check_id == HOST_CHECK else check.deregister_after_s

    def _deregister_due(self) -> None:
        """Deregister instances and hosts that are critical for too long, also in the catalog."""
        now_s = self._clock.monotonic()
        for check in list(self._owned.values()):
            after_s = self._after_s(check.definition)
            if not check.writing and check.machine.deregister_due(after_s, now_s):
                row = self._row(check.node, check.definition.check_id)
                if row is not None and row.status is Status.CRITICAL:
                    self._spawn(check, self._deregister(check, row))

    async def _deregister(self, check: _OwnedCheck, row: Check) -> None:
        """Remove the instance or the host of a check that has been critical for too long."""
        if row.check_id == HOST_CHECK:
            if await self._write(check, Deregister(node=check.node)):
                _log.warning("external_host_forgotten", node=check.node)
            return
        if not row.service_id:
            return
        still = CheckOp(verb=CatalogVerb.CAS, check=row, index=row.modify_index)
        instance = ServiceInstance(node=row.node, id=row.service_id, name=row.service_name)
        gone = ServiceOp(verb=CatalogVerb.DELETE, service=instance)
        if await self._write(check, Txn(operations=(still, gone))):
            _log.warning("external_service_deregistered", node=row.node, service=row.service_id)

    async def _write(self, check: _OwnedCheck, command: Command, *smaller: Command) -> bool:
        """Write a command, or a smaller one if the store is full.

        Return False if a condition did not hold or the write failed.
        """
        try:
            async with self._writes:
                return await self._registry.write(command)
        except RaftregError as error:
            if smaller and isinstance(error, StoreFull):
                return await self._write(check, *smaller)
            # The next probe compares with the catalog again.
            _log.info("external_check_not_written", node=check.node, reason=error.message)
            return False

    def _spawn(self, check: _OwnedCheck, work: Coroutine[Any, Any, None]) -> None:
        """Start a write, unless one of this check is in flight.

        The next probe writes later changes.
        """
        if check.writing or self._tasks is None:
            work.close()
            return
        check.writing = True

        async def written() -> None:
            try:
                await run_logged("result of an external check", work)
            finally:
                check.writing = False

        self._tasks.create_task(written(), name=f"external check of {check.node}")


_PROBED = frozenset(
    {CheckKind.HTTP, CheckKind.TCP, CheckKind.UDP, CheckKind.GRPC, CheckKind.H2PING}
)


class _Pacer:
    """Limits the number of probes that start per second."""

    def __init__(self, clock: Clock, per_s_max: int) -> None:
        self._clock = clock
        self._gap_s = 1 / per_s_max
        self._next_s = float("-inf")

    async def turn(self) -> None:
        now_s = self._clock.monotonic()
        at_s = max(now_s, self._next_s)
        self._next_s = at_s + self._gap_s
        if at_s > now_s:
            await asyncio.sleep(at_s - now_s)


class _Paced:
    """A runner that waits for the pacer first."""

    def __init__(self, runner: Runner, pacer: _Pacer) -> None:
        self._runner = runner
        self._pacer = pacer

    async def run(self, check: CheckDefinition) -> CheckResult:
        """See `Runner`."""
        await self._pacer.turn()
        return await self._runner.run(check)
