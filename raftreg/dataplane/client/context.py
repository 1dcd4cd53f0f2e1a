"""Deadline and trace headers that calls inherit from the request for which they are made.

Both are stored in a context variable, so tasks that are started inside the block inherit them too.
"""

import math
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

import msgspec

from raftreg.mesh.deadline import (
    ENVOY_EXPECTED,
    GRPC_TIMEOUT,
    RAFTREG_DEADLINE,
    BadDeadline,
    caller_limit_s,
)

#: Trace headers (https://www.w3.org/TR/trace-context/, https://www.w3.org/TR/baggage/).
TRACE_HEADERS: Final = ("traceparent", "tracestate", "baggage", "x-request-id")


class Inherited(msgspec.Struct, frozen=True):
    """Values that calls inherit.

    Attributes:
        deadline_s: Time by which calls must have ended, in monotonic seconds.
        headers: Headers by name in lower case; headers of the call itself override them.
    """

    deadline_s: float = math.inf
    headers: Mapping[str, str] = {}


_NOTHING: Final = Inherited()
_current: Final[ContextVar[Inherited]] = ContextVar("raftreg_mesh", default=_NOTHING)


def inherited() -> Inherited:
    """Return the values for calls in the current context."""
    return _current.get()


@contextmanager
def within(deadline_s: float, headers: Mapping[str, str] | None = None) -> Iterator[None]:
    """Set the values that calls in a block inherit.

    Args:
        deadline_s: Deadline in monotonic seconds; an earlier one that is already set stays.
        headers: Headers; None keeps the current ones.
    """
    before = _current.get()
    token = _current.set(
        Inherited(
            min(before.deadline_s, deadline_s), before.headers if headers is None else headers
        )
    )
    try:
        yield
    finally:
        _current.reset(token)


def of_request(headers: Mapping[str, str]) -> tuple[float, dict[str, str]]:
    """Read remaining time and trace headers from a received request.

    Args:
        headers: Headers of the request, in any letter case.

    Returns:
        Remaining seconds, infinite without a valid deadline; and the trace headers.
    """
    lower = {name.lower(): value for name, value in headers.items()}
    deadlines = {
        n: lower[n] for n in (RAFTREG_DEADLINE, GRPC_TIMEOUT, ENVOY_EXPECTED) if n in lower
    }
    try:
        left_s = caller_limit_s(deadlines)
    except BadDeadline:
        left_s = math.inf
    return left_s, {name: lower[name] for name in TRACE_HEADERS if name in lower}
