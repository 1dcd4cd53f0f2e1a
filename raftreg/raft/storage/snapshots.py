"""Snapshot files: each one has checksums and gets its name only when it is complete.

Format, all little endian::

    header  magic 8s | format version u32 | size of metadata u32 | crc32c u32 | metadata (msgpack)
    chunk   length u32 | crc32c u32 | bytes        the CRC covers the chunk's number, too
    footer  0xFFFFFFFF u32 | chunks u64 | bytes u64 | crc32c of all chunks u32 | crc32c u32

The header's CRC covers everything before it and the metadata. The footer's last CRC covers the
footer, and the file must end there. A chunk is returned only after its CRC was checked.

All functions are synchronous: large snapshots are written and verified in a worker thread. A writer
or receiver may be used by one thread at a time; different ones may run in parallel.
"""

import contextlib
import errno
import re
import struct
from collections.abc import Callable, Iterator
from typing import Protocol

import msgspec
from crc32c import crc32c

from raftreg.decoding import MsgpackDecoder
from raftreg.raft.errors import CorruptSnapshot
from raftreg.raft.storage.disk import Disk, Handle, Space, measure, temporary_name

MAGIC = b"RRSNAP\r\n"
FORMAT_VERSION = 1
KEPT_MAX = 2
CHUNK_BYTES_MAX = 16 << 20
METADATA_BYTES_MAX = 1 << 20
#: A snapshot is synced in parts, so that no single sync delays those of the log for long.
SYNC_EVERY_BYTES = 4 << 20
#: A snapshot leaves this much space for the log; a smaller one, as much as it takes itself.
LEFT_FREE_BYTES = 8 << 20
READ_BYTES = 1 << 20
#: Largest snapshot that is accepted from a peer.
RECEIVE_BYTES_MAX = 64 << 30
PURGED_FILE = "purged-index"

_HEADER = struct.Struct("<8sIII")
_HEADER_FIXED = struct.Struct("<8sII")
_CHUNK = struct.Struct("<II")
_NUMBER = struct.Struct("<Q")
_FOOTER_BODY = struct.Struct("<IQQI")
_CRC = struct.Struct("<I")
_FOOTER_TAG = 0xFFFFFFFF
FOOTER_BYTES = _FOOTER_BODY.size + _CRC.size

_NAME = re.compile(r"snapshot-(\d{20})-(\d{20})\.snap", re.ASCII)


class Worker(Protocol):
    """Thread beside the event loop, or its simulation."""

    def run(self, job: Callable[[], None], done: Callable[[BaseException | None], None]) -> None:
        """Run `job` in the thread, then `done` on the event loop with the job's error or None."""
        ...

    def pause(self) -> None:
        """Called by a job after each chunk, to let the event loop run."""
        ...


class SnapshotMeta(msgspec.Struct, frozen=True):
    """Metadata of a snapshot.

    Attributes:
        index: Index of the last entry that the snapshot covers.
        term: Term of that entry.
        prev_index: Index of the entry before it. PySyncObj needs the last two entries, as stubs.
        prev_term: Term of the entry before it.
        configuration: Configuration in force at `index`, encoded.
        created_at: Monotonic seconds of the server that wrote it; for information only.
    """

    index: int
    term: int
    prev_index: int
    prev_term: int
    configuration: bytes
    created_at: float

    @property
    def name(self) -> str:
        """File name of the snapshot."""
        return f"snapshot-{self.index:020d}-{self.term:020d}.snap"


def is_snapshot_name(name: str) -> bool:
    """Return whether a file name, for example one sent by a peer, is that of a snapshot."""
    return _NAME.fullmatch(name) is not None


