"""Format of a write-ahead log segment, and the decision whether damage may be cut off.

A segment is a header and records::

    header  magic 8s | format version u32 | first lsn u64 | nonce 16s | crc32c u32
    record  length u32 | crc32c u32 | kind u8 | payload (length bytes)      (all little endian)

The CRC of a record covers its offset, length, kind and payload, and starts from the header's CRC,
which covers the nonce. A record is therefore valid only at its own position: old disk blocks of
another segment, misplaced sectors, and copies of records inside stored values are not valid.

**Marks.** After each successful sync of a batch, a MARK record is appended. It proves that all
bytes before it had reached the disk when it was written. The mark itself becomes durable with the
next sync, or when the kernel writes it back. A segment is created as a whole (temporary file,
fsync, rename, fsync of the directory), and its first content ends with a mark.

**Zeros.** While a segment is written, zeros follow its records, and the next records overwrite
them. They are removed durably before the next segment is created. After a crash they are a torn
tail that held nothing.

**Torn or corrupt?** A crash may leave the batch that was being written in any state; that batch was
never acknowledged. Damage counts as a torn tail, which may be cut off, only in the last segment and
only if both are true:

1. No valid mark follows. A mark would prove that the damaged bytes had been synced.
2. No valid record follows, unless the gap before it contains a disk sector that holds only zero
   bytes, that is, one that was never written. The pages of a batch reach the disk in any order.
   etcd makes the same test (`wal/decoder.go`, isTornEntry).

All other damage is an error. One case remains undetected: a power cut loses the mark shortly after
a sync, and the last record of that batch is damaged as well.
"""

import re
import struct
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from crc32c import crc32c

from raftreg.raft.storage.disk import Disk

MAGIC = b"RRWAL\r\n\x00"
FORMAT_VERSION = 1
NONCE_BYTES = 16
SECTOR_BYTES = 512
READ_BYTES = 1 << 20
#: Below 2**24, so that the fourth byte of every length is zero; the search for records needs it.
PAYLOAD_BYTES_MAX = (1 << 24) - 1

MARK = 0x10

_HEADER_BODY = struct.Struct("<8sIQ16s")
_CRC = struct.Struct("<I")
_PREFIX = struct.Struct("<IIB")
_PLACE = struct.Struct("<QIB")
_MARK_BODY = struct.Struct("<Q")

HEADER_BYTES = _HEADER_BODY.size + _CRC.size
PREFIX_BYTES = _PREFIX.size
MARK_BYTES = PREFIX_BYTES + _MARK_BODY.size

# Lookaheads let candidates overlap. They match a length below 2**24, any CRC, and a known kind.
_ANY_RECORD = re.compile(rb"(?=...\x00....[\x01-\x10])", re.DOTALL)
_ANY_MARK = re.compile(rb"(?=\x08\x00\x00\x00....\x10)", re.DOTALL)
_NAME = re.compile(r"wal-([0-9a-f]{16})\.seg", re.ASCII)


class Damage(Exception):
    """There is no valid record at `offset`. `Wal` handles this error; callers never see it."""

    def __init__(self, offset: int, reason: str) -> None:
        super().__init__(reason)
        self.offset = offset
        self.reason = reason


class Header(NamedTuple):
    """Content of a segment header."""

    first_lsn: int
    seed: int


class Record(NamedTuple):
    """Record with its position in the file."""

    offset: int
    kind: int
    payload: bytes
    end: int


def segment_name(first_lsn: int) -> str:
    """Return the file name of the segment whose first record has this LSN."""
    return f"wal-{first_lsn:016x}.seg"


def first_lsn_of(name: str) -> int | None:
    """Return the LSN in a segment's file name; None for any other file."""
    match = _NAME.fullmatch(name)
    return int(match.group(1), 16) if match else None


def encode_header(first_lsn: int, nonce: bytes) -> tuple[bytes, int]:
    """Return the bytes of a header, and the CRC seed of its records."""
    body = _HEADER_BODY.pack(MAGIC, FORMAT_VERSION, first_lsn, nonce)
    seed = crc32c(body)
    return body + _CRC.pack(seed), seed


def decode_header(data: bytes) -> Header:
    """Decode a header.

    Raises:
        Damage: It is too short, has another magic number or version, or its CRC is wrong.
    """
    if len(data) < HEADER_BYTES:
        raise Damage(len(data), f"the header ends after {len(data)} of {HEADER_BYTES} bytes")
    magic, version, first_lsn, _ = _HEADER_BODY.unpack_from(data)
    (crc,) = _CRC.unpack_from(data, _HEADER_BODY.size)
    if magic != MAGIC:
        raise Damage(0, "the header does not begin as that of a log segment")
    if crc != crc32c(data[: _HEADER_BODY.size]):
        raise Damage(0, "the header fails its CRC")
    if version != FORMAT_VERSION:
        raise Damage(8, f"format version {version}; this program reads version {FORMAT_VERSION}")
    return Header(first_lsn, crc)


def encode_record(seed: int, offset: int, kind: int, parts: Iterable[bytes]) -> list[bytes]:
    """Encode a record for the position `offset` of the file.

    Returns:
        Pieces to write one after another. Those of the payload are passed on, not copied.
    """
    pieces = [b"", *parts]
    length = sum(map(len, pieces))
    crc = crc32c(_PLACE.pack(offset, length, kind), seed)
    for piece in pieces:
        crc = crc32c(piece, crc)
    pieces[0] = _PREFIX.pack(length, crc, kind)
    return pieces


