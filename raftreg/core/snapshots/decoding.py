"""Decoding of a snapshot: checks its frames and rows, and builds the state from them."""

import zlib
from collections.abc import Iterable, Iterator

import msgspec

from raftreg.core.former_rules import FormerRules
from raftreg.core.levels import FIRST, NEWEST
from raftreg.core.limits.sizes import without_tags
from raftreg.core.snapshots.layout import FORMAT, FRAME, FRAME_BYTES_MAX, MAGIC, Header
from raftreg.core.snapshots.source import Source
from raftreg.core.snapshots.tables import Rows, Table
from raftreg.core.state import State
from raftreg.errors import RaftregError
from raftreg.runtime.steps import Steps, at_once

_INDEX_MAX = 1 << 62


class SnapshotError(RaftregError):
    """The bytes are not a complete snapshot of a known format."""

    code = "bad_snapshot"
    http_status = 400


class TableSummary(msgspec.Struct, frozen=True):
    """Size of a table in a snapshot."""

    rows: int
    bytes: int


class Summary(msgspec.Struct, frozen=True):
    """Contents of a snapshot.

    Attributes:
        data_format: The feature level plus one; see docs/reference/data-formats.md.
        tables: Size of each table by name.
        source: The rows that tell its cluster.
    """

    data_format: int
    tables: dict[str, TableSummary]
    source: Source


def restore(chunks: Iterable[bytes], cluster_level: int = NEWEST) -> State:
    """Decode a snapshot.

    Args:
        chunks: Its bytes.
        cluster_level: Feature level of the servers that must all come to the same result.

    Raises:
        SnapshotError: It is truncated, damaged or of an unknown format, it needs a higher level, or
            its rows are inconsistent.
    """
    return at_once(restoring(chunks, cluster_level))


def restoring(chunks: Iterable[bytes], cluster_level: int) -> Steps[State]:
    """Do the same as `restore`, in steps of about a millisecond."""
    tables: dict[Table, Rows] = {table: [] for table in Table}
    for table, payload in _read_frames(chunks):
        rows = _decode(table, payload)
        # The catalog adds the tags again. Their copies could fill the memory before that.
        tables[table].extend(map(without_tags, rows) if table is Table.CHECKS else rows)
        yield
    _check_header(tables)
    needed, former = _level(tables[Table.LEVEL]), FormerRules(cluster_level)
    if needed > cluster_level:
        raise SnapshotError(
            f"the snapshot needs feature level {needed}, and this cluster works at "
            f"{cluster_level}: upgrade all servers, and remove their feature_level_max"
        )
    if former.restore_needs_tags and tables[Table.TAGS_OMITTED]:
        raise SnapshotError("the checks of the snapshot lack the tags of their instances")
    state = State()
    try:
        for table in Table:
            if table.load is not None:
                yield from table.load(state, tables[table], tables) or ()
        if former.restore_needs_uses:
            _require_uses(state)
    except (KeyError, ValueError) as error:
        raise SnapshotError(f"the rows of the snapshot contradict each other: {error}") from error
    return state


def _require_uses(state: State) -> None:
    """Raise `KeyError` for a token of an auth method without a use."""
    for token in state.acl.tokens.values():
        if token.origin.method and token.accessor not in state.logins.used_ms:
            raise KeyError(token.accessor)


def summary(chunks: Iterable[bytes]) -> Summary:
    """Return the format of a snapshot and the size of its tables, without building a state.

    Raises:
        SnapshotError: As for `restore`, but the consistency of the rows is not checked.
    """
    sizes = dict.fromkeys(Table, (0, 0))
    source = Source()
    tables: dict[Table, Rows] = {table: [] for table in Table}
    for table, payload in _read_frames(chunks):
        rows = _decode(table, payload)
        source.note(table, rows)
        count, total_bytes = sizes[table]
        sizes[table] = (count + len(rows), total_bytes + len(payload))
        if table in (Table.HEADER, Table.LEVEL, Table.TRAILER):
            tables[table].extend(rows)
    _check_header(tables, {table: count for table, (count, _) in sizes.items()})
    named = {
        table.name.lower(): TableSummary(*sizes[table])
        for table in sorted(Table)
        if table not in (Table.HEADER, Table.LEVEL, Table.TAGS_OMITTED, Table.TRAILER)
    }
    return Summary(max(tables[Table.LEVEL], default=FIRST) + 1, named, source)