class SnapshotStore:
    """Snapshots of a data directory.

    Args:
        disk: The data directory. Temporary files left by a crash are removed.
    """

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        for name in disk.list():
            stem = name.removesuffix(".tmp")
            if stem != name and is_snapshot_name(stem.removesuffix(".received")):
                disk.remove(name)

    def names(self) -> list[str]:
        """Return the names of the snapshots, newest (highest index, then term) first; unchecked."""
        return sorted(filter(is_snapshot_name, self._disk.list()), reverse=True)

    def latest_intact(self) -> tuple[SnapshotMeta | None, list[CorruptSnapshot]]:
        """Return the newest intact snapshot (or None), and the errors of the newer ones."""
        errors: list[CorruptSnapshot] = []
        for name in self.names():
            try:
                return self.verify(name), errors
            except CorruptSnapshot as error:
                errors.append(error)
        return None, errors

    def verify(self, name: str) -> SnapshotMeta:
        """Check a whole file and return its metadata.

        Raises:
            CorruptSnapshot: The file is damaged.
        """
        reader = _Reader(self._disk, name, name)
        for _ in reader.chunks():
            pass
        return reader.meta

    def begin(self, meta: SnapshotMeta) -> SnapshotWriter:
        """Start to write a snapshot. An unfinished one of the same name is discarded."""
        return SnapshotWriter(self, self._disk, meta)

    def read(self, meta: SnapshotMeta) -> Iterator[bytes]:
        """Yield the chunks in order, each after its CRC was checked.

        Raises:
            CorruptSnapshot: The file is damaged. Chunks returned before must be discarded.
            FileNotFoundError: The snapshot was pruned.
        """
        return _Reader(self._disk, meta.name, meta.name).chunks()

    def size(self, meta: SnapshotMeta) -> int:
        """Return the size of the file in bytes."""
        return self._disk.size(meta.name)

    def read_raw(self, meta: SnapshotMeta, offset: int, size_max: int) -> bytes:
        """Read bytes of the file, to send them to a peer; b"" at the end.

        Raises:
            FileNotFoundError: The snapshot was pruned; send a newer one from the start.
        """
        return self._disk.read(meta.name, offset, size_max)

    def receiver(self, name: str, size_bytes_max: int = RECEIVE_BYTES_MAX) -> SnapshotReceiver:
        """Start to receive a snapshot file from a peer.

        Args:
            name: File name that the peer sent.
            size_bytes_max: Size limit of the file.

        Raises:
            CorruptSnapshot: The name is not that of a snapshot.
        """
        if not is_snapshot_name(name):
            raise CorruptSnapshot(name[:200], 0, "not the name of a snapshot")
        return SnapshotReceiver(self, self._disk, name, size_bytes_max)

    def space(self) -> Space:
        """Measure the disk space of the data directory. Raises `OSError`."""
        return measure(self._disk)

    def prune(self) -> None:
        """Remove all snapshots except the newest two."""
        self._remove(self.names()[KEPT_MAX:])

    def remove_before(self, meta: SnapshotMeta) -> None:
        """Remove all snapshots that are older than an intact one."""
        self._remove([name for name in self.names() if name < meta.name])

    def purged_index(self) -> int:
        """Return the index of the last `note_purged`; 0 if it is unknown."""
        with contextlib.suppress(ValueError):
            return int(self._disk.read(PURGED_FILE)) if PURGED_FILE in self._disk.list() else 0
        return 0

    def note_purged(self, erased_index: int) -> None:
        """Record that no file from before an erasure is left."""
        self._disk.write_durably(PURGED_FILE, b"%d" % erased_index)

    def _remove(self, names: list[str]) -> None:
        for name in names:
            # A writer and a receiver may prune at the same time, in two threads.
            with contextlib.suppress(FileNotFoundError):
                self._disk.remove(name)


class _FileWriter:
    """Writes a file under a temporary name and syncs it in parts.

    It fails before the disk is full, since the log could not be written then.
    """

    def __init__(self, disk: Disk, temporary: str, final: str) -> None:
        self._disk = disk
        self._size_bytes = 0
        self._temporary = temporary
        self._final = final
        self._unsynced_bytes = 0
        if temporary in disk.list():
            disk.remove(temporary)
        self._handle: Handle | None = disk.open_append(temporary)

    def write(self, data: bytes) -> None:
        """Append bytes; sync after every `SYNC_EVERY_BYTES`. For errors see `sync`."""
        handle = self._open_handle()
        self._size_bytes += len(data)
        self._require_room(len(data))
        handle.write(data)
        self._unsynced_bytes += len(data)
        if self._unsynced_bytes >= SYNC_EVERY_BYTES:
            self.sync()

    def sync(self) -> None:
        """Sync all bytes written so far. Raises `OSError`, also if little space would be left."""
        self._require_room(self._unsynced_bytes)
        self._disk.sync_now(self._open_handle())
        self._unsynced_bytes = 0

    def _require_room(self, more_bytes: int) -> None:
        if self._disk.free_bytes() < more_bytes + min(self._size_bytes, LEFT_FREE_BYTES):
            raise OSError(errno.ENOSPC, f"too little disk space for {self._final}")

    def rename(self) -> None:
        """Close the file, and give it its final name durably."""
        self._open_handle().close()
        self._handle = None
        self._disk.replace(self._temporary, self._final)

    def abort(self) -> None:
        """Close and remove the file. Does nothing after `rename`."""
        if self._handle is not None:
            self._handle.close()
            self._handle = None
            self._disk.remove(self._temporary)

    def _open_handle(self) -> Handle:
        """Return the open file. Raises `ValueError` after `rename` and `abort`."""
        if self._handle is None:
            raise ValueError(f"{self._temporary} is committed or aborted already")
        return self._handle


