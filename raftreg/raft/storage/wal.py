"""Write-ahead log: records in segment files, synced in batches (group commit).

`append` assigns a log sequence number (LSN) to a record and keeps it in memory. `flush` writes and
syncs the collected records as one batch in another thread. Records that arrive meanwhile form the
next batch, which starts as soon as the sync ends (group commit, DeWitt et al., SIGMOD 1984). Before
a server promises something to a peer or client, it waits until `durable_lsn` has reached the LSN of
that promise.

A failed write or sync is final: the log accepts no more records and calls `on_failure` once.

Segments hold consecutive LSNs. Each one starts with the caller's preamble: records that repeat the
data, other than entries, that is still needed from older segments. Compaction therefore only
removes whole old segments. `segment.py` describes the format and the rule for cutting a torn tail.
"""

import enum
from collections import deque
from collections.abc import Callable, Iterable
from typing import NamedTuple, Self

import msgspec

from raftreg.raft.errors import CorruptLog, DiskFailure
from raftreg.raft.storage import segment
from raftreg.raft.storage.disk import Disk, Handle, temporary_name
from raftreg.raft.storage.segment import Damage, SegmentReader

SEGMENT_BYTES_MAX = 64 << 20
#: A crash can damage at most one batch. The limit also bounds the time of one sync.
BATCH_BYTES_MAX = 8 << 20
#: Records that wait for the disk. Above this the disk is considered dead.
UNSYNCED_BYTES_MAX = 256 << 20
#: Zeros that are written ahead of the records at once; see `Disk.open_append`.
ZEROS_BYTES = 128 << 10

type Replay = Callable[[int, int, bytes], None]
type Preamble = Callable[[], Iterable[tuple[int, bytes]]]


class Recovery(msgspec.Struct, frozen=True):
    """Result of opening a log.

    Attributes:
        created: There was no log; this one is new and empty.
        segments: Number of segment files read.
        records: Number of records replayed.
        cut_bytes: Size of the torn tail that was cut off the last segment, without the zeros at
            its end.
        cut_file: Name of that segment; "" if nothing was cut.
        cut_offset: Offset of the tail in bytes.
        cut_reason: Damage of the first record in the tail.
    """

    created: bool = False
    segments: int = 0
    records: int = 0
    cut_bytes: int = 0
    cut_file: str = ""
    cut_offset: int = 0
    cut_reason: str = ""


class _Place(enum.Enum):
    """Position of a pending record in the segments."""

    HERE = enum.auto()
    FIRST_OF_SEGMENT = enum.auto()
    PREAMBLE = enum.auto()


class _Pending(NamedTuple):
    """Record that waits for the disk. `size` is that of its payload."""

    place: _Place
    kind: int
    parts: tuple[bytes, ...]
    size: int


class _Segment(NamedTuple):
    """Segment file, with the LSN of its first record."""

    name: str
    first_lsn: int


def _ignore_lsn(_lsn: int) -> None:
    pass


def _ignore_failure(_error: OSError) -> None:
    pass