def encode_mark(seed: int, offset: int, last_lsn: int) -> bytes:
    """Encode the mark after a synced batch whose last record is `last_lsn`."""
    return b"".join(encode_record(seed, offset, MARK, (_MARK_BODY.pack(last_lsn),)))


def decode_mark(payload: bytes) -> int:
    """Return the LSN of the last record before a mark; -1 if the payload is malformed."""
    return int(_MARK_BODY.unpack(payload)[0]) if len(payload) == _MARK_BODY.size else -1


class SegmentReader:
    """Reads the records of a segment, with about a megabyte of it in memory.

    `Wal` uses it when it opens the log.

    Args:
        disk: The data directory.
        name: Name of the file.

    Raises:
        Damage: The header is not valid.
    """

    def __init__(self, disk: Disk, name: str) -> None:
        self._disk = disk
        self.name = name
        self.size = disk.size(name)
        self._buffer = b""
        self._buffer_offset = 0
        self.header = decode_header(self._bytes(0, HEADER_BYTES))

    def records(self) -> Iterator[Record]:
        """Yield the records in order.

        Raises:
            Damage: There is no whole and valid record at this point.
        """
        offset = HEADER_BYTES
        while offset < self.size:
            record = self._record(offset)
            yield record
            offset = record.end

    def bytes_before_zeros(self, offset: int) -> int:
        """Return the number of bytes from `offset` on, without the zeros at the end of the file."""
        return len(self._disk.read(self.name, offset).rstrip(b"\0"))

    def damage_is_torn_tail(self, offset: int) -> str | None:
        """Decide whether the file may be cut at the damage at `offset`. The module states the rule.

        Returns:
            None if it may be cut, otherwise the reason why not.
        """
        tail = self._disk.read(self.name, offset)
        mark = self._find(_ANY_MARK, tail, offset)
        if mark is not None:
            return f"it had been synced before the mark at byte {mark} was written"
        # No mark follows, so the tail is at most one batch and the search for records is short.
        following = self._find(_ANY_RECORD, tail, offset)
        if following is None or _has_unwritten_sector(tail[: following - offset], offset):
            return None
        return f"a valid record follows at byte {following}"

    def _find(self, pattern: re.Pattern[bytes], tail: bytes, offset: int) -> int | None:
        """Return the offset of the first valid record after the damage that matches `pattern`.

        None if there is none.
        """
        for match in pattern.finditer(tail, 1):
            if self._valid_at(tail, match.start(), offset):
                return offset + match.start()
        return None

    def _record(self, offset: int) -> Record:
        """Read and check the record at `offset`. Raises `Damage` if it is incomplete or invalid."""
        prefix = self._bytes(offset, PREFIX_BYTES)
        if len(prefix) < PREFIX_BYTES:
            raise Damage(offset, "the file ends inside a record's prefix")
        length, crc, kind = _PREFIX.unpack(prefix)
        if length > PAYLOAD_BYTES_MAX:
            raise Damage(offset, f"a record of {length} bytes is beyond the limit")
        if offset + PREFIX_BYTES + length > self.size:
            raise Damage(offset, f"a record of {length} bytes reaches beyond the end of the file")
        payload = self._bytes(offset + PREFIX_BYTES, length)
        if not self._crc_holds(crc, offset, kind, payload):
            raise Damage(offset, "the record fails its CRC")
        return Record(offset, kind, payload, offset + PREFIX_BYTES + length)

    def _valid_at(self, tail: bytes, position: int, base: int) -> bool:
        """Return True if a valid record starts at a position of the damaged tail.

        Args:
            tail: Bytes from the damage to the end of the file.
            position: Start of the record in them.
            base: Offset of the tail in the file; a record is valid only at its own offset.
        """
        length, crc, kind = _PREFIX.unpack_from(tail, position)
        end = position + PREFIX_BYTES + length
        if end > len(tail):
            return False
        return self._crc_holds(crc, base + position, kind, tail[position + PREFIX_BYTES : end])

    def _crc_holds(self, crc: int, offset: int, kind: int, payload: bytes) -> bool:
        place = _PLACE.pack(offset, len(payload), kind)
        return bool(crc32c(payload, crc32c(place, self.header.seed)) == crc)

    def _bytes(self, offset: int, size: int) -> bytes:
        """Return bytes of the file; fewer only at its end. Reads ahead."""
        start = offset - self._buffer_offset
        if start < 0 or start + size > len(self._buffer):
            self._buffer = self._disk.read(self.name, offset, max(size, READ_BYTES))
            self._buffer_offset = offset
            start = 0
        return self._buffer[start : start + size]


def _has_unwritten_sector(gap: bytes, offset: int) -> bool:
    """Return whether `gap`, which starts at `offset` of the file, has a sector of only zero bytes.

    An earlier batch may have written a part of the first sector; of that one the rest is checked.
    """
    first_end = -offset % SECTOR_BYTES
    if 0 < first_end <= len(gap) and not any(gap[:first_end]):
        return True
    zero = bytes(SECTOR_BYTES)
    starts = range(first_end, len(gap) - SECTOR_BYTES + 1, SECTOR_BYTES)
    return any(gap.startswith(zero, start) for start in starts)
