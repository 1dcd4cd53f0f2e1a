"""Header fields of a request: body length, connection options, and the fields to forward. Pure.

Whatever two parsers could read differently is refused (RFC 9112, section 11.2): a length beside a
transfer coding, two lengths, two hosts, a coding that is not exactly `chunked`. Everything else is
forwarded in one normal form.

Few fields matter to a proxy (control fields, see `names`), and a client repeats most of them in
every request. Their combination is therefore interpreted once and cached, while the other fields (a
request id, a trace) are copied.
"""

from collections.abc import Mapping
from typing import Final

import msgspec

from raftreg.dataplane.http.body import CHUNKED, declared_length
from raftreg.dataplane.http.errors import Loop, ProtocolError
from raftreg.dataplane.http.fields import (
    Field,
    encoded,
    head_memo,
    joined,
    read_field,
    read_fields,
    read_lines,
    tokens,
    upgrade_lines,
    whole_number,
    without,
)
from raftreg.dataplane.http.names import (
    DEADLINES,
    END_TO_END,
    FORWARDED_FOR,
    HOPS_HEADER,
    NOT_COPIED,
    TRACEPARENT,
    TRACESTATE,
    is_disguised,
)
from raftreg.dataplane.http.request import is_authority
from raftreg.dataplane.telemetry.trace_context import parse

#: A call from one service to another passes two proxies.
HOPS_MAX: Final = 32
#: Upgrades to another version of HTTP are not allowed: requests there would pass unchecked.
_NO_UPGRADE: Final = ("h2", "http", "tls")


class RequestControl(msgspec.Struct, frozen=True, kw_only=True):
    """Meaning of the control fields of a request.

    Attributes:
        headers: Values by name for routing decisions: forwarded control fields and deadlines.
        host: Value of `Host`; None without one.
        length: Body length in bytes, or `CHUNKED`.
        close: The client wants the connection closed after the response.
        keep_alive: The client sent `Connection: keep-alive`, which matters for HTTP/1.0.
        expects_continue: The client waits for "100 Continue" before it sends the body.
        upgrade: Protocol that the client wants to switch to; "" for none.
        connection_options: Further fields that `Connection` names, which are not forwarded.
        fields: Control fields that are forwarded as they are.
        deadline_lines: Deadline fields as received, encoded.
        hop_lines: Lines that this proxy adds for framing, upgrade and loop detection.
    """

    headers: Mapping[str, str]
    host: str | None
    length: int
    close: bool
    keep_alive: bool
    expects_continue: bool
    upgrade: str
    connection_options: frozenset[str]
    fields: tuple[Field, ...]
    deadline_lines: bytes
    hop_lines: bytes


class RequestFields(msgspec.Struct, frozen=True):
    """Header fields of a request.

    Attributes:
        control: Meaning of the control fields.
        headers: Values by name, of `control.headers` and of all copied fields.
        fields: Forwarded fields without `X-Forwarded-For`.
        encoded: `fields` and `control.hop_lines` as they are sent.
        forwarded_for: Value of `X-Forwarded-For` as received; "" without one.
        traceparent: Value of `traceparent`; "" without one.
    """

    control: RequestControl
    headers: Mapping[str, str]
    fields: tuple[Field, ...]
    encoded: bytes
    forwarded_for: str
    traceparent: str


def read_request_fields(block: bytes, fields_max: int) -> RequestFields:
    """Parse the fields of a request.

    Args:
        block: Bytes from the CRLF that ends the request line to the empty line, both included.
        fields_max: Limit on the number of fields.

    Raises:
        ProtocolError: A field is invalid, or fields contradict each other.
        HeadTooLarge: There are more than `fields_max` fields.
    """
    control_lines, copied = read_fields(block, fields_max)
    control = _controls[control_lines]
    if control.connection_options:
        copied = without(copied, control.connection_options)
    return _combined(control, copied)


def _combined(control: RequestControl, copied: list[Field]) -> RequestFields:
    """Combine the interpreted control fields with the fields that are forwarded unchanged."""
    headers = joined(copied, control.headers)
    traceparent = headers.get(TRACEPARENT, "")
    if TRACESTATE in headers and parse(traceparent) is None:
        # Without a valid traceparent the state belongs to no trace, and must not join a new one.
        return _combined(control, without(copied, {TRACESTATE}))
    forwarded_for = headers.get(FORWARDED_FOR, "")
    if forwarded_for:
        copied = without(copied, {FORWARDED_FOR})
    fields = control.fields + tuple(copied)
    lines = encoded(fields) + control.hop_lines
    return RequestFields(control, headers, fields, lines, forwarded_for, traceparent)


