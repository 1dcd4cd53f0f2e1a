"""A history file: the spans that it covers, its size, and the erasure and expiry of its content."""

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

import msgspec

from raftreg.core.history import spans
from raftreg.core.history.ages import Ages, Mark
from raftreg.core.history.erasures import Erased, erasure_of, without_outputs
from raftreg.core.history.records import END, Part, Record, Stored
from raftreg.core.history.rules import ALL_KEYS, Erasure, HistoryRules
from raftreg.core.history.spans import Span, Spans
from raftreg.core.kv.key_ranges import prefix_range
from raftreg.decoding import MsgpackDecoder
from raftreg.runtime.slices import Busy
from raftreg.server.history.table import (
    PAGE_BYTES,
    Table,
    Unusable,
    Where,
    between,
    of_keys,
    of_nodes,
    of_service,
)

SPANS_MAX: Final = 256
_WAL_BYTES_MAX: Final = 4 << 20
_CACHE_PAGES_MIN: Final = 32
_CACHE_PAGES_MAX: Final = 96
#: Records that one statement deletes or changes.
_STEP_RECORDS: Final = 4096
WITHHELD: Final = (
    "the server has missed erasures, and withholds older values until another server names the "
    "erased keys and services"
)


class Head(msgspec.Struct):
    """Description of a file, which is committed together with its records.

    Attributes:
        owner: Id of the server. The indexes of another server's file may mean other commands.
        floor: Records up to this index were dropped on purpose, and are not fetched again.
        erased_index, expired_index: Erasures, and the expiry of values, are done up to these.
        skipped: Prefixes of the keys of which the file has no values.
        has_deleted: Records were deleted or rewritten since the last `Table.scrub`.
        missed_index: Unknown erasures lie after `erased_index`, up to this index; 0 for none.
            The values before it are neither erased nor shown.
        listed_index: The erasures after `missed_index` are done up to this one.
        marks: Those of `Ages`.
    """

    owner: str
    spans: Spans = ()
    floor: int = 1
    erased_index: int = 0
    expired_index: int = 0
    skipped: tuple[str, ...] = ()
    has_deleted: bool = False
    missed_index: int = 0
    listed_index: int = 0
    marks: tuple[Mark, ...] = ()

    @property
    def done_index(self) -> int:
        """Index up to which the erasures are done for all values that are shown."""
        return max(self.erased_index, self.listed_index)


_head_decoder: Final = MsgpackDecoder[Head](Head)


