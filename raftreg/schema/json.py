"""JSON encoder and decoder, with limits for nesting and size.

Long values are encoded in `pieces`. In such a value an iterator stands for a list whose rows are
made on demand, and `Members` for an object. Either may yield None instead of a row: that is left
out, and lets the caller pause. `Groups` is a list that is encoded many rows at a time.

Bytes are written as base64, and floats that are not finite as null.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from raftreg.decoding import json_value, storable
from raftreg.errors import InvalidRequest, TooLarge

DEPTH_MAX = 64
VALUES_MAX: Final = 65_536
#: Lists and objects with more items are encoded item by item.
_SHORT_MAX: Final = 32
_FLAT_MAX: Final = 1_024
_SCALARS: Final = frozenset({str, int, float, bool, type(None)})
_INDENT: Final = b"    "
#: With all digits replaced by zeros, the search for an integer beyond 64 bits is fast.
_DIGITS_TO_ZEROS: Final = bytes.maketrans(b"123456789", b"000000000")
_LONG_NUMBER: Final = b"0" * len(str(2**63))
_encode: Final = msgspec.json.encode


class Members(NamedTuple):
    """An object whose pairs of name and value are made on demand."""

    pairs: Iterable[tuple[str, Any] | None]


class Groups(NamedTuple):
    """A list whose rows are made on demand, in groups. Each group is small, and not empty."""

    groups: Iterable[Sequence[msgspec.Struct | str]]


def dumps(value: object, *, pretty: bool = False) -> bytes:
    """Encode a value. `pretty` indents by four spaces and adds a line feed, as Consul does.

    Raises:
        TypeError: The value has no JSON form.
        UnicodeEncodeError: A string has a lone surrogate.
    """
    data = _encode(value)
    return prettified(data) if pretty else data


def prettified(data: bytes) -> bytes:
    """Return JSON in the form of `pretty`."""
    return msgspec.json.format(data, indent=len(_INDENT)) + b"\n"


def pieces(value: object, *, pretty: bool = False) -> Iterator[bytes]:
    """Yield the same bytes as `dumps`, a row at a time; b"" for a row that is left out."""
    yield from _pieces(value, b"\n" if pretty else b"")
    if pretty:
        yield b"\n"


def _pieces(value: Any, newline: bytes) -> Iterator[bytes]:
    """Encode a value. `newline` is a line feed with the value's indentation; b"" for one line."""
    if isinstance(value, Groups):
        return _groups(value.groups, newline)
    if isinstance(value, Members):
        return _items(value.pairs, b"{}", newline, skips=True)
    if isinstance(value, dict) and _is_long(value):
        return _items(value.items(), b"{}", newline, skips=False)
    if isinstance(value, list | tuple | Iterator) and not _is_flat(value):
        return _items(value, b"[]", newline, skips=isinstance(value, Iterator))
    return iter((_indented(_encode(value), newline),))


def _groups(groups: Iterable[Sequence[object]], newline: bytes) -> Iterator[bytes]:
    """Encode the rows of a list, a group at a time."""
    before = b"["
    for group in groups:
        yield before + _indented(_encode(group), newline)[1 : -len(newline) - 1]
        before = b","
    yield newline + b"]" if before == b"," else b"[]"


def _items(items: Iterable[Any], ends: bytes, newline: bytes, *, skips: bool) -> Iterator[bytes]:
    """Encode the rows of a list or the pairs of an object; with `skips`, None is left out."""
    inner, colon = (newline + _INDENT, b": ") if newline else (b"", b":")
    before, comma, has_names = ends[:1] + inner, b"," + inner, ends == b"{}"
    for item in items:
        if item is None and skips:
            yield b""
            continue
        value = item[1] if has_names else item
        start = before + _encode(item[0]) + colon if has_names else before
        if _is_long(value):
            yield start
            yield from _pieces(value, inner)
        else:
            data = _encode(value)
            yield start + (_indented(data, inner) if newline else data)
        before = comma
    yield newline + ends[1:] if before is comma else ends


def _is_long(value: Any) -> bool:
    """Return whether a value, or a member of it, has many items or makes them on demand."""
    kind = type(value)
    if kind is dict and len(value) <= _SHORT_MAX:
        for member in value.values():  # noqa: SIM110 - twice as fast as `any`
            if type(member) not in _SCALARS and _has_many(member):
                return True
        return False
    return kind not in _SCALARS and _has_many(value)


def _is_flat(value: Any) -> bool:
    """Return whether a value is a list such as the tags of a row, which is encoded at once."""
    is_short = not isinstance(value, Iterator) and len(value) <= _FLAT_MAX
    return is_short and _SCALARS.issuperset(map(type, value))


def _has_many(value: Any) -> bool:
    if type(value) in (dict, list, tuple):
        return len(value) > _SHORT_MAX
    return isinstance(value, Members | Groups | Iterator)


def _indented(data: bytes, newline: bytes) -> bytes:
    """Indent JSON; see `_pieces` for `newline`."""
    return prettified(data)[:-1].replace(b"\n", newline) if newline else data


def loads(body: bytes) -> Any:
    """Decode a JSON body. An integer that needs more than 64 bits becomes a float.

    Raises:
        InvalidRequest: It is empty, malformed, or nested deeper than `DEPTH_MAX`.
        TooLarge: It has more than `VALUES_MAX` values.
    """
    if not body.strip():
        raise InvalidRequest("Request decode failed: EOF")
    brackets = body.count(b"[") + body.count(b"{")
    if brackets > VALUES_MAX:
        raise _too_many_values()  # making lists and objects takes longest
    try:
        value = json_value(body)
        if brackets >= DEPTH_MAX or len(body) > VALUES_MAX:
            _check_size(value)
        return storable(value) if _LONG_NUMBER in body.translate(_DIGITS_TO_ZEROS) else value
    except msgspec.DecodeError as error:
        raise InvalidRequest(f"Request decode failed: {error}") from error


def _check_size(value: object) -> None:
    """Refuse nesting that would exhaust a recursive function, and too many values to read soon."""
    level, count = [value], 1
    for _ in range(DEPTH_MAX):
        outer: list[Any] = [item for item in level if type(item) in (dict, list)]
        count += sum(map(len, outer))
        if count > VALUES_MAX:
            raise _too_many_values()
        level = [item for each in outer for item in (each.values() if type(each) is dict else each)]
        if not level:
            return
    raise InvalidRequest(f"Request decode failed: nested deeper than {DEPTH_MAX} levels")


def _too_many_values() -> TooLarge:
    return TooLarge(f"Request decode failed: more than {VALUES_MAX} values")
