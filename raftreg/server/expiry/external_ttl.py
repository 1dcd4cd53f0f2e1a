"""TTL checks of nodes without an agent: the leader keeps the heartbeats in memory.

The rules are those of leases (`raftreg.server.expiry.leases`): any server takes a heartbeat and
sends it to the leader, who confirms its leadership first; a new leader starts all terms anew, and a
stalled one expires nothing before it could hear heartbeats again. Only a change of a check's status
is written to the log, on the condition that the check is still at the index that was judged.
"""

import asyncio
from collections.abc import Callable
from typing import Final

import msgspec
import structlog

from raftreg.core.changes import ALL, Topic
from raftreg.core.commands import CatalogVerb, CheckOp, ServiceOp, Txn
from raftreg.core.expiry.absences import critical_s
from raftreg.core.expiry.lease import LeaseTable, left_s
from raftreg.core.results import TxnResult
from raftreg.core.view.delta import CatalogDelta
from raftreg.errors import InvalidRequest, NoLeader, NotFound, RaftregError, UnknownOutcome
from raftreg.model import Check, ServiceInstance, Status
from raftreg.raft.api import ReplicaAPI
from raftreg.runtime.clock import Clock
from raftreg.schema.catalog.checks import CheckDefinition, CheckKind
from raftreg.schema.catalog.external_checks import external_definition, is_external
from raftreg.server.cluster.leader_channel import LeaderChannel, LeaderRequest, Refusable
from raftreg.server.cluster.leadership import Leadership
from raftreg.server.expiry.timer import EXPIRY_TIMEOUT_S, ExpiryTimer, PendingExpiries
from raftreg.server.history.actors import by_servers
from raftreg.server.machine import RegistryMachine
from raftreg.server.writes import PROPOSAL_TIMEOUT_S, propose_in_term

TTL_EXPIRED: Final = "TTL expired"
ATTEMPTS_MAX = 4  #: writes for one heartbeat, when its check changes at the same time
DEREGISTER_CHECK_S = 5.0  #: interval of the search for services that were critical for too long

_log = structlog.get_logger(__name__)


class Heartbeat(msgspec.Struct, frozen=True):
    """Status of a TTL check, as reported by its owner."""

    node: str
    check_id: str
    status: Status
    output: str = ""

    @property
    def key(self) -> str:
        """Return the key of the check in the lease table."""
        return f"{self.node}\0{self.check_id}"


_HEARTBEAT: Final = LeaderRequest(b"external-ttl\n", Heartbeat, Refusable)


