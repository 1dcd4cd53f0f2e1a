"""Makes room for new connections at an agent: its clients have no other one to ask (ADR 29)."""

import math
from collections.abc import Callable, Collection
from functools import cache
from operator import attrgetter
from typing import Final

from raftreg.http.fastpath.connection import Connection
from raftreg.http.fastpath.limits import ConnectionLimits, last_response
from raftreg.http.overload.kinds import sender_of

#: Shortest time between two searches, each of which reads all connections.
SEARCH_EVERY_S: Final = 0.25


class Eviction:
    """Closes the connections that have been idle for the longest time (RFC 9112, section 9.5).

    Before these it ends blocking queries of a program that has over half of an address's limit.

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
        #: That program, and its connections beyond the half, each with the start of its query.
        self._largest: tuple[str, ...] = ()
        self._surplus: list[tuple[Connection, float]] = []
        self._searched_s = -math.inf

    def make_room(self, client: str, reason: str, head: bytes = b"") -> bool:
        """Close a connection for a new one of a client; return False if all are in use.

        Args:
            client: Its own connections go first; those of others only if it is below its own limit.
            reason: For a request that waits on the closed connection.
            head: The request that needs the room, if it is known.
        """
        now_s = self._now()
        if now_s - self._searched_s >= SEARCH_EVERY_S:
            self._search(now_s)
        if self._surplus and head and _sender(client, head) == self._largest:
            return False
        return self._end_watch(client, reason) or self._close_idle(client, reason, now_s)

    def _close_idle(self, client: str, reason: str, now_s: float) -> bool:
        others = () if self._limits.is_nearly_full(client) else self._found.values()
        for found in (self._found.get(client, []), *others):
            while found:
                if (connection := found.pop()).is_dispensable(now_s):
                    connection.dismiss(last_response(429, reason, "not_proposed"))
                    return True
        return False

    def _end_watch(self, client: str, reason: str) -> bool:
        if self._limits.is_nearly_full(client) and self._largest[:1] != (client,):
            return False
        while self._surplus:
            connection, began_s = self._surplus.pop()
            if connection.is_watching() and connection.began_s == began_s:
                connection.dismiss(last_response(429, reason, "not_proposed"))
                return True
        return False

    def _search(self, now_s: float) -> None:
        self._searched_s, self._found = now_s, {}
        idle = (each for each in self._connections if each.is_dispensable(now_s))
        for each in sorted(idle, key=attrgetter("began_s"), reverse=True):
            self._found.setdefault(each.client, []).append(each)
        watching: dict[tuple[str, ...], list[tuple[Connection, float]]] = {(): []}
        sender = cache(_sender)
        for each in self._connections:
            if each.is_watching():
                watching.setdefault(sender(each.client, each.block), []).append(
                    (each, each.began_s)
                )
        self._largest = max(watching, key=lambda it: len(watching[it]))
        self._surplus = watching[self._largest][self._limits.client_max // 2 :]


def _sender(client: str, fields: bytes) -> tuple[str, ...]:
    return sender_of(client, fields.decode("latin-1").lower())
