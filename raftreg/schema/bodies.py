"""Converts decoded JSON, HCL and TOML to declared types: TypedDicts and structs. Pure.

`convert` first rewrites the spellings that clients and files use, directed by the type. Then
msgspec checks the result and builds the value. These rules hold for all input:

- Field names match in any letter case and in snake_case. Keys of maps stay unchanged.
- A field with `null` is not set. In a TypedDict, neither is a field with the zero value of another
  type (`""`, `0`, `false`, `[]`, `{}`), which Consul's clients send for fields without a value.
- In a request, `{}` is also the empty list, since Lua writes both alike.
- A duration is text or a number of nanoseconds, and becomes Go's canonical text (`1m30s`).

`Rules` has the differences between requests, files and configuration entries. The marks that a type
may have are in `raftreg.schema.fields` and `raftreg.core.config.entries.common`.
"""

import enum
import re
from collections.abc import Callable
from functools import cache, partial
from typing import Any, Final, NamedTuple, cast

import msgspec
from msgspec import inspect as types

from raftreg.core.config.entries.common import DURATION, EXACT, PREPARE
from raftreg.core.results import quoted
from raftreg.durations import format_duration, parse_duration
from raftreg.errors import InvalidRequest
from raftreg.schema.fields import UNLISTED, fold
from raftreg.schema.near_names import did_you_mean


class Rules(enum.Enum):
    """The kinds of input, each with its own rules."""

    #: The body of a request. An unknown field is refused if it is set. As in Go, a required string
    #: or float of a TypedDict is zero if it is missing, so its reader can answer in Consul's words.
    REQUEST = enum.auto()
    #: Like `REQUEST`, but unknown fields are ignored: stored data, a message of a newer version, or
    #: a body of which only some names are needed.
    PARTIAL = enum.auto()
    #: Like `REQUEST`, with the shapes of HCL: a single value is a list of one, a list of one block
    #: is an object, and repeated blocks are one map.
    FILE = enum.auto()
    #: Consul's weak decoding of configuration entries. It has the shapes of HCL, and strings,
    #: numbers and booleans stand for each other. Every unknown field is refused. An empty string,
    #: list or object is not set; below a field marked `EXACT` only an empty string is not. A word
    #: from a fixed set matches in any letter case, and gets its declared spelling.
    WEAK = enum.auto()


_WITH_BLOCKS: Final = (Rules.FILE, Rules.WEAK)
_ALSO: Final = "__raftreg_also__"
#: Programs write back the objects that they got in a response.
_OF_RESPONSES: Final = frozenset({"createindex", "modifyindex", "hash"})
#: Consul's Go client adds its options to a body.
_ANYWHERE: Final = _OF_RESPONSES | {"token", "writerequest"}
_TENANCY: Final = frozenset({"namespace", "partition"})
_JSON_TYPES: Final = frozenset({str, int, float, bool, list, dict})
_NUMBERS: Final = frozenset({int, float})
#: A smaller number in a duration was probably meant in seconds.
_NANOSECONDS_MIN: Final = 1_000_000
#: Common invalid forms of a duration: `10`, `10 s`, `10 seconds`.
_SECONDS: Final = re.compile(r"\s*([0-9]{1,9})\s*(?:s|secs?|seconds?)?\s*\Z", re.IGNORECASE)
#: An error of msgspec: its cause, and its path if that is not the whole value.
_ERROR: Final = re.compile(r"(.*?)(?: - at `\$(.*)`)?", re.DOTALL)
_EXPECTED: Final = re.compile(r"Expected `(\w+)[^`]*`(.*?)(?:, got `(\w+)`)?")
_WORDS: Final = {
    "object": "a JSON object",
    "array": "a list",
    "str": "a string",
    "int": "a whole number",
    "float": "a number",
    "bool": "true or false",
    "bytes": "a string in base64",
}
_GOT_WORDS: Final = _WORDS | {
    "object": "an object",
    "int": "a number",
    "float": "a decimal number",
    "bool": "a boolean",
}


def convert[Body](
    kind: type[Body], value: object, rules: Rules = Rules.REQUEST, where: str = ""
) -> Body:
    """Convert a decoded value to a type. The fields of a TypedDict that are not set are left out.

    Args:
        kind: The declared type.
        value: The decoded value, which stays unchanged.
        rules: The kind of input.
        where: Its path in the body, for errors; "" for the body itself.

    Raises:
        InvalidRequest: A field is unknown, missing or invalid. The text has its path.
        TooLarge: A list is over the limit that its type checks.
    """
    rewrite = _shape_of(cast(Any, kind), rules).rewrite
    rewritten = rewrite(value, where) if rewrite else value
    try:
        return msgspec.convert(rewritten, kind, strict=rules is not Rules.WEAK)
    except msgspec.ValidationError as error:
        raise _in_words(str(error), where) from error


