"""The levels of names by the rules for one resource. Large tables are combined without a copy.

A level is a number: 0 denies, and each higher one includes the lower ones. A table is a dict in the
order of its levels, so the highest and lowest rules are found without reading the others.
"""

import enum
import hashlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cached_property, partial
from itertools import chain
from operator import itemgetter

import msgspec

from raftreg.caches import Shared


class Weak(enum.IntEnum):
    """The level of a weak rule."""

    DENY = 0
    READ = 1
    WRITE = 2


def _rank(level: int) -> int:
    """Return a number that is highest for the level that wins among the rules for one name."""
    return -level if type(level) is Weak else level or len(Weak)


def table_of(rules: Iterable[tuple[str, int]]) -> dict[str, int]:
    """Return the table of names with their levels."""
    found: dict[str, int] = {}
    for name, level in rules:
        found[name] = max(found[name], level, key=_rank) if name in found else level
    return dict(sorted(found.items(), key=itemgetter(1)))


class SharedTable(dict[str, int], Shared):
    """A table that is read in place, with the lengths of its names."""

    def __init__(self, table: dict[str, int]) -> None:
        super().__init__(table)
        self.lengths = tuple(set(map(len, table)))

    @cached_property
    def digest(self) -> str:
        """Hash of the rules."""
        return digest_of(_described(dict(self), _rank))


class _View:
    """The names of several tables, with the levels that a function finds in its sources."""

    __slots__ = ("_level_of", "sources", "tables")

    def __init__[S: (dict[str, int], NameLevels)](
        self,
        tables: Sequence[dict[str, int]],
        level_of: Callable[[Sequence[S], str], int],
        sources: Sequence[S],
    ) -> None:
        self.tables = tables
        self.sources: Sequence[object] = sources
        self._level_of = partial(level_of, sources)

    def __iter__(self) -> Iterator[str]:
        return iter(dict.fromkeys(chain(*self.tables)))

    def __getitem__(self, name: str) -> int:
        return self._level_of(name)

    def get(self, name: str) -> int | None:
        """Return the level of a name; None if no table has it."""
        for table in self.tables:
            if name in table:
                return self._level_of(name)
        return None


type _Lookup = dict[str, int] | _View


def union(tables: Sequence[dict[str, int]]) -> _Lookup:
    """Return the rules of several tables."""
    return _View(tables, _strongest, tables) if len(tables) > 1 else tables[0] if tables else {}


def _strongest(tables: Sequence[dict[str, int]], name: str) -> int:
    found = [table[name] for table in tables if name in table]
    return found[0] if len(found) == 1 else max(found, key=_rank)


def _tables(lookup: _Lookup) -> Sequence[dict[str, int]]:
    return lookup.tables if isinstance(lookup, _View) else (lookup,)


class NameLevels:
    """The rules for one resource.

    Args:
        default: The level without a matching rule.
        exact: Levels of single names.
        prefixes: Levels of all names with a prefix.
        ceiling: It is known that no name has a higher level.

    Attributes:
        lengths: Lengths of the prefixes, longest first.
        least, most: The lowest level of any name, and the highest. They decide most requests.
    """

    __slots__ = ("default", "exact", "least", "lengths", "most", "prefixes")

    def __init__(
        self, default: int, exact: _Lookup, prefixes: _Lookup, ceiling: int = Weak.WRITE
    ) -> None:
        self.default, self.exact, self.prefixes = default, exact, prefixes
        lengths = (
            each.lengths if isinstance(each, SharedTable) else map(len, each)
            for each in _tables(prefixes)
        )
        self.lengths = tuple(sorted(set(chain(*lengths)), reverse=True))
        self.least = self.most = self.of_prefix("")
        while self.has_lower(self.least, ""):
            self.least -= 1
        while self.most < ceiling and self._has_higher(self.most):
            self.most += 1

    def of_name(self, name: str) -> int:
        """Return the level of a name."""
        found = self.exact.get(name)
        return self.of_prefix(name) if found is None else found

    def of_prefix(self, name: str) -> int:
        """Return the level by the longest prefix rule that covers a name."""
        for length in self.lengths:
            found = self.prefixes.get(name[:length])  # all of a shorter name, which covers it too
            if found is not None:
                return found
        return self.default

    def has_lower(self, level: int, prefix: str) -> bool:
        """Return whether a rule whose name has a prefix gives less than a level."""
        for lookup, table in self._smallest_first():
            for name, found in table.items():
                if found >= level:
                    break
                if name.startswith(prefix) and lookup[name] < level:
                    return True
        return False

    def _has_higher(self, level: int) -> bool:
        for lookup, table in self._smallest_first():
            for name, found in reversed(table.items()):
                if found <= level:
                    break
                if lookup[name] > level:
                    return True
        return False

    def _smallest_first(self) -> list[tuple[_Lookup, dict[str, int]]]:
        found = [(each, table) for each in (self.exact, self.prefixes) for table in _tables(each)]
        return sorted(found, key=lambda pair: len(pair[1]))

    def __and__(self, other: NameLevels) -> NameLevels:
        """Return the rules that give each name the lower one of its two levels."""
        both = self, other
        return NameLevels(
            min(self.default, other.default),
            _common(both, (*_tables(self.exact), *_tables(other.exact)), NameLevels.of_name),
            _common(
                both, (*_tables(self.prefixes), *_tables(other.prefixes)), NameLevels.of_prefix
            ),
            min(self.most, other.most),
        )

    def merged(self) -> NameLevels:
        """Return the same rules in two tables, for a caller that looks up very many names."""
        return NameLevels(self.default, _merged(self.exact), _merged(self.prefixes))

    def described(self) -> tuple[object, ...]:
        """Return data for `digest_of` that is equal for equal rules."""
        return self.default, _described(self.exact, int), _described(self.prefixes, int)


def _common(
    both: Sequence[NameLevels],
    tables: Sequence[dict[str, int]],
    level_of: Callable[[NameLevels, str], int],
) -> _Lookup:
    view = _View(tables, partial(_lowest, level_of), both)
    return view if any(isinstance(table, SharedTable) for table in tables) else _merged(view)


def _merged(lookup: _Lookup) -> dict[str, int]:
    if isinstance(lookup, _View) and lookup.sources is not lookup.tables:  # no union
        return table_of((name, lookup[name]) for name in lookup)
    return table_of(chain(*map(dict.items, _tables(lookup))))


def _lowest(
    level_of: Callable[[NameLevels, str], int], both: Sequence[NameLevels], name: str
) -> int:
    return int(min(level_of(both[0], name), level_of(both[1], name)))


def _described(part: object, grade: Callable[[int], int]) -> object:
    if isinstance(part, _View):
        return digest_of(sorted(digest_of(_described(each, _rank)) for each in part.sources))
    if isinstance(part, NameLevels):
        return part.described()
    assert isinstance(part, dict)
    if isinstance(part, SharedTable):
        return part.digest
    return sorted(zip(part, map(grade, part.values()), strict=True))


def digest_of(data: object) -> str:
    """Return a hash that is the same in all processes."""
    return hashlib.sha256(msgspec.json.encode(data)).hexdigest()
