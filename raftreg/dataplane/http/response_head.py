"""Strict parser of response heads: status, body length, and the fields to forward. Pure.

As with requests (`request_fields`), the combination of control fields is interpreted once and
cached, and all other fields are copied.
"""

import re
from collections.abc import Mapping
from typing import Final

import msgspec

from raftreg.dataplane.http.body import UNTIL_CLOSE, declared_length
from raftreg.dataplane.http.errors import ProtocolError
from raftreg.dataplane.http.fields import (
    Field,
    encoded,
    head_memo,
    joined,
    read_fields,
    read_lines,
    shown,
    tokens,
    without,
)
from raftreg.dataplane.http.names import HOP_BY_HOP

#: `Via` of this proxy (RFC 9110, section 7.6.3). Requests carry `names.HOPS_HEADER` instead.
_VIA: Final = Field("via", "1.1 raftreg", b"via: 1.1 raftreg\r\n", control=False)

_LINE: Final = re.compile(rb"HTTP/1\.([01]) ([1-9][0-9]{2})(?: ([\t -~\x80-\xff]*))?")
_KEEP_ALIVE: Final = re.compile(r"\btimeout=([0-9]{1,6})\b")
#: Statuses without a body, whatever the headers declare (RFC 9112, section 6.3).
WITHOUT_BODY: Final = frozenset({204, 304})


class ResponseControl(msgspec.Struct, frozen=True, kw_only=True):
    """Meaning of the status line and the control fields of a response.

    Attributes:
        status: HTTP status.
        headers: Values of the control fields by name.
        length: Body length in bytes, `CHUNKED` or `UNTIL_CLOSE`; a response to HEAD has no body
            whatever this says.
        close: The instance closes the connection after the response.
        idle_s: Seconds for which the instance keeps an idle connection open; 0 if unknown.
        upgrade: The new protocol, for status 101.
        connection_options: Further fields that `Connection` names, which are not forwarded.
        line: The status line as it is forwarded.
        fields: Control fields that are forwarded.
    """

    status: int
    headers: Mapping[str, str]
    length: int
    close: bool
    idle_s: int
    upgrade: str
    connection_options: frozenset[str]
    line: bytes
    fields: tuple[Field, ...]


class ResponseHead(msgspec.Struct, frozen=True):
    """Head of a response.

    Attributes:
        status, length, close, idle_s, upgrade, line: See `ResponseControl`.
        headers: Values of all fields by name, of hop-by-hop fields too.
        fields: Forwarded fields.
        has_date: The response has a `Date`; the proxy adds a missing one (RFC 9110, section 6.6.1).
        encoded: Status line and forwarded fields as they are sent, without the empty line.
    """

    status: int
    length: int
    close: bool
    idle_s: int
    upgrade: str
    line: bytes
    headers: Mapping[str, str]
    fields: tuple[Field, ...]
    has_date: bool
    encoded: bytes


def read_response_head(head: bytes, fields_max: int) -> ResponseHead:
    """Parse the head of a response, its empty line included.

    Raises:
        ProtocolError: The head is invalid or ambiguous.
        HeadTooLarge: There are more than `fields_max` fields.
    """
    line, _, _ = head.partition(b"\r\n")
    control_lines, copied = read_fields(head[len(line) :], fields_max)
    control = _controls[b"%b\r\n%b" % (line, control_lines)]
    headers = joined(copied, control.headers)
    if control.connection_options:
        copied = without(copied, control.connection_options)
    if control.status >= 200:
        copied.append(_VIA)
    forwarded = control.fields + tuple(copied)
    return ResponseHead(
        control.status,
        control.length,
        control.close,
        control.idle_s,
        control.upgrade,
        control.line,
        headers,
        forwarded,
        "date" in headers,
        control.line + encoded(forwarded),
    )


def _read_control(head: bytes) -> ResponseControl:
    """Interpret a status line and control fields.

    Raises:
        ProtocolError: They are invalid or contradict each other.
    """
    line, _, lines = head.partition(b"\r\n")
    found = _LINE.fullmatch(line)
    if found is None:
        raise ProtocolError(f"invalid status line: {shown(line)}")
    status = int(found[2])
    fields = _with_one_length(read_lines(lines))
    headers = joined(fields)
    if sum(field.name == "transfer-encoding" for field in fields) > 1:
        raise ProtocolError("more than one Transfer-Encoding field")
    options = tokens(headers.get("connection", ""))
    if "content-length" in options:
        raise ProtocolError("the Connection field names the Content-Length")
    dropped = HOP_BY_HOP.union(options)
    if status < 200 or status == 204:
        dropped |= {"content-length"}  # not allowed there (RFC 9110, section 8.6)
    return ResponseControl(
        status=status,
        headers=headers,
        length=_length(status, headers),
        close="close" in options or (found[1] == b"0" and not _keeps_http10(options, headers)),
        idle_s=_idle_s(headers),
        upgrade=headers.get("upgrade", ""),
        connection_options=frozenset(options) - HOP_BY_HOP - {"close"},
        line=b"HTTP/1.1 %d %b\r\n" % (status, found[3] or b""),
        fields=tuple(field for field in fields if field.name not in dropped),
    )


_controls: Final = head_memo(_read_control)


def _with_one_length(fields: list[Field]) -> list[Field]:
    """Merge equal Content-Length fields into one (RFC 9110, section 8.6).

    Raises:
        ProtocolError: Their values differ.
    """
    lengths = [field for field in fields if field.name == "content-length"]
    if len(lengths) < 2:
        return fields
    values = sorted({field.value for field in lengths})
    if len(values) > 1:
        raise ProtocolError(f"two lengths: {values[0][:20]!r} and {values[1][:20]!r}")
    return [*lengths[:1], *(field for field in fields if field.name != "content-length")]


def _length(status: int, headers: Mapping[str, str]) -> int:
    declared = declared_length(headers)  # also checks the headers of a response without a body
    if status < 200 or status in WITHOUT_BODY:
        return 0
    return UNTIL_CLOSE if declared is None else declared


def _keeps_http10(options: list[str], headers: Mapping[str, str]) -> bool:
    """Tell whether an HTTP/1.0 connection stays open; with a transfer coding it must not."""
    return "keep-alive" in options and "transfer-encoding" not in headers


def _idle_s(headers: Mapping[str, str]) -> int:
    found = _KEEP_ALIVE.search(headers.get("keep-alive", ""))
    return int(found[1]) if found else 0