def also_accepts[Body](names: str) -> Callable[[type[Body]], type[Body]]:
    """Declare fields that are ignored and that the reference leaves out, such as of responses."""

    def declare(kind: type[Body]) -> type[Body]:
        setattr(kind, _ALSO, frozenset(map(fold, names.split())))
        return kind

    return declare


def text_in(obj: object, name: str) -> str:
    """Return a field of a decoded object as text, without reading the rest; "" if it is not set.

    Permissions are checked by it. So of several spellings, it takes the same one as `convert`.
    """
    pairs, folded = reversed(obj.items()) if isinstance(obj, dict) else (), fold(name)
    found = (value for key, value in pairs if fold(key) == folded and (value or value == ""))
    return str(next(found, ""))


def listed(value: Any) -> list[Any]:
    """Return the items of a list. A single value is a list of one, and None has no items."""
    return value if isinstance(value, list) else [] if value is None else [value]


def refuse_tenancy(name: str, value: object) -> None:
    """Raise InvalidRequest for a namespace or partition that excludes the only one."""
    if (text := str(value)).lower() not in ("", "default", "*"):
        raise InvalidRequest(
            f"{name} {quoted(text[:64])} has no effect in raftreg, "
            'which has only the namespace and partition "default"'
        )


def is_zero(value: object, depth_max: int = 8) -> bool:
    """Return whether a value is what Go writes for a field that is not set, also for a struct."""
    if isinstance(value, dict) and depth_max:
        return all(is_zero(item, depth_max - 1) for item in value.values())
    return not value or value == "0s"


# -- shapes of types -------------------------------------------------------------------------------

#: Takes a value and its path. A value of the wrong type stays unchanged, and msgspec refuses it.
type _Rewrite = Callable[[Any, str], Any]


class _Shape(NamedTuple):
    """How the values of a type are read.

    Attributes:
        rewrite: None if values stay as they are.
        zeros: The JSON types whose zero value is a value of this type.
    """

    rewrite: _Rewrite | None
    zeros: frozenset[type]


@cache
def _shape_of(kind: Any, rules: Rules) -> _Shape:
    return _shape(types.type_info(kind), rules, exact=False)


def _shape(info: types.Type, rules: Rules, *, exact: bool) -> _Shape:
    """Return the shape of a type. `exact`: it is below a field marked `EXACT`."""
    shape_of, has_blocks = partial(_shape, rules=rules, exact=exact), rules in _WITH_BLOCKS
    match info:
        case types.Metadata():
            return _marked_shape(info, rules, exact=exact)
        case types.UnionType():
            return _union([shape_of(each) for each in info.types if each != types.NoneType()])
        case types.TypedDictType() | types.StructType(array_like=False):
            return _Shape(_Object(info, rules, exact=exact).rewrite, frozenset({dict}))
        case types.CollectionType():
            rewrite = partial(_list, shape_of(info.item_type).rewrite, has_blocks)
            return _Shape(rewrite, frozenset({list} if has_blocks else {list, dict}))
        case types.DictType():
            rewrite = partial(_map, shape_of(info.value_type).rewrite, has_blocks)
            return _Shape(rewrite, frozenset({dict}))
        case _:
            return _scalar_shape(info, is_weak=rules is Rules.WEAK)


def _scalar_shape(info: types.Type, *, is_weak: bool) -> _Shape:
    match info:
        case types.StrType():
            return _Shape(_as_text if is_weak else None, frozenset({str}))
        case types.LiteralType(values=words):
            return _Shape(partial(_choice, words, is_weak), frozenset({str} if "" in words else ()))
        case types.IntType():
            return _Shape(_integer, _NUMBERS)
        case types.FloatType():
            return _Shape(None, _NUMBERS)
        case types.BoolType():
            return _Shape(None, frozenset({bool, int} if is_weak else {bool}))
        case _:
            return _Shape(None, _JSON_TYPES)


def _marked_shape(info: types.Metadata, rules: Rules, *, exact: bool) -> _Shape:
    """Return the shape of an annotated type."""
    marks = info.extra or {}
    if DURATION in marks:
        return _Shape(partial(_duration, rules is not Rules.PARTIAL), _NUMBERS)
    shape = _shape(info.type, rules, exact=exact or EXACT in marks)
    if PREPARE in marks:
        return shape._replace(rewrite=partial(_prepared, marks[PREPARE], shape.rewrite))
    return shape


