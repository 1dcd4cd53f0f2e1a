"""Limits on open connections, in total and per client address."""

import asyncio
from collections.abc import Callable
from typing import Final

from raftreg.config import HttpLimits
from raftreg.http.reply import TEXT, head_bytes
from raftreg.problems.thresholds import LimitUse

#: Lower bound of the default limit, for processes that may open very few files.
_DESCRIPTORS_MIN: Final = 32
#: Descriptors that a server keeps for its log, its peers, DNS and checks. An agent keeps half of
#: them all: each request that it forwards may need a second connection.
SERVER_RESERVE: Final = 2048
#: The limit for the streams of all links is this multiple of the limit for connections.
STREAMS_PER_CONNECTION: Final = 8
#: One in this many connections of an agent is kept for requests that do not block.
SPARE_EVERY: Final = 16
#: Time for the client to read the response. Closing a socket with unread data resets the
#: connection, and the client would lose the response.
LINGER_S: Final = 1.0


class ConnectionLimits:
    """Counter of the open connections of a listener.

    Args:
        settings: The limits. Those that are 0 follow from `descriptors`.
        descriptors: Number of files that the process may have open.
        server: The process is a server.
        streams: Count the streams of links, which need no descriptor.
    """

    def __init__(
        self, settings: HttpLimits, descriptors: int, *, server: bool = False, streams: bool = False
    ) -> None:
        spare = descriptors - SERVER_RESERVE if server else 0
        self.total_max = settings.connections_max or max(descriptors // 2, spare, _DESCRIPTORS_MIN)
        self.client_max = settings.connections_per_client_max or max(self.total_max * 3 // 4, 1)
        if streams:
            self.total_max *= STREAMS_PER_CONNECTION
        self._total = 0
        self._by_client: dict[str, int] = {}

    def admit(self, client: str) -> str:
        """Count a new connection if the limits allow it.

        Args:
            client: Address of the client. "" on a Unix socket, where only the total is limited.

        Returns:
            "" if the connection was counted: call `release` when it is closed. Otherwise the reason
            for the refusal, for the client.
        """
        reason = self.refusal(client)
        if not reason:
            self.count(client)
        return reason

    def refusal(self, client: str, *, spare: bool = False) -> str:
        """Return why a client gets no further connection, or "". `spare` keeps some free."""
        if self._total >= self.total_max - spare * (self.total_max // SPARE_EVERY):
            return (
                f"Too many connections: {self._total} are open here. "
                "Close idle ones, or raise http.connections_max"
            )
        open_now = self._by_client.get(client, 0) if client else 0
        if open_now >= self.client_max or (spare and self.is_nearly_full(client)):
            return (
                f"Too many connections: {open_now} are open from {client}. "
                "Close idle ones, or raise http.connections_per_client_max"
            )
        return ""

    def is_nearly_full(self, client: str) -> bool:
        """Return whether only spare connections are left within the limit of one address."""
        return self._by_client.get(client, 0) >= self.client_max - self.client_max // SPARE_EVERY

    def count(self, client: str) -> None:
        """Count a new connection, even above the limits."""
        self._total += 1
        if client:
            self._by_client[client] = self._by_client.get(client, 0) + 1

    def usage(self) -> LimitUse:
        """Return the use of the limit that is nearer: that of all clients, or of one address."""
        remedy = "Close idle ones, or raise http.{}, which follows the limit of open files if 0."
        most = max(self._by_client.values(), default=0)
        if most / self.client_max > self._total / self.total_max:
            remedy = remedy.format("connections_per_client_max")
            return LimitUse("connections from one address", most, self.client_max, remedy)
        return LimitUse(
            "connections", self._total, self.total_max, remedy.format("connections_max")
        )

    def release(self, client: str) -> None:
        """Remove a closed connection from the counts."""
        self._total -= 1
        if not client:
            return
        left = self._by_client[client] - 1
        if left:
            self._by_client[client] = left
        else:
            del self._by_client[client]


class RefusedConnection(asyncio.Protocol):
    """A connection that gets a last answer and is closed, such as one over the limit.

    Args:
        transport: The connection. This protocol replaces the one that it has.
        answer: Bytes to send.
        on_closed: Called when the connection is closed.
    """

    __slots__ = ("_on_closed", "_timer", "_transport")

    def __init__(
        self,
        transport: asyncio.Transport,
        answer: bytes,
        on_closed: Callable[[RefusedConnection], None],
    ) -> None:
        self._transport = transport
        self._on_closed = on_closed
        transport.set_protocol(self)
        transport.write(answer)
        if transport.can_write_eof():
            transport.write_eof()
        self._timer = asyncio.get_running_loop().call_later(LINGER_S, transport.abort)

    def data_received(self, data: bytes) -> None:
        """Ignore the request."""

    def connection_lost(self, exc: Exception | None) -> None:
        """Stop the timer that limits the time for reading the response."""
        self._timer.cancel()
        self._on_closed(self)

    def abort(self) -> None:
        """Close the connection at once."""
        self._transport.abort()


def last_response(status: int, text: str, error: str) -> bytes:
    """Return a response after which the connection is closed.

    Args:
        status: HTTP status.
        text: The body.
        error: Value of `X-Raftreg-Error`, by which clients of raftreg decide about another attempt.
    """
    body = text.encode()
    fields = f"Connection: close\r\nX-Raftreg-Error: {error}\r\n".encode()
    return b"%bContent-Length: %d\r\n\r\n%b" % (head_bytes(status, TEXT, fields), len(body), body)
