"""Compiler for `?filter=` expressions: makes a predicate over the JSON rows of a response. Pure.

Grammar, operators and errors follow Consul's documentation
(https://developer.hashicorp.com/consul/api-docs/features/filtering) and its evaluator
(https://github.com/hashicorp/go-bexpr):

    Service.Meta.env == "prod" and not ("canary" in Service.Tags or Node.Meta["zone"] is empty)

`and` binds tighter than `or`, and `not` tighter than `and`. Regular expressions are those of RE2
(https://github.com/google/re2). The patterns of a filter share a budget, and so do all its
comparisons with one row (`raftreg.core.patterns`). Long lists are filtered in slices (`selected`).
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final

import msgspec

from raftreg.caches import KIB, memo
from raftreg.core.patterns import (
    STEPS_MAX,
    check_pattern,
    compile_pattern,
    pattern_budget,
    steps_per_char,
)
from raftreg.errors import InvalidRequest
from raftreg.schema.filter_fields import Bool, Field, Integer, Struct, Text

Row = Mapping[str, Any]
Predicate = Callable[[Row], bool]

EXPRESSION_CHARS_MAX: Final = 16 * 1024
DEPTH_MAX: Final = 64
MATCHES_MAX: Final = 512
#: Of all filters in a request, such as those of a resolver's subsets.
REQUEST_MATCHES_MAX: Final = 2_048
#: Work of one comparison, and of one call of RE2, in the unit of `STEPS_MAX`.
_COMPARISON_STEPS: Final = 128
_SEARCH_STEPS: Final = 1_024
#: Longer expressions are not cached.
_KEPT_CHARS_MAX: Final = 512

_PREFIX = "Failed to create boolean expression evaluator: "

_SPACE = re.compile(r"[ \t\r\n]*")
_IDENTIFIER = re.compile(r"[a-zA-Z][a-zA-Z0-9_/]*")
_PART = re.compile(r"\.([a-zA-Z][a-zA-Z0-9_/]*|[0-9]+)")
_NUMBER = re.compile(r"-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?=[ \t\r\n)]|$)")
_STRING = re.compile(r'`([^`]*)`|"((?:[^"\\\n]|\\.)*)"')
_OPERATORS: Final = tuple(
    (re.compile(pattern), name)
    for pattern, name in (
        (r"\s*==\s*", "Equal"),
        (r"\s*!=\s*", "Not Equal"),
        (r"\s+is\s+not\s+empty(?![a-zA-Z0-9_/])", "Is Not Empty"),
        (r"\s+is\s+empty(?![a-zA-Z0-9_/])", "Is Empty"),
        (r"\s+not\s+contains\s+", "Not In"),
        (r"\s+contains\s+", "In"),
        (r"\s+not\s+matches\s+", "Not Matches"),
        (r"\s+matches\s+", "Matches"),
    )
)
_WORDS: Final = {word: re.compile(rf"\s*\b{word}(?=[\s(])\s*") for word in ("and", "or")}
_NOT = re.compile(r"not(?:\s+|(?=\())")
_IN = re.compile(r"\s+(not\s+)?in\s+")
_ESCAPE = re.compile(r"\\(?:([abfnrtv\\\"'])|x([0-9a-fA-F]{2})|u([0-9a-fA-F]{4})|(.))", re.DOTALL)
_ESCAPED = dict(zip("abfnrtv\\\"'", "\a\b\f\n\r\t\v\\\"'", strict=True))

#: Operators that are true if the key of a map, or the whole value, is missing.
_HOLDS_WITHOUT = frozenset({"Not Equal", "Is Empty", "Not In", "Not Matches"})


class _Match(msgspec.Struct, frozen=True):
    """Comparison of a field with a value. `at` is its position in the text."""

    path: tuple[str, ...]
    operator: str
    value: str | None
    at: int


class _Not(msgspec.Struct, frozen=True):
    inner: _Expression


class _Both(msgspec.Struct, frozen=True):
    operator: str  #: "and" or "or"
    parts: tuple[_Expression, ...]


_Expression = _Match | _Not | _Both


class _Parser:
    """Recursive descent parser. Errors contain the line and column.

    Each method reads the part of the grammar that it is named after, at `_at`, and moves `_at`
    behind it.

    Args:
        text: The expression.

    Attributes:
        words: The values without quotes that were read, except numbers.
    """

    def __init__(self, text: str) -> None:
        self.words: list[str] = []
        self._text = text
        self._at = 0
        self._depth = 0
        self._matches = 0

    def parse(self) -> _Expression:
        """Parse the whole text.

        Raises:
            InvalidRequest: It is malformed.
        """
        self._skip()
        expression = self._or()
        self._skip()
        if self._at != len(self._text):
            raise self._wrong("no match found: an operator, and, or, or the end was expected")
        return expression

    def _or(self) -> _Expression:
        return self._chain("or", lambda: self._chain("and", self._not))

    def _chain(self, word: str, part: Callable[[], _Expression]) -> _Expression:
        """Parse one part, or several with `word` between them. One part is returned as it is."""
        parts = [part()]
        while self._word_between(word):
            parts.append(part())
        return parts[0] if len(parts) == 1 else _Both(word, tuple(parts))

    def _word_between(self, word: str) -> bool:
        """Consume `word` if it has space or a parenthesis on both sides."""
        found = _WORDS[word].match(self._text, self._at)
        if found is None or not (found[0][:1].isspace() or self._text[self._at - 1] == ")"):
            return False
        self._at = found.end()
        return True

    def _not(self) -> _Expression:
        """Parse a comparison or a group, with any number of "not" before it."""
        negated = False
        while found := _NOT.match(self._text, self._at):
            negated, self._at = not negated, found.end()
        inner = self._grouped() if self._text[self._at : self._at + 1] == "(" else self._match()
        return _Not(inner) if negated else inner

    def _grouped(self) -> _Expression:
        self._depth += 1
        if self._depth > DEPTH_MAX:
            raise self._wrong(f"more than {DEPTH_MAX} levels of parentheses")
        self._at += 1
        self._skip()
        inner = self._or()
        self._skip()
        if self._text[self._at : self._at + 1] != ")":
            raise self._wrong("Unmatched parentheses")
        self._at += 1
        self._depth -= 1
        return inner

    def _match(self) -> _Expression:
        """Parse `selector operator value`, or `value in selector`.

        A name can begin both forms, so the second is tried when no operator follows the selector.
        """
        self._matches += 1
        if self._matches > MATCHES_MAX:
            raise self._wrong(f"more than {MATCHES_MAX} match expressions")
        began = self._at
        path = self._selector()
        if path is not None:
            for pattern, name in _OPERATORS:
                found = pattern.match(self._text, self._at)
                if found:
                    self._at = found.end()
                    value = None if name.endswith("Empty") else self._value()
                    return _Match(path, name, value, began)
            self._at = began
        value = self._value()
        found = _IN.match(self._text, self._at)
        if found is None:
            raise self._wrong("no match found: an operator was expected")
        self._at = found.end()
        path = self._selector()
        if path is None:
            raise self._wrong("Invalid selector")
        return _Match(path, "Not In" if found[1] else "In", value, began)

    def _selector(self) -> tuple[str, ...] | None:
        """Parse the path of a field. Return None, and stay in place, if no name begins here."""
        first = _IDENTIFIER.match(self._text, self._at)
        if first is None:
            return None
        self._at = first.end()
        path = [first[0]]
        while True:
            if part := _PART.match(self._text, self._at):
                path.append(part[1])
                self._at = part.end()
            elif self._text[self._at : self._at + 1] == "[":
                path.append(self._index())
            else:
                return tuple(path)

    def _index(self) -> str:
        """Parse a key in brackets, as in `Meta["env"]`."""
        self._at += 1
        self._skip()
        if self._text[self._at : self._at + 1] not in {'"', "`"}:
            raise self._wrong("Invalid index")
        key = self._string()
        self._skip()
        if self._text[self._at : self._at + 1] != "]":
            raise self._wrong("Unclosed index expression")
        self._at += 1
        return key

    def _value(self) -> str:
        """Parse a value. Without quotes it is a number or a word."""
        if self._text[self._at : self._at + 1] in {'"', "`"}:
            return self._string()
        number = _NUMBER.match(self._text, self._at)
        if number:
            self._at = number.end()
            return number[0]
        path = self._selector()
        if path is None:
            raise self._wrong("no match found: a selector or a value was expected")
        self.words.append(".".join(path))
        return self.words[-1]

    def _string(self) -> str:
        found = _STRING.match(self._text, self._at)
        if found is None:
            raise self._wrong("Unterminated string literal")
        began, self._at = self._at, found.end()
        if found[1] is not None:
            return found[1]
        return _ESCAPE.sub(lambda escape: self._unescape(escape, began), found[2])

    def _unescape(self, escape: re.Match[str], at: int) -> str:
        if escape[1]:
            return _ESCAPED[escape[1]]
        digits = escape[2] or escape[3]
        if not digits:
            self._at = at
            raise self._wrong(f"invalid escape {escape[0]} in a string")
        return chr(int(digits, 16))

    def _skip(self) -> None:
        found = _SPACE.match(self._text, self._at)
        assert found is not None
        self._at = found.end()

    def _wrong(self, what: str) -> InvalidRequest:
        """Return an error for the current position."""
        before = self._text[: self._at]
        line, column = before.count("\n") + 1, self._at - (before.rfind("\n") + 1) + 1
        return InvalidRequest(f"{_PREFIX}{line}:{column} ({self._at}): {what}")


def compile_filter(text: str, fields: Struct) -> Predicate:
    """Compile an expression of a request. The empty one selects all rows.

    Args:
        text: The expression.
        fields: Fields of the rows (`raftreg.schema.filter_fields`).

    Raises:
        InvalidRequest: The expression is malformed, or selects an unknown field, or an operator
            does not fit its field, or its patterns are too large. The predicate raises it for a row
            that needs too much work.
    """
    if not text:
        return _always
    with pattern_budget() as budget:
        expression = _parse(text)
        budget.comparisons += _comparisons(expression)
        if budget.comparisons > REQUEST_MATCHES_MAX:
            raise InvalidRequest(
                f"{_PREFIX}more than {REQUEST_MATCHES_MAX} match expressions in one request"
            )
        return _Filter(expression, fields, check_pattern).holds


def required_value(text: str, field: str) -> str | None:
    """Return the value of a valid expression `field == value`; None for all other expressions."""
    match _parse(text) if text else None:
        case _Match(path, "Equal", value) if path == (field,):
            return value
        case _:
            return None


def unquoted_values(text: str) -> list[str]:
    """Return the values of a valid expression that are written like the name of a field."""
    parser = _Parser(text)
    if text:
        parser.parse()
    return parser.words


def stored_filter(
    text: str,
    fields: Struct,
    *,
    strict: bool = False,
    on_pattern: Callable[[str], object] = compile_pattern,
) -> Predicate:
    """Compile an expression that `compile_filter` of this or an earlier version has accepted.

    Its patterns have no budget, and a row that needs too much work is not selected. With `strict`,
    a comparison with a missing field never helps to select a row, be it negated or not.
    `on_pattern` is called with each regular expression.
    """
    holds = _Filter(_parse(text), fields, on_pattern, strict).holds if text else _always

    def selects(row: Row) -> bool:
        try:
            return holds(row)
        except InvalidRequest:
            return False

    return selects


def selected[S, R: Mapping[str, Any]](
    sources: Iterable[S | None], render: Callable[[S], R], holds: Predicate
) -> Iterator[R | None]:
    """Render rows on demand, with None for each one that is None or that a filter excludes."""
    for source in sources:
        yield row if source is not None and holds(row := render(source)) else None


def _comparisons(expression: _Expression) -> int:
    if isinstance(expression, _Both):
        return sum(map(_comparisons, expression.parts))
    return _comparisons(expression.inner) if isinstance(expression, _Not) else 1


def _always(row: Row) -> bool:
    del row
    return True


def _parse(text: str) -> _Expression:
    if len(text) > EXPRESSION_CHARS_MAX:
        raise InvalidRequest(
            f"{_PREFIX}{len(text)} characters, at most {EXPRESSION_CHARS_MAX} are allowed"
        )
    return _parse_kept(text) if len(text) <= _KEPT_CHARS_MAX else _Parser(text).parse()


@memo("filters", 64 * KIB)
def _parse_kept(text: str) -> _Expression:
    return _Parser(text).parse()


class _Filter:
    """A compiled expression, which counts the work for each row.

    Args:
        expression: The parsed expression.
        fields: Fields of the rows.
        check: Called with each pattern before it is compiled.
        strict: See `stored_filter`.
    """

    def __init__(
        self,
        expression: _Expression,
        fields: Struct,
        check: Callable[[str], object],
        strict: bool = False,
    ) -> None:
        self._strict = strict
        self._fields = fields
        self._check = check
        self._steps = 0
        self._predicate = self._compile(expression)

    def holds(self, row: Row) -> bool:
        """Return whether the expression selects a row."""
        self._steps = 0
        return self._predicate(row)

    def _spend(self, steps: int) -> None:
        self._steps += steps
        if self._steps > STEPS_MAX:
            raise InvalidRequest(
                "the filter needs too much work for one row: use fewer comparisons or shorter "
                "regular expressions"
            )

    def _compile(self, expression: _Expression, negated: bool = False) -> Predicate:
        match expression:
            case _Match():
                return self._compile_match(expression, negated)
            case _Not(inner):
                positive = self._compile(inner, not negated)
                return lambda row: not positive(row)
            case _Both("and", parts):
                every = [self._compile(part, negated) for part in parts]
                return lambda row: all(holds(row) for holds in every)
            case _Both(_, parts):
                some = [self._compile(part, negated) for part in parts]
                return lambda row: any(holds(row) for holds in some)

    def _compile_match(self, match: _Match, negated: bool) -> Predicate:
        """Return the predicate for a comparison, after checking its field and operator."""
        field: Field = self._fields
        for depth, name in enumerate(match.path, 1):
            inner = field.inner(name)
            if inner is None:
                shown = ".".join(match.path[:depth])
                raise InvalidRequest(f'{_PREFIX}Selector "{shown}" is not valid')
            field = inner
        shown = ".".join(match.path)
        if match.operator not in field.operators:
            raise InvalidRequest(
                f'{_PREFIX}Invalid match operator "{match.operator}" for selector "{shown}"'
            )
        positive = self._positive(match, field, shown)
        is_negative = match.operator.startswith(("Not ", "Is Not "))
        test = (lambda value: not positive(value)) if is_negative else positive
        missing = negated if self._strict else match.operator in _HOLDS_WITHOUT
        return lambda row: self._matches_at(row, match.path, test, missing)

    def _matches_at(
        self, value: Any, path: tuple[str, ...], test: Callable[[Any], bool], missing: bool
    ) -> bool:
        """Follow the path and test the value there. In a list of records, one match is enough.

        `missing` is the result for a row that lacks a part of the path.
        """
        self._spend(_COMPARISON_STEPS)
        for depth, name in enumerate(path):
            if isinstance(value, list):
                return any(self._matches_at(item, path[depth:], test, missing) for item in value)
            if not isinstance(value, dict) or name not in value:
                return missing
            value = value[name]
        return test(value)

    def _positive(self, match: _Match, field: Field, shown: str) -> Callable[[Any], bool]:
        """Return the test for an operator without its "not"."""
        raw = match.value
        if raw is None:
            return lambda value: not value
        if match.operator.endswith("Matches"):
            return self._search(raw)
        if match.operator.endswith("In"):

            def contains(value: Any) -> bool:
                self._spend(len(value or ""))
                return raw in (value or "")

            return contains
        wanted = _coerce(raw, field, shown)
        empty = "" if isinstance(field, Text) else None
        return lambda value: (empty if value is None else value) == wanted

    def _search(self, raw: str) -> Callable[[Any], bool]:
        """Return the test for a regular expression. Its errors begin like all errors of filters."""
        try:
            self._check(raw)
            pattern, steps = compile_pattern(raw), steps_per_char(raw)
        except InvalidRequest as error:
            raise InvalidRequest(f"{_PREFIX}{error.message}") from error

        def matches(value: Any) -> bool:
            self._spend(_SEARCH_STEPS + steps * len(value or ""))
            return pattern.search(value or "") is not None

        return matches


def _coerce(raw: str, field: Field, shown: str) -> str | int | bool:
    """Convert the value in an expression to the type of the field that it is compared with."""
    match field:
        case Bool():
            known = {"1": True, "t": True, "true": True, "0": False, "f": False, "false": False}
            if raw.lower() in known:
                return known[raw.lower()]
        case Integer():
            try:
                return int(raw, 0)
            except ValueError:
                pass
        case _:
            return raw
    raise InvalidRequest(
        f'{_PREFIX}Failed to coerce value "{raw[:100]}" for selector "{shown}": invalid syntax'
    )
