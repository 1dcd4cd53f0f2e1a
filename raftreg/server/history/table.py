"""The records of one history file as a table of SQLite. Only the history's thread uses it.

`sqlite3` takes the GIL again for each row of a result, which is slow beside a busy event loop. So
a statement inserts many records, and returns many records as one value.
"""

import os
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from itertools import chain, islice
from pathlib import Path
from typing import Any, Final, NamedTuple
from zlib import crc32

import msgspec

from raftreg.core.changes import fold
from raftreg.core.history.origin import Actor
from raftreg.core.history.records import Place, Record, Stored
from raftreg.core.kv.key_ranges import KeyRange
from raftreg.decoding import MsgpackDecoder
from raftreg.digests import blake2b
from raftreg.runtime.durable import sync_data

PAGE_BYTES: Final = 16_384
#: The index by name begins with the number of a block of records. So new records change only the
#: few pages of the last block, which saves most writes to the disk of the log. Blocks and rowids
#: follow the arrival of records, which differs among servers: no result may depend on them.
_BLOCK_RECORDS: Final = 8192
_STATEMENT_BYTES_MAX: Final = 256 * 1024
_TABLE_LEAF: Final = 0x0D
_COLUMNS: Final = 10
_PAIRS_MAX: Final = 256
#: An exclusive lock avoids the memory-mapped file, by which a full disk could kill the process.
#: An empty file needs no sync.
_SCHEMA: Final = f"""
PRAGMA locking_mode = EXCLUSIVE; PRAGMA page_size = {PAGE_BYTES}; PRAGMA synchronous = OFF;
PRAGMA auto_vacuum = INCREMENTAL; PRAGMA journal_mode = WAL;
PRAGMA secure_delete = ON; PRAGMA temp_store = MEMORY; PRAGMA cell_size_check = ON;
CREATE TABLE IF NOT EXISTS head (data);
CREATE TABLE IF NOT EXISTS records (idx, pos, time, block, name, born, node, mark, body, former);
CREATE UNIQUE INDEX IF NOT EXISTS by_place ON records (idx, pos);
CREATE INDEX IF NOT EXISTS by_name ON records (block, name, born, idx, pos, node);
CREATE INDEX IF NOT EXISTS by_mark ON records (mark, idx) WHERE mark > 0;
PRAGMA synchronous = NORMAL;
"""
_BLOCKS: Final = """
WITH RECURSIVE blocks(n) AS (
    SELECT min(block) FROM records UNION ALL
    SELECT (SELECT min(block) FROM records WHERE block > n) FROM blocks WHERE n IS NOT NULL
) SELECT n FROM blocks WHERE n IS NOT NULL"""
#: The blocks with a name in a range. Neighbouring keys are in few blocks.
_BLOCKS_WITH_NAMES: Final = f"""{_BLOCKS}
AND EXISTS (SELECT 1 FROM records WHERE block = n AND name BETWEEN ? AND ?)"""
_BISECT: Final = """
WITH RECURSIVE step(low, size) AS (
    SELECT 0, 1 << 61 UNION ALL
    SELECT coalesce((SELECT CASE WHEN time <= ? THEN idx END FROM records
                     WHERE idx >= low + size ORDER BY idx LIMIT 1), low), size / 2
    FROM step WHERE size > 0
) SELECT max(low) FROM step"""
_CORRUPT: Final = ("SQLITE_CORRUPT", "SQLITE_NOTADB")

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = MsgpackDecoder[list[Any]](list[tuple[Record, tuple[int, bytes] | None]]).decode
_NOT_KEPT: Final = _encode((0, b""))


class Unusable(Exception):
    """The content of a file can't be used. The arguments are its path and the reason."""

    def __str__(self) -> str:
        path, reason = self.args
        return f"{path}: {reason}; if this lasts, stop the server and move that file away"


class Where(NamedTuple):
    """A condition in SQL, with its parameters. `&` and `|` combine conditions."""

    sql: str = "1"
    params: tuple[Any, ...] = ()

    def __and__(self, other: Where) -> Where:
        return Where(f"({self.sql}) AND ({other.sql})", self.params + other.params)

    def __or__(self, other: Where) -> Where:
        return Where(f"{self.sql} OR {other.sql}", self.params + other.params)


def between(low: Place, high: Place) -> Where:
    """Select the records between two places, without those."""
    return Where("(idx, pos) > (?, ?) AND (idx, pos) < (?, ?)", (*low, *high))


def present_at(index: int, newest: int) -> Where:
    """Select the rows that were present at an index, and were replaced up to a newer index."""
    return Where("born BETWEEN 1 AND ? AND idx > ? AND idx <= ?", (index, index, newest))


