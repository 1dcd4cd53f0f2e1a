"""Moves open connections to new keys or CAs, and ends those that can't follow.

A follower that loses its connection to the leader asks for an election at once, so a connection is
replaced before it is closed: when the credentials of either end have changed, the dialler opens a
second connection and then gives up the first. If that fails, the first one stays. It ends only if
a key or CA that was accepted at its start has been withdrawn, and it is still open some seconds
later.
"""

from collections.abc import Callable, Iterable

import structlog

from raftreg.raft.network.connection import Connection
from raftreg.raft.network.credentials import Credentials
from raftreg.raft.network.security import Security

log = structlog.get_logger(__name__)


class Rotation:
    """Decides which connections to replace and which to end. `PeerTransport` asks at each ping.

    Args:
        security: Has the present credentials of this server.
        grace_s: Time after their change in which connections can be replaced.
        clock: Monotonic seconds.
    """

    def __init__(self, security: Security, grace_s: float, clock: Callable[[], float]) -> None:
        self._security = security
        self._grace_s = grace_s
        self._clock = clock
        self._seen = Credentials()
        self._changed_at_s = clock()

    def note_change(self) -> bool:
        """Return whether this server's credentials differ from the last call, and log new ones."""
        now = self._security.credentials
        if now == self._seen:
            return False
        self._seen, self._changed_at_s = now, self._clock()
        log.info("raft_credentials", accepts=" ".join(now.accepts), uses=now.uses)
        return True

    def is_outdated(self, connection: Connection) -> bool:
        """Return whether the credentials of either end have changed since a connection began."""
        first, last = (Credentials.of_hello(h) for h in (connection.first_hello, connection.hello))
        return first != last or connection.credentials != self._security.credentials

    def next_to_end(self, connections: Iterable[Connection]) -> Connection | None:
        """Return a connection that may rest on a withdrawn key or CA; None if none is due."""
        if self._clock() - self._changed_at_s < self._grace_s:
            return None
        accepted = set(self._seen.accepts)
        return next(
            (c for c in connections if not accepted.issuperset(c.credentials.accepts)), None
        )
