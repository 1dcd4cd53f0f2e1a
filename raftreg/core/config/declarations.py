"""Declarations of the commands for configuration entries and intentions."""

from __future__ import annotations

from typing import Final

from raftreg.core.commands import (
    ConfigBatch,
    ConfigDelete,
    ConfigSet,
    IntentionDelete,
    IntentionSet,
)
from raftreg.core.config import entry_writes, intention_writes
from raftreg.core.declaration import Declaration
from raftreg.core.levels import FIRST
from raftreg.core.limits import effort, growth
from raftreg.core.limits import rules as limits

COMMANDS: Final = (
    Declaration(
        ConfigSet,
        entry_writes.write,
        level=FIRST,
        refusal=limits.entry_refusal,
        effort=effort.unknown,
        stores=lambda state, command: growth.of_entries(state, (command,)),
    ),
    Declaration(ConfigDelete, entry_writes.write, level=FIRST, effort=effort.unknown),
    Declaration(
        ConfigBatch,
        entry_writes.run_batch,
        level=FIRST,
        refusal=limits.batch_refusal,
        effort=effort.unknown,
        stores=lambda state, batch: growth.of_entries(state, batch.operations),
    ),
    Declaration(
        IntentionSet,
        intention_writes.write,
        level=FIRST,
        refusal=limits.intention_refusal,
        effort=effort.unknown,
        stores=growth.of_intention,
    ),
    Declaration(IntentionDelete, intention_writes.delete, level=FIRST, effort=effort.unknown),
)