def of_keys(keys: KeyRange) -> Where:
    """Select the records of some keys."""
    if keys[1] == keys[0] + "\0":
        return Where("name = ?", keys[:1])
    return Where("name >= ? AND name < ?", keys) if keys[1] else Where("name >= ?", keys[:1])


def of_service(name: str) -> Where:
    """Select the records of a service. "" selects hosts, their checks, erasures and restores."""
    return Where("name = ?", (fold(name),))


def of_nodes(names: Sequence[str]) -> Where:
    """Select the records on some hosts, and perhaps a few others."""
    hashes = str([crc32(fold(name).encode()) for name in names])
    return Where("+node IN (SELECT value FROM json_each(?))", (hashes,))


def mark_of(*names: str) -> int:
    """Return the mark of the failures of a check (node, id), or of removals from a service."""
    return int.from_bytes(blake2b(_encode(names), 7))


def replacements_mark(service: str) -> int:
    """Return the mark of the records of a service that have a `former_address`."""
    return mark_of(fold(service), "", "address")


def _search_columns(record: Record) -> tuple[str, int, int]:
    """Return the columns name, node and mark of a record that is not about a key."""
    name, mark = fold(record.service), 0
    if record.fails:
        mark = mark_of(record.node, record.name)
    elif record.kind == "instance" and record.action == "deleted":
        mark = mark_of(name)
    elif record.former_address:
        mark = replacements_mark(name)
    elif not name and record.kind not in ("node", "check", "erasure", "restore"):
        name = "\0"
    return name, crc32(fold(record.node).encode()), mark


