"""Write operations of the KV store, with Consul's semantics, and expiry of keys.

Each operation returns True (done), False (its condition does not hold; nothing changed) or
`Refused`. `apply` runs them alone, `txn` inside of transactions.

TTLs are an extension of Consul's API:

* A write of a value also sets the TTL: to the one in the request, or to none.
* `renew` sets a new deadline and keeps value, flags, lock and ModifyIndex. Only a different TTL
  counts as a change that wakes watchers.
* Writing a key without a change only sets a new deadline, too.
* A key stays readable after its deadline until a log entry deletes it (`expire`). Locked keys
  expire as well, without a lock delay.
"""

from collections.abc import Callable

import msgspec

from raftreg.core.changes import Changes
from raftreg.core.commands import KVExpire, KVOp, KVVerb
from raftreg.core.kv.table import EXPIRED_TOGETHER_MAX
from raftreg.core.results import Refused, quoted
from raftreg.core.sessions import permits
from raftreg.core.state import State
from raftreg.model import KV_TTL_MS_MAX, KV_TTL_MS_MIN, KVEntry

#: True: done. False: the condition of the operation does not hold.
WriteResult = bool | Refused
#: A write drops all tombstones if their keys are longer than this together.
TOMBSTONES_BYTES_MAX = 16 * 1024 * 1024
#: Key in `State.lock_delays` whose delay holds for every key, after a recovery. No key is empty.
ALL_KEYS = ""


def write(state: State, op: KVOp, changes: Changes) -> WriteResult:
    """Run a write operation. Read operations are refused: only transactions allow them."""
    verb = _WRITES.get(op.verb)
    if verb is None:
        message = f"KV verb {quoted(op.verb.value)} works inside a transaction only"
        return Refused("invalid_request", message, 400)
    if not op.key and op.verb is not KVVerb.DELETE_TREE:
        return Refused("invalid_request", "Missing key name", 400)
    if op.ttl_ms and not KV_TTL_MS_MIN <= op.ttl_ms <= KV_TTL_MS_MAX:
        message = f"a TTL must be between {KV_TTL_MS_MIN} and {KV_TTL_MS_MAX} ms"
        return Refused("invalid_request", message, 400)
    return verb(state, op, changes)


def is_write(op: KVOp) -> bool:
    """Return whether an operation can change a key."""
    return op.verb in _WRITES


def expire(state: State, command: KVExpire, changes: Changes) -> bool:
    """Delete keys whose deadline has passed; return False if there are none."""
    count_max = min(max(command.keys_max, 1), EXPIRED_TOGETHER_MAX)
    keys = state.kv.expired(state.time_ms, count_max)
    for key in keys:
        state.kv.delete(state.kv.rows[key], state.index, changes)
    return bool(keys)


def is_lock_delayed(state: State, key: str) -> bool:
    """Return True while a lock delay prevents a new lock on the key."""
    delayed = (key,) if state.former.no_delay_of_all_keys else (key, ALL_KEYS)
    return any(state.lock_delays.get(each, 0) > state.time_ms for each in delayed)


def store(
    state: State,
    op: KVOp,
    changes: Changes,
    old: KVEntry | None,
    session: str | None,
    lock_index: int,
) -> bool:
    """Write the value, flags and TTL of an operation with the given lock holder and LockIndex.

    The result is True. An entry without a change only gets a new deadline.
    """
    index = state.index
    if old and _is_same(old, op, session, lock_index) and not state.former.rewrites_keys:
        if op.ttl_ms:
            state.kv.renew(op.key, state.time_ms + op.ttl_ms, changes.undo)
        return True
    if state.kv.tombstones_bytes > TOMBSTONES_BYTES_MAX and not state.former.unlimited_tombstones:
        state.kv.forget_tombstones(index, changes.undo)
    entry = KVEntry(
        key=op.key,
        value=op.value,
        flags=op.flags,
        session=session,
        lock_index=lock_index,
        create_index=index if old is None else old.create_index,
        modify_index=index,
        ttl_ms=op.ttl_ms,
    )
    state.kv.put(entry, changes, state.time_ms + op.ttl_ms if op.ttl_ms else None)
    return True


def _is_same(old: KVEntry, op: KVOp, session: str | None, lock_index: int) -> bool:
    """Return True if an operation would store what the entry already contains."""
    return (
        old.value == op.value
        and old.flags == op.flags
        and old.session == session
        and old.lock_index == lock_index
        and old.ttl_ms == op.ttl_ms
    )