class ExternalTtls:
    """Sends heartbeats to the leader, and expires TTL checks while this server leads.

    Args:
        replica: Confirms leadership, takes proposals.
        leadership: Reports the term of this server.
        leader: Sends the heartbeats.
        machine: Holds the catalog.
        clock: Source of time.
        enabled: Servers run the checks of nodes without an agent (`[external_checks]`).
        delay_s: Returns the delay of expiries while many hosts are silent (`core.expiry.hold`).

    Attributes:
        timer: Sleeps until the next expiry.
    """

    def __init__(
        self,
        replica: ReplicaAPI,
        leadership: Leadership,
        leader: LeaderChannel,
        machine: RegistryMachine,
        clock: Clock,
        *,
        enabled: bool,
        delay_s: Callable[[], float],
    ) -> None:
        self._delay_s = delay_s
        self._replica = replica
        self._leadership = leadership
        self._leader = leader
        self._machine = machine
        self._clock = clock
        self._enabled = enabled
        self._restarted_s = clock.monotonic()
        self._leases = LeaseTable()
        #: TTL checks of nodes without an agent, by key.
        self._checks: dict[str, CheckDefinition] = {}
        self._critical_since_s: dict[str, float] = {}
        self._pending = PendingExpiries()
        self.timer = ExpiryTimer(clock)
        leadership.on_change(self._restart_terms)
        machine.on_change(self._changed, ignores_keys=True)
        leader.handle(_HEARTBEAT, lambda heartbeat: Refusable.of(self._take(heartbeat)))

    # -- heartbeats ------------------------------------------------------------------------------

    async def beat(self, heartbeat: Heartbeat) -> None:
        """Send a heartbeat to the leader.

        Raises:
            NotFound: There is no such check.
            InvalidRequest: It is no TTL check, or its node has an agent.
            NoLeader: No leader took it.
        """
        if not self._enabled:
            raise InvalidRequest(
                "checks of nodes without an agent are disabled: set enabled in [external_checks]"
            )
        (await self._leader.send(_HEARTBEAT, heartbeat)).unwrap()

    async def _take(self, heartbeat: Heartbeat) -> bytes:
        """Handle a heartbeat on the leader, and write the check if its status changes.

        See `beat` for the errors. The result is empty.
        """
        term = self._leadership.term
        if term is None:
            raise NoLeader
        # Before the confirmation, so that the check does not expire while it is on its way.
        self._renew(heartbeat.key, self._definition(heartbeat))
        await self._replica.read_index()
        for _ in range(ATTEMPTS_MAX):
            await self._pending.wait((heartbeat.key,))
            if self._leadership.term != term:
                raise NoLeader
            definition, row = self._definition(heartbeat), self._row(heartbeat.key)
            assert row is not None  # or `_definition` had raised
            if row.status is heartbeat.status:
                self._renew(heartbeat.key, definition)
                return b""
            changed = msgspec.structs.replace(row, status=heartbeat.status, output=heartbeat.output)
            try:
                if await self._write((_cas(changed),), term, "heartbeat"):
                    return b""
            except UnknownOutcome:
                continue  # a heartbeat may be written twice
        raise NoLeader("the check keeps changing")

    def _definition(self, heartbeat: Heartbeat) -> CheckDefinition:
        """Return the definition of the heartbeat's check; see `beat` for the errors."""
        row = self._row(heartbeat.key)
        name = f'"{heartbeat.check_id}" of node "{heartbeat.node}"'
        if row is None:
            raise NotFound(f"Unknown check {name}")
        definition = self._ttl_definition(row)
        if definition is None:
            raise InvalidRequest(f"check {name} is not a TTL check of a node without an agent")
        return definition

    # -- following the state ---------------------------------------------------------------------

    def _row(self, key: str) -> Check | None:
        """Return the check with this key; None if it is no longer registered."""
        node, _, check_id = key.partition("\0")
        return self._machine.state.catalog.check(node, check_id)

    def _ttl_definition(self, row: Check) -> CheckDefinition | None:
        """Return the definition of a TTL check on a node without an agent, else None."""
        node = self._machine.state.catalog.nodes.get(row.node)
        definition = external_definition(row) if is_external(node) else None
        return definition if definition and definition.kind is CheckKind.TTL else None

    def _changed(
        self, topics: tuple[Topic, ...], deltas: tuple[CatalogDelta, ...], *_: object
    ) -> None:
        """Follow the nodes and checks that a log entry changed, while this server leads."""
        if self._leadership.term is None or not self._enabled:
            return
        if ALL in topics:
            self._restart_terms()
            return
        for name in dict.fromkeys(delta.node for delta in deltas if delta.kind == "node"):
            self._follow_node(name)
        for delta in deltas:
            if delta.kind == "check":
                self._follow_row(delta.node, delta.id)

    def _restart_terms(self) -> None:
        """Start a full term for every check; forget all checks when this server does not lead."""
        self._restarted_s = self._clock.monotonic()
        self._leases.promote({}, self._restarted_s)
        self._checks.clear()
        self._critical_since_s.clear()
        self._pending.clear()
        if self._leadership.term is not None and self._enabled:
            for name in self._machine.state.catalog.nodes:
                self._follow_node(name)
        self.timer.wake()

    def _follow_node(self, name: str) -> None:
        """Update the TTL checks of a node. A node with an agent has none here."""
        for row in self._machine.state.catalog.checks_of(name):
            self._follow_row(name, row.check_id)

    def _follow_row(self, node: str, check_id: str) -> None:
        """Follow a check if it is a TTL check of a node without an agent, else forget it."""
        key, row = f"{node}\0{check_id}", self._machine.state.catalog.check(node, check_id)
        definition = None if row is None else self._ttl_definition(row)
        if row is not None and definition is not None:
            self._checks[key] = definition
            self._follow_check(key, row, definition)
        elif self._checks.pop(key, None) is not None:
            self._leases.forget(key)
            self._critical_since_s.pop(key, None)

    def _follow_check(self, key: str, row: Check, definition: CheckDefinition) -> None:
        """Start the TTL of a check. A critical one has no TTL: it waits for a heartbeat."""
        if row.status is Status.CRITICAL:
            self._leases.forget(key)
            now_ms, after_s = self._replica.cluster_time_ms(), definition.deregister_after_s
            passed_s = critical_s(self._machine.state, row.node, row.check_id, now_ms)
            due_s = self._clock.monotonic() + left_s(after_s, passed_s, definition.ttl_s)
            self._critical_since_s.setdefault(key, due_s - after_s)
            return
        self._critical_since_s.pop(key, None)
        if key not in self._leases:
            self._renew(key, definition)
            self.timer.wake()

    def _renew(self, key: str, definition: CheckDefinition) -> None:
        """Start the TTL of a check again. A critical check has none."""
        row = self._row(key)
        if row is not None and row.status is not Status.CRITICAL:
            self._leases.renew(key, definition.ttl_s, self._clock.monotonic())

    # -- expiry ----------------------------------------------------------------------------------

    async def run(self, term: int) -> None:
        """Expire checks and deregister services that are due, until cancelled."""
        self.timer.block_if_late(self._restarted_s)
        async with asyncio.TaskGroup() as proposals:
            while True:
                next_s = self._leases.next_due()
                wait_s = float("inf") if next_s is None else next_s - self._clock.monotonic()
                await self.timer.sleep(min(wait_s + self._delay_s(), DEREGISTER_CHECK_S))
                if self.timer.blocked:
                    continue
                for key in self._leases.due(self._clock.monotonic() - self._delay_s()):
                    proposals.create_task(self._expire(key, term), name="external TTL")
                for key in self._to_deregister():
                    proposals.create_task(self._deregister(key, term), name="external TTL")

    async def _expire(self, key: str, term: int) -> None:
        """Set a check to critical. If that definitely failed, its TTL starts again."""
        row, definition = self._row(key), self._checks.get(key)
        with self._pending.proposing(key):
            try:
                while row is not None and row.status is not Status.CRITICAL:
                    expired = msgspec.structs.replace(
                        row, status=Status.CRITICAL, output=TTL_EXPIRED
                    )
                    try:
                        if await self._write((_cas(expired),), term, "timeout", EXPIRY_TIMEOUT_S):
                            _log.warning("external_ttl_expired", node=row.node, check=row.check_id)
                        break
                    except UnknownOutcome:
                        # It may still commit: if we stopped here, a heartbeat could be confirmed
                        # first.
                        row = self._row(key)
            except RaftregError as error:
                _log.info("external_ttl_expires_later", reason=error.message)
        # No effect after success: applying the expiry has removed the lease.
        ttl_s = definition.ttl_s if definition is not None else DEREGISTER_CHECK_S
        self._leases.reopen(key, ttl_s, self._clock.monotonic())

    def _to_deregister(self) -> list[str]:
        """Return the checks that were critical for longer than `DeregisterCriticalServiceAfter`."""
        now_s = self._clock.monotonic() - self._delay_s()
        found = []
        for key, since_s in self._critical_since_s.items():
            definition = self._checks.get(key)
            after_s = definition.deregister_after_s if definition is not None else 0.0
            if 0 < after_s <= now_s - since_s and key not in self._pending:
                found.append(key)
        return found

    async def _deregister(self, key: str, term: int) -> None:
        """Delete the service of a check, if the check is still critical."""
        row = self._row(key)
        if row is None or not row.service_id or row.status is not Status.CRITICAL:
            return
        instance = ServiceInstance(node=row.node, id=row.service_id, name=row.service_name)
        delete = ServiceOp(verb=CatalogVerb.DELETE, service=instance)
        with self._pending.proposing(key):
            try:
                if await self._write((_cas(row), delete), term, "timeout"):
                    _log.warning(
                        "external_service_deregistered", node=row.node, service=instance.id
                    )
            except RaftregError as error:
                _log.info("external_service_not_deregistered", reason=error.message)

    async def _write(
        self,
        operations: tuple[CheckOp | ServiceOp, ...],
        term: int,
        cause: str,
        timeout_s: float = PROPOSAL_TIMEOUT_S,
    ) -> bool:
        """Propose a transaction in this term; False when its condition did not hold."""
        command, origin = Txn(operations=operations), by_servers(self._clock, cause)
        outcome = await propose_in_term(self._replica, command, term, origin, timeout_s=timeout_s)
        return isinstance(outcome.result, TxnResult) and outcome.result.ok


def _cas(row: Check) -> CheckOp:
    """Write a check on the condition that it is still at the index in `row`."""
    return CheckOp(verb=CatalogVerb.CAS, check=row, index=row.modify_index)
