"""Writes of configuration entries, one or several at once.

All changes are applied, then validated together, and reverted if a discovery chain would break
(`raftreg.core.config.entry_graph`). Successful changes are recorded in the history.
"""

import math
from collections.abc import Mapping, Sequence

import msgspec

from raftreg.core import levels
from raftreg.core.catalog.registration import nesting_refusal
from raftreg.core.changes import Changes, Note, action_of
from raftreg.core.commands import ConfigBatch, ConfigDelete, ConfigSet
from raftreg.core.config import intentions
from raftreg.core.config.entries import (
    DRAIN,
    ENTRIES_MAX,
    KINDS,
    OPERATIONS_MAX,
    SERVICE_INTENTIONS,
)
from raftreg.core.config.entry_graph import BrokenChain, TooManySteps, replace_rows
from raftreg.core.config.entry_history import Stamp
from raftreg.core.config.entry_rules import entry_refusal
from raftreg.core.config.entry_table import Key
from raftreg.core.config.outside_services import lost_tls
from raftreg.core.former_rules import NO_FORMER_RULES, FormerRules
from raftreg.core.results import Refused, quoted
from raftreg.core.state import State
from raftreg.model import ConfigEntry
from raftreg.runtime.steps import Steps, at_once

#: Steps to compile all discovery chains that one write concerns (`chain.compile_chain`).
STEPS_MAX = 10_000
_TOO_MANY_STEPS = Refused(
    "too_large",
    "too many references in the discovery chains that this write concerns: the limit is "
    f"{STEPS_MAX}; write fewer entries at once, or let fewer chains lead to this service",
    413,
)


class Change(msgspec.Struct, frozen=True):
    """A planned change of an entry.

    Attributes:
        key: Its kind and name.
        old: The present entry; None if there is none.
        new: The new entry; None to delete it.
        restored: The older revision that is restored, for the history.
    """

    key: Key
    old: ConfigEntry | None
    new: ConfigEntry | None
    restored: int | None = None


def write(state: State, command: ConfigSet | ConfigDelete, changes: Changes) -> bool | Refused:
    """Write or delete an entry; False if it has another ModifyIndex than requested."""
    planned = _planned(state, command)
    if isinstance(planned, Change):
        return _write_one(state, planned, command.stamp, changes)
    return planned


def run_batch(state: State, command: ConfigBatch, changes: Changes) -> bool | Refused:
    """Apply all operations, or none. A refusal names the position of the failed one, from 0."""
    return at_once(_batch(state, command, changes))


def _batch(state: State, command: ConfigBatch, changes: Changes) -> Steps[bool | Refused]:
    if len(command.operations) > OPERATIONS_MAX:
        return Refused("too_large", f"more than {OPERATIONS_MAX} entries at once", 413)
    planned: list[Change] = []
    positions: dict[Key, int] = {}
    for number, operation in enumerate(command.operations):
        key = key_of_operation(operation)
        found = _planned(state, operation)
        if positions.setdefault(key, number) != number:
            found = Refused("invalid_request", f"{_named(key)} is there twice", 400)
        elif found is False:
            found = Refused("conflict", f"{_named(key)} is not at index {operation.cas}", 409)
        if isinstance(found, Refused):
            return _with_position(number, found)
        if isinstance(found, Change):
            planned.append(found)
        yield
    outcome = yield from _write_all(state, planned, command.stamp, changes)
    if isinstance(outcome, BrokenChain):
        return _with_position(positions[outcome.key], Refused("graph", outcome.text, 400))
    return outcome


def dry_run(state: State, command: ConfigBatch) -> Steps[tuple[State, bool | Refused]]:
    """Apply a batch to a copy of the entries, in steps.

    Returns:
        A state with the resulting entries and their history, and the result of the batch.
    """
    trial = State()
    trial.index, trial.level = state.index + 1, state.level
    trial.config, trial.catalog = state.config.fork(), state.catalog
    return trial, (yield from _batch(trial, command, Changes()))


def entry_form_refusal(entry: ConfigEntry, former: FormerRules = NO_FORMER_RULES) -> Refused | None:
    """Validate an entry by itself.

    Unknown kinds are accepted: a server of a newer version wrote them, and all servers must store
    the same. The HTTP API refuses them.
    """
    refused = nesting_refusal(entry.body)
    if not entry.kind or not entry.name:
        refused = Refused("invalid_request", "Must provide kind and name of the entry", 400)
    if refused is None and entry.kind in KINDS:
        text = entry_refusal(entry, former)
        if text is not None:
            refused = Refused("invalid_entry", f"{entry.kind} {quoted(entry.name)}: {text}", 400)
    return refused


def write_refusal(state: State, entry: ConfigEntry) -> Refused | None:
    """Return `entry_form_refusal`, without checking sources again that an earlier write has."""
    sources = state.config.sources
    part = sources.changed_part(entry) if entry.name in sources.validated else entry
    refused = entry_form_refusal(part, state.former)
    # The text of a refusal has a position in the whole entry.
    return refused if refused is None or part is entry else entry_form_refusal(entry, state.former)


def put(state: State, entry: ConfigEntry, stamp: Stamp, changes: Changes) -> bool | Refused:
    """Write a valid entry, unless a chain would break."""
    key = (entry.kind, entry.name)
    return _write_one(state, Change(key, state.config.get(key), entry), stamp, changes)


