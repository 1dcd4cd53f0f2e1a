"""The owners of keys in a state, and the commands that they rule out."""

import msgspec

from raftreg.core.commands import Command, KVOp, KVVerb, SessionCreate, SessionDestroy, Txn
from raftreg.core.kv.writes import is_write
from raftreg.core.migration.shared_keys import ENTRY, MOVED, SharedKeys
from raftreg.core.results import Refused
from raftreg.core.state import State


def shared_keys(state: State) -> SharedKeys | None:
    """Return the owners of keys; None if all keys are raftreg's and no bridge copies them."""
    entry = state.config.get(ENTRY)
    if entry is None or state.former.no_shared_keys:
        return None
    return msgspec.convert(entry.body, SharedKeys)


def owners_index(state: State) -> int:
    """Return the ModifyIndex of the owners' entry; 0 if there is none."""
    entry = state.config.get(ENTRY)
    return 0 if entry is None else entry.modify_index


def refusal(state: State, command: Command) -> Refused | None:
    """Refuse a command on Consul's keys or sessions, and a write while their owner changes."""
    shared = shared_keys(state)
    if shared is None:
        return None
    if isinstance(command, SessionCreate) or (
        isinstance(command, SessionDestroy) and command.id not in state.sessions
    ):
        return (
            None if shared.has_sessions else Refused(MOVED, "sessions belong to Consul: try again")
        )
    operations = command.operations if isinstance(command, Txn) else (command,)
    refusals = (_key_refusal(shared, op) for op in operations if isinstance(op, KVOp))
    return next(filter(None, refusals), None)


def _key_refusal(shared: SharedKeys, op: KVOp) -> Refused | None:
    if not is_write(op) and shared.is_own(op.key):
        return None
    is_tree, locks = op.verb is KVVerb.DELETE_TREE, op.verb in {KVVerb.LOCK, KVVerb.UNLOCK}
    return shared.write_refusal(op.key, is_tree=is_tree, locks=locks)
