"""Sessions: creation, and their end by request, by expiry, or through their node or checks."""

from __future__ import annotations

from functools import partial

import msgspec

from raftreg.core.changes import Changes, fold
from raftreg.core.commands import SessionCreate, SessionDestroy
from raftreg.core.delta import CatalogDelta
from raftreg.core.results import Refused, quoted
from raftreg.core.shared_keys import MOVED, shared_keys
from raftreg.core.state import State
from raftreg.model import Session, SessionBehavior, Status

LOCK_DELAY_S_MAX = 60.0
TTL_S_MAX = 86_400.0
#: Above this number of lock delays, each new one first removes those that have passed.
_LOCK_DELAYS_SWEPT_ABOVE = 1_024


def create(state: State, command: SessionCreate, changes: Changes) -> str | Refused:
    """Create a session and return its id.

    Refused if its id is taken, its TTL is out of range, its node or a check is missing, a check is
    critical, or sessions belong to Consul.
    """
    session = command.session
    refused = (
        _owner_refusal(state) or _shape_refusal(state, session) or _health_refusal(state, session)
    )
    if refused is not None:
        return refused
    index = state.index
    session = msgspec.structs.replace(session, create_index=index, modify_index=index)
    _set_session(state, session.id, session, index, state.sessions_ended)
    _publish(session, changes)
    return session.id


def destroy(state: State, command: SessionDestroy, changes: Changes) -> bool | Refused:
    """End a session. A missing one is no error, but refused if sessions belong to Consul."""
    session = state.sessions.get(command.id)
    if session is not None:
        end(state, session, changes)
        return True
    return _owner_refusal(state) or True


def end(state: State, session: Session, changes: Changes) -> None:
    """End a session and release its locks, or delete the locked keys, as its behavior says.

    Each of these keys gets a lock delay.
    """
    undo = changes.undo
    if undo is not None:
        before = (state.sessions_changed, state.sessions_ended)
        undo.append(partial(_set_session, state, session.id, session, *before))
    _set_session(state, session.id, None, state.index, state.index)
    _publish(session, changes)
    # Sorted, because the order of tombstones is part of the replicated state.
    for key in sorted(state.kv.held.get(session.id, ())):
        _free_key(state, session, key, changes)


def _owner_refusal(state: State) -> Refused | None:
    """Refuse an operation while sessions belong to Consul; None if they are raftreg's."""
    shared = shared_keys(state)
    if shared is None or shared.has_sessions:
        return None
    return Refused(MOVED, "sessions belong to Consul: try again")


def end_of_node(state: State, node: str, changes: Changes) -> None:
    """End all sessions of a node."""
    for session_id in sorted(state.sessions_of.get(node, ())):
        end(state, state.sessions[session_id], changes)


def end_orphaned(state: State, changes: Changes, since: int = 0) -> None:
    """End the sessions that lost their node or a check, or have a check that became critical.

    Args:
        state: The state.
        changes: Changes of the catalog.
        since: Position in `changes.deltas` to start from. Operations of a transaction skip the
            changes of earlier ones.
    """
    for delta in changes.deltas[since:]:
        ids = state.sessions_of.get(delta.node)
        if not ids or not _is_unavailable(state, delta):
            continue
        for session_id in sorted(ids):
            session = state.sessions[session_id]
            if delta.kind == "node" or _is_bound_to(session, delta.id):
                end(state, session, changes)


def _is_unavailable(state: State, delta: CatalogDelta) -> bool:
    """Return True if the changed node is missing, or the changed check missing or critical."""
    if delta.kind == "node":
        return delta.node not in state.catalog.nodes
    check = state.catalog.check(delta.node, delta.id)
    return delta.kind == "check" and (check is None or check.status is Status.CRITICAL)


def _is_bound_to(session: Session, check_id: str) -> bool:
    return check_id in session.node_checks or check_id in session.service_checks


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


def _set_session(
    state: State, session_id: str, session: Session | None, changed: int, ended: int
) -> None:
    """Write or delete (None) a session, and set the indexes of the last change and end."""
    old = state.sessions.pop(session_id, None)
    if old is not None:
        ids = state.sessions_of[old.node]
        ids.discard(session_id)
        if not ids:
            del state.sessions_of[old.node]
    if session is not None:
        state.sessions[session_id] = session
        state.sessions_of.setdefault(session.node, set()).add(session_id)
    state.sessions_changed = changed
    state.sessions_ended = ended


def _publish(session: Session, changes: Changes) -> None:
    """Add the topics that watchers of a session wait for."""
    topics = changes.topics
    topics["session", session.id] = None
    topics["session-node", fold(session.node)] = None
    topics["sessions", ""] = None


def _free_key(state: State, session: Session, key: str, changes: Changes) -> None:
    """Release or delete a key that an ended session has locked, and start its lock delay."""
    entry = state.kv.rows[key]
    if session.behavior is SessionBehavior.DELETE:
        state.kv.delete(entry, state.index, changes.undo)
    else:
        freed = msgspec.structs.replace(entry, session=None, modify_index=state.index)
        state.kv.put(freed, changes.undo)
    changes.topics["kv", key] = None
    delay_ms = int(min(session.lock_delay_s, LOCK_DELAY_S_MAX) * 1000)
    if delay_ms:
        _start_lock_delay(state, key, state.time_ms + delay_ms, changes)


def _start_lock_delay(state: State, key: str, until_ms: int, changes: Changes) -> None:
    """Prevent new locks of a key until a cluster time."""
    delays = state.lock_delays
    if len(delays) >= _LOCK_DELAYS_SWEPT_ABOVE:
        # A delay that has passed has no effect, so the time of its removal does not matter.
        for passed in [k for k, until in delays.items() if until <= state.time_ms]:
            del delays[passed]
    if changes.undo is not None:
        changes.undo.append(partial(_set_lock_delay, delays, key, delays.get(key)))
    delays[key] = until_ms


def _set_lock_delay(delays: dict[str, int], key: str, until_ms: int | None) -> None:
    """Set the end of a key's lock delay; None removes the delay."""
    if until_ms is None:
        del delays[key]
    else:
        delays[key] = until_ms
