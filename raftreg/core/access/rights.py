"""Rights: the decisions that a set of rules gives for named objects.

An exact rule wins over a prefix, and a longer prefix over a shorter one. Among rules for the same
name, deny wins over write, and write over read; weak rules come last. Without a rule the default
applies, except for access control itself: as in Consul, only a rule for `acl` permits its use.
"""

import enum
import sys
from collections.abc import Iterable, Iterator
from copy import copy
from functools import cached_property
from itertools import chain, zip_longest
from typing import Final

import msgspec

from raftreg.caches import MIB, Cache, Shared
from raftreg.core.access.name_levels import (
    NameLevels,
    SharedTable,
    Weak,
    digest_of,
    table_of,
    union,
)
from raftreg.core.changes import fold
from raftreg.core.kv.key_ranges import KeyRange, key_range, prefix_range


class Level(enum.IntEnum):
    """Level of access. Each level includes the lower ones."""

    DENY = 0
    READ = 1
    WRITE = 2


class Resource(enum.Enum):
    """Kinds of objects that rules protect. The values are the words in error messages."""

    ACL = "acl"
    AGENT = "agent"
    EVENT = "event"
    INTENTION = "intention"
    KEY = "key"
    KEYRING = "keyring"
    MESH = "mesh"
    NODE = "node"
    OPERATOR = "operator"
    QUERY = "query"
    SERVICE = "service"
    SESSION = "session"

    #: Members are unique. The hash of `Enum` is a Python function, which each decision would call.
    __hash__ = object.__hash__


_RESOURCES: Final = tuple(Resource)
_DIGEST_CHARS: Final = 16
#: Resources as a whole, without names. Their rules have the name "".
UNNAMED: Final = frozenset({Resource.ACL, Resource.KEYRING, Resource.MESH, Resource.OPERATOR})
#: Resources whose names match in any letter case, as look-ups of these objects ignore it.
FOLDED: Final = frozenset(
    {
        Resource.AGENT,
        Resource.INTENTION,
        Resource.NODE,
        Resource.QUERY,
        Resource.SERVICE,
        Resource.SESSION,
    }
)


class Rule(msgspec.Struct, frozen=True, order=False):
    """A rule for one name, or for all names with a prefix.

    Attributes:
        name: The name or prefix; "" for unnamed resources.
        is_prefix: The rule is for all names that start with `name`.
        is_weak: The rule counts only if all rules for its name are weak, and then the lowest level
            does. The rule for intentions that a rule for a service implies is weak, as in Consul.
    """

    resource: Resource
    name: str
    is_prefix: bool
    level: Level
    is_weak: bool = False


def _tables_of(rules: Iterable[Rule]) -> dict[tuple[Resource, bool], dict[str, int]]:
    """Return the tables of rules, by resource and `is_prefix`."""
    groups: dict[tuple[Resource, bool], list[tuple[str, int]]] = {}
    for rule in rules:
        name = fold(rule.name) if rule.resource in FOLDED else rule.name
        level = _WEAK[rule.level] if rule.is_weak else rule.level
        groups.setdefault((rule.resource, rule.is_prefix), []).append((name, level))
    return {key: table_of(group) for key, group in groups.items()}


class RuleSet(Shared):
    """Rules, such as those of a policy, with tables that all rights may share."""

    def __init__(self, rules: Iterable[Rule]) -> None:
        self.rules = frozenset(rules)
        self.tables = {key: SharedTable(table) for key, table in _tables_of(self.rules).items()}

    @cached_property
    def writes_sessions(self) -> bool:
        """Whether one of the rules lets sessions be written."""
        return any(it.resource is Resource.SESSION and it.level is Level.WRITE for it in self.rules)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, RuleSet) and self.rules == other.rules

    def __hash__(self) -> int:
        return hash(self.rules)


_LEVELS: Final = tuple(Level)
_WEAK: Final = tuple(Weak)
_NO_RULES: Final = {level: NameLevels(level, {}, {}) for level in Level}
#: Results of `Rights.readable_keys`, by the digest of the rules for keys.
_key_ranges: Final[Cache[str, list[KeyRange]]] = Cache("key_ranges", 64 * MIB)


