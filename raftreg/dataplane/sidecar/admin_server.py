"""HTTP/1.1 server of the admin port. aiohttp would add a fifth to the memory of a sidecar."""

import asyncio
import socket
import ssl
from collections.abc import Awaitable, Callable
from email.utils import formatdate
from http import HTTPStatus
from typing import Final

import h11
import msgspec

from raftreg.dataplane.listener import Listener
from raftreg.dataplane.log import get_logger
from raftreg.http.connection_kind import ConnectionKind, connection_kind
from raftreg.runtime.tracebacks import Ignored, without_frames

#: Time limit for open requests when the port closes.
SHUTDOWN_S: Final = 1.0
#: Above this, the oldest connection is closed, so that silent clients can't keep a probe out.
CONNECTIONS_MAX: Final = 64
#: Time limit for the wait for a request, its transfer and its response together.
REQUEST_S: Final = 60.0
#: Limit for head and body together. No route reads a body.
REQUEST_BYTES_MAX: Final = 64 * 1024

_log = get_logger(__name__)


class Response(msgspec.Struct, frozen=True):
    """A complete response."""

    status: int
    body: bytes
    content_type: str = "text/plain; charset=utf-8"
    headers: tuple[tuple[str, str], ...] = ()


Handler = Callable[[h11.Request, ConnectionKind], Awaitable[Response]]


class AdminServer:
    """Serves the connections of one listening socket.

    Args:
        handler: Responds to a request. Its exceptions are logged, and cause status 500.
        tasks: Runs the connections; must outlive the server.
    """

    def __init__(self, handler: Handler, tasks: asyncio.TaskGroup) -> None:
        self._handler = handler
        self._listener = Listener(self._serve, tasks)
        self._connections: dict[_Connection, None] = {}  # the oldest first
        self._is_closing = False

    def open(self, listening: socket.socket) -> None:
        """Start to serve requests on a listening socket."""
        self._listener.open(listening)

    async def close(self) -> None:
        """Stop serving. Requests that have arrived get `SHUTDOWN_S` for their response."""
        self._is_closing = True
        self._listener.close()
        if busy := [each.task for each in self._connections if each.is_busy]:
            await asyncio.wait(busy, timeout=SHUTDOWN_S)
        for each in self._connections:
            each.abort()

    async def _serve(self, accepted: socket.socket, context: ssl.SSLContext | None) -> None:
        del context
        connection = _Connection(*await asyncio.open_connection(sock=accepted))
        if len(self._connections) >= CONNECTIONS_MAX:
            oldest = next(iter(self._connections))
            del self._connections[oldest]
            oldest.abort()
        self._connections[connection] = None
        try:
            with Ignored(OSError):  # also the timeout
                while not self._is_closing:
                    async with asyncio.timeout(REQUEST_S):
                        if not await connection.exchange(self._respond):
                            break
                    await asyncio.sleep(0)  # pipelined requests must not hold the event loop
        finally:
            self._connections.pop(connection, None)
            connection.abort()

    async def _respond(self, request: h11.Request, kind: ConnectionKind) -> Response:
        try:
            return await self._handler(request, kind)
        except Exception:  # noqa: BLE001 - the client must get a response
            _log.exception("fault", part="admin port")
            return Response(500, b"internal error: see the log of the sidecar\n")


class _Connection:
    """A connection of a client.

    Attributes:
        task: The task that serves it.
        is_busy: A request has arrived, and its response is not sent completely.
    """

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        self.task = task
        self.is_busy = False
        self._reader = reader
        self._writer = writer
        self._http = h11.Connection(h11.SERVER, REQUEST_BYTES_MAX)
        writer.transport.set_write_buffer_limits(0)  # `abort` after `drain` then loses nothing

    def abort(self) -> None:
        """Close the connection at once."""
        self._writer.transport.abort()

    async def exchange(self, handler: Handler) -> bool:
        """Read a request and respond. Return whether another request may follow."""
        try:
            request = await self._read()
        except h11.RemoteProtocolError as error:
            await self._send(Response(without_frames(error).error_status_hint, b""))
            return False
        if request is None:
            return False
        self.is_busy = True
        response = await handler(request, connection_kind(self._writer.transport))
        await self._send(response, with_body=request.method != b"HEAD")
        self.is_busy = False
        if self._http.our_state is not h11.DONE:
            return False
        self._http.start_next_cycle()
        return True

    async def _read(self) -> h11.Request | None:
        """Read a request and drop its body; None if the connection is closed.

        Raises:
            h11.RemoteProtocolError: The request is malformed or too large.
        """
        request, left_bytes = None, REQUEST_BYTES_MAX
        while not self._writer.is_closing():
            event = self._http.next_event()
            if isinstance(event, h11.Request):
                request = event
                if self._http.they_are_waiting_for_100_continue:
                    self._writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
            elif event is h11.NEED_DATA:
                if not left_bytes:
                    raise h11.RemoteProtocolError("too large", 431 if request is None else 413)
                data = await self._reader.read(left_bytes)
                left_bytes -= len(data)
                self._http.receive_data(data)
            elif not isinstance(event, h11.Data):
                return request
        return None

    async def _send(self, response: Response, *, with_body: bool = True) -> None:
        if self._writer.is_closing():  # uvloop would raise RuntimeError
            return
        head = h11.Response(
            status_code=response.status,
            reason=HTTPStatus(response.status).phrase,
            headers=[
                ("Content-Type", response.content_type),
                ("Content-Length", str(len(response.body))),
                ("Date", formatdate(usegmt=True)),
                *response.headers,
            ],
        )
        events = head, h11.Data(response.body if with_body else b""), h11.EndOfMessage()
        self._writer.write(b"".join(self._http.send(each) or b"" for each in events))
        await self._writer.drain()
