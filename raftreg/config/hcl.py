"""HCL, the language of Consul's configuration files. Pure.

Version 1 of the language (https://github.com/hashicorp/hcl/tree/v1.0.0), with JSON as a part of it:
`null`, an outer object or list, and commas anywhere between fields. JSON with comments and trailing
commas can therefore be read here too.

A block says the same as an assignment of an object, and a label is the name of an object around it:
`a "b" { c = 1 }` is `a = { b = { c = 1 } }`. Several blocks of one name are a list, and so are
lists; of other values of one name the last one counts. HCL does not tell a single block from a list
of one: `raftreg.schema.bodies` decides that by the type of the field.

No library reads these files correctly: `pyhcl` 0.4.5 does not decode escapes, and `python-hcl2` 8.2
refuses quoted names and needs 2.7 s for its first file.
"""

import json  # noqa: TID253 - msgspec refuses raw tabs in a string, which HCL allows
import re
from textwrap import dedent
from typing import Any, Final, NamedTuple, NoReturn

DEPTH_MAX: Final = 64
_TOKEN: Final = re.compile(
    r"""(?P<space>[^\S\n]+|\#[^\n]*|//[^\n]*|/\*.*?\*/)
    |(?P<line>\n)
    |<<(?P<dent>-?)(?P<mark>\w+)[ \t]*\r?\n(?P<lines>.*?)^[ \t]*(?P=mark)[ \t]*\r?$
    |(?P<text>"(?:[^"\\\n]|\\.)*")
    |(?P<number>-?(?:0x[0-9a-fA-F]+|\d+(?:\.\d+)?(?:[eE][+-]?\d+)?))(?![\w.-])
    |(?P<word>[^\W\d][\w.-]*)
    |(?P<sign>[{}\[\]=,:])""",
    re.VERBOSE | re.DOTALL | re.MULTILINE,
)
#: Kinds of tokens without a line end in them.
_ONE_LINE: Final = frozenset({"word", "sign", "number"})
_WORDS: Final = {"true": True, "false": False, "null": None}


class _Token(NamedTuple):
    """A token: its kind (the sign itself for signs), its value, and its line."""

    kind: str
    value: Any
    line: int


def loads(text: str, *, once: bool = False) -> dict[str, Any]:
    """Decode a file in HCL. With `once`, a value must not replace a different one of its name.

    Raises:
        ValueError: The text is no HCL; the message names the line.
    """
    return _Reader(_tokens(text), once=once).fields("end", 0)


def loads_json(text: str, *, once: bool = False) -> Any:
    """Decode JSON that may have comments and trailing commas. See `loads` for `once`.

    Raises:
        ValueError: The text is something else; the message names the line.
    """
    return _Reader(_tokens(text), once=once).document()


def line_of(text: str, name: str) -> int:
    """Return the line of the first word or string `name` in a file in HCL; 0 if there is none.

    Raises:
        ValueError: The text has characters that HCL does not know.
    """
    return next((t.line for t in _tokens(text) if t.value == name), 0)


def _tokens(text: str) -> list[_Token]:
    """Split a text into tokens, without spaces and comments. The last token has the kind `end`.

    Raises:
        ValueError: The text has no token at some point; the message names the line.
    """
    found: list[_Token] = []
    at, line = 0, 1
    while at < len(text):
        match = _TOKEN.match(text, at)
        if match is None:
            what = "the closing quote is missing" if text[at] == '"' else "this is not HCL"
            _fail(line, f"{text[at : at + 16].splitlines()[0]}: {what}")
        kind = match.lastgroup or ""
        if kind != "space":
            found.append(_token(match, kind, line))
        line += 0 if kind in _ONE_LINE else match[0].count("\n")
        at = match.end()
    return [*found, _Token("end", None, line)]


def _token(match: re.Match[str], kind: str, line: int) -> _Token:
    """Convert a match to a token with its decoded value."""
    text = match[0]
    if kind == "lines":
        return _Token("value", dedent(match["lines"]) if match["dent"] else match["lines"], line)
    if kind == "text":
        if "\\" not in text:
            return _Token("text", text[1:-1], line)
        try:
            return _Token("text", json.loads(text, strict=False), line)
        except ValueError:
            _fail(line, f"{text[:64]} has an unknown escape")
    if kind == "number":
        whole = re.fullmatch(r"-?(0x[0-9a-fA-F]+|\d+)", text)
        return _Token("value", int(text, 0 if "x" in text else 10) if whole else float(text), line)
    return _Token(text if kind == "sign" else kind, text, line)


