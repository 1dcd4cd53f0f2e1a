"""Declarations of the commands for the history."""

from typing import Final

from raftreg.core.changes import Changes
from raftreg.core.declaration import Declaration
from raftreg.core.history import rules as history
from raftreg.core.history.rules import (
    HistoryCommand,
    HistoryConfigure,
    HistoryErase,
    HistoryEraseCatalog,
)
from raftreg.core.state import State


def _change(state: State, command: HistoryCommand, changes: Changes) -> bool:
    state.history = history.change(state.history, command, state.index, changes)
    return True


COMMANDS: Final = (
    Declaration(HistoryErase, _change),
    Declaration(HistoryEraseCatalog, _change),
    Declaration(HistoryConfigure, _change),
)
