"""Rights: the decisions that a set of rules gives for named objects.

An exact rule wins over a prefix, and a longer prefix over a shorter one. Among rules for the same
name, deny wins over write, and write over read; weak rules come last. Without a rule the default
applies, except for access control itself: as in Consul, only a rule for `acl` permits its use.
"""

import enum
import hashlib
from collections.abc import Iterable, Iterator
from itertools import chain, zip_longest
from typing import Final

import msgspec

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


class _Rules:
    """The rules for one resource.

    Attributes:
        lengths: Lengths of the prefixes, longest first.
        least, most: No name has a lower level, or a higher one. They decide most requests.
    """

    __slots__ = ("default", "exact", "least", "lengths", "most", "prefixes")

    def __init__(self, default: Level) -> None:
        self.default = self.least = self.most = default
        self.exact: dict[str, Level] = {}
        self.prefixes: dict[str, Level] = {}
        self.lengths: tuple[int, ...] = ()

    def summarize(self) -> None:
        """Set `lengths`, `least` and `most`, after all rules have been added."""
        self.lengths = tuple(sorted(set(map(len, self.prefixes)), reverse=True))
        levels = {self.level_of_prefix(""), *self.exact.values(), *self.prefixes.values()}
        self.least, self.most = min(levels), max(levels)

    def level_of_prefix(self, name: str) -> Level:
        """Return the level by the longest prefix rule that covers a name."""
        for length in self.lengths:
            found = self.prefixes.get(name[:length])  # all of a shorter name, which covers it too
            if found is not None:
                return found
        return self.default


class Rights:
    """The decisions of a set of rules.

    Equal sets of rules should share one object (`raftreg.core.access.table`), which then identifies
    cached answers.

    Args:
        rules: The rules, in any order.
        default: Level without a matching rule: `DENY`, or `WRITE` if everything else is allowed. It
            does not count for `acl`.

    Attributes:
        reads_nodes: The rules allow reading all nodes.
        reads_catalog: They allow reading all services and nodes.
    """

    __slots__ = ("__weakref__", "_digest", "_key_ranges", "_rules", "reads_catalog", "reads_nodes")

    def __init__(self, rules: Iterable[Rule], default: Level) -> None:
        self._digest = ""
        self._key_ranges: list[KeyRange] | None = None
        self._rules = {resource: _Rules(default) for resource in Resource}
        self._rules[Resource.ACL].default = Level.DENY  # else everybody could create tokens
        weak: dict[tuple[Resource, bool, str], Level] = {}
        for rule in rules:
            of_resource = self._rules[rule.resource]
            table = of_resource.prefixes if rule.is_prefix else of_resource.exact
            name = fold(rule.name) if rule.resource in FOLDED else rule.name
            if rule.is_weak:
                key = (rule.resource, rule.is_prefix, name)
                weak[key] = min(weak.get(key, rule.level), rule.level)
            else:
                table[name] = _stronger(table.get(name), rule.level)
        for (resource, is_prefix, name), level in weak.items():
            of_resource = self._rules[resource]
            (of_resource.prefixes if is_prefix else of_resource.exact).setdefault(name, level)
        mesh = self._rules[Resource.MESH]
        if not mesh.exact:  # as in Consul, the rule for the operator covers the mesh
            mesh.exact = self._rules[Resource.OPERATOR].exact
        for of_resource in self._rules.values():
            of_resource.summarize()
        self.reads_nodes = self.allows_below(Resource.NODE, "", Level.READ)
        self.reads_catalog = self.reads_nodes and self.allows_below(
            Resource.SERVICE, "", Level.READ
        )

    @property
    def default(self) -> Level:
        """See the argument."""
        return self._rules[Resource.KEY].default

    @property
    def digest(self) -> str:
        """Short text that is the same in all processes for equal sets of rules."""
        if not self._digest:
            rules = [
                (
                    each.value,
                    found.default,
                    sorted(found.exact.items()),
                    sorted(found.prefixes.items()),
                )
                for each, found in self._rules.items()
            ]
            self._digest = hashlib.sha256(msgspec.json.encode(rules)).hexdigest()[:_DIGEST_CHARS]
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
        return (rules.level_of_prefix(name) if found is None else found) >= level

    def allows_below(self, resource: Resource, prefix: str, level: Level) -> bool:
        """Return whether the rules allow access to all names with a prefix, existing or not.

        With the prefix "" the result tells about the whole resource.
        """
        if resource in UNNAMED:
            return self.allows(resource, "", level)
        rules = self._rules[resource]
        if resource in FOLDED:
            prefix = fold(prefix)
        return rules.level_of_prefix(prefix) >= level and all(
            found >= level
            for table in (rules.exact, rules.prefixes)
            for name, found in table.items()
            if name.startswith(prefix)
        )

    @property
    def readable_keys(self) -> list[KeyRange]:
        """The ranges of keys that the rules allow reading."""
        if self._key_ranges is None:
            rules = self._rules[Resource.KEY]
            named = (*map(key_range, rules.exact), *map(prefix_range, rules.prefixes))
            # No rule begins or ends between two of these keys, so the first one decides for all.
            turns, allowed = [], False
            for start in sorted({"", *chain.from_iterable(named)}):
                if self.allows(Resource.KEY, start, Level.READ) != allowed:
                    turns.append(start)
                    allowed = not allowed
            self._key_ranges = list(zip_longest(turns[::2], turns[1::2], fillvalue=""))
        return self._key_ranges

    def allows_any(self, resource: Resource, level: Level) -> bool:
        """Return whether the rules allow access to at least one name."""
        return self._rules[resource].most >= level

    def common_rules(self, other: Rights) -> Iterator[Rule]:
        """Return rules that allow exactly what both rights allow, given the lower default."""
        for resource in Resource:
            both = first, second = self._rules[resource], other._rules[resource]
            for name in first.prefixes | second.prefixes:
                yield Rule(resource, name, True, min(each.level_of_prefix(name) for each in both))
            for name in first.exact | second.exact:
                level = min(each.exact.get(name, each.level_of_prefix(name)) for each in both)
                yield Rule(resource, name, False, level)


def _stronger(old: Level | None, new: Level) -> Level:
    """Return the level that wins between two rules for the same name."""
    if old is None:
        return new
    return Level.DENY if Level.DENY in (old, new) else max(old, new)


#: Rights to everything.
EVERYTHING: Final = Rights((Rule(Resource.ACL, "", False, Level.WRITE),), Level.WRITE)
#: Rules that deny everything.
NOTHING_RULES: Final = frozenset(
    Rule(resource, "", resource not in UNNAMED, Level.DENY) for resource in Resource
)
