"""Validation shared by several kinds of configuration entries."""

import re
from collections.abc import Sequence
from typing import Final

from raftreg.core.config.entries.access import HTTPPermission
from raftreg.core.config.entries.common import HeaderMatch
from raftreg.core.config.entries.routing import RouteHTTPMatch
from raftreg.core.results import quoted

HTTP_PROTOCOLS = frozenset({"http", "http2", "grpc"})
WILDCARD = "*"
_PATHS = ("PathExact", "PathPrefix", "PathRegex")
_METHODS: Final = frozenset(
    {"GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "CONNECT", "OPTIONS", "TRACE"}
)
_NAME: Final = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]{1,256}\Z")  # RFC 9110, 5.6.2: a token
_FORBIDDEN_IN_VALUE: Final = re.compile(r"[\r\n\0]")  # RFC 9110, 5.5
#: Headers that frame a message or belong to one connection (RFC 9112, 6; RFC 9110, 7.6.1). Only the
#: sender of a message can set them correctly.
FRAMING: Final = frozenset(
    {
        "connection",
        "content-length",
        "keep-alive",
        "proxy-connection",
        "te",
        "trailer",
        "transfer-encoding",
        "upgrade",
    }
)


class BadEntry(Exception):
    """Raised by a rule that an entry breaks. The text names the field and the problem."""


def require(holds: object, text: str) -> None:
    """Raise `BadEntry` with this text unless the condition holds."""
    if not holds:
        raise BadEntry(text)


def http_conditions(where: str, match: RouteHTTPMatch | HTTPPermission) -> None:
    """Check the request conditions of a route or of an intention's permission.

    Args:
        where: Prefix of error texts that names the place in the entry.
        match: The conditions.

    Raises:
        BadEntry: They contradict each other, or a value is invalid.
    """
    paths = [field for field in _PATHS if match.get(field)]
    require(
        len(paths) <= 1,
        f"{where}should only contain at most one of PathExact, PathPrefix, or PathRegex",
    )
    for field in ("PathExact", "PathPrefix"):
        path = str(match.get(field) or "/")
        require(path.startswith("/"), f"{where}{field} doesn't start with '/': {quoted(path)}")
    for number, header in enumerate(match.get("Header", ())):
        _header_condition(f"{where}Header[{number}] ", header)
    _methods(where, match.get("Methods", ()))


def _header_condition(where: str, header: HeaderMatch) -> None:
    """Check a condition on a header: a name, and exactly one kind of comparison."""
    require(header.get("Name"), f"{where}missing required Name field")
    kinds = ("Present", "Exact", "Prefix", "Suffix", "Contains", "Regex")
    require(
        sum(bool(header.get(kind)) for kind in kinds) == 1,
        f"{where}should only contain one of Present, Exact, Prefix, Suffix, Contains, or Regex",
    )


def _methods(where: str, methods: Sequence[str]) -> None:
    """Check a list of methods: known ones, without duplicates."""
    for method in methods:
        require(method in _METHODS, f"{where}Methods contains an invalid method {quoted(method)}")
        require(
            methods.count(method) == 1, f"{where}Methods contains {quoted(method)} more than once"
        )


def header_refusal(name: str, value: str = "") -> str | None:
    """Return the reason why a proxy can't set, add or remove a header; None if it can."""
    if not _NAME.match(name):
        return f"{name[:64]!r} is not a valid header name"
    if name.lower() in FRAMING:
        return f"{name} can't be changed: it frames the message"
    if _FORBIDDEN_IN_VALUE.search(value):
        return f"the value of {name} contains CR, LF or NUL"
    return None


def is_http(protocol: str) -> bool:
    """Return True if requests of this protocol can be routed and split."""
    return protocol.lower() in HTTP_PROTOCOLS
