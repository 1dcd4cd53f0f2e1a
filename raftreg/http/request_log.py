"""Log lines for requests at debug level, as in Consul's agents.

The fast path writes no such lines, since the check would cost time for each request. So it is off
while they are enabled: its routers find no routes, and drop the ones they have. The log level
belongs to the whole process, and so does the set of fast paths.
"""

import logging
import re
from typing import Protocol
from weakref import WeakSet

import structlog

from raftreg.http.access.redaction import HIDDEN, without_credentials, without_secrets

#: Consul's name of this logger, which log filters use.
_NAME = "agent.http"
_level = logging.getLogger(_NAME)
_log = structlog.get_logger(_NAME)
#: The output of a TTL check, and the reason for maintenance.
_FREE_TEXT = re.compile(r"([?&](?:note|reason)=)[^&]+")


class FastPath(Protocol):
    """A router with cached routes."""

    def forget_routes(self) -> None:
        """Drop the cached routes."""
        ...


_fast_paths: WeakSet[FastPath] = WeakSet()


def requests_are_logged() -> bool:
    """Return whether requests are logged."""
    return _level.isEnabledFor(logging.DEBUG)


def register_fast_path(fast_path: FastPath) -> None:
    """Register a router, so that it is turned off while requests are logged."""
    _fast_paths.add(fast_path)


def level_changed() -> None:
    """Drop cached routes. Call this after each change of the root logger's level."""
    for fast_path in list(_fast_paths):
        fast_path.forget_routes()


def log_request(method: str, target: str, peer: str, seconds: float) -> None:
    """Log a finished request.

    Args:
        method: HTTP method.
        target: Path and query as sent. Secrets in them are removed.
        peer: Address of the client as host:port.
        seconds: Duration of the request.
    """
    url = without_credentials(without_secrets(_FREE_TEXT.sub(rf"\1{HIDDEN}", target)))
    fields = {"url": url, "from": peer, "latency": go_duration(seconds)}
    _log.debug("Request finished", method=method, **fields)


def go_duration(seconds: float) -> str:
    """Format a duration as Go does: `79.358µs`, `1.5ms`, `2s`."""
    for unit, size in (("s", 1.0), ("ms", 1e-3), ("µs", 1e-6)):
        if seconds >= size:
            return f"{round(seconds / size, 3):g}{unit}"
    return f"{max(0, round(seconds * 1e9))}ns"
