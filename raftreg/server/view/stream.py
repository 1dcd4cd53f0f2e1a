"""The stream of one view: its position, its rights and its transport."""

import asyncio
from collections.abc import Callable, Hashable, Iterator
from typing import Final, NamedTuple

from raftreg.core.changes import Topic
from raftreg.errors import ConnectionLost
from raftreg.schema.servers import ListedServer
from raftreg.server.view.pieces import Coding, Piece

#: A stream with this many unsent bytes gets nothing more.
UNSENT_BYTES_MAX: Final = 256 * 1024
SEND_TIMEOUT_S: Final = 30.0  #: a stream that has taken nothing for this long is ended


class Turn(NamedTuple):
    """The present, for all writes in one turn of the event loop.

    Attributes:
        now_s: Time of the loop.
        wall_ms: Milliseconds since the Unix epoch.
        access: A value that changes whenever the rights of any client may have changed.
    """

    now_s: float
    wall_ms: int
    access: Hashable


class ViewStream:
    """The stream of one view. It is a `raftreg.http.reads.watch.Waiter`, and counts as one.

    Args:
        transport: Has sent the head of the response, before the first write.
        coding: Coding of the body.
        check: Raises an error if the client may no longer read the view. Otherwise it returns the
            time until which that holds while `Turn.access` stays, as `Turn.wall_ms`.

    Attributes:
        ended: Gets the error that ends the stream.
        index, epoch: Position of the client once it has all that was written, and `pending`.
        pending: Pieces that come before further changes.
        is_current: The stream gets batches. Otherwise it catches up, or waits for a copy.
        servers: The list that was sent last.
        version, visited_s: `ViewFeed.version` and time at the writer's last visit.
        written_s: Time of the last write.
    """

    topics: tuple[Topic, ...] = (("view-feed", ""),)

    def __init__(
        self, transport: asyncio.WriteTransport, coding: Coding, check: Callable[[], float]
    ) -> None:
        loop = asyncio.get_running_loop()
        self.transport = transport
        self.coding = coding
        self.ended: asyncio.Future[None] = loop.create_future()
        self.index = 0
        self.epoch = ""
        self.pending: Iterator[Piece] = iter(())
        self.is_current = False
        self.servers: tuple[ListedServer, ...] = ()
        self.version = 0
        self.visited_s = self.written_s = loop.time()
        self._check = check
        self._access: Hashable = None
        self._permitted_until_ms = 0.0

    def room_bytes(self, turn: Turn) -> int:
        """Return how many bytes may be written now; 0 or less if the client is too slow, or gone.

        Raises:
            ConnectionLost: The client has been too slow for `SEND_TIMEOUT_S`.
            AclNotFound, PermissionDenied: The client may no longer read the view.
        """
        if self.transport.is_closing() or self.ended.done():
            return 0
        if turn.access != self._access or turn.wall_ms >= self._permitted_until_ms:
            self._permitted_until_ms, self._access = self._check(), turn.access
        room_bytes = UNSENT_BYTES_MAX - self.transport.get_write_buffer_size()
        if room_bytes <= 0 and turn.now_s - self.written_s >= SEND_TIMEOUT_S:
            raise ConnectionLost("the client does not read the stream")
        return room_bytes

    def write(self, data: bytes, turn: Turn) -> None:
        """Send encoded pieces. Call `room_bytes` before, in the same turn."""
        self.written_s = turn.now_s
        self.transport.write(data)

    def wake(self) -> None:
        """Do nothing: the writer finds the streams that need a change."""

    def fail(self, reason: Exception) -> None:
        """End the stream. Its handler raises the error."""
        if not self.ended.done():
            self.ended.set_exception(reason)