class SnapshotWriter:
    """Writes a snapshot. End it with `commit` or `abort`.

    Args:
        store: Store that the snapshot belongs to.
        disk: The data directory.
        meta: Metadata of the snapshot.
    """

    def __init__(self, store: SnapshotStore, disk: Disk, meta: SnapshotMeta) -> None:
        self._store = store
        self._file = _FileWriter(disk, temporary_name(meta.name), meta.name)
        self._chunks = 0
        self._bytes = 0
        self._crc = 0
        self._file.write(_encode_header(meta))

    def write(self, chunk: bytes) -> None:
        """Append a chunk.

        Args:
            chunk: At most `CHUNK_BYTES_MAX` bytes.

        Raises:
            ValueError: The chunk is too large, or the writer has ended.
            OSError: The disk failed; call `abort`.
        """
        if len(chunk) > CHUNK_BYTES_MAX:
            raise ValueError(f"a chunk of {len(chunk)} bytes; at most {CHUNK_BYTES_MAX}")
        self._file.write(_CHUNK.pack(len(chunk), _chunk_crc(self._chunks, chunk)) + chunk)
        self._chunks += 1
        self._bytes += len(chunk)
        self._crc = crc32c(chunk, self._crc)

    def commit(self) -> None:
        """Make the snapshot durable under its name, then prune older ones.

        Raises:
            ValueError: The writer has ended.
            OSError: The disk failed. Unless the rename had succeeded, there is no new snapshot.
        """
        self._file.write(_encode_footer(self._chunks, self._bytes, self._crc))
        self._file.sync()
        self._file.rename()
        self._store.prune()

    def abort(self) -> None:
        """Discard the written data. Does nothing after `commit`."""
        self._file.abort()


class SnapshotReceiver:
    """Receives a peer's snapshot file in order. End it with `finish` or `abort`.

    Args:
        store: Store that the snapshot belongs to.
        disk: The data directory.
        name: Final name of the file.
        size_bytes_max: Size limit of the file.
    """

    def __init__(self, store: SnapshotStore, disk: Disk, name: str, size_bytes_max: int) -> None:
        self._store = store
        self._disk = disk
        self.name = name
        self._size_bytes_max = size_bytes_max
        # A writer may be writing the same snapshot under its own temporary name.
        self._temporary = temporary_name(f"{name}.received")
        self._file = _FileWriter(disk, self._temporary, name)
        self.received_bytes = 0

    def write(self, data: bytes) -> None:
        """Append bytes of the file; `received_bytes` is the offset of the next ones.

        Raises:
            CorruptSnapshot: The file would exceed its size limit.
            OSError: The disk failed; call `abort`.
        """
        if self.received_bytes + len(data) > self._size_bytes_max:
            reason = f"the peer sent more than {self._size_bytes_max} bytes"
            raise CorruptSnapshot(self.name, self.received_bytes, reason)
        self._file.write(data)
        self.received_bytes += len(data)

    def finish(self) -> SnapshotMeta:
        """Verify the whole file, make it durable under its final name, and prune older snapshots.

        Raises:
            CorruptSnapshot: The file is incomplete or damaged, and was discarded.
            OSError: The disk failed.
        """
        self._file.sync()
        try:
            reader = _Reader(self._disk, self._temporary, self.name)
            for _ in reader.chunks():
                pass
        except CorruptSnapshot:
            self.abort()
            raise
        self._file.rename()
        self._store.prune()
        return reader.meta

    def abort(self) -> None:
        """Discard the received data. Does nothing after `finish`."""
        self._file.abort()