def _union(shapes: list[_Shape]) -> _Shape:
    """Return the shape of a union, given those of its types other than None."""
    rewrite = shapes[0].rewrite if len(shapes) == 1 else None
    zeros = frozenset[type]().union(*(shape.zeros for shape in shapes))
    return _Shape(rewrite and partial(_unless_null, rewrite), zeros)


class _Field(NamedTuple):
    """A field of an object: its declared name, and the parts of its `_Shape`."""

    name: str
    rewrite: _Rewrite | None
    zeros: frozenset[type]


class _Object:
    """The fields of a TypedDict or a struct; see `_shape` for the arguments."""

    def __init__(
        self, info: types.TypedDictType | types.StructType, rules: Rules, *, exact: bool
    ) -> None:
        self._rules, self._is_weak = rules, rules is Rules.WEAK
        is_struct = isinstance(info, types.StructType)
        self._is_closed = self._is_weak or getattr(info, "forbid_unknown_fields", False)
        self._ignored = _ANYWHERE | getattr(info.cls, _ALSO, frozenset())
        self._listed = [each.encode_name for each in info.fields if not _is_unlisted(each.type)]
        #: By declared and by folded name.
        self._fields: dict[str, _Field] = {}
        #: The value that each required field has if it is missing; None: that is an error.
        self._required: dict[str, object] = {}
        for each in info.fields:
            field = _field(each, rules, exact=exact)
            if is_struct:
                field = field._replace(zeros=field.zeros | _JSON_TYPES)
            self._fields[field.name] = self._fields[fold(field.name)] = field
            if each.required:
                has_default = not is_struct and not self._is_weak
                self._required[field.name] = _go_default(each.type) if has_default else None

    def rewrite(self, value: Any, where: str) -> Any:
        """Give the fields their declared names, and leave out those that are not set."""
        if type(value) is not dict and type(value := self._as_object(value)) is not dict:
            return value
        found, fields, prefix = {}, self._fields, f"{where}." if where else ""
        for key, given in value.items():
            if (field := fields.get(key) or fields.get(fold(key))) is None:
                self._check_unknown(key, given, where)
                continue
            name, rewrite, zeros = field
            item = given
            if rewrite and (given or type(given) in zeros):
                item = rewrite(given, prefix + name)
            if item or type(item) in zeros:
                found[name] = item
        if self._required and (found or not self._is_weak):  # else the object is not set
            self._complete(found, prefix)
        return found

    def _as_object(self, value: Any) -> Any:
        """Return the object that a list of one block or null stands for, or else the value."""
        if type(value) is list and len(value) == 1 and self._rules in _WITH_BLOCKS:
            return value[0]
        return {} if value is None and not self._is_weak else value

    def _complete(self, found: dict[str, Any], prefix: str) -> None:
        """Add the missing required fields. Raise InvalidRequest for one without a default."""
        for name, default in self._required.items():
            if name not in found:
                if default is None:
                    raise _refusal(f"{prefix}{name} is missing")
                found[name] = default

    def _check_unknown(self, key: str, value: object, where: str) -> None:
        """Raise InvalidRequest for a field that the type does not have, unless it is ignored."""
        if self._is_weak and not where and fold(key) in _OF_RESPONSES:
            return
        if not self._is_closed:
            if self._rules is Rules.PARTIAL or is_zero(value) or fold(key) in self._ignored:
                return
            if fold(key) in _TENANCY:
                _tenancy(value, f"{where}.{key[:64]}".lstrip("."))
                return
        place = f" in {where}" if where else ""
        hint = did_you_mean(key, self._listed)
        raise _refusal(f"json: unknown field {quoted(key[:64])}{place}{hint}")


def _field(info: types.Field, rules: Rules, *, exact: bool) -> _Field:
    """Return a field of an object, with the zero values that count as set under these rules."""
    rewrite, zeros = _shape(info.type, rules, exact=exact)
    if rules is Rules.WEAK:
        is_exact = exact or EXACT in (getattr(info.type, "extra", None) or {})
        zeros = _JSON_TYPES - {str} if is_exact else zeros - {str, list, dict}
    elif rules is not Rules.PARTIAL and fold(info.encode_name) in _TENANCY:
        rewrite = _tenancy
    if info.required and getattr(info.type, "includes_none", False):
        zeros |= {type(None)}
    return _Field(info.encode_name, rewrite, zeros)


