"""Responses that the proxy generates itself: refusals, bad requests and fallbacks. Pure."""

from collections.abc import Iterable
from http import HTTPStatus
from math import ceil
from typing import Final

import msgspec

from raftreg.dataplane.http.errors import ProtocolError
from raftreg.dataplane.http.fields import CODEC
from raftreg.dataplane.http.names import HOP_BY_HOP
from raftreg.mesh.advice import advice
from raftreg.mesh.resilience.last_good import Answer
from raftreg.mesh.resilience.retry_on import UNBEGUN_HEADER
from raftreg.mesh.stats.causes import INVALID_RESPONSE
from raftreg.mesh.steps import STATUSES, Refusal
from raftreg.mesh.types import Reason

REASON_HEADER: Final = "X-Raftreg-Reason"
DETAIL_HEADER: Final = "X-Raftreg-Detail"

_UNBEGUN: Final = f"{UNBEGUN_HEADER}: 1\r\n".encode("ascii")
_DETAIL_CHARS_MAX: Final = 200
_TEXT_CHARS_MAX: Final = 400
_PHRASES: Final = {status.value: status.phrase for status in HTTPStatus}

# The functions that build a response return its head without the empty line, and its body. `date`
# is the encoded `Date` line.


def refusal_response(
    step: Refusal, date: bytes, rejected: str = "", last_failure: str = ""
) -> tuple[bytes, bytes]:
    """Build the response to a call that the mesh refused, or that failed.

    If no instance can have received the request, a header tells the caller's sidecar that a retry
    is safe.

    Args:
        step: The refusal.
        date: Encoded `Date` line.
        rejected: Reason for which the instance's response can't be forwarded; "" without one.
        last_failure: Reason for which the last attempt failed, for the body.
    """
    if rejected and step.reason is Reason.UPSTREAM_FAILED:
        step = msgspec.structs.replace(step, detail=f"{INVALID_RESPONSE}: {rejected}")
        last_failure = ""
    text = f"{advice(step)} ({last_failure})" if last_failure else advice(step)
    head, body = _text_response(step, text, date)
    return head + (b"" if step.begun else _UNBEGUN), body


def unknown_upstream(name: str, *, inbound: bool) -> Refusal:
    """Return the refusal of a call to an upstream that does not exist.

    Args:
        name: Name of the upstream.
        inbound: The call came from another service.
    """
    if inbound:  # the service was deregistered, and the caller's sidecar may not know it yet
        reason, detail = Reason.NO_INSTANCE, "no service is registered behind this sidecar"
    else:
        reason, detail = Reason.NO_ROUTE, f"there is no upstream {name[:100]!r}"
    return Refusal(reason, STATUSES[reason], detail=detail)


def bad_request(error: ProtocolError, date: bytes) -> tuple[bytes, bytes]:
    """Build the response to an invalid request."""
    step = Refusal(Reason.BAD_REQUEST, error.http_status, detail=error.message)
    return _text_response(step, error.message, date)


def fallback(answer: Answer, reason: Reason, date: bytes) -> tuple[bytes, bytes]:
    """Build a fallback response: a configured one, or the last good one.

    Args:
        answer: The response.
        reason: Reason for which the client gets no response of the service.
        date: Encoded `Date` line.
    """
    headers = [
        (name, text)
        for name, text in answer.headers
        if name.lower() not in HOP_BY_HOP and name.lower() not in ("content-length", "date")
    ]
    headers.append((REASON_HEADER, reason.value))
    return _head(answer.status, headers, len(answer.body), date), answer.body


def empty_head(status: int, date: bytes) -> bytes:
    """Build the head of a response that has nothing but a status."""
    return _head(status, (), 0, date)


def header_line(name: str, text: str) -> bytes:
    """Encode a header line. Line breaks in a configured value become spaces."""
    return " ".join(f"{name}: {text}".splitlines()).replace("\0", "").encode(*CODEC) + b"\r\n"


def _head(status: int, headers: Iterable[tuple[str, str]], length: int, date: bytes) -> bytes:
    lines = [f"HTTP/1.1 {status} {_PHRASES.get(status, '')}\r\n".encode("ascii"), date]
    lines += [header_line(name, text) for name, text in headers]
    if status != 204:
        lines.append(b"Content-Length: %d\r\n" % length)
    return b"".join(lines)


def _text_response(step: Refusal, text: str, date: bytes) -> tuple[bytes, bytes]:
    reason = step.reason.value
    headers = [("Content-Type", "text/plain; charset=utf-8"), (REASON_HEADER, reason)]
    if step.detail:
        headers.append((DETAIL_HEADER, step.detail[:_DETAIL_CHARS_MAX]))
    if step.retry_after_s > 0.0:
        headers.append(("Retry-After", str(ceil(step.retry_after_s))))
    body = f"{reason}: {text[:_TEXT_CHARS_MAX]}\n".encode(*CODEC)
    return _head(step.status, headers, len(body), date), body