def _fail(line: int, why: str) -> NoReturn:
    """Raise `ValueError` for a line."""
    raise ValueError(f"line {line}: {why}")


class _Reader:
    """Parser over the tokens of a file.

    Args:
        tokens: All of them, the last of the kind `end`.
        once: See `loads`.
    """

    def __init__(self, tokens: list[_Token], *, once: bool) -> None:
        self._once = once
        self._tokens = tokens
        self._at = 0

    def document(self) -> Any:
        """Parse a file that holds one value."""
        found = self._value(self._next(), 0)
        if (rest := self._next()).kind != "end":
            _fail(rest.line, f"expected the end of the file, not {_shown(rest)}")
        return found

    def fields(self, end_kind: str, depth: int) -> dict[str, Any]:
        """Parse the fields of an object.

        A repeated block or list becomes one list of all items. Of other repeated fields, the last
        one counts.

        Args:
            end_kind: Kind of the token after the last field: `}`, or `end` for a file.
            depth: Number of objects and lists around this one.
        """
        found: dict[str, Any] = {}
        repeated: dict[str, list[Any]] = {}
        while (name := self._next(",")).kind != end_kind:
            if name.kind not in {"word", "text"}:
                _fail(name.line, f"expected the name of a field, not {_shown(name)}")
            value = self._field(name, depth)
            if name.value in found and isinstance(value, dict | list):
                if name.value not in repeated:
                    repeated[name.value] = _items_of(found[name.value])
                repeated[name.value] += _items_of(value)
                value = repeated[name.value]
            elif self._once and found.get(name.value, value) != value:
                _fail(name.line, f'"{name.value[:64]}" is set twice: remove one')
            found[name.value] = value
        return found

    def _field(self, name: _Token, depth: int) -> Any:
        """Parse what follows the name of a field: an assigned value, or a block with labels."""
        if self._tokens[self._at].kind in {"=", ":"}:
            sign = self._tokens[self._at]
            self._at += 1
            token = self._next()
            if token.line > sign.line and not _is_value(token):
                _fail(sign.line, f"{name.value} has no value")
            return self._value(token, depth)
        labels: list[_Token] = []
        while (token := self._next()).kind in {"text", "word"} and len(labels) < DEPTH_MAX:
            labels.append(token)
        if token.kind != "{":
            _fail(name.line, f"= or {{ must stand after {name.value}")
        value = self._value(token, depth + len(labels))
        for label in reversed(labels):
            value = {label.value: value}
        return value

    def _value(self, token: _Token, depth: int) -> Any:
        """Parse the value that begins with a token.

        Raises `ValueError` beyond `DEPTH_MAX` levels.
        """
        if depth >= DEPTH_MAX:
            _fail(token.line, f"more than {DEPTH_MAX} levels")
        if token.kind == "{":
            return self.fields("}", depth + 1)
        if token.kind == "[":
            return self._items(depth + 1)
        if token.kind in {"text", "value"}:
            return token.value
        if token.value in _WORDS:
            return _WORDS[token.value]
        _fail(token.line, f"expected a value, not {_shown(token)}; strings need quotes")

    def _items(self, depth: int) -> list[Any]:
        """Parse the items of a list up to its closing bracket."""
        found = []
        while (token := self._next(",")).kind != "]":
            found.append(self._value(token, depth))
        return found

    def _next(self, skipped: str = "") -> _Token:
        """Return the next token, without line ends and without tokens of the kind `skipped`."""
        while self._tokens[self._at].kind in {"line", skipped}:
            self._at += 1
        token = self._tokens[self._at]
        self._at += token.kind != "end"
        return token


def _items_of(value: Any) -> list[Any]:
    return list(value) if isinstance(value, list) else [value]


def _is_value(token: _Token) -> bool:
    """Return whether a value can begin with the token. Other words are names of fields."""
    return token.kind in {"{", "[", "text", "value"} or token.value in _WORDS


def _shown(token: _Token) -> str:
    return "the end" if token.kind == "end" else repr(str(token.value)[:64])