def index_of_write(state: State, op: KVOp) -> int:
    """Return the index to report for a successful write that changed nothing.

    This is the key's ModifyIndex; for a missing key and for a renewal, the index of the command.
    """
    row = None if op.verb is KVVerb.RENEW else state.kv.rows.get(op.key)
    return state.index if row is None else row.modify_index


def _set(state: State, op: KVOp, changes: Changes) -> WriteResult:
    """Write a value; keep the lock."""
    old = state.kv.rows.get(op.key)
    if old is None:
        return store(state, op, changes, None, None, 0)
    return store(state, op, changes, old, old.session, old.lock_index)


def _cas(state: State, op: KVOp, changes: Changes) -> WriteResult:
    """Write a value if the ModifyIndex matches; 0: only if the key does not exist.

    Also False if the write would take a semaphore's permit during its lock delay.
    """
    old = state.kv.rows.get(op.key)
    if (0 if old is None else old.modify_index) != op.index or permits.takes_delayed(state, op):
        return False
    return _set(state, op, changes)


def _lock(state: State, op: KVOp, changes: Changes) -> WriteResult:
    """Acquire the lock with a write. If the session holds it already, only write."""
    refused = _check_session(state, op)
    if refused is not None:
        return refused
    old = state.kv.rows.get(op.key)
    if old is not None and old.session == op.session:
        return store(state, op, changes, old, op.session, old.lock_index)
    if (old is not None and old.session is not None) or is_lock_delayed(state, op.key):
        return False
    lock_index = 1 if old is None else old.lock_index + 1
    return store(state, op, changes, old, op.session, lock_index)


def _unlock(state: State, op: KVOp, changes: Changes) -> WriteResult:
    """Release the lock with a write; False if the session does not hold it."""
    if not op.session:
        return Refused("missing_session", "missing session")
    old = state.kv.rows.get(op.key)
    if old is None or old.session != op.session:
        return False
    return store(state, op, changes, old, None, old.lock_index)


def _check_session(state: State, op: KVOp) -> Refused | None:
    """Refuse an operation without a session, or with one that does not exist; None if it exists."""
    if not op.session:
        return Refused("missing_session", "missing session")
    if op.session not in state.sessions:
        return Refused("invalid_session", f"invalid session {quoted(op.session)}")
    return None


def _renew(state: State, op: KVOp, changes: Changes) -> WriteResult:
    """Set a new deadline; False if the key does not exist or has another ModifyIndex."""
    old = state.kv.rows.get(op.key)
    if old is None or (op.index and old.modify_index != op.index):
        return False
    ttl_ms = op.ttl_ms or old.ttl_ms
    if not ttl_ms:
        message = f"key {quoted(op.key)} has no TTL to renew: give it one with ttl"
        return Refused("invalid_request", message, 400)
    ends_ms = state.time_ms + ttl_ms
    if ttl_ms == old.ttl_ms:
        state.kv.renew(op.key, ends_ms, changes.undo)
        return True
    entry = msgspec.structs.replace(old, ttl_ms=ttl_ms, modify_index=state.index)
    state.kv.put(entry, changes, ends_ms)
    return True


def _delete(state: State, op: KVOp, changes: Changes) -> WriteResult:
    """Delete a key, even a locked one. A missing key is no error."""
    old = state.kv.rows.get(op.key)
    if old is not None:
        state.kv.delete(old, state.index, changes)
    return True


def _delete_cas(state: State, op: KVOp, changes: Changes) -> WriteResult:
    """Delete a key if the ModifyIndex matches. A missing key is no error."""
    old = state.kv.rows.get(op.key)
    if old is not None and old.modify_index != op.index:
        return False
    return _delete(state, op, changes)


def _delete_tree(state: State, op: KVOp, changes: Changes) -> WriteResult:
    """Delete all keys with a prefix. It is no error if there are none."""
    state.kv.delete_tree(op.key, state.index, changes)
    return True


_WRITES: dict[KVVerb, Callable[[State, KVOp, Changes], WriteResult]] = {
    KVVerb.SET: _set,
    KVVerb.CAS: _cas,
    KVVerb.LOCK: _lock,
    KVVerb.UNLOCK: _unlock,
    KVVerb.DELETE: _delete,
    KVVerb.DELETE_CAS: _delete_cas,
    KVVerb.DELETE_TREE: _delete_tree,
    KVVerb.RENEW: _renew,
}
