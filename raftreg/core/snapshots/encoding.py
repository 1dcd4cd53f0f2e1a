"""Encoding of the state as a snapshot; `layout.py` describes the format.

`snapshot` first copies the tables (only references, as rows are immutable) and encodes them lazily.
So the iterator can run in another thread while the state changes.
"""

import zlib
from collections.abc import Iterable, Iterator
from typing import Any

import msgspec

from raftreg.core.limits.sizes import without_tags
from raftreg.core.snapshots.layout import CHUNK_BYTES, FRAME, MAGIC, KVRow
from raftreg.core.snapshots.tables import Table
from raftreg.core.state import State
from raftreg.model import KVEntry

_ROW_BYTES = 32
#: Tables that make their rows on demand, from a copy. Making all at once would take long.
_FROM_COPIES = (Table.LAST_CHANGES, Table.LOCK_DELAYS)


_encode = msgspec.msgpack.Encoder().encode


def snapshot(state: State) -> Iterator[bytes]:
    """Copy all tables now, and return an iterator that encodes them in chunks of about 64 KiB."""
    tables = [(table, table.rows(state)) for table in Table if table.rows is not None]
    return _encode_tables([(t, rows if t in _FROM_COPIES else list(rows)) for t, rows in tables])


def _encode_tables(tables: list[tuple[Table, Iterable[Any]]]) -> Iterator[bytes]:
    """Encode the magic line, all tables, and the trailer with their numbers of rows."""
    yield MAGIC
    counts = {}
    for table, rows in tables:
        sized: Iterable[tuple[int, object]]
        if table is Table.KV:
            sized = map(_sized_kv_row, rows)
        elif table is Table.STAGED:
            sized = ((len(part), part) for part in rows)
        else:
            sized = map(_sized_row, map(without_tags, rows) if table is Table.CHECKS else rows)
        counts[table.name] = 0
        for batch in _batches(sized):
            counts[table.name] += len(batch)
            yield _frame(table, batch)
    yield _frame(Table.TRAILER, [counts])


def _batches(sized_rows: Iterable[tuple[int, object]]) -> Iterator[list[object]]:
    """Divide rows into frames of about one chunk. A larger row has its own frame."""
    batch: list[object] = []
    room_bytes = CHUNK_BYTES
    for size_bytes, row in sized_rows:
        room_bytes -= size_bytes + _ROW_BYTES
        if batch and room_bytes < 0:
            yield batch
            batch = []
            room_bytes = CHUNK_BYTES - size_bytes - _ROW_BYTES
        batch.append(row)
    if batch:
        yield batch


def _sized_row(row: object) -> tuple[int, msgspec.Raw]:
    """Encode a row, and return its size and the encoded row."""
    encoded = _encode(row)
    return len(encoded), msgspec.Raw(encoded)


def _sized_kv_row(e: KVEntry) -> tuple[int, KVRow]:
    """Return the approximate size of an entry, and its row without the TTL."""
    row = (e.key, e.value, e.flags, e.session, e.lock_index, e.create_index, e.modify_index)
    return len(e.key) + len(e.value), row


def _frame(table: Table, rows: list[Any]) -> bytes:
    """Encode a frame with its header and checksum."""
    payload = _encode(rows)
    return FRAME.pack(table, len(payload), zlib.crc32(payload)) + payload