def _read_control(lines: bytes) -> RequestControl:
    """Interpret the control fields of a request.

    Raises:
        ProtocolError: They contradict each other or are ambiguous.
    """
    fields = read_lines(lines)
    headers = joined(fields)
    for name in ("host", "content-length", "transfer-encoding"):
        if name in headers and sum(field.name == name for field in fields) > 1:
            raise ProtocolError(f"more than one {name} field")
    host = headers.get("host")
    if host is not None and not is_authority(host):
        raise ProtocolError("the Host field is not a valid host")
    options = tokens(headers.get("connection", ""))
    if not END_TO_END.isdisjoint(options):
        raise ProtocolError("the Connection field names an end-to-end field")
    length = declared_length(headers) or 0
    upgrade = _upgrade(headers, options)
    dropped = NOT_COPIED.union(options, filter(is_disguised, headers))
    return RequestControl(
        headers={name: text for name, text in headers.items() if name not in dropped - DEADLINES},
        host=host,
        length=length,
        close="close" in options,
        keep_alive="keep-alive" in options,
        expects_continue=_expects_continue(headers, length),
        upgrade=upgrade,
        connection_options=frozenset(options) - NOT_COPIED - {"close"},
        fields=tuple(field for field in fields if field.name not in dropped),
        deadline_lines=encoded(field for field in fields if field.name in DEADLINES),
        hop_lines=_hop_lines(headers, length, upgrade),
    )


_controls: Final = head_memo(_read_control)


def _expects_continue(headers: Mapping[str, str], length: int) -> bool:
    """Tell whether the client waits for "100 Continue" (RFC 9110, section 10.1.1)."""
    expectation = headers.get("expect")
    if expectation is None:
        return False
    if expectation.lower() != "100-continue":
        raise ProtocolError("the only supported expectation is 100-continue")
    return length != 0


def _upgrade(headers: Mapping[str, str], options: list[str]) -> str:
    """Return the protocol that the client wants to switch to; "" for none, or a refused one."""
    wanted = headers.get("upgrade", "") if "upgrade" in options else ""
    return "" if any(each.startswith(_NO_UPGRADE) for each in tokens(wanted)) else wanted


def _hop_lines(headers: Mapping[str, str], length: int, upgrade: str) -> bytes:
    """Encode the fields that apply to the next connection only, and the count of proxies.

    Raises:
        Loop: The request has passed `HOPS_MAX` proxies.
    """
    hops = whole_number(headers.get(HOPS_HEADER, "0"), 4)
    if hops is None or hops >= HOPS_MAX:
        raise Loop(f"routing loop: this request has passed {HOPS_MAX} proxies of the mesh")
    lines = [f"{HOPS_HEADER}: {hops + 1}\r\n".encode("ascii")]
    if length == CHUNKED:
        lines.append(b"transfer-encoding: chunked\r\n")
    if upgrade:
        lines.append(upgrade_lines(upgrade))
    elif "trailers" in tokens(headers.get("te", "")):
        lines.append(b"connection: te\r\nte: trailers\r\n")
    return b"".join(lines)


# -- changed copies --------------------------------------------------------------------------------


def with_host(fields: RequestFields, host: str) -> RequestFields:
    """Replace `Host`: the authority of an absolute target overrides it (RFC 9112, section 3.2.2).

    Args:
        fields: Fields of the request.
        host: The new value; a name that is not a valid host becomes an empty value.
    """
    host = host if is_authority(host) else ""
    changed = _with_field(fields, read_field(f"Host: {host}".encode("ascii")))
    return msgspec.structs.replace(
        changed, control=msgspec.structs.replace(fields.control, host=host)
    )


def with_trace(fields: RequestFields, traceparent: str) -> RequestFields:
    """Replace `traceparent`."""
    changed = _with_field(fields, read_field(f"{TRACEPARENT}: {traceparent}".encode("ascii")))
    return msgspec.structs.replace(changed, traceparent=traceparent)


def without_upgrade(fields: RequestFields) -> RequestFields:
    """Remove the upgrade of a request in HTTP/1.0, which can't switch (RFC 9110, section 7.8)."""
    control = fields.control
    hop_lines = control.hop_lines.replace(upgrade_lines(control.upgrade), b"")
    return msgspec.structs.replace(
        fields,
        control=msgspec.structs.replace(control, upgrade="", hop_lines=hop_lines),
        encoded=encoded(fields.fields) + hop_lines,
    )


def _with_field(fields: RequestFields, new: Field) -> RequestFields:
    kept = (new, *(field for field in fields.fields if field.name != new.name))
    return msgspec.structs.replace(
        fields,
        headers={**fields.headers, new.name: new.value},
        fields=kept,
        encoded=encoded(kept) + fields.control.hop_lines,
    )
