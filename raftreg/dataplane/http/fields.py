"""Strict parser of header fields (RFC 9112, section 5). Pure.

Lines end with CRLF only. A name is a token directly before its colon. A value has no control
characters except tab. Folded lines are refused. Clients repeat most of their lines, so frequent
lines are cached.
"""

import re
from collections.abc import Callable, Container, Iterable, Mapping
from typing import Final

import msgspec

from raftreg.caches import KIB, MIB, Cache, Memo
from raftreg.dataplane.http.errors import HeadTooLarge, ProtocolError
from raftreg.dataplane.http.names import is_control
from raftreg.dataplane.http.sampled_memo import SampledMemo

#: Codec of names and values. It restores every byte, valid UTF-8 or not.
CODEC: Final = ("utf-8", "surrogateescape")

_NONE: Final[Mapping[str, str]] = {}

#: Possessive quantifiers prevent backtracking: the time is linear in the length.
_FIELD: Final = re.compile(
    rb"([!#$%&'*+\-.^_`|~0-9A-Za-z]++):[\t ]*+([\t -~\x80-\xff]*+)", re.DOTALL
)


class Field(msgspec.Struct, frozen=True, gc=False):
    """A header field.

    Attributes:
        name: In lower case.
        value: Without surrounding white space.
        line: The field as it is forwarded: name, colon, one space, value, CRLF.
        control: The proxy must interpret the field (`names.is_control`).
    """

    name: str
    value: str
    line: bytes
    control: bool


def read_fields(block: bytes, fields_max: int) -> tuple[bytes, list[Field]]:
    """Parse the fields of a head.

    Args:
        block: Bytes from the CRLF that ends the first line to the empty line, both included.
        fields_max: Limit on the number of fields.

    Returns:
        The lines of the control fields in normal form, and all other fields.

    Raises:
        ProtocolError: A line is not a valid header field.
        HeadTooLarge: There are more than `fields_max` fields.
    """
    lines = block[2:-4].split(b"\r\n") if len(block) > 4 else ()
    if len(lines) > fields_max:
        raise HeadTooLarge(f"more than {fields_max} header fields")
    control_lines, others = b"", []
    for line in lines:
        field = _fields[line]
        if field.control:
            control_lines += field.line
        else:
            others.append(field)
    return control_lines, others


def read_lines(lines: bytes) -> list[Field]:
    """Parse header lines that this proxy has encoded, each with its CRLF."""
    return [_fields[line] for line in lines.split(b"\r\n")[:-1]]


def read_field(line: bytes) -> Field:
    """Parse a header line without its CRLF.

    Raises:
        ProtocolError: The line is not a valid header field.
    """
    found = _FIELD.fullmatch(line)
    if found is None:
        name, colon, _ = line.partition(b":")  # without the value, which may be a secret
        raise ProtocolError(f"invalid header field: {shown(name + colon)}")
    name, value = found[1], found[2].rstrip(b"\t ")
    lower, control = _names[name]
    return Field(lower, value.decode(*CODEC), b"%b: %b\r\n" % (name, value), control)


def _read_name(name: bytes) -> tuple[str, bool]:
    lower = name.decode("ascii").lower()
    return lower, is_control(lower)


def head_memo[T](parse: Callable[[bytes], T], *, sampled: bool = False) -> Memo[bytes, T]:
    """Cache the results of a parser of several header lines; for `sampled` see `SampledMemo`."""
    return (SampledMemo if sampled else Memo)(
        Cache("headers", 2 * MIB),
        parse,
        lambda data, _: 400 + 4 * len(data) + 150 * data.count(b"\n") + 100 * data.count(b","),
    )


_names: Final[Memo[bytes, tuple[str, bool]]] = Memo(
    Cache("headers", 256 * KIB), _read_name, lambda name, _: 150 + 2 * len(name)
)
_fields: Final[Memo[bytes, Field]] = SampledMemo(
    Cache("headers", 2 * MIB), read_field, lambda line, _: 200 + 3 * len(line)
)


def joined(fields: Iterable[Field], others: Mapping[str, str] = _NONE) -> dict[str, str]:
    """Return values by name; values of fields with the same name are joined by ", ".

    Args:
        fields: The fields.
        others: Values that are placed before them.
    """
    found = dict(others)
    for field in fields:
        name = field.name
        found[name] = f"{found[name]}, {field.value}" if name in found else field.value
    return found


def without(fields: Iterable[Field], names: Container[str]) -> list[Field]:
    """Return the fields that have none of these names."""
    return [field for field in fields if field.name not in names]


def encoded(fields: Iterable[Field]) -> bytes:
    """Return the lines of fields, joined."""
    lines = b""
    for field in fields:  # faster than `join` for the few fields of a head
        lines += field.line
    return lines


def tokens(value: str) -> list[str]:
    """Return the members of a comma-separated list in lower case, without empty members."""
    return [token for each in value.lower().split(",") if (token := each.strip("\t "))]


def whole_number(text: str, digits_max: int = 18) -> int | None:
    """Parse a number of ASCII digits; None for anything else (a sign, `1_0`, `¹`)."""
    return int(text) if text.isascii() and text.isdecimal() and len(text) <= digits_max else None


def shown(data: bytes) -> str:
    """Return the first 40 bytes of untrusted input, escaped for an error message."""
    return ascii(data[:40].decode("latin-1")) + ("…" if len(data) > 40 else "")


def upgrade_lines(protocol: str) -> bytes:
    """Return the header lines that request or confirm a switch to another protocol."""
    return b"connection: upgrade\r\nupgrade: %b\r\n" % protocol.encode(*CODEC)
