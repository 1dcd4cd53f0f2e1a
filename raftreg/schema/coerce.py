"""Convert decoded JSON, HCL and TOML to the types of the fields. Pure.

HCL does not distinguish a block from a list with one block, files often have one string instead of
a list, and programs in Go send the zero value of each field that is not set. The type of the field
decides how a value is read, with the same rules for every field:

============================  ==================================================================
type                          also accepted
============================  ==================================================================
an object                     a list of one object
a map                         a list of maps, such as repeated blocks, which are merged
a list                        a single value, as a list of one
a string                      a number or a boolean, as Consul writes them (true is "1")
a number or a boolean         the same as a string
a duration                    a number of nanoseconds
============================  ==================================================================

`null`, "", [] and {} mean that a field is not set, and so does 0 where the type is no number. Below
a field marked `EXACT`, only `null` and "" do: an empty list or object is a value there. Items of
lists and maps are never left out.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from difflib import get_close_matches
from functools import cache
from types import MappingProxyType
from typing import (
    Annotated,
    Any,
    Final,
    Literal,
    get_args,
    get_origin,
    get_type_hints,
    is_typeddict,
)

import msgspec

from raftreg.core.config.entries.common import DURATION, EXACT
from raftreg.core.patterns import check_pattern
from raftreg.core.results import quoted
from raftreg.durations import format_duration, parse_duration
from raftreg.errors import InvalidRequest
from raftreg.schema.fields import fold

#: Fields that only responses have. Clients send them back unchanged.
_RESPONSE_FIELDS: Final = frozenset({"createindex", "modifyindex", "hash"})
_PATTERNS: Final = frozenset({"PathRegex", "Regex"})
#: Numbers count nanoseconds. Durations below a millisecond are refused, as probable mistakes.
_NANOSECONDS_MIN: Final = 1_000_000
#: Steps of a path in an error of msgspec: names of fields, and indexes of lists and maps.
_STEP: Final = re.compile(r"\.(\w+)|(\[[^]]*\])")

Reader = Callable[[Any, str], Any]


def typed(shape: Any, obj: object, where: str = "") -> dict[str, Any]:
    """Convert an object to a TypedDict.

    Args:
        shape: The TypedDict.
        obj: The decoded object. Its keys may be in any letter case and in snake_case.
        where: Its path in the body, for errors; "" for the body itself.

    Raises:
        InvalidRequest: A field is unknown or has the wrong type.
    """
    folded = _reader(shape)(obj, where)
    try:
        result: dict[str, Any] = msgspec.convert(folded, shape, strict=False)
    except msgspec.ValidationError as error:
        text = str(error)
        place = (text + _choices(shape, text)).replace("`$.", f"`{where}." if where else "`")
        place = place.replace("`$`", f"`{where or 'the body'}`")
        raise InvalidRequest(f"Request decoding failed: {place}") from error
    return result


def listed(value: Any) -> list[Any]:
    """Return the items of a list. A single value is a list of one."""
    return value if isinstance(value, list) else [value]


def shaped(shape: Any, value: Any) -> Any:
    """Convert single values to lists, and lists of one to objects, as a type requires.

    For data that `raftreg.schema.fields.Fields` reads: unknown fields, the spelling of names,
    `null`, strings and numbers stay unchanged.
    """
    if value is None:
        return None
    while get_origin(shape) is Annotated:
        shape = get_args(shape)[0]
    origin, arguments = get_origin(shape), get_args(shape)
    if origin is list:
        return [shaped(arguments[0], item) for item in listed(value)]
    if origin is dict and _are_maps(value):
        value = dict(_merged(value, "the map"))
    elif is_typeddict(shape) and isinstance(value, list) and len(value) == 1:
        value = value[0]
    if not isinstance(value, dict) or not (origin is dict or is_typeddict(shape)):
        return value
    hints = {} if origin is dict else get_type_hints(shape, include_extras=True)
    types = {fold(name): unwrapped(hint) for name, hint in hints.items()}
    other = arguments[1] if origin is dict else Any
    return {name: shaped(types.get(fold(name), other), item) for name, item in value.items()}


def suggestion(word: str, known: Iterable[str]) -> str:
    """Return "; did you mean …?" with the most similar known word; "" if none is similar."""
    found = get_close_matches(word[:64], known, n=1)
    return f"; did you mean {quoted(found[0])}?" if found else ""


def unwrapped(hint: Any) -> Any:
    """Remove `Required` and `NotRequired` from a type."""
    origin = get_origin(hint)
    if origin is not None and getattr(origin, "_name", None) in {"Required", "NotRequired"}:
        return get_args(hint)[0]
    return hint


# -- readers by type -------------------------------------------------------------------------------


@cache
def _reader(shape: Any, exact: bool = False) -> Reader:
    """Return the function that converts values to a type. msgspec checks the result."""
    if get_origin(shape) is Annotated:
        if _marked(shape, DURATION):
            return _duration
        return _reader(get_args(shape)[0], exact or _marked(shape, EXACT))
    if is_typeddict(shape):
        return _Object(shape, exact)
    origin, arguments = get_origin(shape), get_args(shape)
    if origin is list:
        return _list_of(_reader(arguments[0], exact))
    if origin is dict:
        return _map_of(_reader(arguments[1], exact))
    return _text if shape is str else _unchanged


def _marked(shape: Any, mark: str) -> bool:
    """Return whether a type has a mark, such as `DURATION`."""
    notes = get_args(shape)[1:] if get_origin(shape) is Annotated else ()
    return any((getattr(note, "extra", None) or {}).get(mark) for note in notes)


def _unchanged(value: Any, where: str) -> Any:
    del where
    return value


def _text(value: Any, where: str) -> Any:
    """Convert a number or a truth value to text, as Go writes it."""
    del where
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    return str(int(value) if isinstance(value, bool) else value) if _is_scalar(value) else value


def _is_scalar(value: object) -> bool:
    return isinstance(value, int | float)


def _duration(value: Any, where: str) -> Any:
    """Write a duration as Go does. A number without a unit that is too small is refused."""
    if isinstance(value, int | float) and 0 < abs(value) < _NANOSECONDS_MIN:
        raise InvalidRequest(
            f"Request decoding failed: {where}: {value} counts nanoseconds; "
            f'write the unit, as in "{value}s"'
        )
    try:
        return format_duration(parse_duration(value))
    except InvalidRequest as error:
        raise InvalidRequest(f"Request decoding failed: {where}: {error.message}") from error


def _list_of(reader: Reader) -> Reader:
    """Return the reader of a list whose items `reader` reads."""

    def read(value: Any, where: str) -> Any:
        return [reader(item, f"{where}[{at}]") for at, item in enumerate(listed(value))]

    return read


def _map_of(reader: Reader) -> Reader:
    """Return the reader of a map whose values `reader` reads.

    A value that is no map stays unchanged.
    """

    def read(value: Any, where: str) -> Any:
        if _are_maps(value):
            value = dict(_merged(value, where))
        if not isinstance(value, dict):
            return value
        return {key: reader(item, f"{where}[{key!r}]") for key, item in value.items()}

    return read


def _are_maps(value: Any) -> bool:
    return isinstance(value, list) and all(isinstance(item, dict) for item in value)


def _merged(maps: list[dict[str, Any]], where: str) -> Iterator[tuple[str, Any]]:
    """Iterate over the pairs of several maps. A key that is there twice is an error."""
    seen = set()
    for key, value in (pair for each in maps for pair in each.items()):
        if key in seen:
            raise InvalidRequest(f"Request decoding failed: {where}[{key!r}] is set twice")
        seen.add(key)
        yield key, value


class _Object:
    """Converter for objects of one type.

    Args:
        shape: A TypedDict.
        exact: Empty lists and objects are values.
    """

    def __init__(self, shape: Any, exact: bool) -> None:
        self._exact = exact
        hints = get_type_hints(shape, include_extras=True)
        self._names = MappingProxyType({fold(name): name for name in hints})
        self._types = {name: unwrapped(hint) for name, hint in hints.items()}

    def __call__(self, value: Any, where: str) -> Any:
        """Convert an object. Other values stay as they are, and fail the type check."""
        if isinstance(value, list) and len(value) == 1:
            value = value[0]
        if not isinstance(value, dict):
            return value
        found: dict[str, Any] = {}
        for key, item in value.items():
            name = self._name(key, where)
            if name is None or self._is_unset(item, self._types[name]):
                continue
            place = f"{where}.{name}" if where else name
            read = _reader(self._types[name], self._exact)(item, place)
            if not self._is_unset(read, self._types[name]):
                found[name] = _normalized(name, read, place)
        return found

    def _name(self, key: str, where: str) -> str | None:
        """Return the field for a key; None for fields that only responses have."""
        name = self._names.get(fold(key))
        if name is None and not (where == "" and fold(key) in _RESPONSE_FIELDS):
            place = f" in {where}" if where else ""
            hint = suggestion(key, self._names.values())
            raise InvalidRequest(
                f'Request decoding failed: invalid config key "{key[:128]}"{place}: '
                f"unknown field{hint}"
            )
        return name

    def _is_unset(self, value: Any, shape: Any) -> bool:
        """Return whether a value means that its field is not set."""
        if value is None or value == "":
            return True
        if self._exact or _marked(shape, EXACT):
            return False
        return value in ([], {}) or (_is_scalar(value) and not value and not _takes_zero(shape))


@cache
def _takes_zero(shape: Any) -> bool:
    """Return whether 0 is a value of a type. For other types it means that nothing is set."""
    if _marked(shape, DURATION):
        return True
    while get_origin(shape) is Annotated:
        shape = get_args(shape)[0]
    return shape in (int, float, bool)


def _normalized(name: str, value: Any, where: str) -> Any:
    """Check and normalize values by rules that types can't express."""
    if name in _PATTERNS and isinstance(value, str):
        try:
            check_pattern(value)
        except InvalidRequest as error:
            raise InvalidRequest(f"{where}: {error.message}") from error
    if name == "Methods" and isinstance(value, list):
        return [item.upper() if isinstance(item, str) else item for item in value]
    return value


def _choices(shape: Any, message: str) -> str:
    """List the choices of a field after an error of msgspec about an unknown word."""
    _, found, place = message.partition(" - at `$")
    if not found or "enum value" not in message:
        return ""
    for name, _ in _STEP.findall(place):
        shape = get_type_hints(shape, include_extras=True)[name] if name else get_args(shape)[-1]
        shape = unwrapped(shape)
        if get_origin(shape) is Annotated:
            shape = get_args(shape)[0]
    words = [str(word) for word in get_args(shape) if word != ""]
    return f": it is one of {', '.join(words)}" if get_origin(shape) is Literal else ""
