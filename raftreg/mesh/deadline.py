"""Deadlines: the time limit of a call, and how it is passed on to the next service.

A deadline is a time of this host's monotonic clock. Only the remaining time is sent to other hosts,
as their clocks differ (as in gRPC). Three request headers are read, and the shortest limit counts:

* `X-Raftreg-Deadline`: remaining time in whole milliseconds; 0: none is left.
* `grpc-timeout`: up to 8 digits and a unit (gRPC over HTTP2, "Requests").
* `X-Envoy-Expected-Rq-Timeout-Ms`: whole milliseconds, set by Envoy; 0: no limit, as in Envoy.

Limits that are passed on are rounded down, so that no service assumes more time than its caller
has.
"""

import math
from collections.abc import Callable, Mapping

from raftreg.core.config.entries.mesh_settings import TimeoutSettings
from raftreg.errors import RaftregError
from raftreg.mesh.types import Call

RAFTREG_DEADLINE = "x-raftreg-deadline"
GRPC_TIMEOUT = "grpc-timeout"
ENVOY_EXPECTED = "x-envoy-expected-rq-timeout-ms"

_MS_DIGITS_MAX = 15
_GRPC_DIGITS_MAX = 8
_GRPC_UNITS_S = {"H": 3600.0, "M": 60.0, "S": 1.0, "m": 1e-3, "u": 1e-6, "n": 1e-9}


class BadDeadline(RaftregError):
    """A request header has an invalid time limit; the text names the header."""

    code = "bad_deadline"
    http_status = 400


def deadline_s(call: Call, settings: TimeoutSettings, now_s: float) -> float:
    """Return the time when a call that begins now must have ended.

    Returns:
        Monotonic seconds; infinite if there is no limit.

    Raises:
        BadDeadline: A header is invalid.
    """
    left_s = settings.request_s or math.inf
    if settings.heed_caller:
        caller_s = caller_limit_s(call.headers)
        if caller_s < left_s:  # noqa: PLR1730 - once a call, where `min` costs more
            left_s = caller_s
    return now_s + left_s


def caller_limit_s(headers: Mapping[str, str]) -> float:
    """Return the time limit of the caller in seconds; infinite if there is none.

    Raises:
        BadDeadline: A header is invalid.
    """
    if (
        RAFTREG_DEADLINE not in headers
        and GRPC_TIMEOUT not in headers
        and ENVOY_EXPECTED not in headers
    ):
        return math.inf  # the most common case
    shortest_s = math.inf
    for name, read in _READ_BY_HEADER.items():
        text = headers.get(name)
        if text is not None:
            shortest_s = min(shortest_s, read(name, text))
    return shortest_s


def deadline_headers(call: Call, left_s: float, settings: TimeoutSettings) -> dict[str, str]:
    """Return the headers that tell the next service its time limit. They replace those of the call.

    Args:
        call: The call as it arrived. A gRPC call also gets `grpc-timeout`.
        left_s: Seconds until the whole call must have ended; may be infinite. The limit of one
            attempt does not count, as it ends with the head of the response, not with its body.
        settings: Time limits, with the time to subtract.

    Returns:
        Values by name in lower case; empty if there is no limit.
    """
    if math.isinf(left_s):
        return {}
    left_s = max(0.0, left_s - settings.hop_s)
    left_ms = math.floor(left_s * 1000)
    headers = {RAFTREG_DEADLINE: str(left_ms)}
    if left_ms:  # 0 means "no limit" there
        headers[ENVOY_EXPECTED] = str(left_ms)
    if GRPC_TIMEOUT in call.headers or _is_grpc(call):
        headers[GRPC_TIMEOUT] = grpc_timeout(left_s)
    return headers


def grpc_timeout(left_s: float) -> str:
    """Format a time as `grpc-timeout`, rounded down to the finest unit that fits in 8 digits.

    Args:
        left_s: Seconds, finite and not negative.
    """
    for unit, a_second in (("n", 1_000_000_000), ("u", 1_000_000), ("m", 1000), ("S", 1)):
        count = math.floor(left_s * a_second)
        if count < 10**_GRPC_DIGITS_MAX:
            return f"{count}{unit}"
    return f"{min(math.floor(left_s / 3600), 10**_GRPC_DIGITS_MAX - 1)}H"


def _is_grpc(call: Call) -> bool:
    return call.headers.get("content-type", "").startswith("application/grpc")


def _read_ms(name: str, text: str) -> float:
    if not (text.isascii() and text.isdecimal()) or len(text) > _MS_DIGITS_MAX:
        raise BadDeadline(
            f"{name}: must be whole milliseconds of at most {_MS_DIGITS_MAX} digits, "
            f"not {_cut(text)}"
        )
    return int(text) / 1000


def _read_envoy(name: str, text: str) -> float:
    return _read_ms(name, text) or math.inf


def _read_grpc(name: str, text: str) -> float:
    count, unit_s = text[:-1], _GRPC_UNITS_S.get(text[-1:])
    digits = count.isascii() and count.isdecimal() and len(count) <= _GRPC_DIGITS_MAX
    if unit_s is None or not digits:
        raise BadDeadline(
            f"{name}: must be 1 to {_GRPC_DIGITS_MAX} digits and one of H, M, S, m, u, n, "
            f"not {_cut(text)}"
        )
    return int(count) * unit_s


def _cut(text: str) -> str:
    """Return text from a request for a message: short and printable."""
    return repr(text if len(text) <= 40 else text[:40] + "…")


_READ_BY_HEADER: dict[str, Callable[[str, str], float]] = {
    RAFTREG_DEADLINE: _read_ms,
    GRPC_TIMEOUT: _read_grpc,
    ENVOY_EXPECTED: _read_envoy,
}
