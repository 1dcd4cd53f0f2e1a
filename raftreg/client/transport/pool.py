"""The open connections of a client."""

import asyncio
import sys

from raftreg.client.transport.connection import Connection
from raftreg.client.transport.connector import Connector


class ConnectionPool:
    """The open connections of one process.

    Args:
        connector: Opens them.
        connections_max: Limit of those in use; 0: none.
        idle_s: A connection without a request is closed after this time.

    Attributes:
        slots: Limits the requests, by whether they are idempotent.
    """

    def __init__(self, connector: Connector, connections_max: int, idle_s: float) -> None:
        self._limit = connections_max or sys.maxsize
        self.slots = {kind: asyncio.Semaphore(self._limit) for kind in (False, True)}
        self._connector = connector
        self._idle_s = idle_s
        self._busy: set[Connection] = set()
        self._idle: dict[str, dict[Connection, asyncio.TimerHandle]] = {}

    @property
    def in_use(self) -> int:
        """Number of connections with a request."""
        return len(self._busy)

    @property
    def is_full(self) -> bool:
        """True if `connections_max` connections are in use."""
        return len(self._busy) >= self._limit

    def idle(self, base: str) -> Connection | None:
        """Take the connection to a server that was used last; None if there is none."""
        while idle := self._idle.get(base):
            connection = next(reversed(idle))
            self._forget(base, connection)
            if connection.is_open:
                self._busy.add(connection)
                return connection
        return None

    async def new(self, base: str) -> Connection:
        """Open a connection; see `Connector.connect`."""
        connection = await self._connector.connect(base)
        self._busy.add(connection)
        return connection

    def release(self, base: str, connection: Connection) -> None:
        """Keep a connection for the next request if its response was read, or else close it."""
        if connection.recycle():
            self.keep(base, connection)
        else:
            self._busy.discard(connection)
            connection.close()

    def keep(self, base: str, connection: Connection) -> None:
        """Keep a connection that is ready for the next request."""
        self._busy.discard(connection)
        timer = asyncio.get_running_loop().call_later(self._idle_s, self._expire, base, connection)
        self._idle.setdefault(base, {})[connection] = timer

    def close(self) -> None:
        """Close all connections; requests that use one fail."""
        for base, idle in list(self._idle.items()):
            for connection in list(idle):
                self._expire(base, connection)
        for connection in list(self._busy):
            connection.close()

    def _expire(self, base: str, connection: Connection) -> None:
        self._forget(base, connection)
        connection.close()

    def _forget(self, base: str, connection: Connection) -> None:
        self._idle[base].pop(connection).cancel()
        if not self._idle[base]:
            del self._idle[base]