def remove(state: State, old: ConfigEntry, stamp: Stamp, changes: Changes) -> bool | Refused:
    """Delete an existing entry, unless a chain would break."""
    return _write_one(state, Change((old.kind, old.name), old, None), stamp, changes)


def _planned(state: State, operation: ConfigSet | ConfigDelete) -> Change | bool | Refused:
    """Return the change that an operation requires.

    Returns:
        True if there is nothing to do, and False if the entry has another ModifyIndex than
            requested.
    """
    key = key_of_operation(operation)
    entry = _entry(state, operation)
    refused = None if entry is None else write_refusal(state, entry)
    if refused is not None:
        return refused
    old = state.config.get(key)
    if old is None and entry is None:
        return True
    if operation.cas is not None and operation.cas != (0 if old is None else old.modify_index):
        return False
    # An inactive entry (`ConfigTable.deactivate`) must be written again to become active.
    in_force = state.config.body(*key)
    if entry is not None and entry.body == in_force and not state.former.rewrites_entries:
        return True
    return Change(key, old, entry, operation.restored)


def _entry(state: State, operation: ConfigSet | ConfigDelete) -> ConfigEntry | None:
    """Return the entry as it will be stored; None for a deletion."""
    if isinstance(operation, ConfigDelete):
        return None
    if operation.entry.kind != SERVICE_INTENTIONS:
        return operation.entry
    entry = intentions.normalised(operation.entry, keeps_ids=operation.restored is not None)
    return state.config.sources.shared(entry)


def _write_one(state: State, planned: Change, stamp: Stamp, changes: Changes) -> bool | Refused:
    """Apply a single change. A broken chain is a refusal."""
    outcome = at_once(_write_all(state, (planned,), stamp, changes))
    return Refused("graph", outcome.text, 400) if isinstance(outcome, BrokenChain) else outcome


def _write_all(
    state: State, planned: Sequence[Change], stamp: Stamp, changes: Changes
) -> Steps[bool | Refused | BrokenChain]:
    """Apply all changes, unless there is a `_refusal` or a chain would break.

    Successful changes are recorded in the history and published.
    """
    table, index = state.config, state.index
    rows = {change.key: _row(change, index) for change in planned}
    if refused := _refusal(state, rows):
        return refused
    packed = {key: table.packed(key) for key in rows}
    try:
        broken_chain = yield from replace_rows(table, rows, _steps_max(state))
    except TooManySteps:
        return _TOO_MANY_STEPS
    if broken_chain is not None:
        return broken_chain
    for change in planned:
        row = rows[change.key]
        if row is None and change.old is not None:
            del table[change.key]
            state.config_deleted = index
        if change.key[0] != DRAIN:  # its versions would displace those of users' entries
            _keep_version(state, change, row, stamp, packed[change.key])
        kind, name = change.key
        changes.topics["config", kind] = changes.topics["config-entry", f"{kind}/{name}"] = None
        if kind in KINDS:  # the others are the servers' own
            pair = change.old, row
            note = Note("config", action_of(*pair), f"{kind}/{name}", service=name, rows=pair)
            changes.replaced.append(note)
        yield
    table.sources.validated.update(
        name for (kind, name), row in rows.items() if row and kind == SERVICE_INTENTIONS
    )
    return True


def _keep_version(
    state: State, change: Change, row: ConfigEntry | None, stamp: Stamp, packed: ConfigEntry | None
) -> None:
    """Record a change in the history of its entry. `row` is the new entry, `packed` the old one."""
    if row is not None:
        # The servers' own entries have tuples, which a snapshot turns into lists.
        by_position = state.level < levels.SOURCES_BY_NAME or row.kind not in KINDS
        state.config_history.written(
            change.old, row, stamp, change.restored, packed, by_position=by_position
        )
    elif change.old is not None:
        state.config_history.deleted(change.old, state.index, stamp, change.restored)


def _refusal(state: State, rows: Mapping[Key, ConfigEntry | None]) -> Refused | None:
    """Refuse new entries if there would be too many, or if calls would lose their TLS."""
    added = sum(key not in state.config for key in rows)
    if added and len(state.config) + added > ENTRIES_MAX:
        return Refused("too_many", f"there are {ENTRIES_MAX} configuration entries already", 413)
    if state.level < levels.LASTING_TLS:
        return None
    return lost_tls(state.config, state.catalog, rows)


def _steps_max(state: State) -> float:
    return math.inf if state.former.unlimited_chains else STEPS_MAX


def _row(planned: Change, index: int) -> ConfigEntry | None:
    """Return the new entry with its indexes; None for a deletion."""
    if planned.new is None:
        return None
    created = index if planned.old is None else planned.old.create_index
    return msgspec.structs.replace(planned.new, create_index=created, modify_index=index)


def key_of_operation(operation: ConfigSet | ConfigDelete) -> Key:
    """Return the kind and the name of the entry that an operation changes."""
    of = operation.entry if isinstance(operation, ConfigSet) else operation
    return (of.kind, of.name)


def _named(key: Key) -> str:
    return f"{key[0]} {quoted(key[1])}"


def _with_position(number: int, refused: Refused) -> Refused:
    """Put the position of an operation before the text of its refusal."""
    return msgspec.structs.replace(refused, message=f"Operations[{number}]: {refused.message}")
