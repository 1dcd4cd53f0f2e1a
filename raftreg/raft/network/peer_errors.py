"""Counts and logs the errors of connections between servers."""

from collections.abc import Callable
from typing import Final

import structlog

from raftreg.errors import RaftregError
from raftreg.raft.network.handshake import AuthenticationFailed, HandshakeTimeout
from raftreg.raft.network.listener import Crowded
from raftreg.raft.network.wire import OversizeFrame, WireError

log = structlog.get_logger(__name__)

_LOGGED_MAX: Final = 512


class Refused(RaftregError):
    """The peer is authenticated, but this server does not accept it."""

    code = "peer_refused"
    http_status = 403


#: Counter of each error that closes a connection: the first match counts. Others are only logged.
_COUNTED: Final[tuple[tuple[type[RaftregError], str], ...]] = (
    (OversizeFrame, "oversize_frames"),
    (WireError, "garbage"),
    (AuthenticationFailed, "auth_failures"),
    (HandshakeTimeout, "handshake_timeouts"),
    (Refused, "refused_peers"),
    (Crowded, "crowded"),
)


class PeerErrorLog:
    """Counts errors and logs one line per address, kind of error and interval.

    Args:
        interval_s: Shortest time between two lines about the same error at the same address.
        clock: Monotonic seconds.

    Attributes:
        counters: Number of events since the start, by name.
    """

    def __init__(self, interval_s: float, clock: Callable[[], float]) -> None:
        self.counters = dict.fromkeys(
            ["dropped_sends", "reconnects", "callback_faults", *(name for _, name in _COUNTED)], 0
        )
        self._interval_s = interval_s
        self._clock = clock
        self._logged_at_s: dict[tuple[str, str], float] = {}

    def note(self, remote: str, error: RaftregError) -> None:
        """Count an error that closed a connection, and log it unless `remote` is empty."""
        for kind, counter in _COUNTED:
            if isinstance(error, kind):
                self.counters[counter] += 1
                break
        if remote and self._may_log(error.code, remote):
            log.warning(
                "peer_connection_failed", address=remote, code=error.code, reason=str(error)
            )

    def _may_log(self, code: str, remote: str) -> bool:
        """Return True if this error was not logged within the interval, and store the time."""
        now_s = self._clock()
        last_s = self._logged_at_s.get((code, remote))
        if last_s is not None and now_s - last_s < self._interval_s:
            return False
        self._logged_at_s.pop((code, remote), None)
        if len(self._logged_at_s) >= _LOGGED_MAX:
            # The first key is the oldest one.
            del self._logged_at_s[next(iter(self._logged_at_s))]
        self._logged_at_s[code, remote] = now_s
        return True
