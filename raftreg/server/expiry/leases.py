"""Leases of nodes and sessions, kept by the leader in memory: renewals don't enter the log.

Guarantees, and why they hold:

* A confirmed renewal is good for a full term from its request on. It is confirmed only after a read
  index has shown that this server still led after the request came. A leader elected later starts
  all terms anew, once it has applied all earlier entries (`ReplicaAPI.on_role_change`).
* A deposed leader expires nothing: expiries are proposed in the leader's own term only.
* A renewal never races with an expiry. While the expiry is being replicated, the renewal waits for
  its outcome.
* A leader that was stalled expires nothing before it could hear renewals again (`ExpiryTimer`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

import structlog

from raftreg.clock import Clock
from raftreg.core.changes import ALL, Topic
from raftreg.core.commands import Command, Deregister, SessionDestroy, SetLiveness
from raftreg.core.digest import node_digest
from raftreg.core.effort import effort
from raftreg.core.lease import LeaseTable, forget_after_s
from raftreg.core.state import State
from raftreg.core.twins import Twins, TwinWatch
from raftreg.errors import NoLeader, RaftregError, UnknownOutcome
from raftreg.http.overload import OverloadSigns
from raftreg.model import SERF_HEALTH, Session, Status
from raftreg.raft.api import ReplicaAPI, Role
from raftreg.server.expiry.renewals import LeaseStatus, NodeRenewal, Renewal, RenewalResponse
from raftreg.server.expiry.timer import ExpiryTimer, PendingExpiries
from raftreg.server.machine import RegistryMachine
from raftreg.server.writes import propose_in_term

NODE_TTL_MIN_S, NODE_TTL_MAX_S = 0.5, 3600.0
SESSION_GRACE_S = 0.5  #: minimum: clients count the TTL from the response, not from their request
REAP_RETRY_S = 30.0
IDLE_S = 1.0

_log = structlog.get_logger("raftreg.server.leases")


class Leases:
    """Keeps the leases while this server leads; on other servers it does nothing.

    Args:
        replica: Reports the role, confirms leadership, takes proposals.
        machine: Holds the state.
        clock: Source of time.
        node_ttl_s: Term of a node's lease until its first renewal, which names the term.
        reap_after_s: Seconds after which a node that stays critical is deregistered, unless its
            metadata name another time.
        session_ttl_multiplier: Number of TTLs after which a session without renewal ends.
        overload: Signs that this server is overloaded.

    Attributes:
        timer: Sleeps until the next expiry.
        expired_nodes, expired_sessions: Number of leases that this server let expire.
    """

    def __init__(
        self,
        replica: ReplicaAPI,
        machine: RegistryMachine,
        clock: Clock,
        *,
        node_ttl_s: float,
        reap_after_s: float,
        session_ttl_multiplier: float,
        overload: OverloadSigns | None = None,
    ) -> None:
        self.overload = overload or OverloadSigns(clock.monotonic)
        self._replica = replica
        self._machine = machine
        self._clock = clock
        self._node_ttl_s = node_ttl_s
        self._reap_after_s = reap_after_s
        self._session_ttl_multiplier = session_ttl_multiplier
        self._term: int | None = None
        self._nodes = LeaseTable()
        self._sessions = LeaseTable()
        self._node_ttls_s: dict[str, float] = {}
        #: Critical nodes, with the time of their removal.
        self._dead = LeaseTable()
        self._digests: dict[str, str] = {}
        self._twins = TwinWatch(clock.monotonic())
        self._pending = PendingExpiries()
        self.timer = ExpiryTimer(clock)
        self.expired_nodes = 0
        self.expired_sessions = 0
        machine.on_change(self._changed)
        replica.on_role_change(self._role_changed)

    @property
    def node_count(self) -> int:
        """Return the number of node leases; 0 unless this server leads."""
        return len(self._nodes)

    @property
    def session_count(self) -> int:
        """Return the number of sessions with a TTL; 0 unless this server leads."""
        return len(self._sessions)

    # -- following the state ---------------------------------------------------------------------

    def _role_changed(self, role: Role, term: int) -> None:
        """Restart all leases when this server becomes the leader.

        Forget them when it no longer leads.
        """
        if role is not Role.LEADER and self._term is None:
            return
        self._term = term if role is Role.LEADER else None
        self._restart_terms()

    def _restart_terms(self) -> None:
        """Start a full term for every lease; forget all leases when this server does not lead."""
        now = self._clock.monotonic()
        nodes: dict[str, float] = {}
        sessions: dict[str, float] = {}
        dead: dict[str, float] = {}
        if self._term is not None:
            state = self._machine.state
            for name, node in state.catalog.nodes.items():
                status = _liveness(state, name)
                if status is Status.CRITICAL:
                    dead[name] = forget_after_s(node, self._reap_after_s)
                elif status is not None:
                    nodes[name] = self._node_ttls_s.get(name, self._node_ttl_s)
            sessions = {
                session.id: self._session_term_s(session)
                for session in state.sessions.values()
                if session.ttl_s > 0
            }
        self._nodes.promote(nodes, now)
        self._dead.promote(dead, now)
        self._twins = TwinWatch(now)
        self._sessions.promote(sessions, now)
        self._pending.clear()
        self.timer.wake()

    def _changed(self, topics: tuple[Topic, ...], *_: object) -> None:
        """Follow the nodes and sessions that a log entry changed.

        Cached digests of such nodes are dropped.
        """
        for kind, name in topics:
            if (kind, name) == ALL:
                self._digests.clear()
                if self._term is not None:
                    self._restart_terms()
                return
            if kind in {"node", "node-checks"}:
                self._digests.pop(name, None)
                if self._term is not None:
                    self._follow_node(name)
            elif kind == "session" and self._term is not None:
                self._follow_session(name)

    def _follow_node(self, name: str) -> None:
        """Update the lease of a node that was added or removed, or whose liveness changed."""
        state, now = self._machine.state, self._clock.monotonic()
        status = _liveness(state, name)
        if status is None or status is Status.CRITICAL:
            self._nodes.forget(name)
            self._pending.settle(f"node/{name}")
        elif name not in self._nodes:
            self._nodes.renew(name, self._node_ttls_s.get(name, self._node_ttl_s), now)
            self.timer.wake()
        if status is not Status.CRITICAL:
            self._dead.forget(name)
        elif name not in self._dead:
            after_s = forget_after_s(state.catalog.nodes[name], self._reap_after_s)
            self._dead.renew(name, after_s, now)
        if status is None:
            self._node_ttls_s.pop(name, None)
            self._twins.forget(name)

    def _follow_session(self, session_id: str) -> None:
        """Update the lease of a session that was created or destroyed."""
        session = self._machine.state.sessions.get(session_id)
        if session is None:
            self._sessions.forget(session_id)
            self._pending.settle(f"session/{session_id}")
        elif session.ttl_s > 0:
            self._sessions.renew(session_id, self._session_term_s(session), self._clock.monotonic())
            self.timer.wake()

    def _session_term_s(self, session: Session) -> float:
        """Return the seconds that a session with a TTL lasts without a renewal."""
        longer_s = session.ttl_s * (self._session_ttl_multiplier - 1)
        return session.ttl_s + max(longer_s, SESSION_GRACE_S)

    # -- renewals --------------------------------------------------------------------------------

    async def renew(self, renewal: Renewal) -> RenewalResponse:
        """Renew a batch of leases.

        A node that was critical becomes passing again.

        Raises:
            NoLeader: This server does not lead, or could not confirm that it does.
        """
        term = self._term
        if term is None:
            raise NoLeader
        # Before the confirmation, so that none of these leases expires while it is on its way.
        self._extend(renewal)
        await self._replica.read_index()
        if await self._pending.wait(_pending_keys(renewal)):
            self._extend(renewal)
        if self._term != term:
            raise NoLeader
        await self._revive(renewal, term)
        state = self._machine.state
        return RenewalResponse(
            nodes={node.name: self._lease_status(state, node) for node in renewal.nodes},
            sessions={
                session: session in state.sessions and session not in self._sessions.pending
                for session in renewal.sessions
            },
            index=state.index,
            twins={node.name: twins for node in renewal.nodes if (twins := self._twins_of(node))},
        )

    def _twins_of(self, renewal: NodeRenewal) -> Twins | None:
        """Record the address in a renewal; return it with the other one if there are two."""
        node = self._machine.state.catalog.nodes.get(renewal.name)
        if node is None or node.id != renewal.id:
            return None
        ttl_s = self._node_ttls_s.get(node.name, self._node_ttl_s)
        now_s = self._clock.monotonic()
        return self._twins.observe(node.name, node.address, renewal.address, ttl_s, now_s)

    def _extend(self, renewal: Renewal) -> None:
        """Start the terms of these leases again, except for nodes that belong to another agent."""
        now, state = self._clock.monotonic(), self._machine.state
        for node in renewal.nodes:
            if node.name in self._nodes and _is_owner(state, node):
                ttl_s = min(max(node.ttl_s, NODE_TTL_MIN_S), NODE_TTL_MAX_S)
                self._node_ttls_s[node.name] = ttl_s
                self._nodes.renew(node.name, ttl_s, now)
        for session_id in renewal.sessions:
            session = state.sessions.get(session_id)
            if session is not None and session.ttl_s > 0:
                self._sessions.renew(session_id, self._session_term_s(session), now)

    async def _revive(self, renewal: Renewal, term: int) -> None:
        """Set critical nodes that renew again to passing.

        A failed proposal fails the whole renewal.
        """
        state = self._machine.state
        back = [
            node.name
            for node in renewal.nodes
            if node.revives
            and _liveness(state, node.name) is Status.CRITICAL
            and _is_owner(state, node)
        ]
        if not back:
            return
        results = await asyncio.gather(
            *(self._propose(SetLiveness(node=name, alive=True), term) for name in back),
            return_exceptions=True,
        )
        for result in results:
            if isinstance(result, BaseException):
                raise result
        _log.info("hosts_are_back", nodes=back[:20], count=len(back))

    def _lease_status(self, state: State, node: NodeRenewal) -> LeaseStatus:
        """Return the status for the response; see `RenewalResponse`."""
        if _liveness(state, node.name) is None or not _is_owner(state, node):
            return "unknown"
        return "ok" if self._digest(state, node.name) == node.digest else "sync"

    def _digest(self, state: State, name: str) -> str:
        """Return the digest of a node's rows, cached until one of them changes."""
        digest = self._digests.get(name)
        if digest is None:
            catalog = state.catalog
            digest = self._digests[name] = node_digest(
                catalog.nodes[name], catalog.services_of(name), catalog.checks_of(name)
            )
        return digest

    # -- expiry ----------------------------------------------------------------------------------

    async def run(self, tasks: asyncio.TaskGroup) -> None:
        """Expire leases that are due, until cancelled.

        Args:
            tasks: Runs the proposals.
        """
        while True:
            due_s = (self._nodes.next_due(), self._sessions.next_due())
            next_s = min((at_s for at_s in due_s if at_s is not None), default=float("inf"))
            await self.timer.sleep(min(next_s - self._clock.monotonic(), IDLE_S))
            if self._term is None or self.timer.blocked:
                continue
            self._expire(self._term, tasks)
            self._reap(self._term, tasks)

    def _expire(self, term: int, tasks: asyncio.TaskGroup) -> None:
        """Start a task for each lease that is due.

        Until its outcome is known, the lease can't be renewed.
        """
        now = self._clock.monotonic()
        for name in self._nodes.due(now):
            tasks.create_task(self._expire_node(name, term), name=f"expire node {name}")
        for session_id in self._sessions.due(now):
            tasks.create_task(
                self._expire_session(session_id, term), name=f"expire session {session_id}"
            )

    async def _expire_node(self, name: str, term: int) -> None:
        """Set a node to critical. If that definitely failed, its lease starts again."""
        if await self._propose_expiry(SetLiveness(node=name, alive=False), term, f"node/{name}"):
            self.expired_nodes += 1
            _log.warning("lease_lost", node=name)
        # No effect after success: applying the expiry has removed the lease.
        self._nodes.reopen(name, self._node_ttl_s, self._clock.monotonic())

    async def _expire_session(self, session_id: str, term: int) -> None:
        """Destroy a session.

        If that definitely failed, it is tried again after `SESSION_GRACE_S`.
        """
        command = SessionDestroy(id=session_id, expired=True)
        if await self._propose_expiry(command, term, f"session/{session_id}"):
            self.expired_sessions += 1
            _log.info("session_expired", session=session_id)
        self._sessions.reopen(session_id, SESSION_GRACE_S, self._clock.monotonic())

    async def _propose_expiry(self, command: Command, term: int, key: str) -> bool:
        """Propose an expiry until its outcome is known; False when it did not take effect."""
        with self._pending.proposing(key):
            while self._term == term:
                try:
                    await self._propose(command, term)
                    return True
                except UnknownOutcome:
                    # It may still commit: if we stopped here, a renewal could be confirmed first.
                    continue
                except RaftregError as error:
                    _log.warning("expiry_not_applied", lease=key, reason=error.message)
                    return False
            return False

    def _reap(self, term: int, tasks: asyncio.TaskGroup) -> None:
        """Deregister nodes that have been critical for too long. A live one registers again."""
        for name in self._dead.due(self._clock.monotonic()):
            tasks.create_task(self._reap_node(name, term), name=f"reap node {name}")

    async def _reap_node(self, name: str, term: int) -> None:
        """Deregister a node with everything on it. After an error it is tried again later."""
        try:
            await self._propose(Deregister(node=name), term)
            _log.warning("host_forgotten", node=name)
        except RaftregError as error:
            _log.warning("host_not_forgotten", node=name, reason=error.message)
        self._dead.reopen(name, REAP_RETRY_S, self._clock.monotonic())

    async def _propose(self, command: Command, term: int) -> None:
        """Propose a command, but only as the leader of this term."""
        await propose_in_term(self._replica, command, term, effort(self._machine.state, command))


def _pending_keys(renewal: Renewal) -> Iterator[str]:
    """Yield the keys under which expiries of these leases would be pending."""
    yield from (f"node/{node.name}" for node in renewal.nodes)
    yield from (f"session/{session_id}" for session_id in renewal.sessions)


def _is_owner(state: State, renewal: NodeRenewal) -> bool:
    """Report whether a renewal comes from the agent that is registered under this name.

    Another agent must not extend the lease of a dead one. It gets the name once that lease ends.
    """
    node = state.catalog.nodes.get(renewal.name)
    return node is None or not node.id or not renewal.id or node.id == renewal.id


def _liveness(state: State, node: str) -> Status | None:
    """Return the status of a node's lease; None when the node is unknown or has no lease."""
    check = state.catalog.check(node, SERF_HEALTH)
    return None if check is None else check.status
