"""DNS over TCP: pipelined queries, answered in the order in which answers are ready (RFC 7766)."""

import asyncio
import struct

import structlog

from raftreg.dns.answer import HEADER_BYTES, Transport
from raftreg.dns.responder import ClientQuery, Pending, Responder
from raftreg.listening.turns import StepQueue
from raftreg.runtime.tracebacks import Ignored, without_frames

QUERY_BYTES_MAX = 4_096

_log = structlog.get_logger(__name__)


class Stream:
    """A TCP connection of a DNS client.

    Args:
        reader, writer: The connection.
        responder: Answers the queries.
        steps: Shares the time between all connections.
        idle_s: Seconds without data in either direction after which the connection is closed.
        queries_max: Queries that may wait for external data; no more are read meanwhile.
            Those for other datacenters don't count.
    """

    def __init__(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        responder: Responder,
        steps: StepQueue,
        *,
        idle_s: float,
        queries_max: int,
    ) -> None:
        self._reader = reader
        self._writer = writer
        self._responder = responder
        self._respond = responder.for_transport(Transport.TCP).respond
        self._steps = steps
        self._is_new = True
        self._idle_s = idle_s
        self._queries_max = queries_max
        self._address: str = writer.get_extra_info("peername", ("",))[0]
        self._waiting: set[asyncio.Task[None]] = set()

    async def serve(self) -> None:
        """Answer queries until the client disconnects, idles too long or breaks the protocol."""
        try:
            while await self._one():
                pass
            if self._waiting:  # the client sends no more, but still gets its answers
                await asyncio.wait(self._waiting)
            await self._drained()
        except (OSError, asyncio.IncompleteReadError) as error:
            without_frames(error)  # the client disconnected or was idle (TimeoutError)
        except Exception:  # noqa: BLE001 (a bug must not stop the DNS server)
            _log.exception("dns_connection_failed")
        finally:
            for task in self._waiting:
                task.cancel()
            self._writer.close()
            with Ignored(OSError):
                await self._writer.wait_closed()

    def abort(self) -> None:
        """Close the connection at once."""
        self._writer.transport.abort()

    async def _one(self) -> bool:
        """Read one query and answer it, or start to; False when the connection is to be closed."""
        query = await self._query()
        if query is None:
            return False
        if self._steps or not self._steps.has_time():
            await self._steps.wait(self._is_new)  # first queries take turns with all others
        self._is_new = False
        found = self._respond(query)
        if isinstance(found, bytes):
            self._send(found)
            await self._drained()
            # Reading buffered data and writing into the buffer never yield: without this, a client
            # that pipelines many queries would block the event loop.
            await asyncio.sleep(0)
        elif found is not None:
            await self._later(query, found)
        return found is not None

    async def _query(self) -> bytes | None:
        """Read a query. None at the end of the stream, or if its length is invalid."""
        head = await self._head()
        if head is None:
            return None
        (length,) = struct.unpack("!H", head)
        if not HEADER_BYTES <= length <= QUERY_BYTES_MAX:
            return None
        async with asyncio.timeout(self._idle_s):
            return await self._reader.readexactly(length)

    async def _head(self) -> bytes | None:
        """Read the length of the next query; None at the end of the stream.

        Raises:
            TimeoutError: The client is idle, and waits for no answer.
        """
        while True:
            try:
                async with asyncio.timeout(self._idle_s):
                    return await self._reader.readexactly(2)
            except asyncio.IncompleteReadError:
                return None
            except TimeoutError:
                if not self._waiting:  # otherwise the client waits for our answers
                    raise

    async def _later(self, query: bytes, pending: Pending) -> None:
        """Start to answer a query that needs external lookups.

        If too many queries of this connection wait, this call lasts until one of them is answered.
        """
        request = ClientQuery(query, Transport.TCP, self._address, self._send)
        task = self._responder.answer_later(request, pending)
        if task is not None:
            self._waiting.add(task)
            task.add_done_callback(self._waiting.discard)
        while len(self._waiting - self._responder.remote_tasks) >= self._queries_max:
            await asyncio.wait(self._waiting, return_when=asyncio.FIRST_COMPLETED)
        await self._drained()

    def _send(self, reply: bytes) -> None:
        """Write a reply with its length; do nothing if the connection is closing."""
        if not self._writer.is_closing():
            self._writer.write(struct.pack("!H", len(reply)) + reply)

    async def _drained(self) -> None:
        """Wait until the client has read enough of the replies.

        Raises `TimeoutError` if it does not.
        """
        async with asyncio.timeout(self._idle_s):
            await self._writer.drain()
