"""Declarations of the commands for configuration entries and intentions."""

from typing import Final

from raftreg.core.commands import (
    ConfigBatch,
    ConfigDelete,
    ConfigSet,
    IntentionDelete,
    IntentionSet,
    VersionsTrim,
)
from raftreg.core.config import entry_writes, intention_writes
from raftreg.core.config.entries import DATACENTERS, SHARED_KEYS
from raftreg.core.declaration import Declaration
from raftreg.core.limits import effort, growth
from raftreg.core.limits import rules as limits
from raftreg.core.state import State

#: The year 3000, in milliseconds since the Unix epoch.
_WRITTEN_MS_MAX: Final = 32_503_680_000_000


def _entries_flaw(*operations: ConfigSet | ConfigDelete) -> str:
    """Find a write of an entry whose body `apply` reads without a check."""
    for op in operations:
        if isinstance(op, ConfigSet) and op.entry.kind in (DATACENTERS, SHARED_KEYS):
            return f"entries of the kind {op.entry.kind} have their own commands"
    return ""


def _intention_flaw(_: State, command: IntentionSet) -> str:
    is_date = abs(command.written_ms) <= _WRITTEN_MS_MAX
    return "" if is_date else "the time of the intention is out of range: check the server's clock"


COMMANDS: Final = (
    Declaration(
        ConfigSet,
        entry_writes.write,
        flaw=lambda _, command: _entries_flaw(command),
        refusal=limits.entry_refusal,
        effort=effort.unknown,
        stores=lambda state, command: growth.of_entries(state, (command,)),
    ),
    Declaration(ConfigDelete, entry_writes.write, effort=effort.unknown),
    Declaration(
        ConfigBatch,
        entry_writes.run_batch,
        flaw=lambda _, batch: _entries_flaw(*batch.operations),
        refusal=limits.batch_refusal,
        effort=effort.unknown,
        stores=lambda state, batch: growth.of_entries(state, batch.operations),
    ),
    Declaration(
        IntentionSet,
        intention_writes.write,
        flaw=_intention_flaw,
        refusal=limits.intention_refusal,
        effort=effort.unknown,
        stores=growth.of_intention,
    ),
    Declaration(IntentionDelete, intention_writes.delete, effort=effort.unknown),
    Declaration(
        VersionsTrim,
        lambda state, command, _: state.config_history.trim(command.bytes_max),
        effort=effort.unknown,
    ),
)
