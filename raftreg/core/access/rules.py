"""Reader of rules in HCL or JSON.

key_prefix "config/" { policy = "read" }
service "web" { policy = "write" intentions = "read" }
operator = "read"
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Iterator, Mapping
from typing import Any, Final, NoReturn

import msgspec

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
#: Resources of Consul that this registry does not have. Their rules have no effect.
_WITHOUT_EFFECT: Final = frozenset(
    {
        "identity",
        "identity_prefix",
        "namespace",
        "namespace_prefix",
        "partition",
        "partition_prefix",
        "peering",
        "sentinel",
    }
)
#: A rule as nearly all texts have it: `key "a" { policy = "read" }` or `operator = "read"`.
_PLAIN: Final = re.compile(
    r"""\s*(?:([a-z]+)(_prefix)?\s+"([^"\\\n]*)"\s*\{\s*policy[ ]*=[ ]*"([a-z]+)"\s*\}
    |([a-z]+)[ ]*=[ ]*"([a-z]+)")""",
    re.VERBOSE,
)
_KNOWN: Final = (*_NAMED, *(f"{name}_prefix" for name in _NAMED), *_WHOLE)


class ParsedRules(msgspec.Struct, frozen=True):
    """The rules of a text.

    Attributes:
        rules: The rules, in the order of the text.
        warnings: Sentences about rules that are valid but grant nothing.
    """

    rules: tuple[Rule, ...]
    warnings: tuple[str, ...] = ()


def parse_rules(text: str) -> ParsedRules:
    """Read rules in HCL or JSON. Blocks may repeat; an empty text has no rules.

    Raises:
        InvalidRequest: The text is too long or not valid. The message names the line.
    """
    if len(text) > RULES_BYTES_MAX or len(text.encode()) > RULES_BYTES_MAX:
        raise InvalidRequest(f"Invalid rules: longer than {RULES_BYTES_MAX} bytes")
    if (plain := _plain_rules(text)) is not None:
        return ParsedRules(plain)
    is_json = text.lstrip("\ufeff \t\r\n").startswith("{")
    try:
        fields = hcl.loads_json(text) if is_json else hcl.loads(text)
    except ValueError as error:
        line, colon, why = str(error).partition(": ")
        raise InvalidRequest(f"Invalid rules, {line}{colon}{why}") from error
    reader = _Reader(text)
    rules = tuple(rule for name, value in fields.items() for rule in reader.rules(name, value))
    return ParsedRules(rules, tuple(reader.warnings))


def _plain_rules(text: str) -> tuple[Rule, ...] | None:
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
        if level is None:
            return None
        if unnamed in _WHOLE:
            whole[unnamed] = Rule(_WHOLE[unnamed], "", False, level)
        elif kind in _NAMED and (name or prefix):  # otherwise there is a warning
            rules.append(Rule(_NAMED[kind], name, prefix is not None, level))
            if kind == "service":
                intentions = min(level, Level.READ)
                rules.append(Rule(Resource.INTENTION, name, prefix is not None, intentions))
        else:
            return None
    return None if text[at:].strip() else (*rules, *whole.values())


class _Reader:
    """Converts decoded fields into rules.

    Attributes:
        warnings: See `ParsedRules`.
    """

    def __init__(self, text: str) -> None:
        self._text = text
        self.warnings: list[str] = []

    def rules(self, kind: str, value: Any) -> Iterator[Rule]:
        """Return the rules of one top-level field.

        Raises:
            InvalidRequest: The field is unknown, or its value is invalid.
        """
        if kind in _WHOLE:
            for level in value if isinstance(value, list) else [value]:
                yield Rule(_WHOLE[kind], "", False, self._level(kind, level, _LEVELS))
            return
        if kind in _WITHOUT_EFFECT:
            return
        resource = _NAMED.get(kind.removesuffix("_prefix"))
        if resource is None:
            near = difflib.get_close_matches(kind, _KNOWN, 1)
            hint = f'; did you mean "{near[0]}"?' if near else ""
            self._fail(kind, f'unknown resource "{kind[:64]}"{hint}')
        for name, block in self._blocks(kind, value):
            is_prefix = kind.endswith("_prefix")
            if not name and not is_prefix:
                self.warnings.append(f'{kind} "" grants nothing: use {kind}_prefix ""')
            yield from self._named(resource, name, is_prefix, block)

    def _named(
        self, resource: Resource, name: str, is_prefix: bool, block: Mapping[str, Any]
    ) -> Iterator[Rule]:
        """Return the rules of one block with a name."""
        levels = _KEY_LEVELS if resource is Resource.KEY else _LEVELS
        allowed = {"policy", "sentinel"} if resource is Resource.KEY else {"policy"}
        if resource is Resource.SERVICE:
            allowed = {"policy", "intentions"}
        for field in block:
            if field not in allowed:
                self._fail(field, f'unknown field "{field[:64]}" in {resource.value} "{name[:64]}"')
        level = self._level(name, block.get("policy"), levels)
        yield Rule(resource, name, is_prefix, level)
        if resource is Resource.SERVICE:
            # Without a level of their own, intentions can be read by whoever may read the service.
            given = block.get("intentions") or ("deny" if level is Level.DENY else "read")
            yield Rule(Resource.INTENTION, name, is_prefix, self._level(name, given, _LEVELS))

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

    def _level(self, near: str, value: Any, levels: Mapping[str, Level]) -> Level:
        """Return the level that a value names. `near` is a word on the line for an error."""
        found = levels.get(value) if isinstance(value, str) else None
        if found is None:
            shown = "missing policy" if value is None else f"unknown policy {str(value)[:64]!r}"
            near = value if isinstance(value, str) else near
            self._fail(near, f"{shown}: {', '.join(levels)}")
        return found

    def _fail(self, near: str, why: str) -> NoReturn:
        line = hcl.line_of(self._text, near)
        raise InvalidRequest(f"Invalid rules, line {line}: {why}")