class Table:
    """An open history file. Its methods raise `Unusable`, `OSError` and the errors of SQLite.

    Args:
        path: The file; None for a table in memory.

    Attributes:
        uncommitted_bytes: Size of the records since the last `commit`.
    """

    def __init__(self, path: Path | None) -> None:
        import sqlite3  # noqa: PLC0415 - a server also runs on a Python that was built without it

        #: Numbers of records of the prepared inserts. SQLite before 3.32 allows 999 parameters.
        self._inserts = (256 if sqlite3.sqlite_version_info >= (3, 32) else 96, 32, 4, 1)
        self._path = path or Path(":memory:")
        if path:
            path.touch(0o600)
        self._db = sqlite3.connect(self._path, timeout=0, isolation_level=None)
        self._values: list[Any] = []
        self._count = 0
        self.uncommitted_bytes = 0

    def open(self) -> bytes:
        """Create what is missing, and return the data of `commit`; b"" for a new file."""
        self.run(_SCHEMA, is_script=True)
        self._count = self.run("SELECT max(rowid) FROM records")[0] or 0
        head: bytes = self.run("SELECT max(data) FROM head")[0] or b""
        return head

    def close(self) -> None:
        """Close the file, without the records since the last `commit`."""
        self._db.close()

    def run(self, sql: str, params: Sequence[Any] = (), *, is_script: bool = False) -> Any:
        """Run a statement, and return the first row of its result; None without a row."""
        try:
            cursor = self._db.executescript(sql) if is_script else self._db.execute(sql, params)
            return cursor.fetchone()
        except self._db.DatabaseError as error:
            if getattr(error, "sqlite_errorname", "").startswith(_CORRUPT):
                raise Unusable(self._path, error) from error
            raise

    # -- writes --------------------------------------------------------------------------------

    def add(self, rows: Iterable[Stored], bytes_max: int) -> bool:
        """Add the records that the file lacks.

        Returns:
            True if it has stopped since `uncommitted_bytes` are above a limit: rows may be left.
        """
        values, size_bytes = self._values, self.uncommitted_bytes
        block, values_max = self._count // _BLOCK_RECORDS, self._inserts[0] * _COLUMNS
        for record, former in rows:
            if record.kind == "key":
                name, node, mark = record.name, 0, 0
            else:
                name, node, mark = _search_columns(record)
            # `sqlite3` binds a bytearray directly, but looks for an adapter for bytes and None.
            body = bytearray(_encode(record))
            row = bytearray(b"\0" if former is None else _encode((crc32(former), former)))
            values += (record.index, record.position, record.time_ms, block, name, record.born)
            values += (node, mark, body, row)
            size_bytes += len(body) + len(row)
            if size_bytes > bytes_max:
                break
            if len(values) >= values_max:
                self._insert()
                values, block = self._values, self._count // _BLOCK_RECORDS
        self.uncommitted_bytes = size_bytes
        return size_bytes > bytes_max

    def _insert(self) -> None:
        values, self._values = self._values, []
        self._count += len(values) // _COLUMNS
        if values and not self._db.in_transaction:
            self.run("BEGIN")
        for count in self._inserts:
            while len(values) >= count * _COLUMNS:
                rows = ",".join(["(?,?,?,?,?,?,?,?,?,?)"] * count)
                self.run(f"INSERT OR IGNORE INTO records VALUES {rows}", values[: count * _COLUMNS])
                del values[: count * _COLUMNS]

    def commit(self, head: bytes) -> None:
        """Write the added records, together with data that describes the file."""
        self._insert()
        self.run("REPLACE INTO head (rowid, data) VALUES (1, ?)", (head,))
        if self._db.in_transaction:
            self.run("COMMIT")
        self.uncommitted_bytes = 0

    def blank(self, conditions: Iterable[Where]) -> None:
        """Overwrite the replaced rows of some records with zeros, in the file and in its WAL.

        The length stays, so that no record moves; see `scrub`.
        """
        for where in conditions:
            self.run(
                f"UPDATE records SET former = zeroblob(length(former)) WHERE {where.sql} "
                f"AND length(former) > {len(_NOT_KEPT)} AND substr(former, 1, 1) != x'00'",
                where.params,
            )
        self.run("PRAGMA wal_checkpoint(TRUNCATE)")

    def rewrite(self, records: Sequence[Record]) -> None:
        """Replace stored records, and erase their replaced rows. Records may move; see `scrub`."""
        step = self._inserts[0]
        for start in range(0, len(records), step):
            rows = [
                (*each.place, bytearray(_encode(each))) for each in records[start : start + step]
            ]
            self.run(
                f"WITH new(i, p, data) AS (VALUES {','.join(['(?,?,?)'] * len(rows))}) "
                "UPDATE records SET body = (SELECT data FROM new WHERE i = idx AND p = pos), "
                f"former = CASE WHEN length(former) > {len(_NOT_KEPT)} THEN x'00' ELSE former END "
                "WHERE rowid IN (SELECT records.rowid FROM new CROSS JOIN records "
                "ON idx = i AND pos = p)",
                [value for row in rows for value in row],
            )

    def scrub(self) -> None:
        """Zero the unused middle of each leaf page.

        A deletion moves the neighbouring records, and `secure_delete` leaves their copies there.
        `VACUUM` would need the file's size again. See https://sqlite.org/fileformat2.html, 1.6.
        """
        self.run("PRAGMA wal_checkpoint(TRUNCATE)")
        self.run("PRAGMA shrink_memory")  # or the cache would write the copies back
        with self._path.open("r+b", buffering=_STATEMENT_BYTES_MAX) as file:
            for number, page in enumerate(iter(lambda: file.read(PAGE_BYTES), b"")):
                start, end = 8 + 2 * int.from_bytes(page[3:5]), int.from_bytes(page[5:7])
                is_leaf = page[0] == _TABLE_LEAF and end <= PAGE_BYTES
                if is_leaf and page.count(0, start, end) < end - start:
                    os.pwrite(file.fileno(), bytes(end - start), number * PAGE_BYTES + start)
            sync_data(file.fileno())

    # -- reads ---------------------------------------------------------------------------------

    def blocks(self) -> list[Where]:
        """Return a condition for each block, by which a long change is split."""
        numbers = self.run(f"SELECT json_group_array(n) FROM ({_BLOCKS})")[0]
        return [Where("block = ?", (number,)) for number in msgspec.json.decode(numbers)]

    def index_at(self, time_ms: int) -> int:
        """Return the index of the last record up to a time; 0 if there is none."""
        return int(self.run(_BISECT, (time_ms,))[0])

    def place_after(self, where: Where, order: str, count: int) -> Place | None:
        """Return the place of the record after so many others; None if there is none."""
        sql = f"SELECT idx, pos FROM records WHERE {where.sql} ORDER BY {order} LIMIT {count}, 1"
        place: Place | None = self.run(sql, where.params)
        return place

    def select(
        self, where: Where, by: str, order: str, limit: int, bytes_max: int = 0
    ) -> tuple[list[Stored], bool]:
        """Return some records, and whether a limit may have left out further ones.

        Args:
            where: The condition.
            by: The SQL index to use: "by_place", "by_name" or "by_mark".
            order: The order, in SQL. It must end with `idx` and `pos`, so that it has no ties.
            limit: Largest number of records.
            bytes_max: No record is added beyond this size. 0 leaves out the replaced rows.
        """
        ids, sizes = self._find(where, by, order, limit, bool(bytes_max))
        batches = _batches(ids, sizes, bytes_max or sys.maxsize)
        rows = [row for batch in batches for row in self._load(batch, bool(bytes_max))]
        return rows, len(rows) < len(ids) or len(ids) == limit

    def end_of_oldest(self, limit: int, bytes_max: int) -> tuple[int, int] | None:
        """Return index and time at which the oldest records reach a limit; None without records."""
        batches = [*_batches(*self._find(Where(), "by_place", "idx, pos", limit, True), bytes_max)]
        sql = "SELECT idx, time FROM records WHERE rowid = ?"
        return self.run(sql, batches[-1][-1:]) if batches else None

    def _find(
        self, where: Where, by: str, order: str, limit: int, with_rows: bool
    ) -> tuple[list[int], list[int]]:
        """Return the ids and the sizes of some records."""
        if by == "by_name":
            where &= Where(f"block IN ({_BLOCKS})")
        size = "length(body) + length(former)" if with_rows else "length(body)"
        found = self.run(
            f"SELECT json_group_array(id), json_group_array({size}) FROM (SELECT rowid AS id "
            f"FROM records INDEXED BY {by} WHERE {where.sql} ORDER BY {order} LIMIT {limit}) "
            "CROSS JOIN records ON records.rowid = id",
            where.params,
        )
        return msgspec.json.decode(found[0]), msgspec.json.decode(found[1])

    def last_marked(self, marks: list[int], newest: int) -> list[Record]:
        """Return the last record with each mark, up to an index."""
        ids = self.run(
            "SELECT json_group_array((SELECT rowid FROM records WHERE mark > 0 AND mark = value "
            "AND idx <= ? ORDER BY idx DESC, pos DESC LIMIT 1)) FROM json_each(?)",
            (newest, str(marks)),
        )
        return [each for each, _ in self._load([*filter(None, msgspec.json.decode(ids[0]))], False)]

    def last_of_keys(self, after: int, ends: Mapping[str, int]) -> Iterator[Record]:
        """Yield the last record of each key between an index and the key's index in `ends`."""
        pairs = iter(ends.items())
        while some := [*islice(pairs, _PAIRS_MAX)]:
            (ids,) = self.run(
                f"WITH wanted(key, until) AS (VALUES {','.join(['(?,?)'] * len(some))}) "
                "SELECT json_group_array((SELECT rowid FROM records INDEXED BY by_name WHERE "
                f"block IN ({_BLOCKS_WITH_NAMES}) AND name = key AND idx > ? AND idx < until "
                "ORDER BY idx DESC LIMIT 1)) FROM wanted",
                (*chain.from_iterable(some), min(some)[0], max(some)[0], after),
            )
            yield from (
                row for row, _ in self._load([*filter(None, msgspec.json.decode(ids))], False)
            )

    def _load(self, ids: list[int], with_rows: bool) -> Iterator[Stored]:
        """Read records as one msgpack array of pairs, and verify the checksums of their rows."""
        row = "CASE WHEN ? AND substr(former, 1, 1) != x'00' THEN former ELSE x'c0' END"
        # Before SQLite 3.37, the result of `group_concat` ends at its first zero byte.
        (data,) = self.run(
            f"SELECT group_concat(hex(x'92' || body || {row}), '') "
            "FROM json_each(?) CROSS JOIN records ON records.rowid = value",
            (with_rows, str(ids)),
        )
        try:
            pairs = _decode(b"\xdd" + len(ids).to_bytes(4) + bytes.fromhex(data or ""))
        except msgspec.DecodeError as error:
            raise Unusable(self._path, f"a record can't be decoded: {error}") from error
        for record, former in pairs:
            if former and crc32(former[1]) != former[0]:
                raise Unusable(self._path, "a row has a wrong checksum")
            yield record, former and former[1]


