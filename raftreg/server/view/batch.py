"""The changes up to an index, followed by a beat: the same bytes for many streams."""

from collections.abc import Callable
from typing import Any, Final

import msgspec

from raftreg.model import SERVER_SERVICE
from raftreg.raft.api import ReplicaStatus
from raftreg.schema.servers import ListedServer
from raftreg.schema.view_frames import frame
from raftreg.server.cluster.server_list import knows_leader, listed_servers
from raftreg.server.view.budget import Budget
from raftreg.server.view.feed import ViewFeed
from raftreg.server.view.pieces import Coding, Piece
from raftreg.server.view.stream import Turn, ViewStream

#: Most changes in a batch, before compression. It must be above the feed's `BLOCK_BYTES`.
BATCH_BYTES_MAX: Final = 256 * 1024


class Batch:
    """Brings streams to the index at which it was made, and says how old that state may be.

    Args:
        feed: Has the changes.
        status: Status of the replica.
        servers: The list for streams that have another one.

    Attributes:
        version: That of the feed.
    """

    def __init__(
        self, feed: ViewFeed, status: ReplicaStatus, servers: tuple[ListedServer, ...]
    ) -> None:
        self.version = feed.version
        self._feed = feed
        self._index = feed.index
        self._status = status
        self._servers = servers
        self._encoded: dict[tuple[int, Coding, bool], bytes] = {}

    def encode(self, stream: ViewStream, budget: Budget) -> bytes:
        """Return the bytes for a stream; b"" if it is too far behind."""
        key = (stream.index, stream.coding, stream.servers is self._servers)
        data = self._encoded.get(key)
        if data is None:
            changes = self._changes_after(stream.index)
            data = self._encoded[key] = (
                b""
                if changes is None
                else stream.coding.encode(budget, changes, self._beat(stream))
            )
        return data

    def send(self, stream: ViewStream, data: bytes, turn: Turn) -> None:
        """Write the result of `encode`."""
        stream.index, stream.servers = max(stream.index, self._index), self._servers
        stream.write(data, turn)

    def _changes_after(self, index: int) -> Piece | None:
        if index < self._feed.floor:
            return None
        frames, size_bytes = [], 0
        for changed, data in self._feed.after(index):
            if changed > self._index:
                break
            frames.append(data)
            size_bytes += len(data)
            if size_bytes > BATCH_BYTES_MAX:
                return None
        return Piece(frames)

    def _beat(self, stream: ViewStream) -> Piece:
        age_s = self._status.leader_contact_age_s
        beat: dict[str, Any] = {
            "kind": "beat",
            "index": max(stream.index, self._index),  # it may come from a server that is ahead
            "leader": self._status.leader_id is not None,
            "last_contact_ms": None if age_s is None else round(age_s * 1000),
        }
        if self._servers and stream.servers is not self._servers:
            beat["servers"] = msgspec.to_builtins(self._servers)
        return Piece((frame(beat),))


class Batches:
    """Makes batches. Their list of servers is the same object until it changes.

    Args:
        feed: Has the changes.
        status: Returns the status of the replica.
    """

    def __init__(self, feed: ViewFeed, status: Callable[[], ReplicaStatus]) -> None:
        self._feed = feed
        self._status = status
        self._servers: tuple[ListedServer, ...] = ()
        self._listed_from: object = None

    def new(self) -> Batch:
        """Return a batch up to the present. Without a leader it names no servers."""
        status, catalog = self._status(), self._feed.state.catalog
        if not knows_leader(status):
            return Batch(self._feed, status, ())
        sources = (status.servers, catalog.last_change((("service", SERVER_SERVICE),)))
        if sources != self._listed_from:
            self._servers, self._listed_from = tuple(listed_servers(status, catalog)), sources
        return Batch(self._feed, status, self._servers)