class HistoryFile:
    """The file of one part of the history; see `Table` for the errors.

    Attributes:
        partial: For commands that are being fetched, the position from which all records are here.
    """

    def __init__(self, directory: Path, part: Part, owner: str, ages: Ages) -> None:
        self.path, self.part = directory / f"{part}.db", part
        self.table = Table(self.path)
        self.head = Head(owner)
        self.partial: dict[int, int] = {}
        self._pages_max = self._wal_bytes = 0
        self._erased: Erased | None = None
        self._ages = ages

    def open(self) -> None:
        """Read the head of the file."""
        if data := self.table.open():
            try:
                head = _head_decoder.decode(data)
            except msgspec.DecodeError as error:
                raise Unusable(self.path, f"its head can't be decoded: {error}") from error
            if head.owner == self.head.owner:
                self.head = head
                self._ages.add(head.marks)
            elif self.table.run("SELECT 1 FROM records LIMIT 1"):
                raise Unusable(self.path, "it belongs to another server")

    def gaps(self, after: int, last: int, now_ms: int) -> list[Span]:
        """Return the gaps that have a command after one index, up to and with another."""
        return list(spans.missing(self.head.spans, after, last, now_ms))

    def check_shown(self, rows: Iterable[Stored]) -> None:
        """Raise `Busy` if a missed erasure may name one of these values."""
        if any(row and record.index < self.head.missed_index for record, row in rows):
            raise Busy(f"{WITHHELD}; retry later, or ask another server")

    def shown(self, record: Record) -> Record:
        """Return a record without the outputs that a missed erasure may name."""
        return without_outputs(record) if record.index < self.head.missed_index else record

    def erasures(self, part: Part, after: int, last: int) -> Iterator[Erasure]:
        """Yield the recorded erasures for a part after one index, up to and with another."""
        low = (after, END)
        while rows := self.table.select(
            between(low, (last, END)), "by_place", "idx, pos", _STEP_RECORDS
        )[0]:
            yield from filter(None, (erasure_of(record, part) for record, _ in rows))
            low = rows[-1][0].place

    # -- new records ---------------------------------------------------------------------------

    def begin(self, erasures: list[Erasure]) -> None:
        """Prepare for records to which these erasures were not applied yet."""
        self._erased = Erased(erasures) if erasures else None

    def add(self, rows: Iterable[Stored]) -> None:
        """Add records, without the values that must not be kept. Many are committed in parts."""
        kept = self._kept(rows)
        while self.table.add(kept, self._wal_bytes // 4):
            self._commit()

    def _kept(self, rows: Iterable[Stored]) -> Iterator[Stored]:
        head, erased, skipped = self.head, self._erased, self.head.skipped
        for row in rows:
            record, former = row
            if record.index <= head.floor:
                continue
            if record.kind != "key":
                is_erased = erased and record in erased
                yield (without_outputs(record), None if former else former) if is_erased else row
            elif not former:
                yield row
            elif skipped and record.name.startswith(skipped):
                yield record, b""
            elif record.index <= head.expired_index or (erased and record in erased):
                yield record, None
            else:
                yield row

    def cover(self, span: Span) -> None:
        """Commit the added records, which are all that a span has."""
        self.extend(span)
        self._commit()

    def extend(self, span: Span) -> None:
        """Add a span to the head in memory. The next commit stores it.

        Above `SPANS_MAX`, the shortest inner span becomes part of a gap. Its records stay.
        """
        head = self.head
        for new in spans.cut((span,), head.floor, span.to_ms):
            head.spans = spans.joined(head.spans, new)
        if len(head.spans) > SPANS_MAX:
            shortest = min(head.spans[1:-1], key=lambda each: each.last - each.after)
            head.spans = tuple(each for each in head.spans if each != shortest)

    def _commit(self) -> None:
        has_grown = self.table.uncommitted_bytes > 0
        self._save()
        if has_grown:
            self._trim()

    def _save(self) -> None:
        self.head.marks = self._ages.marks
        self.table.commit(msgspec.msgpack.encode(self.head))

    # -- old records ---------------------------------------------------------------------------

    def limit(self, size_bytes: int) -> None:
        """Set the size of the file with its WAL. A larger file loses its oldest records."""
        wal_bytes = min(size_bytes // 4, _WAL_BYTES_MAX)
        pages_max = (size_bytes - wal_bytes * 3 // 2) // PAGE_BYTES
        if pages_max == self._pages_max:
            return
        self._pages_max, self._wal_bytes = pages_max, wal_bytes
        run, step = self.table.run, wal_bytes // PAGE_BYTES
        # A file with a small share of the history has few writes, and needs no large cache.
        run(f"PRAGMA cache_size = {min(max(pages_max // 256, _CACHE_PAGES_MIN), _CACHE_PAGES_MAX)}")
        run(f"PRAGMA wal_autocheckpoint = {step}")
        run(f"PRAGMA journal_size_limit = {wal_bytes}")
        self._trim()
        self.release(pages_max)

    def release(self, pages: int = 0) -> None:
        """Give unused pages back to the disk, until the file has no more than so many."""
        run, step = self.table.run, self._wal_bytes // PAGE_BYTES
        excess = min(run("PRAGMA page_count")[0] - pages, run("PRAGMA freelist_count")[0])
        for _ in range(0, excess, step):
            run(f"PRAGMA incremental_vacuum({step})", is_script=True)

    def _trim(self) -> None:
        """Drop the oldest records until the file has room."""
        run = self.table.run
        used = "SELECT page_count - freelist_count FROM pragma_page_count, pragma_freelist_count"
        while run(used)[0] > self._pages_max:
            oldest = self.table.end_of_oldest(_STEP_RECORDS, self._wal_bytes // 8)
            if not oldest:
                return
            self.drop(*oldest)

    def drop(self, index: int, time_ms: int) -> None:
        """Drop the records up to an index, which had this time. Nothing else deletes a record."""
        if index > self.head.floor:
            self.head.floor, self.head.spans = index, spans.cut(self.head.spans, index, time_ms)
            self.head.has_deleted = True
            self._save()
        oldest = f"SELECT rowid FROM records WHERE idx <= ? LIMIT {_STEP_RECORDS}"
        while self.table.run(oldest, (index,)):
            self.table.run(f"DELETE FROM records WHERE rowid IN ({oldest})", (index,))

    def expire_records(self, index: int, due_ms: int) -> None:
        """Drop the records and gaps up to an index. The rest begins at a wall time, or before."""
        first = self.table.run(
            "SELECT time FROM records WHERE idx > ? ORDER BY idx LIMIT 1", (index,)
        )
        self.drop(index, min(due_ms, first[0] - 1) if first else due_ms)

    def expire_values(self, index: int) -> None:
        """Erase the values that were replaced up to an index."""
        if index > (done := self.head.expired_index):
            self.table.blank([Where("idx > ? AND idx <= ?", (done, index))])
            self.head.expired_index = index
            self._save()

    def erase(self, rules: HistoryRules, skipped: tuple[str, ...] = ()) -> None:
        """Erase the values that new erasures, or new prefixes to skip, name."""
        head = self.head
        if rules.erased_index <= head.done_index and skipped == head.skipped:
            return
        erasures = rules.after(head.done_index)
        if rules.dropped_index > head.done_index:
            if head.spans and not head.missed_index:  # no command is recorded before its erasures
                head.erased_index = max(head.erased_index, head.spans[-1].last)
            head.missed_index = rules.dropped_index
        if any(each.keys == ALL_KEYS for each in erasures):
            head.missed_index = 0
        prefixes = set(skipped) - set(head.skipped)
        head.listed_index, head.skipped = max(head.done_index, rules.erased_index), skipped
        self._blank([*erasures, *(Erasure(1 << 62, prefix_range(each)) for each in prefixes)])

    def erase_missed(self, other: HistoryFile) -> None:
        """Do the missed erasures once another file has all their records, or no value is left."""
        head = self.head
        if not (last := head.missed_index):
            return
        unexpired = "SELECT 1 FROM records WHERE idx > ? AND idx < ? LIMIT 1"
        has_values = self.table.run(unexpired, (head.expired_index, last))
        if not (has_values and other.gaps(head.erased_index, last, 0)):
            head.missed_index = 0
            self._blank(other.erasures(self.part, head.erased_index, last))

    def _blank(self, erasures: Iterable[Erasure]) -> None:
        """Erase values and their copies, and then save the head."""
        head, blocks = self.head, self.table.blocks()
        due = (of_keys(each.keys) & Where("+idx < ?", (each.index,)) for each in erasures)
        if self.part == "catalog":
            for each in erasures:
                self._rewrite(each, blocks)
        elif blocks:
            self.table.blank(block & where for where in due for block in blocks)
        if head.has_deleted:
            self.table.scrub()
            head.has_deleted = False
        if not head.missed_index:
            head.erased_index = head.done_index
        self._save()

    def _rewrite(self, erasure: Erasure, blocks: list[Where]) -> None:
        """Erase the former rows of a service or a host, and the outputs in its records."""
        (kind, _, name), erased = erasure.keys[0].partition(" "), Erased([erasure])
        where = of_service(name) if kind == "service" else of_service("") & of_nodes([name])
        for block in blocks:
            rows, _ = self.table.select(block & where, "by_name", "name", 1 << 30)
            records = [without_outputs(record) for record, _ in rows if record in erased]
            if records and not self.head.has_deleted:
                self.head.has_deleted = True
                self._save()
            self.table.rewrite(records)