class _Reader:
    """Reads and checks a snapshot file in order.

    Args:
        disk: The data directory.
        file: Current name of the file.
        name: Final name of the file; the metadata must match it.

    Raises:
        CorruptSnapshot: The header is damaged. The methods raise it, too.
    """

    def __init__(self, disk: Disk, file: str, name: str) -> None:
        self._disk = disk
        self._file = file
        self._name = name
        self._size = disk.size(file)
        self._buffer = b""
        self._buffer_offset = 0
        self._offset = 0
        self.meta = self._read_header()

    def chunks(self) -> Iterator[bytes]:
        """Yield the checked chunks, then check the footer.

        Raises:
            CorruptSnapshot: The file is damaged.
        """
        count = size = crc = 0
        while (prefix := self._take(4)) != _FOOTER_TAG.to_bytes(4, "little"):
            start = self._offset - 4
            chunk = self._read_chunk(int.from_bytes(prefix, "little"), start, count)
            count += 1
            size += len(chunk)
            crc = crc32c(chunk, crc)
            yield chunk
        self._check_footer(_encode_footer(count, size, crc))

    def _read_header(self) -> SnapshotMeta:
        """Read and check the header.

        Raises `CorruptSnapshot` if it is damaged or of another snapshot.
        """
        magic, version, meta_bytes, crc = _HEADER.unpack(self._take(_HEADER.size))
        if magic != MAGIC:
            raise self._corrupt(0, "it does not begin as a snapshot")
        if meta_bytes > METADATA_BYTES_MAX:
            raise self._corrupt(12, f"metadata of {meta_bytes} bytes is beyond the limit")
        encoded = self._take(meta_bytes)
        if crc32c(encoded, crc32c(_HEADER_FIXED.pack(magic, version, meta_bytes))) != crc:
            raise self._corrupt(0, "the header fails its CRC")
        if version != FORMAT_VERSION:
            raise self._corrupt(8, f"format version {version}; this program reads {FORMAT_VERSION}")
        try:
            meta = MsgpackDecoder[SnapshotMeta](SnapshotMeta).decode(encoded)
        except msgspec.DecodeError as error:
            raise self._corrupt(_HEADER.size, f"malformed metadata: {error}") from error
        if meta.name != self._name:
            raise self._corrupt(_HEADER.size, f"its metadata is that of {meta.name}")
        return meta

    def _read_chunk(self, length: int, start: int, number: int) -> bytes:
        """Read and check a chunk.

        Args:
            length: Its size in bytes.
            start: Offset of the chunk, for errors.
            number: Its position, from 0.
        """
        if length > CHUNK_BYTES_MAX:
            raise self._corrupt(start, f"a chunk of {length} bytes is beyond the limit")
        (crc,) = _CRC.unpack(self._take(_CRC.size))
        chunk = self._take(length)
        if _chunk_crc(number, chunk) != crc:
            raise self._corrupt(start, f"chunk {number} fails its CRC")
        return chunk

    def _check_footer(self, expected: bytes) -> None:
        """Check that the footer fits the chunks, and that the file ends there."""
        start = self._offset - 4
        if self._take(FOOTER_BYTES - 4) != expected[4:]:
            raise self._corrupt(start, "the footer does not agree with the chunks")
        if self._offset != self._size:
            raise self._corrupt(self._offset, f"{self._size - self._offset} bytes after the footer")

    def _take(self, size: int) -> bytes:
        """Return the next bytes. Raises `CorruptSnapshot` if the file ends before."""
        if self._offset + size > self._size:
            raise self._corrupt(self._offset, f"the file ends after {self._size} bytes, too early")
        start = self._offset - self._buffer_offset
        if start + size > len(self._buffer):
            self._buffer = self._disk.read(self._file, self._offset, max(size, READ_BYTES))
            self._buffer_offset = self._offset
            start = 0
        self._offset += size
        return self._buffer[start : start + size]

    def _corrupt(self, offset: int, reason: str) -> CorruptSnapshot:
        return CorruptSnapshot(self._name, offset, reason)


def _encode_header(meta: SnapshotMeta) -> bytes:
    """Encode the header. Raises `ValueError` if the metadata is too large."""
    encoded = msgspec.msgpack.encode(meta)
    if len(encoded) > METADATA_BYTES_MAX:
        raise ValueError(f"metadata of {len(encoded)} bytes; at most {METADATA_BYTES_MAX}")
    crc = crc32c(encoded, crc32c(_HEADER_FIXED.pack(MAGIC, FORMAT_VERSION, len(encoded))))
    return _HEADER.pack(MAGIC, FORMAT_VERSION, len(encoded), crc) + encoded


def _encode_footer(chunks: int, size_bytes: int, crc: int) -> bytes:
    body = _FOOTER_BODY.pack(_FOOTER_TAG, chunks, size_bytes, crc)
    return body + _CRC.pack(crc32c(body))


def _chunk_crc(number: int, chunk: bytes) -> int:
    return int(crc32c(chunk, crc32c(_NUMBER.pack(number))))
