"""Sessions: creation, and their end by request, by expiry, or through their node or checks."""

from collections.abc import Collection
from functools import partial

import msgspec

from raftreg.core.changes import Cause, Caused, Changes, fold
from raftreg.core.commands import SessionCreate, SessionDestroy
from raftreg.core.history import causes
from raftreg.core.results import Refused, quoted
from raftreg.core.sessions import permits
from raftreg.core.state import State
from raftreg.core.view.delta import CatalogDelta
from raftreg.model import LOCK_DELAY_S_MAX, Session, SessionBehavior, Status

TTL_S_MAX = 86_400.0
#: Lock delays that have passed are removed when there are this many more than twice those kept.
_LOCK_DELAYS_SWEPT_ABOVE = 1_024


def create(state: State, command: SessionCreate, changes: Changes) -> str | Refused:
    """Create a session and return its id.

    Refused if its id is taken, its TTL is out of range, its node or a check is missing, or a check
    is critical.
    """
    session = command.session
    refused = _shape_refusal(state, session) or _health_refusal(state, session)
    if refused is not None:
        return refused
    index = state.index
    session = msgspec.structs.replace(session, create_index=index, modify_index=index)
    _add(state, session, index, state.sessions_ended)
    _publish(session, changes)
    changes.replaced.append((None, session))
    return session.id


def destroy(state: State, command: SessionDestroy, changes: Changes) -> bool:
    """End a session. A missing one is no error."""
    session = state.sessions.get(command.id)
    if session is not None:
        cause = Cause("its TTL expired" if command.expired else "it was destroyed")
        end(state, session, cause, changes)
    return True


def end(state: State, session: Session, cause: Cause, changes: Changes) -> None:
    """End a session and release its locks, or delete the locked keys, as its behavior says.

    Each of these keys gets a lock delay.
    """
    undo = changes.undo
    if undo is not None:
        before = (state.sessions_changed, state.sessions_ended)
        undo.append(partial(_add, state, session, *before))
    state.sessions.remove(session, len(state.kv.held.get(session.id, ())))
    state.sessions_changed = state.sessions_ended = state.index
    _publish(session, changes)
    changes.replaced.append(Caused(cause, [(session, None)]))
    # Sorted, because the order of tombstones is part of the replicated state.
    if keys := sorted(state.kv.held.get(session.id, ())):
        delay_ms = lock_delay_ms(session)
        with changes.because(cause.leading_to("its session ended")):
            for key in keys:
                _free_key(state, session, key, delay_ms, changes)


def end_of_node(state: State, node: str, cause: Cause, changes: Changes) -> None:
    """End all sessions of a node."""
    for session_id in sorted(state.sessions_of.get(node, ())):
        end(state, state.sessions[session_id], cause, changes)


def end_orphaned(state: State, changes: Changes, since: int = 0) -> None:
    """End the sessions that lost their node or a check, or have a check that became critical.

    Args:
        state: The state.
        changes: Changes of the catalog.
        since: Position in `changes.deltas` to start from. Operations of a transaction skip the
            changes of earlier ones.
    """
    if not state.sessions:
        return
    for delta in changes.deltas[since:]:
        if orphans := _orphans(state, delta):
            cause = _loss(state, delta)
            for session_id in sorted(orphans):
                end(state, state.sessions[session_id], cause, changes)


def _loss(state: State, delta: CatalogDelta) -> Cause:
    """Return the cause for which a changed row ends its sessions."""
    if delta.node not in state.catalog.nodes:
        return causes.HOST_REMOVED
    if (check := state.catalog.check(delta.node, delta.id)) is not None:
        return causes.of_failed_check(check)
    named = f'check "{delta.id}" was removed'  # a session shows the ids of its checks
    return Cause("a check was removed", named, (("session", delta.node),))


def _orphans(state: State, delta: CatalogDelta) -> Collection[str]:
    """Return the sessions of a changed row that is missing now, or is a critical check."""
    if delta.kind == "node" and delta.node not in state.catalog.nodes:
        return state.sessions.of_node.get(delta.node, ())
    if delta.kind == "check" and (ids := state.sessions.of_check.get((delta.node, delta.id))):
        check = state.catalog.check(delta.node, delta.id)
        if check is None or check.status is Status.CRITICAL:
            return ids
    return ()


def _shape_refusal(state: State, session: Session) -> Refused | None:
    """Refuse a session with a missing or known id, or an invalid duration; None if valid."""
    if not session.id:
        return Refused("invalid_request", "Missing session ID", 400)
    if session.id in state.sessions:
        return Refused("session_exists", f"session {quoted(session.id)} already exists")
    # Written so that NaN fails too.
    if not 0 <= session.ttl_s <= TTL_S_MAX or not session.lock_delay_s >= 0:
        return Refused("invalid_request", "Invalid Session TTL or LockDelay", 400)
    return None


def _health_refusal(state: State, session: Session) -> Refused | None:
    """Refuse a session with a missing node, or a missing or critical check; None otherwise."""
    if session.node not in state.catalog.nodes:
        return Refused("missing_node", "Missing node registration")
    for check_id in (*session.node_checks, *session.service_checks):
        check = state.catalog.check(session.node, check_id)
        if check is None:
            return Refused("missing_check", f"Missing check '{check_id[:256]}' registration")
        if check.status is Status.CRITICAL:
            return Refused("check_critical", f"Check '{check_id[:256]}' is in critical state")
    return None


def _add(state: State, session: Session, changed: int, ended: int) -> None:
    """Add a session, and set the indexes of the last change and end."""
    state.sessions.add(session, len(state.kv.held.get(session.id, ())))
    state.sessions_changed = changed
    state.sessions_ended = ended


def _publish(session: Session, changes: Changes) -> None:
    """Add the topics that watchers of a session wait for."""
    topics = changes.topics
    topics["session", session.id] = None
    topics["session-node", fold(session.node)] = None
    topics["sessions", ""] = None


def lock_delay_ms(session: Session) -> int:
    """Return the time for which nobody gets a lock or permit that the session has lost."""
    return int(min(session.lock_delay_s, LOCK_DELAY_S_MAX) * 1000)


def _free_key(state: State, session: Session, key: str, delay_ms: int, changes: Changes) -> None:
    """Release or delete a key that an ended session has locked, and start its lock delay."""
    entry = state.kv.rows[key]
    if delay_key := permits.delay_key(state, key):
        permits.start_delay(state, delay_key, delay_ms, changes)
    if session.behavior is SessionBehavior.DELETE:
        state.kv.delete(entry, state.index, changes)
    else:
        freed = msgspec.structs.replace(entry, session=None, modify_index=state.index)
        state.kv.put(freed, changes)
    if delay_ms:
        _start_lock_delay(state, key, state.time_ms + delay_ms, changes)


def _start_lock_delay(state: State, key: str, until_ms: int, changes: Changes) -> None:
    """Prevent new locks of a key until a cluster time."""
    delays = state.lock_delays
    if len(delays) >= _LOCK_DELAYS_SWEPT_ABOVE + 2 * state.lock_delays_kept:
        # A delay that has passed has no effect, so the time of its removal does not matter.
        for passed in [k for k, until in delays.items() if until <= state.time_ms]:
            del delays[passed]
        state.lock_delays_kept = len(delays)
    if changes.undo is not None:
        changes.undo.append(partial(_set_lock_delay, delays, key, delays.get(key)))
    delays[key] = until_ms


def _set_lock_delay(delays: dict[str, int], key: str, until_ms: int | None) -> None:
    """Set the end of a key's lock delay; None removes the delay."""
    if until_ms is None:
        del delays[key]
    else:
        delays[key] = until_ms
