"""Logs why connections fail, at a limited rate: retries and open breakers hide the cause."""

from collections.abc import Hashable
from typing import Final

from raftreg.config import join_host_port
from raftreg.dataplane.log import get_logger
from raftreg.mesh.types import Instance

#: Time after which the same warning is logged again.
LOG_AGAIN_S: Final = 60.0
#: Subjects, and reasons of each, that are logged within that time.
SUBJECTS_MAX: Final = 1000
REASONS_MAX: Final = 5

_log = get_logger(__name__)


class LogLimit:
    """Rate limit of a repeated warning."""

    def __init__(self) -> None:
        #: End of the interval and the reasons in it, by subject; the earliest end first.
        self._logged: dict[Hashable, tuple[float, set[str]]] = {}

    def admit(self, subject: Hashable, reason: str, now_s: float) -> bool:
        """Return whether a warning is to be logged now, and count it if so."""
        logged = self._logged
        while logged and logged[first := next(iter(logged))][0] <= now_s:
            del logged[first]
        if subject not in logged and len(logged) >= SUBJECTS_MAX:
            return False
        _, reasons = logged.setdefault(subject, (now_s + LOG_AGAIN_S, set()))
        if reason in reasons or len(reasons) >= REASONS_MAX:
            return False
        reasons.add(reason)
        return True


class FailureLog:
    """Log of the failed connections of outbound calls."""

    def __init__(self) -> None:
        self._limit = LogLimit()

    def add(self, upstream: str, instance: Instance, reason: str, now_s: float) -> None:
        """Log a failure; each reason of an upstream once a minute."""
        if self._limit.admit(upstream, reason, now_s):
            address = join_host_port(instance.address, instance.port)
            _log.warning("connection_failed", upstream=upstream, instance=address, reason=reason)
