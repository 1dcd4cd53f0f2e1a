"""Heads as they are forwarded, with the changes of a route and the deadline. Pure."""

import math
from collections.abc import Iterable, Mapping
from typing import Final
from urllib.parse import quote

from raftreg.caches import KIB, memo
from raftreg.core.config.entries.mesh_settings import TimeoutSettings
from raftreg.dataplane.http.fields import Field, read_lines
from raftreg.dataplane.http.local_responses import header_line
from raftreg.dataplane.http.names import DEADLINES, HOP_BY_HOP, HOPS_HEADER
from raftreg.dataplane.http.request import RequestLine
from raftreg.dataplane.http.request_fields import RequestFields
from raftreg.dataplane.http.response_head import ResponseHead
from raftreg.mesh.deadline import GRPC_TIMEOUT, deadline_headers
from raftreg.mesh.header_changes import HeaderChanges
from raftreg.mesh.intention import SOURCE_DATACENTER_HEADER, SOURCE_HEADER
from raftreg.mesh.route import Routed
from raftreg.mesh.types import Call

#: All characters of a request target except those that start a query or a fragment.
_PATH_CHARS: Final = "".join(map(chr, range(0x21, 0x7F))).replace("?", "").replace("#", "")
#: Added when whole milliseconds become seconds, so that they don't round down to the previous one.
_LESS_THAN_A_MS: Final = 1e-9

#: Fields that a route can't change: message framing, deadlines and the caller's identity.
_NOT_CHANGED: Final = (
    HOP_BY_HOP
    | DEADLINES
    | {"content-length", HOPS_HEADER, SOURCE_HEADER, SOURCE_DATACENTER_HEADER}
)


def request_head(
    line: RequestLine, fields: RequestFields, identity: bytes, deadline: bytes, routed: Routed
) -> bytes:
    """Encode the head of a forwarded request, its empty line included.

    Args:
        line: Line of the request.
        fields: Fields of the request.
        identity: Lines that identify the caller (`ListenerPolicy.identity_lines`).
        deadline: Lines of `deadline_lines`.
        routed: The route, which may rewrite the path and change headers.
    """
    if not routed.request and routed.rewrite is None:
        return b"".join((line.encoded, fields.encoded, identity, deadline, b"\r\n"))
    first = line.encoded
    if routed.rewrite is not None and line.target.startswith("/"):
        path, mark, query = line.target.partition("?")
        target = f"{_quoted(routed.rewrite.applied(path))}{mark}{query}"
        first = f"{line.method} {target} HTTP/1.1\r\n".encode("ascii")
    all_fields = [*fields.fields, *read_lines(identity)]
    changed = _changed(all_fields, routed.request)
    return b"".join((first, changed, fields.control.hop_lines, deadline, b"\r\n"))


def response_lines(head: ResponseHead, routed: Routed) -> bytes:
    """Encode status line and fields of a forwarded response, without framing and empty line."""
    if not routed.response:
        return head.encoded
    return head.line + _changed(head.fields, routed.response)


def _changed(fields: Iterable[Field], changes: HeaderChanges) -> bytes:
    """Encode fields with the changes of a route, except changes of `_NOT_CHANGED`."""
    removed = (changes.removed | {name for name, _ in changes.put}) - _NOT_CHANGED
    kept = [field.line for field in fields if field.name not in removed]
    new = [
        header_line(name, text)
        for name, text in (*changes.put, *changes.added)
        if name not in _NOT_CHANGED
    ]
    return b"".join((*kept, *new))


def deadline_lines(fields: RequestFields, left_s: float, reserved_s: float) -> bytes:
    """Encode the headers that tell the next hop how much time is left (`mesh.deadline`).

    Args:
        fields: Fields of the request. Without a time limit, its own deadline headers are forwarded.
        left_s: Seconds until the whole call must have ended; infinite for no limit. The time limit
            of one attempt does not count: it ends with the response head, not with the body.
        reserved_s: Subtracted from `left_s` for the way back of the response.
    """
    if left_s == math.inf:
        return fields.control.deadline_lines
    return _deadline_lines(int(max(left_s - reserved_s, 0.0) * 1000), _is_grpc(fields.headers))


@memo("header_lines", 512 * KIB, lambda _, lines: 130 + len(lines))
def _deadline_lines(left_ms: int, grpc: bool) -> bytes:
    """Encode deadline headers; cached, as most requests have the same time left."""
    call = Call(headers={GRPC_TIMEOUT: ""} if grpc else {})
    headers = deadline_headers(call, left_ms / 1000 + _LESS_THAN_A_MS, TimeoutSettings())
    return b"".join(header_line(name, text) for name, text in headers.items())


def _is_grpc(headers: Mapping[str, str]) -> bool:
    """Tell whether the next hop also needs the deadline as gRPC's `grpc-timeout`."""
    return GRPC_TIMEOUT in headers or headers.get("content-type", "").startswith("application/grpc")


def _quoted(path: str) -> str:
    """Encode a rewritten path as a request target."""
    return quote(path if path.startswith("/") else f"/{path}", safe=_PATH_CHARS)
