"""Conversion of HTTP error responses to exceptions, and the rule for repeating a request.

A failure is *definite* when the request had no effect (`RaftregError.definite`). Such a request may
always be repeated; any other only when that is harmless (a read, or a write with a request id).
"""

from collections.abc import Mapping
from typing import Final

import msgspec

from raftreg.errors import (
    BadAnswer,
    Conflict,
    ConnectionLost,
    DeadlineExceeded,
    Forbidden,
    Gone,
    InvalidRequest,
    IssuerDown,
    MethodNotAllowed,
    NoLeader,
    NoPath,
    NoPathToJoin,
    NotFound,
    NotProposed,
    RaftregError,
    Rejected,
    StoreFull,
    TooLarge,
    UnknownOutcome,
    Unreachable,
)

ERROR_HEADER: Final = "X-Raftreg-Error"
BODY_IN_MESSAGE_MAX: Final = 500
#: A longer JSON body is data, not an error text.
_BODY_BYTES_MAX: Final = 16 * 1024


_MESSAGE_FIELDS: Final = ("message", "error", "errors", "what", "detail")
#: How errors of access control begin.
DENIALS: Final = ("ACL not found", "Permission denied")


_BY_STATUS: Final[dict[int, type[RaftregError]]] = {
    400: InvalidRequest,
    401: Forbidden,
    403: Forbidden,
    404: NotFound,
    405: MethodNotAllowed,
    408: NotProposed,
    409: Conflict,
    410: Gone,
    413: TooLarge,
    429: NotProposed,
    500: Rejected,
    504: DeadlineExceeded,
    507: StoreFull,
}

_NAMED: Final[tuple[type[RaftregError], ...]] = (
    *_BY_STATUS.values(),
    ConnectionLost,
    IssuerDown,
    NoLeader,
    NoPath,
    NoPathToJoin,
    UnknownOutcome,
    Unreachable,
)
_BY_CODE: Final = {error.code: error for error in _NAMED}

#: Failures of a server or connection. Another server, or the same one later, may succeed.
_TRANSIENT: Final = (
    BadAnswer,
    ConnectionLost,
    DeadlineExceeded,
    NoLeader,
    NotProposed,
    UnknownOutcome,
    Unreachable,
)


def classify(status: int, body: bytes, headers: Mapping[str, str]) -> RaftregError:
    """Convert an HTTP response without success to an error.

    Args:
        status: The HTTP status; 1xx and 3xx give a `BadAnswer`.
        body: The response's body; its text becomes the message.
        headers: The response's headers. `X-Raftreg-Error` names the class; without it the text and
            the status decide.
    """
    text = error_text(body)[:BODY_IN_MESSAGE_MAX]
    message = text or f"the server answered {status} without a message"
    named = _BY_CODE.get(headers.get(ERROR_HEADER, ""))
    if named is not None:
        return named(message)
    if NoLeader.TEXT in text:
        return NoLeader(message)
    if status in _BY_STATUS:
        return _BY_STATUS[status](message)
    if status >= 500:
        return _unavailable(status, text, message)
    target = headers.get("Location", "")
    moved = f", a redirect to {target[:BODY_IN_MESSAGE_MAX]}" if target else ""
    return BadAnswer(f"the server answered {status}{moved}{text and f': {text}'}")


def error_text(body: bytes) -> str:
    """Return the message in the body of an error response; "" when there is none.

    The body is the text itself, or JSON that contains it. HTML pages, which come from proxies, and
    JSON with data contain no message.
    """
    text = body[:_BODY_BYTES_MAX].decode("utf-8", "replace").strip()
    if text[:1] not in ("{", "[", '"', "<"):
        return text
    if text.startswith("<") or len(body) > _BODY_BYTES_MAX:
        return ""
    try:
        return _message(msgspec.json.decode(body))
    except msgspec.DecodeError, UnicodeDecodeError:
        return text
    except RecursionError:
        return ""


def _message(value: object) -> str:
    """Return the first text in a field that APIs use for messages; "" when there is none."""
    if isinstance(value, str):
        return value
    if isinstance(value, list):
        return _message(value[0]) if value else ""
    if not isinstance(value, dict):
        return ""
    fields = {str(name).lower(): field for name, field in value.items()}
    found = (_message(fields.get(name)) for name in _MESSAGE_FIELDS)
    return next((text for text in found if text), "")


def _unavailable(status: int, text: str, message: str) -> RaftregError:
    """Return the error of a 5xx status that has no class: the request may have taken effect."""
    if status == 503 and "not proposed" in text.lower():
        return NotProposed(message)
    return UnknownOutcome(message)


def transient(error: RaftregError) -> bool:
    """Return whether another attempt could succeed."""
    return isinstance(error, _TRANSIENT)


def repeatable(error: RaftregError, *, idempotent: bool) -> bool:
    """Return whether the request may be sent again after this failure.

    Args:
        error: Error of the attempt.
        idempotent: A repetition of the request has no further effect.
    """
    return transient(error) and (error.definite or idempotent)


def lacks_permission(error: RaftregError) -> bool:
    """Return whether a server has refused a request because of its token.

    The check of `Host` refuses requests with the same status.
    """
    return isinstance(error, Forbidden) and error.message.startswith(DENIALS)
