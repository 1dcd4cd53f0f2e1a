"""Declarations of the commands for keys that are shared with Consul."""

from typing import Final

from raftreg.core.commands import KeysCopy, RequestClaim, SharedKeysSet
from raftreg.core.declaration import COUNTER_MAX, Declaration
from raftreg.core.limits import growth
from raftreg.core.migration import writes
from raftreg.core.state import State


def _index_flaw(_: State, command: SharedKeysSet | KeysCopy) -> str:
    is_valid = command.index_min <= COUNTER_MAX
    return "" if is_valid else f"Invalid index-min: it must be at most {COUNTER_MAX}"


def _copies_flaw(state: State, command: KeysCopy) -> str:
    if any(row.lock_index > COUNTER_MAX for row in command.copies.written):
        return f"LockIndex must be at most {COUNTER_MAX}"
    return _index_flaw(state, command)


COMMANDS: Final = (
    Declaration(SharedKeysSet, writes.change, flaw=_index_flaw),
    Declaration(KeysCopy, writes.copy, flaw=_copies_flaw, stores=growth.of_copies),
    Declaration(RequestClaim, writes.claim),
)
