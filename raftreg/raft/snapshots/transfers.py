"""Snapshots on their way between servers. No I/O: a worker thread reads and writes the files.

So a slow disk delays the transfer, but neither heartbeats nor the other work of its process.
Received parts wait in memory meanwhile: at most those of the snapshot that was sent last, which is
smaller than the state that is restored from it.
"""

from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple, Protocol

from raftreg.raft.errors import CorruptSnapshot
from raftreg.raft.storage.snapshots import SnapshotMeta, SnapshotReceiver, SnapshotStore, Worker

#: The entries after a snapshot stay for this long after a part of it was sent, within
#: `trailing_bytes`. Without them its receiver would need the next snapshot, and never catch up.
CATCH_UP_S = 60.0
#: The disk has stalled when it takes longer for one window, which needs up to five syncs.
STALL_S = 15.0


class Peer(Protocol):
    """Receiver of a snapshot, as PySyncObj names it."""

    @property
    def id(self) -> str:
        """Id of the server."""
        ...


class _Part(NamedTuple):
    """A part of a snapshot file, in the order of its message."""

    data: bytes
    is_first: bool
    is_last: bool
    name: str


class _Outgoing:
    """A snapshot that is being sent to a peer: the parts that were read, and where to read on."""

    def __init__(self, meta: SnapshotMeta) -> None:
        self.meta = meta
        self.parts: deque[_Part] = deque()
        #: None during a read, and after the last one.
        self.offset: int | None = 0


