"""Rules of sessions, locks and TTLs, checked after each command in cluster time."""

from raftreg.core.commands import Command, KVExpire, KVOp, KVVerb, RestoreChunk, SessionDestroy
from raftreg.core.state import State
from raftreg.model import Session, SessionBehavior, Status
from tests.sim.scheduler import Violation
from tests.sim.states import Rare, Reached

#: Instances of this service have a check that never passes.
DEAD = "dead"


class StateRules:
    """A model of who holds which key, and of when delays and TTLs end.

    Attributes:
        sessions: The sessions after the last command.
        keys_end_at: Simulated time at which the TTL of each key has passed.
    """

    def __init__(self, reached: Reached) -> None:
        self._reached = reached
        self.sessions: dict[str, Session] = {}
        self.keys_end_at: dict[str, float] = {}
        self._holders: dict[str, str] = {}
        self._delays_ms: dict[str, int] = {}
        self._deadlines_ms: dict[str, int] = {}

    def applied(self, command: Command, result: object, state: State, now: float) -> None:
        """Check the state after the first application of a command."""
        if isinstance(command, RestoreChunk) and command.last and result is True:
            self._reached(Rare.RESTORED)
            self.replaced(state)
        for session in self.sessions.values():
            self._check_session(session, command, state)
        if isinstance(command, KVOp):
            self._check_lock(command, result, state.time_ms)
            self._written(command, result, state, now)
        self._check_keys(command, state)
        self._remember(state)
        for row in state.catalog.instances(DEAD):
            checks = [it for it in state.catalog.checks_of(row.node) if it.service_id == row.id]
            if not any(check.status is Status.CRITICAL for check in checks):
                raise Violation(f"the dead instance {row.id} is stored without its failed check")

    def replaced(self, state: State) -> None:
        """Continue with a restored or recovered state. A holder that it forgets has its delay."""
        for key, holder in self._holders.items():
            if state.level >= 3 and key not in state.kv.held.get(holder, ()):
                self._delay(key, self.sessions[holder], state.time_ms)
        for key, until_ms in state.lock_delays.items():
            self._delays_ms[key] = max(until_ms, self._delays_ms.get(key, 0))
        self._deadlines_ms, self.keys_end_at = dict(state.kv.deadlines), {}
        self._remember(state)

    def _remember(self, state: State) -> None:
        self.sessions = {session.id: session for session in state.sessions.values()}
        self._holders = {key: row.session for key, row in state.kv.rows.items() if row.session}
        if ended := set(self._holders.values()) - self.sessions.keys():
            raise Violation(f"the ended session {min(ended)} holds a key")

    def _delay(self, key: str, session: Session, time_ms: int) -> None:
        self._delays_ms[key] = time_ms + int(min(session.lock_delay_s, 60) * 1000)

    def _check_session(self, session: Session, command: Command, state: State) -> None:
        """A session ends exactly when it is destroyed, or its node or a check fails."""
        ids = (*session.node_checks, *session.service_checks)
        checks = [state.catalog.check(session.node, check_id) for check_id in ids]
        is_orphan = session.node not in state.catalog.nodes or any(
            check is None or check.status is Status.CRITICAL for check in checks
        )
        must_end = is_orphan or (isinstance(command, SessionDestroy) and command.id == session.id)
        if must_end == (session.id in state.sessions):
            raise Violation(
                f"session {session.id} {'outlives' if must_end else 'ends by'} {command}"
            )
        if is_orphan:
            self._reached(Rare.SESSION_ORPHANED)
        for key, holder in self._holders.items() if must_end else ():
            if holder == session.id:
                self._delay(key, session, state.time_ms)
                if (key in state.kv.rows) == (session.behavior is SessionBehavior.DELETE):
                    raise Violation(f"the end of a session does not {session.behavior.value} {key}")

    def _check_lock(self, op: KVOp, result: object, time_ms: int) -> None:
        """A session gets a key exactly if it is free and not delayed, and releases only its own."""
        holder = self._holders.get(op.key)
        may = holder == op.session
        if op.verb is KVVerb.LOCK and holder is None and op.session in self.sessions:
            may = time_ms >= max(self._delays_ms.get(op.key, 0), self._delays_ms.get("", 0))
            if not may:
                self._reached(Rare.LOCK_DELAYED)
        if op.verb in {KVVerb.LOCK, KVVerb.UNLOCK} and may != (result is True):
            raise Violation(
                f"{op.verb.value} of {op.key} gives {result} at {time_ms} ms: held by {holder}, "
                f"delayed until {self._delays_ms.get(op.key)}"
            )

    def _written(self, op: KVOp, result: object, state: State, now: float) -> None:
        row = state.kv.rows.get(op.key)
        if result is not True or row is None:
            return
        if op.verb in {KVVerb.SET, KVVerb.CAS} and row.session != self._holders.get(op.key):
            raise Violation(f"a write has changed the holder of {op.key}")
        self._deadlines_ms[op.key] = state.time_ms + row.ttl_ms if row.ttl_ms else 1 << 62
        self.keys_end_at[op.key] = now + row.ttl_ms / 1000

    def _check_keys(self, command: Command, state: State) -> None:
        """No key expires before its TTL has passed."""
        for key in sorted(self._deadlines_ms.keys() - state.kv.rows.keys()):
            early_ms = self._deadlines_ms.pop(key) - state.time_ms
            if isinstance(command, KVExpire):
                self._reached(Rare.KEY_EXPIRED)
                if early_ms > 0:
                    raise Violation(f"the key {key} expired {early_ms} ms early")
