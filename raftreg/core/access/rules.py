"""Reader of rules in HCL or JSON.

key_prefix "config/" { policy = "read" }
service "web" { policy = "write" intentions = "read" }
operator = "read"

As in Consul, names of resources and fields match in any letter case. A new text must have no part
that may be meant to restrict and has no effect, such as an unknown name or a value that a later one
replaces. In a stored text such a part is skipped.

Consul takes a level with capitals, such as "READ", but does not know it when it merges rules. The
rule loses against others for its name, implies no access to intentions, and has no effect for a
resource without names. The same holds here, except that "DENY" always denies.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final, NoReturn

from raftreg.config import hcl
from raftreg.core.access.rights import UNNAMED, Level, Resource, Rule
from raftreg.errors import InvalidRequest

RULES_BYTES_MAX: Final = 64 * 1024
_LEVELS: Final = {"deny": Level.DENY, "read": Level.READ, "write": Level.WRITE}
#: `list` is a level of keys between read and write that Consul has. Here, reading includes it.
_KEY_LEVELS: Final = {**_LEVELS, "list": Level.READ}
_NAMED: Final = {
    resource.value: resource
    for resource in Resource
    if resource not in UNNAMED and resource is not Resource.INTENTION
}
_WHOLE: Final = {resource.value: resource for resource in UNNAMED}
#: Resources of Consul of which this registry has no objects, so their rules have nothing to deny.
ABSENT_RESOURCES: Final = frozenset({"identity", "identity_prefix", "peering"})
#: Blocks of Consul Enterprise with further rules, which have no effect here.
_TENANTS: Final = frozenset({"namespace", "namespace_prefix", "partition", "partition_prefix"})
_ALL_NAMES: Final = (("", "policy"), ("", "intentions"))
#: A rule as nearly all texts have it: `key "a" { policy = "read" }` or `operator = "read"`.
_PLAIN: Final = re.compile(
    r"""\s*(?:([a-z]+)(_prefix)?\s+"([^"\\\n]*)"\s*\{\s*policy[ ]*=[ ]*"([a-z]+)"\s*\}
    |([a-z]+)[ ]*=[ ]*"([a-z]+)")""",
    re.VERBOSE,
)
_KNOWN: Final = f"{', '.join(_NAMED)} (each also with _prefix), {', '.join(sorted(_WHOLE))}"


def parse_rules(text: str, *, is_new: bool = False) -> tuple[Rule, ...]:
    """Read rules in HCL or JSON. Blocks may repeat; an empty text has no rules.

    Args:
        text: The rules.
        is_new: A restriction without effect makes the text invalid.

    Raises:
        InvalidRequest: The text is too long or not valid. The message names the line.
    """
    if len(text) > RULES_BYTES_MAX or len(text.encode()) > RULES_BYTES_MAX:
        raise InvalidRequest(f"Invalid rules: longer than {RULES_BYTES_MAX} bytes")
    if (plain := _plain_rules(text, is_new=is_new)) is not None:
        return plain
    is_json = text.lstrip("\ufeff \t\r\n").startswith("{")
    try:
        fields = (hcl.loads_json if is_json else hcl.loads)(text, once=is_new)
    except ValueError as error:
        line, colon, why = str(error).partition(": ")
        raise InvalidRequest(f"Invalid rules, {line}{colon}{why}") from error
    reader = _Reader(text, is_new=is_new)
    return tuple(
        rule for name, value in reader.folded(fields) for rule in reader.rules(name, value)
    )


def _plain_rules(text: str, *, is_new: bool) -> tuple[Rule, ...] | None:
    """Read rules without comments, escapes and `intentions`. Return None for any other text.

    The complete reader needs 0.1 s for the longest text, during which each server and agent would
    answer nobody. This takes a fiftieth of that.
    """
    rules: list[Rule] = []
    whole: dict[str, Rule] = {}  # of repeated ones, the last one counts
    at = 0
    while match := _PLAIN.match(text, at):
        at = match.end()
        kind, prefix, name, word, unnamed, unnamed_word = match.groups()
        level = _LEVELS.get(word or unnamed_word)
        if level is None or (is_new and unnamed in whole):
            return None
        if unnamed in _WHOLE:
            whole[unnamed] = Rule(_WHOLE[unnamed], "", False, level)
        elif kind in _NAMED and (name or prefix):  # the complete reader checks the name ""
            rules.append(Rule(_NAMED[kind], name, prefix is not None, level))
            if kind == "service":
                intentions = min(level, Level.READ)
                rules.append(Rule(Resource.INTENTION, name, prefix is not None, intentions, True))
        else:
            return None
    return None if text[at:].strip() else (*rules, *whole.values())


class _Reader:
    """Converts decoded fields into rules."""

    def __init__(self, text: str, *, is_new: bool) -> None:
        self._text = text
        self._is_new = is_new
        self._spellings: dict[str, str] = {}

    def folded(self, fields: Mapping[str, Any]) -> Iterator[tuple[str, Any]]:
        """Return fields with their names in lower case.

        Raises:
            InvalidRequest: A level is set in two spellings, whose order is not known here.
        """
        levels: set[str] = set()
        for given, value in fields.items():
            name = given.lower()
            self._spellings[name] = given
            if name in levels:
                self._fail(given, f'"{name}" is set twice')
            if name in _WHOLE or name in ("policy", "intentions"):
                levels.add(name)
            yield name, value

    def rules(self, kind: str, value: Any) -> Iterator[Rule]:
        """Return the rules of one top-level field.

        Raises:
            InvalidRequest: The field or its value is invalid.
        """
        if kind in _WHOLE:
            yield from self._whole(kind, value)
        elif (resource := _NAMED.get(kind.removesuffix("_prefix"))) is not None:
            for name, block in self._blocks(kind, value):
                is_prefix = kind.endswith("_prefix")
                yield from self._named(resource, name, is_prefix, dict(self.folded(block)))
        elif kind in _TENANTS:
            if _narrows(value):
                self._skip(kind, f"a {kind} block has no effect: move its rules out of it")
        elif kind not in ABSENT_RESOURCES:
            self._skip(kind, f'unknown resource "{kind[:64]}": use {_KNOWN}')

    def _whole(self, kind: str, value: Any) -> Iterator[Rule]:
        """Return the rules for a resource without names."""
        if value == "":
            return
        for word in value if isinstance(value, list) else [value]:
            level, is_weak = self._level(kind, word, _LEVELS)
            if is_weak and isinstance(value, list):
                self._fail(word, f'"{kind}" is set twice')
            if not is_weak:
                yield Rule(_WHOLE[kind], "", False, level)
            elif level is Level.READ:
                self._skip(word, f'{kind} = "{word}" has no effect: write "read"')

    def _named(
        self, resource: Resource, name: str, is_prefix: bool, block: Mapping[str, Any]
    ) -> Iterator[Rule]:
        """Return the rules of one block with a name."""
        levels = _KEY_LEVELS if resource is Resource.KEY else _LEVELS
        kind = resource.value
        known = ("policy", "intentions") if resource is Resource.SERVICE else ("policy",)
        for field, value in block.items():
            if field not in known and (field != "sentinel" or any(v for _, v in _leaves(value))):
                where = f'in {kind} "{name[:64]}"'
                self._skip(field, f'unknown field "{field[:64]}" {where}: use {", ".join(known)}')
        level, is_weak = self._level(name, block.get("policy"), levels)
        # Only a prepared query can have the name "".
        if level is Level.DENY and not (name or is_prefix or resource is Resource.QUERY):
            self._skip(kind, f'{kind} "" denies nothing: use {kind}_prefix ""')
        yield Rule(resource, name, is_prefix, level, is_weak)
        if resource is not Resource.SERVICE:
            return
        if given := block.get("intentions"):
            yield Rule(Resource.INTENTION, name, is_prefix, *self._level(name, given, _LEVELS))
        else:  # they can be read by whoever may read the service
            implied = Level.DENY if is_weak else min(level, Level.READ)
            yield Rule(Resource.INTENTION, name, is_prefix, implied, True)

    def _skip(self, near: str, why: str) -> None:
        """Pass over a part that may be meant to restrict. Raises `InvalidRequest` in a new text."""
        if self._is_new:
            self._fail(near, why)

    def _blocks(self, kind: str, value: Any) -> Iterator[tuple[str, Mapping[str, Any]]]:
        """Return the names and bodies of labelled blocks, also of repeated ones."""
        for named in value if isinstance(value, list) else [value]:
            if not isinstance(named, Mapping):
                self._fail(
                    kind, f'{kind} needs a name and a block: {kind} "x" {{ policy = "read" }}'
                )
            for name, bodies in named.items():
                for body in bodies if isinstance(bodies, list) else [bodies]:
                    if not isinstance(body, Mapping):
                        self._fail(
                            name,
                            f'{kind} needs a name and a block: {kind} "x" {{ policy = "read" }}',
                        )
                    yield name, body

    def _level(self, near: str, value: Any, levels: Mapping[str, Level]) -> tuple[Level, bool]:
        """Return the level that a value names, and whether its rule is weak.

        `near` is a word on the line for an error.
        """
        found = levels.get(value.lower()) if isinstance(value, str) else None
        if found is None:
            shown = "missing policy" if value is None else f"unknown policy {str(value)[:64]!r}"
            near = value if isinstance(value, str) else near
            self._fail(near, f"{shown}: {', '.join(levels)}")
        return found, value not in levels and found is not Level.DENY

    def _fail(self, near: str, why: str) -> NoReturn:
        line = hcl.line_of(self._text, self._spellings.get(near, near))
        raise InvalidRequest(f"Invalid rules, line {line}: {why}")


def _narrows(tenants: Any) -> bool:
    """Return whether the blocks of namespaces or partitions could take a right away.

    `read` for the name or prefix "" loses against every other rule.
    """
    return any(
        word not in ("", "write") and (word != "read" or path[-2:] not in _ALL_NAMES)
        for path, word in _leaves(tenants)
    )


def _leaves(value: Any, path: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], Any]]:
    """Iterate over the values in nested blocks, with the names above them."""
    if isinstance(value, Mapping):
        for name, inner in value.items():
            yield from _leaves(inner, (*path, name))
    elif isinstance(value, list):
        for inner in value:
            yield from _leaves(inner, path)
    else:
        yield path, value