def header(chunks: Iterable[bytes]) -> Header:
    """Return the header of a snapshot; only reads the start.

    Raises:
        SnapshotError: The bytes do not start with a header.
    """
    for table, payload in _read_frames(chunks):
        rows = _decode(table, payload)
        if table is not Table.HEADER or not rows:
            break
        found: Header = rows[0]
        return found
    raise SnapshotError("the snapshot does not start with a header")


def _read_frames(chunks: Iterable[bytes]) -> Iterator[tuple[Table, bytes]]:
    """Return the table and payload of each frame, with verified checksums.

    Raises:
        SnapshotError: The bytes are no snapshot, or a frame is damaged, too large or unknown.
    """
    reader = _Reader(chunks)
    if reader.take(len(MAGIC)) != MAGIC:
        raise SnapshotError("this is not a raftreg snapshot")
    while not reader.at_end():
        number, length, crc = FRAME.unpack(reader.take(FRAME.size))
        if (table := _BY_NUMBER.get(number)) is None:
            raise SnapshotError(f"unknown table {number}: the snapshot is of a newer version")
        if length > FRAME_BYTES_MAX:
            raise SnapshotError(f"a frame of {length} bytes is over the limit")
        payload = reader.take(length)
        if zlib.crc32(payload) != crc:
            raise SnapshotError(f"table {table.name}: the checksum is wrong")
        yield table, payload


_BY_NUMBER = {int(table): table for table in Table}


class _Reader:
    """Reads exact numbers of bytes from chunks of any size."""

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._chunks = iter(chunks)
        self._chunk = b""
        self._at = 0

    def at_end(self) -> bool:
        """Return True if no bytes are left. May fetch the next chunk."""
        while self._at == len(self._chunk):
            chunk = next(self._chunks, None)
            if chunk is None:
                return True
            self._chunk, self._at = chunk, 0
        return False

    def take(self, count: int) -> bytes:
        """Return the next `count` bytes.

        Raises:
            SnapshotError: The snapshot ends before.
        """
        parts: list[bytes] = []
        while count:
            if self.at_end():
                raise SnapshotError("the snapshot is cut short")
            part = self._chunk[self._at : self._at + count]
            self._at += len(part)
            count -= len(part)
            parts.append(part)
        return b"".join(parts)


def _decode(table: Table, payload: bytes) -> Rows:
    try:
        return table.decoder.decode(payload)
    except msgspec.DecodeError as error:
        raise SnapshotError(f"table {table.name}: {error}") from error


def _check_header(tables: dict[Table, Rows], counts: dict[Table, int] | None = None) -> None:
    """Check the header, and compare the number of rows of each table with the trailer.

    Raises:
        SnapshotError: Rows are missing, or the format is unknown.
    """
    if len(tables[Table.HEADER]) != 1 or len(tables[Table.TRAILER]) != 1:
        raise SnapshotError("the snapshot is cut short")
    if counts is None:
        counts = {table: len(rows) for table, rows in tables.items()}
    trailer = tables[Table.TRAILER][0]
    wrong = [
        t.name for t in Table if t is not Table.TRAILER and trailer.get(t.name, 0) != counts[t]
    ]
    if wrong:
        raise SnapshotError(f"rows are missing from {', '.join(wrong)}")
    found: Header = tables[Table.HEADER][0]
    if found.format != FORMAT:
        raise SnapshotError(f"format {found.format} is not known here (known: {FORMAT})")
    if not 0 <= found.index < _INDEX_MAX:
        raise SnapshotError(f"index {found.index} is out of range")


def _level(rows: list[int]) -> int:
    """Return the feature level of a snapshot; the first level if it has no row.

    Raises:
        SnapshotError: This version does not know the level.
    """
    level = rows[-1] if rows else FIRST
    if level > NEWEST:
        raise SnapshotError(
            f"the snapshot is of a newer version: it has feature level {level}, known is {NEWEST}; "
            "use the version that saved it"
        )
    return level