class SnapshotTransfers:
    """Sends and receives snapshots; implements `SnapshotPort`.

    Args:
        store: Snapshot files.
        worker: Runs the reads and writes.
        newest: Returns the snapshot to send; None if there is none.
        buffered_bytes: Returns the number of bytes that wait to be sent to a peer.
        clock: Monotonic seconds.
        part_bytes, window_bytes: See `CompactionLimits`. The worker handles one window at a time.

    Attributes:
        is_storing: The last part of a snapshot has arrived, and `take_received` will follow.
    """

    def __init__(
        self,
        *,
        store: SnapshotStore,
        worker: Worker,
        newest: Callable[[], SnapshotMeta | None],
        buffered_bytes: Callable[[str], int],
        clock: Callable[[], float],
        part_bytes: int,
        window_bytes: int,
    ) -> None:
        self.is_storing = False
        self._store = store
        self._worker = worker
        self._newest = newest
        self._buffered_bytes = buffered_bytes
        self._clock = clock
        self._part_bytes = part_bytes
        self._window_bytes = window_bytes
        self._window_parts = max(1, window_bytes // part_bytes)
        self._outgoing: dict[str, _Outgoing] = {}
        #: Time at which a part of a snapshot was last asked for, by the snapshot's index.
        self._sent_at_s: dict[int, float] = {}
        self._incoming: deque[_Part] = deque()
        self._writes_since_s: float | None = None
        #: These two belong to the worker during a write.
        self._receiver: SnapshotReceiver | None = None
        self._received: SnapshotMeta | None = None
        self._error: BaseException | None = None

    # --- sending

    def recent_indexes(self) -> Iterable[int]:
        """Return the indexes of the snapshots that were sent within `CATCH_UP_S`."""
        since_s = self._clock() - CATCH_UP_S
        self._sent_at_s = {sent: at_s for sent, at_s in self._sent_at_s.items() if at_s > since_s}
        return self._sent_at_s

    def is_sending(self) -> bool:
        """Return True during a transfer. A former leader's transfers lapse after `CATCH_UP_S`."""
        recent = self.recent_indexes()
        return any(outgoing.meta.index in recent for outgoing in self._outgoing.values())

    def checkSerializing(self) -> tuple[int, int | None]:  # noqa: N802 - PySyncObj's name
        """Return that no snapshot is being written: PySyncObj writes none itself."""
        return 0, None

    def cancelTransmisstion(self, peer: Peer) -> None:  # noqa: N802 - PySyncObj's name
        """Forget the position of a disconnected peer: the snapshot is sent from the start again."""
        self._outgoing.pop(peer.id, None)

    def getTransmissionData(self, peer: Peer) -> list[Any] | None:  # noqa: N802
        """Return the next part for a peer: [bytes, is first, is last, file name].

        None if there is no snapshot, if too much data already waits to be sent, or if the part is
        still being read. If the snapshot was pruned, the newest one follows from its start.
        """
        newest = self._newest()
        if newest is None or self._buffered_bytes(peer.id) > self._window_bytes:
            return None
        outgoing = self._outgoing.setdefault(peer.id, _Outgoing(newest))
        self._sent_at_s[outgoing.meta.index] = self._clock()
        if outgoing.offset is not None and len(outgoing.parts) <= self._window_parts:
            self._read_ahead(peer, outgoing, outgoing.offset)
        if not outgoing.parts:
            return None
        part = outgoing.parts.popleft()
        if part.is_last:
            self.cancelTransmisstion(peer)
        return list(part)

    def _read_ahead(self, peer: Peer, outgoing: _Outgoing, offset: int) -> None:
        """Let the worker read the next window."""
        meta, step, parts = outgoing.meta, self._part_bytes, list[_Part]()
        end, outgoing.offset = offset + self._window_parts * step, None

        def read() -> None:
            with suppress(FileNotFoundError):
                size, data = (
                    self._store.size(meta),
                    self._store.read_raw(meta, offset, end - offset),
                )
                for at in range(0, len(data), step):
                    is_last = offset + at + step >= size
                    parts.append(_Part(data[at : at + step], not offset + at, is_last, meta.name))

        def done(error: BaseException | None) -> None:
            self._error = self._error or error
            outgoing.parts.extend(parts)
            if parts and not parts[-1].is_last:
                outgoing.offset = end
            elif not parts and self._outgoing.get(peer.id) is outgoing:
                self.cancelTransmisstion(peer)

        self._worker.run(read, done)

    # --- receiving

    def setTransmissionData(self, data: list[Any] | None) -> bool:  # noqa: N802
        """Queue a received part. Return False: `take_received` reports the whole snapshot.

        Parts out of order are dropped: the leader starts again if this server makes no progress.
        """
        if data is not None and not self.is_storing:
            part = _Part(*data)
            if part.is_first:
                self._incoming.clear()
            self._incoming.append(part)
            self.is_storing = part.is_last
            self._write_next()
        return False

    def take_received(self) -> SnapshotMeta | None:
        """Return a snapshot once it is complete, verified and durable. A damaged one is dropped.

        Raises:
            OSError: A snapshot could not be read or written; the node must stop.
        """
        if self._error is not None:
            raise self._error
        if not self.is_storing or self._writes_since_s is not None:
            return None
        received, self._received, self.is_storing = self._received, None, False
        return received

    def abandon_before(self, meta: SnapshotMeta) -> bool:
        """Discard the received parts of an older snapshot; return True once there are none."""
        if self._writes_since_s is not None or self.is_storing:
            return False
        if self._receiver is None or self._receiver.name >= meta.name:
            return True
        self._writes_since_s = self._clock()
        self._worker.run(self._drop_receiver, self._written)
        return False

    def is_stalled(self, now: float) -> bool:
        """Return True if the write of received parts may never end."""
        return self._writes_since_s is not None and now - self._writes_since_s > STALL_S

    def _write_next(self) -> None:
        if self._incoming and self._writes_since_s is None:
            self._writes_since_s = self._clock()
            count = min(len(self._incoming), self._window_parts)
            parts = [self._incoming.popleft() for _ in range(count)]
            self._worker.run(partial(self._write, parts), self._written)

    def _write(self, parts: list[_Part]) -> None:
        """Write parts; runs in the worker thread."""
        try:
            for part in parts:
                if part.is_first:
                    self._drop_receiver()
                    self._receiver = self._store.receiver(part.name)
                if self._receiver is not None:
                    self._receiver.write(part.data)
                    if part.is_last:
                        self._received, self._receiver = self._receiver.finish(), None
        except CorruptSnapshot:
            self._drop_receiver()
            raise

    def _written(self, error: BaseException | None) -> None:
        self._writes_since_s = None
        if error is None or isinstance(error, CorruptSnapshot):
            self._write_next()
        else:
            self._error = error

    def _drop_receiver(self) -> None:
        if self._receiver is not None:
            self._receiver.abort()
            self._receiver = None