class Rights(Shared):
    """The decisions of a set of rules.

    Equal sets of rules should share one object (`raftreg.core.access.principals`), which then
    identifies cached answers.

    Args:
        rules: The rules, in any order.
        default: Level without a matching rule: `DENY`, or `WRITE` if everything else is allowed. It
            does not count for `acl`.
        shared: Further rules. They are not copied, but a decision looks into each set.

    Attributes:
        reads_nodes: The rules allow reading all nodes.
        reads_catalog: They allow reading all services and nodes.
    """

    __slots__ = ("__weakref__", "_digest", "_keys_digest", "_rules", "reads_catalog", "reads_nodes")

    def __init__(
        self, rules: Iterable[Rule], default: Level, shared: Iterable[RuleSet] = ()
    ) -> None:
        tables: dict[Resource, tuple[list[dict[str, int]], ...]] = {}
        of_sets = (each.tables.items() for each in shared)
        for (resource, is_prefix), table in chain(_tables_of(rules).items(), *of_sets):
            tables.setdefault(resource, ([], []))[is_prefix].append(table)
        if Resource.OPERATOR in tables:  # as in Consul, the rule for the operator covers the mesh
            mesh = tables.setdefault(Resource.MESH, ([], []))[0]
            mesh[:] = mesh or tables[Resource.OPERATOR][0]
        levels = dict.fromkeys(_RESOURCES, _NO_RULES[default])
        levels[Resource.ACL] = _NO_RULES[Level.DENY]  # else everybody could create tokens
        for resource, (exact, prefixes) in tables.items():
            levels[resource] = NameLevels(levels[resource].default, union(exact), union(prefixes))
        self._set(levels)

    def _set(self, levels: dict[Resource, NameLevels]) -> None:
        self._rules = levels
        self._digest = self._keys_digest = ""
        self.reads_nodes = levels[Resource.NODE].least >= Level.READ
        self.reads_catalog = self.reads_nodes and levels[Resource.SERVICE].least >= Level.READ

    def __and__(self, other: Rights) -> Rights:
        """Return the rights that allow exactly what both allow."""
        found = copy(self)
        found._set({each: rules & other._rules[each] for each, rules in self._rules.items()})
        return found

    def reading_by_default(self) -> Rights:
        """Return these rights with read access to each object that no rule covers."""
        found = copy(self)
        found._set(  # noqa: SLF001 - an object of this class
            {
                each: NameLevels(max(rules.default, Level.READ), rules.exact, rules.prefixes)
                for each, rules in self._rules.items()
            }
        )
        return found

    @property
    def default(self) -> Level:
        """See the argument."""
        return _LEVELS[self._rules[Resource.KEY].default]

    @property
    def digest(self) -> str:
        """Short text that is the same in all processes for equal sets of rules."""
        if not self._digest:
            rules = [(each.value, *found.described()) for each, found in self._rules.items()]
            self._digest = digest_of(rules)[:_DIGEST_CHARS]
        return self._digest

    def allows(self, resource: Resource, name: str, level: Level) -> bool:
        """Return whether the rules allow access to an object.

        Args:
            resource: Its kind.
            name: Its name; ignored for unnamed resources. For a session it is that of its node. The
                name "*" of an intention stands for all services: as in Consul, writing it needs the
                permission for all of them, and reading it for any.
            level: `READ` or `WRITE`.
        """
        rules = self._rules[resource]
        if rules.least >= level:
            return True
        if rules.most < level:
            return False
        if name == "*" and resource is Resource.INTENTION:
            if level is Level.WRITE:
                return self.allows_below(resource, "", level)
            return self.allows_any(resource, level)
        if resource in FOLDED:
            name = fold(name)
        elif resource in UNNAMED:
            name = ""
        found = rules.exact.get(name)
        return (rules.of_prefix(name) if found is None else found) >= level

    def allows_below(self, resource: Resource, prefix: str, level: Level) -> bool:
        """Return whether the rules allow access to all names with a prefix, existing or not.

        With the prefix "" the result tells about the whole resource.
        """
        if resource in UNNAMED:
            return self.allows(resource, "", level)
        rules = self._rules[resource]
        if resource in FOLDED:
            prefix = fold(prefix)
        return rules.least >= level or (
            rules.of_prefix(prefix) >= level and not rules.has_lower(level, prefix)
        )

    @property
    def readable_keys(self) -> list[KeyRange]:
        """The ranges of keys that the rules allow reading."""
        rules = self._rules[Resource.KEY]
        self._keys_digest = self._keys_digest or digest_of(rules.described())
        found = _key_ranges.get(self._keys_digest)
        if found is None:
            rules = rules.merged()
            named = (*map(key_range, rules.exact), *map(prefix_range, rules.prefixes))
            # No rule begins or ends between two of these keys, so the first one decides for all.
            turns, allowed = [], False
            for start in sorted({"", *chain.from_iterable(named)}):
                if (rules.of_name(start) >= Level.READ) != allowed:
                    turns.append(start)
                    allowed = not allowed
            found = list(zip_longest(turns[::2], turns[1::2], fillvalue=""))
            size_bytes = 200 + 40 * len(turns) + sum(map(sys.getsizeof, turns))
            _key_ranges.put(self._keys_digest, found, size_bytes)
        return found

    def allows_any(self, resource: Resource, level: Level) -> bool:
        """Return whether the rules allow access to at least one name."""
        return self._rules[resource].most >= level

    def rules(self) -> Iterator[Rule]:
        """Return rules that give the same decisions, with the same default."""
        for resource, found in self._rules.items():
            for is_prefix, table in ((True, found.prefixes), (False, found.exact)):
                yield from (Rule(resource, name, is_prefix, _LEVELS[table[name]]) for name in table)


#: Rights to everything.
EVERYTHING: Final = Rights((Rule(Resource.ACL, "", False, Level.WRITE),), Level.WRITE)
#: Rules that deny everything.
NOTHING_RULES: Final = frozenset(
    Rule(resource, "", resource not in UNNAMED, Level.DENY) for resource in Resource
)
