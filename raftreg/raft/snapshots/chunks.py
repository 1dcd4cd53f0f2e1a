"""Format of the chunks in a snapshot: header, applied requests, data of the state machine."""

from collections.abc import Callable, Iterable, Iterator
from typing import Any

import msgspec

from raftreg.raft.dedup import AppliedRequests, Row
from raftreg.raft.errors import CorruptSnapshot
from raftreg.raft.storage.snapshots import SnapshotMeta

FORMAT = 1
#: First byte of a chunk: header, rows of `AppliedRequests`, or data of the state machine.
_HEADER, _REQUESTS, _MACHINE = b"H", b"R", b"M"
#: No row is added to a chunk whose rows have about this size.
_ROWS_BYTES = 64 * 1024


class Header(msgspec.Struct, frozen=True):
    """First chunk of a snapshot."""

    format: int
    time_ms: int


class LoadedSnapshot:
    """Snapshot that is being restored. Read the parts in order: `read_requests`, `machine_chunks`.

    Attributes:
        meta: Metadata of the file.
        header: First chunk, with the cluster time.

    Raises:
        CorruptSnapshot: The file does not begin with a header of a known format.
    """

    def __init__(self, meta: SnapshotMeta, chunks: Iterator[bytes]) -> None:
        self.meta = meta
        self._chunks = chunks
        first = next(chunks, b"")
        if first[:1] != _HEADER:
            raise CorruptSnapshot(meta.name, 0, "it does not begin with its header")
        self.header = msgspec.msgpack.decode(first[1:], type=Header)
        if self.header.format != FORMAT:
            raise CorruptSnapshot(
                meta.name, 0, f"format {self.header.format}; this program reads {FORMAT}"
            )
        self._next: bytes | None = next(chunks, None)

    def read_requests(self, decode_result: Callable[[bytes], Any]) -> AppliedRequests:
        """Read the applied requests. To be called before `machine_chunks`."""
        return AppliedRequests.from_rows(self._rows(), decode_result)

    def _rows(self) -> Iterator[Row]:
        while self._next is not None and self._next[:1] == _REQUESTS:
            yield from msgspec.msgpack.decode(self._next[1:], type=list[Row])
            self._next = next(self._chunks, None)

    def machine_chunks(self) -> Iterator[bytes]:
        """Yield the chunks that `StateMachine.snapshot` returned."""
        while self._next is not None:
            yield self._next[1:]
            self._next = next(self._chunks, None)


def snapshot_chunks(
    time_ms: int, rows: Iterable[Row], machine_chunks: Iterable[bytes]
) -> Iterator[bytes]:
    """Encode a snapshot: header, applied requests, state machine. The first byte tells the part."""
    yield _HEADER + msgspec.msgpack.encode(Header(FORMAT, time_ms))
    pending: list[msgspec.Raw] = []
    size_bytes = 0
    for row in rows:
        pending.append(msgspec.Raw(msgspec.msgpack.encode(row)))
        size_bytes += len(pending[-1])
        if size_bytes >= _ROWS_BYTES:
            yield _REQUESTS + msgspec.msgpack.encode(pending)
            pending, size_bytes = [], 0
    if pending:
        yield _REQUESTS + msgspec.msgpack.encode(pending)
    for chunk in machine_chunks:
        yield _MACHINE + chunk
