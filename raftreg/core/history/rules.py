"""The replicated part of the history: whether former values are kept, and which are erased."""

from typing import Final, Literal

import msgspec
from msgspec.structs import replace

from raftreg.core.changes import Changes, Note, fold
from raftreg.core.kv.key_ranges import KeyRange, key_range, prefix_range

ERASURES_MAX: Final = 256
ALL_KEYS: Final = prefix_range("")


class HistoryErase(msgspec.Struct, frozen=True, kw_only=True, tag="history-erase"):
    """Erases the former values of a key, or of all keys with a prefix."""

    key: str
    recurse: bool


class HistoryEraseCatalog(msgspec.Struct, frozen=True, kw_only=True, tag="history-erase-catalog"):
    """Erases the former rows of some services or hosts, and the outputs of their checks."""

    kind: Literal["service", "node"]
    names: tuple[str, ...]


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
        catalog: The same list for services and hosts, whose keys are from `catalog_key`. Unset
            until their first erasure.
    """

    keeps_values: bool = False
    erasures: tuple[Erasure, ...] = ()
    dropped_index: int = 0
    founded_index: int = 0
    catalog: HistoryRules | msgspec.UnsetType = msgspec.UNSET

    def of(self, part: str) -> HistoryRules:
        """Return the rules with the erasures for the file "keys" or "catalog"; else without any."""
        if part == "catalog" and isinstance(self.catalog, HistoryRules):
            return self.catalog
        return self if part == "keys" else _NO_ERASURES

    @property
    def erased_index(self) -> int:
        """Index of the newest erasure; 0 if there was none."""
        return self.erasures[-1].index if self.erasures else 0

    def after(self, index: int) -> list[Erasure]:
        """Return the listed erasures after an index: all, if it is `dropped_index` or later."""
        return [each for each in self.erasures if each.index > index]


_NO_ERASURES: Final = HistoryRules()
HistoryCommand = HistoryErase | HistoryEraseCatalog | HistoryConfigure


def catalog_key(kind: str, name: str) -> str:
    """Return the key by which an erasure names a service or a node."""
    return f"{kind} {fold(name)}"


def change(
    rules: HistoryRules, command: HistoryCommand, index: int, changes: Changes
) -> HistoryRules:
    """Return the rules after a command."""
    if isinstance(command, HistoryEraseCatalog):
        for name in command.names:
            service = name if command.kind == "service" else ""
            changes.replaced.append(Note("catalog-erasure", "created", name, command.kind, service))
            erasure = Erasure(index, key_range(catalog_key(command.kind, name)))
            rules = replace(rules, catalog=_with(rules.of("catalog"), erasure))
        return rules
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