def check_sqlite() -> None:
    """Write and read a record in memory. Raises `RuntimeError` if this SQLite fails at that."""
    stored = Record(2, 0, 0, Actor(), "key", "deleted", "\0é", 1), bytes(range(256))
    with closing(Table(None)) as table:
        failure = f"SQLite {table.run('SELECT sqlite_version()')[0]} fails a test in memory"
        try:
            table.open()
            table.add([stored], PAGE_BYTES)
            table.commit(b"")
            where = between((1, 0), (3, 0)) & of_keys(("\0", ""))
            found, _ = table.select(where, "by_name", "name", 2, PAGE_BYTES)
        except Exception as error:
            raise RuntimeError(f"{failure}: {error}") from error
    if found != [stored]:
        raise RuntimeError(failure)


def _batches(ids: list[int], sizes: list[int], bytes_max: int) -> Iterator[list[int]]:
    """Split ids into lists for one statement each, and stop after a size."""
    start, batch_bytes = 0, 0
    for stop, size in enumerate(sizes, 1):
        batch_bytes += size
        if batch_bytes >= min(_STATEMENT_BYTES_MAX, bytes_max) or stop == len(ids):
            yield ids[start:stop]
            start, batch_bytes, bytes_max = stop, 0, bytes_max - batch_bytes
            if bytes_max <= 0:
                return