def _is_unlisted(info: types.Type) -> bool:
    return UNLISTED in (getattr(info, "extra_json_schema", None) or {})


def _go_default(info: types.Type) -> object:
    """Return the zero value of a string or a float; None for other types."""
    while isinstance(info, types.Metadata):
        info = info.type
    return "" if isinstance(info, types.StrType) else 0.0 if info == types.FloatType() else None


# -- rewrites --------------------------------------------------------------------------------------


def _list(rewrite: _Rewrite | None, has_blocks: bool, value: Any, where: str) -> Any:
    items = listed(value) if has_blocks else [] if value == {} else value
    if rewrite is None or type(items) is not list:
        return items
    return [rewrite(item, f"{where}[{at}]") for at, item in enumerate(items)]


def _map(rewrite: _Rewrite | None, has_blocks: bool, value: Any, where: str) -> Any:
    if has_blocks and type(value) is list and all(type(item) is dict for item in value):
        value = _merged(value, where)
    if rewrite is None or type(value) is not dict:
        return value
    return {key: rewrite(item, f"{where}[{key[:64]!r}]") for key, item in value.items()}


def _merged(blocks: list[dict[str, Any]], where: str) -> dict[str, Any]:
    """Merge repeated blocks. Raise InvalidRequest for a key that is in two of them."""
    merged = {}
    for key, value in (pair for block in blocks for pair in block.items()):
        if key in merged:
            raise _refusal(f"{where}[{key[:64]!r}] is set twice")
        merged[key] = value
    return merged


def _unless_null(rewrite: _Rewrite, value: Any, where: str) -> Any:
    return None if value is None else rewrite(value, where)


def _prepared(
    prepare: Callable[[Any], Any], rewrite: _Rewrite | None, value: Any, where: str
) -> Any:
    """Pass a value through the function of its mark `PREPARE`, and then through its rewrite."""
    try:
        value = prepare(value)
    except InvalidRequest as error:
        raise InvalidRequest(f"{where}: {error.message}") from error
    return rewrite(value, where) if rewrite else value


def _tenancy(value: Any, where: str) -> Any:
    refuse_tenancy(where, value)
    return value


def _as_text(value: Any, _: str) -> Any:
    """Write a number or a boolean as Go does: true is "1"."""
    if not isinstance(value, int | float):
        return value
    return str(int(value) if value.is_integer() else value)


def _choice(words: tuple[Any, ...], any_case: bool, value: Any, where: str) -> Any:
    if type(value) is str and value not in words:
        for word in words if any_case else ():
            if str(word).lower() == value.lower():
                return word
        known = ", ".join(str(word) for word in words if word != "")
        raise _refusal(f"{where} must be one of {known}, got {quoted(value[:64])}")
    return value


def _integer(value: Any, where: str) -> Any:
    """Take `1.0` for 1, and refuse a number that the log can't hold."""
    if type(value) is float and value.is_integer():
        value = int(value)
    if type(value) is int and not -(1 << 63) <= value < 1 << 64:
        raise _refusal(f"{where} must be a whole number of at most 64 bits")
    return value


def _duration(is_new: bool, value: Any, where: str) -> str:
    """Write a duration as Go does. In new input, a number that lacks its unit is refused."""
    if is_new and type(value) in _NUMBERS and 0 < abs(value) < _NANOSECONDS_MIN:
        raise _refusal(f'{where}: {value} counts nanoseconds; write "{value}s"')
    try:
        return format_duration(parse_duration(value))
    except InvalidRequest as error:
        found = _SECONDS.match(value) if isinstance(value, str) else None
        advice = f'"{found[1]}s"' if found else '"10s" or "1m30s"'
        raise _refusal(f"{where}: {error.message}; write {advice}") from error


# -- errors ----------------------------------------------------------------------------------------


def _in_words(message: str, where: str) -> InvalidRequest:
    """Return the error for a message of msgspec, with the names of JSON's types."""
    cause, path = cast(re.Match[str], _ERROR.fullmatch(message)).groups("")
    place = (where + path).lstrip(".") or "the body"
    if (expected := _EXPECTED.fullmatch(cause)) is None:
        return _refusal(f"{place}: {cause[:256]}")
    wanted, limit, got = expected.groups("")
    ending = got and f", got {_GOT_WORDS.get(got, got)}"
    return _refusal(f"{place} must be {_WORDS.get(wanted, wanted)}{limit}{ending}")


def _refusal(text: str) -> InvalidRequest:
    return InvalidRequest(f"Request decode failed: {text}")
