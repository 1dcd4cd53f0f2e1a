"""Changes of the owners of shared keys, and copies of Consul's keys; see `shared_keys`."""

from collections.abc import Iterator

from raftreg.core.changes import Changes
from raftreg.core.commands import KeysCopy, KVOp, KVVerb, RequestClaim, SharedKeysSet
from raftreg.core.config import entry_writes
from raftreg.core.config.entry_history import UNSIGNED
from raftreg.core.kv import writes as kv
from raftreg.core.migration.owners import owners_index, shared_keys
from raftreg.core.migration.shared_keys import ENTRY, RESERVED, SharedKeys, entry_of
from raftreg.core.results import Refused, quoted
from raftreg.core.state import State
from raftreg.model import KVEntry


def change(state: State, command: SharedKeysSet, changes: Changes) -> bool | Refused:
    """Change the owners of keys; False if the present entry has another ModifyIndex.

    Refused if the new owner lacks keys, or could not keep a lock or a TTL. All watchers of keys are
    notified, and the index of each missing key and session rises, because a client may wait with an
    index of the other registry.
    """
    old = state.config.get(ENTRY)
    if command.cas != owners_index(state):
        return False
    before, after = shared_keys(state), command.shared
    if refused := _refusal(state, before, after):
        return refused
    state.index = max(state.index, command.index_min + 1)
    if after is not None:
        done = entry_writes.put(state, entry_of(after), UNSIGNED, changes)
    else:
        done = True if old is None else entry_writes.remove(state, old, UNSIGNED, changes)
    if (before and before.own) != (after and after.own):
        state.kv.floor = state.index
        changes.topics["kv-tree", ""] = None
        state.sessions_changed = state.sessions_ended = state.index
    return done


def _refusal(state: State, before: SharedKeys | None, after: SharedKeys | None) -> Refused | None:
    """Return why the owners can't change; None if they can."""
    if before is None or (after is None and not before.has_sessions):
        # Consul owns all keys before or after the change, so there can't be any here.
        key = next((key for key in state.kv.rows if not key.startswith(RESERVED)), None)
        if key is not None:
            return Refused("keys_exist", f"raftreg has keys of its own, such as {quoted(key)}", 409)
    if before is None or after is None:
        return None
    for entry in _returned(state, before, after):
        if entry.session or entry.ttl_ms:
            what = "is locked" if entry.session else "has a TTL, which Consul does not support"
            return Refused("not_movable", f"key {quoted(entry.key)} {what}", 409)
    return None


def _returned(state: State, before: SharedKeys, after: SharedKeys) -> Iterator[KVEntry]:
    """Yield the keys that belong to Consul after a change, but not before."""
    for prefix in before.own:
        if prefix not in after.own:
            yield from (e for e in state.kv.under(prefix) if not after.is_own(e.key))


def copy(state: State, command: KeysCopy, changes: Changes) -> bool | Refused:
    """Write copies of Consul's keys; False if the owners have changed since they were read."""
    shared = shared_keys(state)
    if shared is None or owners_index(state) != command.cas:
        return False
    copies = command.copies
    for key in (*(row.key for row in copies.written), *copies.deleted):
        if not key or shared.is_own(key):
            return Refused("invalid_request", f"key {quoted(key)} can't be a copy", 400)
    state.index = max(state.index, command.index_min + 1)
    for row in copies.written:
        op = KVOp(verb=KVVerb.SET, key=row.key, value=row.value, flags=row.flags)
        kv.store(state, op, changes, state.kv.rows.get(row.key), None, row.lock_index)
    for key in copies.deleted:
        kv.write(state, KVOp(verb=KVVerb.DELETE, key=key), changes)
    return True


def claim(state: State, command: RequestClaim, changes: Changes) -> str:
    """Return the claim. The outcome is stored under the id of the request."""
    del state, changes
    return command.claim
