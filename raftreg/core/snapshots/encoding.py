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


_encode = msgspec.msgpack.Encoder().encode


def snapshot(state: State) -> Iterator[bytes]:
    """Copy all tables now, and return an iterator that encodes them in chunks of about 64 KiB."""
    tables = [(table, list(table.rows(state))) for table in Table if table.rows is not None]
    return _encode_tables(tables)


def _encode_tables(tables: list[tuple[Table, list[Any]]]) -> Iterator[bytes]:
    """Encode the magic line, all tables, and the trailer with their numbers of rows."""
    yield MAGIC
    for table, rows in tables:
        if table is Table.KV:
            yield from _frames(table, map(_sized_kv_row, rows))
        elif table is Table.STAGED:
            yield from _frames(table, ((len(part), part) for part in rows))
        elif table is Table.CHECKS:
            yield from _frames(table, map(_sized_row, map(without_tags, rows)))
        else:
            yield from _frames(table, map(_sized_row, rows))
    yield _frame(Table.TRAILER, [{table.name: len(rows) for table, rows in tables}])


def _frames(table: Table, sized_rows: Iterable[tuple[int, object]]) -> Iterator[bytes]:
    """Encode rows in frames of about one chunk. A larger row has its own frame."""
    batch: list[object] = []
    room_bytes = CHUNK_BYTES
    for size_bytes, row in sized_rows:
        room_bytes -= size_bytes + _ROW_BYTES
        if batch and room_bytes < 0:
            yield _frame(table, batch)
            batch = []
            room_bytes = CHUNK_BYTES - size_bytes - _ROW_BYTES
        batch.append(row)
    if batch:
        yield _frame(table, batch)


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
