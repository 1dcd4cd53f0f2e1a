"""The replicated part of the history: whether former values are kept, and which are erased."""

from __future__ import annotations

from typing import Final

import msgspec
from msgspec.structs import replace

from raftreg.core.changes import Changes, Note
from raftreg.core.kv.key_ranges import KeyRange, key_range, prefix_range

ERASURES_MAX: Final = 256
ALL_KEYS: Final = prefix_range("")


class HistoryErase(msgspec.Struct, frozen=True, kw_only=True, tag="history-erase"):
    """Erases the former values of a key, or of all keys with a prefix."""

    key: str
    recurse: bool


class HistoryConfigure(msgspec.Struct, frozen=True, kw_only=True, tag="history-configure"):
    """Turns the keeping of former values on or off. Off also erases them."""

    keeps_values: bool


class Erasure(msgspec.Struct, frozen=True, array_like=True):
    """The values of these keys are erased if they were replaced before this index."""

    index: int
    keys: KeyRange


class HistoryRules(msgspec.Struct, frozen=True):
    """Rules that all servers apply to their history files.

    Attributes:
        erasures: The newest erasures, in order, for servers that were absent.
        dropped_index: Index of the newest erasure that is no longer listed.
        founded_index: Index with which a new cluster has first started. No gap lies before it.
    """

    keeps_values: bool = False
    erasures: tuple[Erasure, ...] = ()
    dropped_index: int = 0
    founded_index: int = 0

    @property
    def erased_index(self) -> int:
        """Index of the newest erasure; 0 if there was none."""
        return self.erasures[-1].index if self.erasures else 0

    def after(self, index: int) -> list[Erasure]:
        """Return the listed erasures after an index: all, if it is `dropped_index` or later."""
        return [each for each in self.erasures if each.index > index]


def change(
    rules: HistoryRules, command: HistoryErase | HistoryConfigure, index: int, changes: Changes
) -> HistoryRules:
    """Return the rules after a command."""
    if isinstance(command, HistoryErase):
        changes.replaced.append(Note("erasure", "created", command.key, "below" * command.recurse))
        keys = prefix_range(command.key) if command.recurse else key_range(command.key)
        return _with(rules, Erasure(index, keys))
    if command.keeps_values == rules.keeps_values:
        return rules
    changes.replaced.append(Note("history", "changed", "", "on" if command.keeps_values else "off"))
    rules = replace(rules, keeps_values=command.keeps_values)
    return rules if rules.keeps_values else _with(rules, Erasure(index, ALL_KEYS))


def _with(rules: HistoryRules, new: Erasure) -> HistoryRules:
    erasures = (*(each for each in rules.erasures if each.keys != new.keys), new)
    if len(erasures) <= ERASURES_MAX:
        return replace(rules, erasures=erasures)
    return replace(rules, erasures=erasures[1:], dropped_index=erasures[0].index)