class Wal:
    """Write-ahead log. Use `open` to create it. It belongs to the thread of the event loop.

    Attributes:
        on_durable: Called on the event loop with `durable_lsn` after each sync.
        on_failure: Called on the event loop, once, with the error that ended the log.
        recovery: Result of `open`.
        room_bytes: A segment ends at this size if it is below `segment_bytes`, for a small disk.
    """

    def __init__(self, disk: Disk, preamble: Preamble, segment_bytes: int) -> None:
        self._disk = disk
        self._preamble = preamble
        self._segment_bytes = segment_bytes
        self._segments: list[_Segment] = []
        self._active: Handle
        self._seed = 0
        self._offset = 0
        self._last_mark = 0
        self._planned_bytes = 0
        self._lsn = 0
        self._written_lsn = 0
        self._durable_lsn = 0
        self._pending: deque[_Pending] = deque()
        self._pending_bytes = 0
        self._busy = False
        self._closed = False
        self._failure: OSError | None = None
        self._drop: tuple[int, int] | None = None
        self._removing = False
        self.on_durable: Callable[[int], None] = _ignore_lsn
        self.on_failure: Callable[[OSError], None] = _ignore_failure
        self.recovery = Recovery()
        self.room_bytes = segment_bytes

    @classmethod
    def open(
        cls,
        disk: Disk,
        *,
        replay: Replay,
        preamble: Preamble,
        segment_bytes: int = SEGMENT_BYTES_MAX,
    ) -> Self:
        """Replay the log and prepare it for appending.

        Args:
            disk: Directory of the log.
            replay: Called with (lsn, kind, payload) for each record in order. It raises ValueError
                if the record can't follow the earlier ones; this is reported as corruption.
            preamble: Returns the records (kind, payload) with which a new segment must start.
                Called inside `append`, before the appended record takes effect.
            segment_bytes: Size at which a new segment is started.

        Raises:
            CorruptLog: Synced data is damaged. Nothing was changed.
            DiskFailure: The disk can't be read or written.
        """
        wal = cls(disk, preamble, segment_bytes)
        try:
            wal._recover(replay)
        except OSError as error:
            raise DiskFailure(f"the log can't be opened: {error}") from error
        return wal

    @property
    def lsn(self) -> int:
        """LSN of the last appended record; 0 for an empty log."""
        return self._lsn

    @property
    def durable_lsn(self) -> int:
        """LSN up to which all records are on disk."""
        return self._durable_lsn

    @property
    def unsynced_bytes(self) -> int:
        """Size of the records that are not part of a sync yet; used for backpressure."""
        return self._pending_bytes

    @property
    def segment_names(self) -> list[str]:
        """Names of the segment files, oldest first."""
        return [each.name for each in self._segments]

    def append(self, kind: int, *parts: bytes) -> int:
        """Append a record whose payload is the concatenation of `parts`.

        Args:
            kind: 1 to 15; the caller defines the meaning.
            *parts: Pieces of the payload; they must not change afterwards.

        Returns:
            LSN of the record. The record is durable once `durable_lsn` has reached it.

        Raises:
            DiskFailure: The log has failed or is closed, or too many bytes wait for the disk. In
                the last case the log fails now, for good.
            ValueError: Kind or size is out of range.
        """
        self._check_usable()
        if not 0 < kind < segment.MARK:
            raise ValueError(f"record kind {kind} is not in 1..{segment.MARK - 1}")
        size = sum(map(len, parts))
        if size > segment.PAYLOAD_BYTES_MAX:
            raise ValueError(f"a record of {size} bytes; at most {segment.PAYLOAD_BYTES_MAX}")
        planned_bytes = self._planned_bytes + size
        if planned_bytes > self._segment_bytes or planned_bytes > self.room_bytes:
            self._plan_segment()
        return self._enqueue(_Place.HERE, kind, parts, size)

    def roll(self) -> None:
        """Start a segment. Raises `DiskFailure`; see `append`."""
        self._check_usable()
        self._plan_segment()

    def begin_anew(self, records: Iterable[tuple[int, bytes]]) -> None:
        """Start a segment, and remove all older ones once it is durable.

        Args:
            records: (kind, payload) of everything that is still needed from the older segments,
                besides the preamble. They reach the disk with the segment, all or none.

        Raises:
            DiskFailure: See `append`.
        """
        first_lsn = self._lsn + 1
        self.roll()
        for kind, payload in records:
            self._enqueue(_Place.PREAMBLE, kind, (payload,), len(payload))
        self.drop_before(first_lsn)

    @property
    def is_removing(self) -> bool:
        """True until the segments that `drop_before` has named are gone."""
        return self._drop is not None or self._removing

    def flush(self) -> None:
        """Sync the appended records. If a sync is in progress, they follow after it."""
        if not self._busy:
            self._advance()

    def drop_before(self, lsn: int) -> None:
        """Remove the segments whose records are all older than `lsn`.

        This happens in the background, once everything appended so far is durable. After a crash
        the remaining segments are still consecutive.
        """
        self._drop = (lsn if self._drop is None else max(lsn, self._drop[0]), self._lsn)
        self._remove_dropped()

    def close(self) -> None:
        """Make everything durable and close the files. Callbacks may run during this call.

        Raises:
            DiskFailure: The disk has failed; records that were not durable are lost.
        """
        if self._closed:
            return
        while self._failure is None and (self._busy or self._pending):
            self.flush()
            self._disk.wait_idle()
        self._closed = True
        self._active.close()
        if self._failure is not None:
            raise DiskFailure(f"the log had failed: {self._failure}") from self._failure

    # Appending.

    def _check_usable(self) -> None:
        """Refuse a record after a failure or `close`, and fail if too many bytes wait.

        Raises:
            DiskFailure: The log can't be used.
        """
        if self._failure is not None:
            raise DiskFailure(f"the log has failed: {self._failure}") from self._failure
        if self._closed:
            raise DiskFailure("the log is closed")
        if self._pending_bytes > UNSYNCED_BYTES_MAX:
            waiting = f"{self._pending_bytes} bytes wait for a disk that does not answer"
            self._fail(TimeoutError(waiting))
            raise DiskFailure(waiting)

    def _plan_segment(self) -> None:
        """Start a new segment at this point of the queue, with the caller's preamble."""
        place = _Place.FIRST_OF_SEGMENT
        self._planned_bytes = segment.HEADER_BYTES
        for kind, payload in self._preamble():
            self._enqueue(place, kind, (payload,), len(payload))
            place = _Place.PREAMBLE

    def _enqueue(self, place: _Place, kind: int, parts: tuple[bytes, ...], size: int) -> int:
        """Add a record to the queue and return its LSN."""
        self._pending.append(_Pending(place, kind, parts, size))
        self._pending_bytes += size
        self._planned_bytes += size + segment.PREFIX_BYTES
        self._lsn += 1
        return self._lsn

    # Group commit: one disk operation at a time; the next one starts when it ends.

    def _advance(self) -> None:
        """Start the next disk operation: write a batch, or seal the segment before a new one."""
        if self._failure is not None or not self._pending:
            return
        self._busy = True
        if self._pending[0].place is _Place.FIRST_OF_SEGMENT:
            # The last mark of the old segment must be on disk before a new segment exists: only
            # then is any damage in an earlier segment known to be corruption.
            self._disk.seal(self._active, self._on_sealed)
        else:
            self._write_batch()

    def _write_batch(self) -> None:
        data = self._encode(self._take_batch())
        self._active.write(data)
        self._disk.sync(self._active, self._on_synced, after=self._encode_mark())

    def _take_batch(self) -> list[_Pending]:
        """Remove records of the present segment from the queue, up to `BATCH_BYTES_MAX`."""
        batch: list[_Pending] = []
        size = 0
        while self._pending and self._pending[0].place is not _Place.FIRST_OF_SEGMENT:
            size += self._pending[0].size
            if batch and size > BATCH_BYTES_MAX:
                break
            batch.append(self._pending.popleft())
        return batch

    def _encode(self, batch: list[_Pending]) -> bytes:
        """Encode records for the next offsets of the present segment, and count them as written."""
        pieces: list[bytes] = []
        for record in batch:
            pieces += segment.encode_record(self._seed, self._offset, record.kind, record.parts)
            self._offset += segment.PREFIX_BYTES + record.size
            self._pending_bytes -= record.size
        self._written_lsn += len(batch)
        return b"".join(pieces)

    def _encode_mark(self) -> bytes:
        """Encode the mark that proves that all records so far were synced. Advances the offset."""
        mark = segment.encode_mark(self._seed, self._offset, self._written_lsn)
        self._offset += len(mark)
        return mark

    def _succeeded(self, error: OSError | None) -> bool:
        """Handle the result of a disk operation.

        Returns:
            False after an error, and if the log had already been given up because the disk was too
                slow.
        """
        if error is not None:
            self._fail(error)
        return self._failure is None

    def _on_synced(self, error: OSError | None) -> None:
        if self._succeeded(error):
            self._became_durable()

    def _on_sealed(self, error: OSError | None) -> None:
        """Create the next segment, after the last mark of the present one is on disk."""
        if not self._succeeded(error):
            return
        first_lsn = self._written_lsn + 1
        name = segment.segment_name(first_lsn)
        content = self._begin_segment(first_lsn, self._take_preamble())
        self._segments.append(_Segment(name, first_lsn))
        self._disk.write_durably_later(name, content, self._on_created)

    def _take_preamble(self) -> list[_Pending]:
        """Remove the preamble of a new segment from the queue."""
        preamble = [self._pending.popleft()]
        while self._pending and self._pending[0].place is _Place.PREAMBLE:
            preamble.append(self._pending.popleft())
        return preamble

    def _begin_segment(self, first_lsn: int, preamble: list[_Pending]) -> bytes:
        """Return the first content of a new segment, which becomes the present one."""
        header, self._seed = segment.encode_header(first_lsn, self._disk.nonce(segment.NONCE_BYTES))
        self._offset = len(header)
        return header + self._encode(preamble) + self._encode_mark()

    def _on_created(self, error: OSError | None) -> None:
        """Append to the new segment from now on."""
        if not self._succeeded(error):
            return
        self._active.close()
        try:
            self._active = self._disk.open_append(self._segments[-1].name, ZEROS_BYTES)
        except OSError as failure:
            self._fail(failure)
            return
        self._became_durable()

    def _became_durable(self) -> None:
        """Process the end of a sync.

        This starts the next one, removes old segments, and notifies the owner.
        """
        self._busy = False
        self._durable_lsn = self._written_lsn
        # Start the next sync first, so that the disk works during the callback.
        self._advance()
        self._remove_dropped()
        self.on_durable(self._durable_lsn)

    def _fail(self, error: OSError) -> None:
        """Stop using the log for good, and notify the owner once."""
        if self._failure is not None:
            return
        self._failure = error
        self._busy = False
        self._pending.clear()
        self.on_failure(error)

    # Compaction.

    def _remove_dropped(self) -> None:
        """Remove the segments that `drop_before` has named, if its position is durable by now."""
        if self._drop is None or self._removing or self._drop[1] > self._durable_lsn:
            return
        keep_from, _ = self._drop
        self._drop = None
        count = 0
        while count + 1 < len(self._segments) and self._segments[count + 1].first_lsn <= keep_from:
            count += 1
        if count:
            self._removing = True
            names = [each.name for each in self._segments[:count]]
            del self._segments[:count]
            self._disk.remove_later(names, self._on_removed)

    def _on_removed(self, error: OSError | None) -> None:
        """Continue with the next removal; an error ends the log."""
        self._removing = False
        if error is not None:
            self._fail(error)
            return
        self._remove_dropped()

    # Recovery.

    def _recover(self, replay: Replay) -> None:
        """Replay all segments and continue the last one. Without segments, create a new log."""
        names = [name for name in self._disk.list() if segment.first_lsn_of(name) is not None]
        if not names:
            self._create_first()
            return
        records = 0
        for name in names:
            records += self._replay_segment(name, replay, last=name == names[-1])
        self.recovery = msgspec.structs.replace(self.recovery, segments=len(names), records=records)
        self._remove_leftovers()
        self._resume(names[-1])

    def _create_first(self) -> None:
        """Create the first segment of a new log."""
        self._remove_leftovers()
        self._plan_segment()
        name = segment.segment_name(1)
        self._disk.write_durably(name, self._begin_segment(1, self._take_preamble()))
        self._segments = [_Segment(name, 1)]
        self._active = self._disk.open_append(name, ZEROS_BYTES)
        self._durable_lsn = self._written_lsn
        self.recovery = Recovery(created=True)

    def _remove_leftovers(self) -> None:
        """Remove segments that a crash has left unfinished."""
        for name in self._disk.list():
            stem = name.removesuffix(".tmp")
            if segment.first_lsn_of(stem) is not None and name == temporary_name(stem):
                self._disk.remove(name)

    def _replay_segment(self, name: str, replay: Replay, *, last: bool) -> int:
        """Replay a segment and return its number of records. `last`: it may have a torn tail.

        Raises:
            CorruptLog: Synced data is damaged, or a segment before this one is missing.
        """
        try:
            reader = SegmentReader(self._disk, name)
        except Damage as damage:
            raise CorruptLog(name, damage.offset, damage.reason) from damage
        self._check_succession(name, reader.header.first_lsn)
        self._segments.append(_Segment(name, reader.header.first_lsn))
        self._seed = reader.header.seed
        self._offset = self._last_mark = segment.HEADER_BYTES
        before = self._lsn
        try:
            for record in reader.records():
                self._replay_record(name, record, replay)
                self._offset = record.end
        except Damage as damage:
            self._judge(reader, damage, last=last)
        return self._lsn - before

    def _check_succession(self, name: str, first_lsn: int) -> None:
        """Require that a segment begins after the last record of the one before.

        Raises:
            CorruptLog: A segment is missing, or the file has the name of another one.
        """
        if first_lsn != segment.first_lsn_of(name):
            raise CorruptLog(name, 0, f"the header says that it begins at record {first_lsn}")
        if not self._segments:
            self._lsn = first_lsn - 1
        if first_lsn != self._lsn + 1:
            reason = f"it begins at record {first_lsn}, the segment before it ends at {self._lsn}"
            raise CorruptLog(name, 0, reason)

    def _replay_record(self, name: str, record: segment.Record, replay: Replay) -> None:
        """Replay a record, or check the LSN in a mark.

        Raises:
            CorruptLog: The record can't follow the earlier ones.
        """
        if record.kind == segment.MARK:
            if segment.decode_mark(record.payload) != self._lsn:
                raise CorruptLog(name, record.offset, f"a mark out of place at record {self._lsn}")
            self._last_mark = record.offset
            return
        self._lsn += 1
        try:
            replay(self._lsn, record.kind, record.payload)
        except ValueError as error:
            raise CorruptLog(name, record.offset, str(error)) from error

    def _judge(self, reader: SegmentReader, damage: Damage, *, last: bool) -> None:
        """Accept damage as a torn tail, which `_resume` cuts off, or report corruption.

        Raises:
            CorruptLog: The damaged bytes had been synced.
        """
        if not last:
            raise CorruptLog(reader.name, damage.offset, f"{damage.reason}; later segments exist")
        why_not = reader.damage_is_torn_tail(damage.offset)
        if why_not is not None:
            raise CorruptLog(reader.name, damage.offset, f"{damage.reason}; {why_not}")
        if cut_bytes := reader.bytes_before_zeros(damage.offset):
            self.recovery = Recovery(
                cut_bytes=cut_bytes,
                cut_file=reader.name,
                cut_offset=damage.offset,
                cut_reason=damage.reason,
            )

    def _resume(self, name: str) -> None:
        """Continue the last segment, after making sure that all replayed data is on disk."""
        if self._disk.size(name) > self._offset:
            self._disk.truncate(name, self._offset)
        # After kill -9 the data may exist only in the page cache, and after a failed sync no later
        # sync would write its pages. Everything up to the last mark is on disk.
        unproved = self._disk.read(name, self._last_mark, self._offset - self._last_mark)
        self._disk.rewrite(name, self._last_mark, unproved)
        # The same applies to the names of segments and snapshots.
        self._disk.sync_directory()
        self._active = self._disk.open_append(name, ZEROS_BYTES)
        self._planned_bytes = self._offset
        self._written_lsn = self._durable_lsn = self._lsn
        self._active.write(self._encode_mark())
        self._disk.sync_now(self._active)
