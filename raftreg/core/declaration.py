"""The declaration of a command. Each subject lists its own in `declarations.py`."""

from collections.abc import Callable, Iterable
from dataclasses import KW_ONLY, dataclass
from typing import Final

from raftreg.core.changes import Changes
from raftreg.core.levels import OLDEST
from raftreg.core.limits.growth import Growth, Purpose, RowGrowth
from raftreg.core.results import Refused, Result
from raftreg.core.state import State

#: Highest number from which a command may let `apply` count on. Snapshots store 64 bits, and
#: JavaScript's numbers are exact up to here.
COUNTER_MAX: Final = 1 << 53


@dataclass(frozen=True, slots=True)
class Declaration[C]:
    """All that servers need to propose and apply one type of command.

    Attributes:
        kind: A member of `raftreg.core.commands.Command`.
        handler: Changes the state, and returns the result.
        level: First feature level at which every server can decode the command. Below it the
            command is refused before it is proposed. A new command needs the level of its release.
        flaw: Returns why a command would stop `apply`, or leave a state that no snapshot restores;
            "" if it would not. No server proposes it, and `apply` refuses it. A later check of
            a released command must test a level of its own.
        refusal: Refuses a command that would exceed a limit (`raftreg.core.limits.rules`).
        effort: Estimates the work of the handler; at least 1 (`raftreg.core.limits.effort`).
        stores: Returns the rows that count for the quota (`raftreg.core.limits.growth`).
        purpose: Returns the lowest purpose among these rows.
    """

    kind: type[C]
    handler: Callable[[State, C, Changes], Result]
    _: KW_ONLY
    level: int = OLDEST
    flaw: Callable[[State, C], str] | None = None
    refusal: Callable[[State, C], Refused | None] = lambda _state, _command: None
    effort: Callable[[State, C], int] = lambda _state, _command: 1
    stores: Callable[[State, C], Iterable[RowGrowth]] = lambda _state, _command: ()
    purpose: Callable[[C], Purpose] = lambda _command: Purpose.DATA

    def flaw_refusal(self, state: State, command: C) -> Refused | None:
        """Refuse a command with a flaw; None if it has none."""
        text = "" if self.flaw is None else self.flaw(state, command)
        return Refused("invalid_request", text, 400) if text else None

    def growth(self, state: State, command: C) -> Growth:
        """Return the growth by a command if it takes effect.

        Rows that it deletes without naming them, such as those of a prefix, are not subtracted.
        """
        rows = dict(self.stores(state, command)).values()  # the last change of a row counts
        return Growth(sum(each.rows for each in rows), sum(each.outputs for each in rows))
