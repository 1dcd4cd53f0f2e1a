"""Makes room for new connections at an agent: its clients have no other one to ask (ADR 51)."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection
from operator import attrgetter
from typing import Final

from raftreg.http.fastpath.connection import Connection
from raftreg.http.fastpath.limits import ConnectionLimits, last_response

#: Shortest time between two searches, each of which reads all connections.
SEARCH_EVERY_S: Final = 0.25


class Eviction:
    """Closes the connections that have been idle for the longest time (RFC 9112, section 9.5).

    Args:
        connections: The open connections.
        limits: Counts them.
        now: Returns monotonic seconds.
    """

    def __init__(
        self,
        connections: Collection[Connection],
        limits: ConnectionLimits,
        now: Callable[[], float],
    ) -> None:
        self._connections = connections
        self._limits = limits
        self._now = now
        #: By address, the oldest last.
        self._found: dict[str, list[Connection]] = {}
        self._searched_s = -math.inf

    def make_room(self, client: str, reason: str) -> bool:
        """Close a connection for a new one of a client; return False if all are in use.

        Args:
            client: Its own connections go first; those of others only if it is below its own limit.
            reason: For a request that waits on the closed connection.
        """
        now_s = self._now()
        if now_s - self._searched_s >= SEARCH_EVERY_S:
            self._search(now_s)
        others = () if self._limits.is_nearly_full(client) else self._found.values()
        for found in (self._found.get(client, []), *others):
            while found:
                if (connection := found.pop()).is_dispensable(now_s):
                    connection.dismiss(last_response(429, reason, "not_proposed"))
                    return True
        return False

    def _search(self, now_s: float) -> None:
        self._searched_s, self._found = now_s, {}
        idle = (each for each in self._connections if each.is_dispensable(now_s))
        for each in sorted(idle, key=attrgetter("began_s"), reverse=True):
            self._found.setdefault(each.client, []).append(each)
