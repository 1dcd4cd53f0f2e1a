"""Raft log, term and vote on disk, behind the journal interface of PySyncObj.

Differences to PySyncObj's own journal:

* An entry that exists with the same term is left alone. A duplicate or overlapping AppendEntries
  therefore never removes acknowledged entries (Raft paper, figure 2, AppendEntries rule 3).
* Only a conflict (another term at the same index) truncates the log, and never at or below the
  known commit index.
* Term and vote are records of the same log, so one sync covers them and the entries.
* The stored commit index is a record after the entries that it covers, and is never used beyond the
  end of the log. With it a restarted server need not wait for a leader before it applies entries.

Changes are not durable when a method returns. Before an acknowledgement, a vote or a request for
votes is sent, `durable_lsn` must have reached the `lsn` that was read after the change.
"""

import enum
import struct
from collections.abc import Callable
from typing import Self, overload

from pysyncobj.journal import Journal

from raftreg.raft.errors import CorruptLog, InvariantViolation
from raftreg.raft.storage import segment
from raftreg.raft.storage.disk import Disk
from raftreg.raft.storage.retained import ConfigEntry, Entry, RetainedLog
from raftreg.raft.storage.wal import SEGMENT_BYTES_MAX, Recovery, Wal


class RecordKind(enum.IntEnum):
    """Kind of a record in the write-ahead log; the numbers are part of the file format."""

    #: index u64, term u64, command; replaces everything from its index on.
    ENTRY = 1
    #: term u64, flag u8 (1: voted), id of the node voted for in UTF-8.
    HARD_STATE = 2
    #: index u64 of the first entry that is kept; 0: the log is empty.
    START = 3
    #: prev_index, prev_term, index, term, all u64; the log is exactly these two stubs.
    RESET = 4
    #: No payload; the log has no entries.
    CLEAR = 5
    #: index u64: entries up to it were on disk here and known to be committed.
    COMMIT = 6


#: Command of a stub entry: PySyncObj's no-op.
STUB = b"\x01"

_ENTRY = struct.Struct("<QQ")
_HARD_STATE = struct.Struct("<QB")
_START = struct.Struct("<Q")
_COMMIT = struct.Struct("<Q")
_RESET = struct.Struct("<QQQQ")


class DurableJournal(Journal):
    """Raft log, term and vote on disk. Use `open` to create it.

    Attributes:
        commit_floor: Highest index known to be committed. It never decreases.
        rolled_index: A compaction to this index removes all segments from before the last `roll`,
            and no other segment has their entries. 0 if there is no such index.
    """

    def __init__(self) -> None:
        self._log = RetainedLog()
        self._term = 0
        self._voted_for: str | None = None
        # First index that the log must have after the replay; None if any is allowed.
        self._required_first: int | None = None
        self._wal: Wal
        self._noted_commit = 0
        self.commit_floor = self.rolled_index = 0

    @classmethod
    def open(
        cls,
        disk: Disk,
        *,
        segment_bytes: int = SEGMENT_BYTES_MAX,
        on_durable: Callable[[int], None] | None = None,
        on_failure: Callable[[OSError], None] | None = None,
    ) -> Self:
        """Open the journal of a data directory, or create it.

        Args:
            disk: The data directory.
            segment_bytes: Size at which the log starts a new file.
            on_durable: Called on the event loop with the LSN up to which everything is on disk.
            on_failure: Called on the event loop, once, when the disk has failed; the server must
                stop.

        Raises:
            CorruptLog: Synced data is damaged, or a file is missing. Nothing was changed.
            DiskFailure: The disk can't be read or written.
        """
        journal = cls()
        journal._wal = Wal.open(
            disk,
            replay=journal._replay,
            preamble=journal._preamble,
            segment_bytes=segment_bytes,
        )
        journal._check_complete()
        journal.commit_floor = journal.getRaftCommitIndex() if journal._log.entries else 0
        if on_durable is not None:
            journal._wal.on_durable = on_durable
        if on_failure is not None:
            journal._wal.on_failure = on_failure
        return journal

    # Called by PySyncObj, with its names.

    def add(self, command: bytes, idx: int, term: int) -> None:
        """Append an entry, or do nothing if the log already has it.

        Args:
            command: At most `segment.PAYLOAD_BYTES_MAX` - 16 bytes.
            idx: Index of the entry. If it is below the first retained index, the entry is compacted
                and considered known.
            term: Term of the entry. If the retained entry at `idx` has another term, the log is
                truncated from there.

        Raises:
            InvariantViolation: The entry would leave a gap or replace a committed entry.
            DiskFailure: The log has failed.
        """
        log = self._log
        if log.entries:
            last = log.entries[-1][1]
            if idx > last + 1:
                raise InvariantViolation(f"entry {idx} would leave a gap after entry {last}")
            if idx <= last and not self._must_replace(idx, term):
                return
        command = bytes(command)
        lsn = self._wal.append(RecordKind.ENTRY, _ENTRY.pack(idx, term), command)
        if log.entries and idx <= log.last_index:
            log.truncate_from(idx)
        log.append(command, idx, term, lsn)

    def clear(self) -> None:
        """Remove all entries. To install a snapshot, use `reset_to`, which is atomic."""
        self._wal.append(RecordKind.CLEAR)
        self._log.clear()

    def deleteEntriesFrom(self, entryFrom: int) -> None:  # noqa: N802, N803 - PySyncObj's names
        """Do nothing: PySyncObj calls this on every overlap; only conflicts in `add` truncate."""

    def deleteEntriesTo(self, entryTo: int) -> None:  # noqa: N802, N803 - PySyncObj's names
        """Remove the first `entryTo` retained entries (a position, not an index).

        Raises:
            InvariantViolation: No entry would be left.
        """
        if entryTo > 0:
            self.compact_to(self._log.first_index + entryTo)

    def setCurrentTerm(self, term: int, votedForNodeId: str | None) -> None:  # noqa: N802, N803 - PySyncObj's names
        """Record the current term, and the node that this server has voted for in it.

        Raises:
            InvariantViolation: The term would decrease, or a vote would change within its term.
        """
        if (term, votedForNodeId) == (self._term, self._voted_for):
            return
        if term < self._term:
            raise InvariantViolation(f"term {term} after term {self._term}")
        if term == self._term and self._voted_for is not None:
            raise InvariantViolation(
                f"vote for {votedForNodeId} in term {term}, cast for {self._voted_for} already"
            )
        self._wal.append(RecordKind.HARD_STATE, _encode_hard_state(term, votedForNodeId))
        self._term, self._voted_for = term, votedForNodeId

    def getCurrentTerm(self) -> int:  # noqa: N802 - PySyncObj's name
        """Return the current term; 0 for a new log."""
        return self._term

    def getVotedForNodeId(self) -> str | None:  # noqa: N802 - PySyncObj's name
        """Return the id of the node voted for in the current term; None if there is none."""
        return self._voted_for

    def setRaftCommitIndex(self, raftCommitIndex: int) -> None:  # noqa: N802, N803 - PySyncObj's names
        """Raise `commit_floor` in memory; `note_commit` stores it."""
        self.commit_floor = max(self.commit_floor, raftCommitIndex)

    def getRaftCommitIndex(self) -> int:  # noqa: N802 - PySyncObj's name
        """Return the index up to which the log is known to be committed; 1 for a new log.

        A compacted log starts with the entry before the last one of its snapshot, so `first_index +
        1` is committed. A later index may have been stored. The result is never beyond the end of
        the log.
        """
        proved = 1 if self._log.first_index <= 1 else self._log.first_index + 1
        return min(max(proved, self._noted_commit), max(self._log.last_index, 1))

    @property
    def noted_commit(self) -> int:
        """Commit index that was stored last."""
        return self._noted_commit

    def note_commit(self) -> None:
        """Store `commit_floor`, so that a restarted server knows it without a leader.

        `commit_floor` must not be above `durable_index`. No sync is needed: an older value is safe.
        """
        if self.commit_floor > self._noted_commit:
            self._noted_commit = self.commit_floor
            self._wal.append(RecordKind.COMMIT, _COMMIT.pack(self._noted_commit))

    @overload
    def __getitem__(self, item: int) -> Entry: ...
    @overload
    def __getitem__(self, item: slice) -> list[Entry]: ...
    def __getitem__(self, item: int | slice) -> Entry | list[Entry]:
        return self._log.entries[item]

    def __len__(self) -> int:
        return len(self._log.entries)

    def _destroy(self) -> None:
        self.close()

    # Called by the node.

    def compact_to(self, index: int) -> None:
        """Make `index` the first retained entry. Old segments are removed once that is durable.

        All removed entries must be covered by a durable snapshot. Does nothing if `index` is at or
        below the first index.

        Raises:
            InvariantViolation: There is no entry at `index`.
        """
        if index <= self._log.first_index:
            return
        if index > self._log.last_index:
            raise InvariantViolation(
                f"compaction to {index} would leave nothing: last entry {self._log.last_index}"
            )
        self._wal.append(RecordKind.START, _START.pack(index))
        self._log.drop_below(index)
        self._wal.drop_before(self._log.first_lsn)

    def rewrite(self) -> None:
        """Copy the retained entries into a new segment, so that all older ones can be removed.

        This frees the space of a segment in which few entries are still needed. The entries keep
        their LSNs: they are as durable as before.
        """
        self.rolled_index = 0
        self._wal.begin_anew(
            (RecordKind.ENTRY, _ENTRY.pack(index, term) + command)
            for command, index, term in self._log.entries
        )

    def roll(self) -> None:
        """Write further entries to a new segment."""
        self._wal.roll()
        self.rolled_index = self._log.last_index + 1

    def forget_through(self, index: int) -> None:
        """Remove the commands up to `index` from memory and disk, by a `rewrite` of the rest.

        Two stubs stay. All snapshots on the disk must cover them.
        """
        self.compact_to(index - 1)
        self._log.replace_through(index, STUB)
        self.rewrite()

    def limit_segments(self, size_bytes: int) -> None:
        """Keep further segments below a size, if that is less than the usual one."""
        self._wal.room_bytes = size_bytes

    @property
    def is_removing(self) -> bool:
        """True while segments wait for their removal."""
        return self._wal.is_removing

    def reset_to(self, prev_index: int, prev_term: int, index: int, term: int) -> None:
        """Replace the log by two stubs: the last two entries that an installed snapshot covers.

        This is a single record, so a crash leaves either the old or the new log. The snapshot must
        be durable.

        Raises:
            InvariantViolation: The two indexes are not consecutive.
        """
        if index != prev_index + 1:
            raise InvariantViolation(f"stub {index} can't follow stub {prev_index}")
        lsn = self._wal.append(RecordKind.RESET, _RESET.pack(prev_index, prev_term, index, term))
        self._reset(lsn, prev_index, prev_term, index, term)
        self.commit_floor = max(self.commit_floor, index)
        self._wal.drop_before(lsn)

    def flush(self) -> None:
        """Sync all changes. If a sync is in progress, they follow after it."""
        self._wal.flush()

    def close(self) -> None:
        """Make everything durable and close the files.

        Raises:
            DiskFailure: The disk has failed; changes that were not durable are lost.
        """
        self._wal.close()

    @property
    def recovery(self) -> Recovery:
        """Result of opening the log, such as a torn tail that was cut off."""
        return self._wal.recovery

    @property
    def first_index(self) -> int:
        """Index of the first retained entry; 0 for an empty log."""
        return self._log.first_index

    @property
    def begins_with_stubs(self) -> bool:
        """True if the first two entries may be stubs. Real no-ops look the same."""
        entries = self._log.entries
        return len(entries) > 1 and entries[0][0] == entries[1][0] == STUB and entries[0][1] > 1

    @property
    def last_index(self) -> int:
        """Index of the last entry; 0 for an empty log."""
        return self._log.last_index

    @property
    def last_term(self) -> int:
        """Term of the last entry; 0 for an empty log."""
        return self._log.entries[-1][2] if self._log.entries else 0

    @property
    def durable_index(self) -> int:
        """Highest index that is on disk with all entries before it."""
        return max(self._log.durable_index(self._wal.durable_lsn), 0)

    @property
    def lsn(self) -> int:
        """LSN of the last change; the change is durable once `durable_lsn` has reached it."""
        return self._wal.lsn

    @property
    def durable_lsn(self) -> int:
        """LSN up to which all changes are on disk."""
        return self._wal.durable_lsn

    @property
    def unsynced_bytes(self) -> int:
        """Size of the changes that are not part of a sync yet; used for backpressure."""
        return self._wal.unsynced_bytes

    @property
    def size_bytes(self) -> int:
        """Sum of the sizes of the retained commands."""
        return self._log.size_bytes

    @property
    def config_version(self) -> int:
        """Incremented whenever `config_entries` changes, or a snapshot replaces the log."""
        return self._log.config_version

    def config_entries(self) -> list[ConfigEntry]:
        """Return (index, command) of the retained configuration entries, in order."""
        return list(self._log.config_entries)

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at `index`; None if it is not retained."""
        return self._log.term_at(index)

    def entries(self, first: int, last: int) -> list[Entry]:
        """Return the retained entries with `first <= index <= last`."""
        base = self._log.first_index
        return self._log.entries[max(first - base, 0) : max(last - base + 1, 0)]

    def _must_replace(self, idx: int, term: int) -> bool:
        """Return True for a conflict at or before the last index, and False for a known entry.

        Raises:
            InvariantViolation: The conflicting entry is committed.
        """
        known = self._log.term_at(idx)
        if known is None or known == term:
            return False
        if idx <= self.commit_floor:
            raise InvariantViolation(
                f"entry {idx} of term {term} would replace a committed one of term {known} "
                f"(committed up to {self.commit_floor})"
            )
        return True

    def _reset(self, lsn: int, prev_index: int, prev_term: int, index: int, term: int) -> None:
        """Replace the log in memory by two stubs, both stored in the record `lsn`."""
        self._log.clear()
        self._log.append(STUB, prev_index, prev_term, lsn)
        self._log.append(STUB, index, term, lsn)

    # Records.

    def _preamble(self) -> list[tuple[int, bytes]]:
        """Return the records that a new segment repeats, so that older segments can be removed."""
        return [
            (RecordKind.HARD_STATE, _encode_hard_state(self._term, self._voted_for)),
            (RecordKind.START, _START.pack(self._log.first_index)),
            (RecordKind.COMMIT, _COMMIT.pack(self._noted_commit)),
        ]

    def _replay(self, lsn: int, kind: int, payload: bytes) -> None:
        """Apply a record when the log is opened.

        Raises:
            ValueError: The record is malformed or can't follow the earlier ones. `Wal` reports this
                as corruption.
        """
        try:
            match kind:
                case RecordKind.ENTRY:
                    self._replay_entry(lsn, payload)
                case RecordKind.HARD_STATE:
                    self._term, self._voted_for = _decode_hard_state(payload)
                case RecordKind.START:
                    self._replay_start(_START.unpack(payload)[0])
                case RecordKind.RESET:
                    stubs = _RESET.unpack(payload)
                    self._reset(lsn, *stubs)
                    self._required_first = stubs[0]
                case RecordKind.CLEAR:
                    self._log.clear()
                    self._required_first = None
                case RecordKind.COMMIT:
                    (noted,) = _COMMIT.unpack(payload)
                    self._noted_commit = max(self._noted_commit, noted)
                case _:
                    raise ValueError(f"a record of unknown kind {kind}")
        except struct.error as error:
            raise ValueError(f"a malformed record of kind {kind}: {error}") from error

    def _replay_entry(self, lsn: int, payload: bytes) -> None:
        """Append an entry again. It replaces the entries from its index on."""
        index, term = _ENTRY.unpack_from(payload)
        if self._log.entries and index <= self._log.last_index:
            # The index may be below the first one: the oldest segments, and with them entries that
            # were replaced later, are gone.
            self._log.truncate_from(index)
        self._log.append(payload[_ENTRY.size :], index, term, lsn)
        if self._required_first is None:
            self._required_first = index

    def _replay_start(self, index: int) -> None:
        """Remove the entries below `index` again; 0: the log was empty."""
        self._required_first = index or None
        if index:
            self._log.drop_below(index)

    def _check_complete(self) -> None:
        """Require that the log begins where the last record about its start says.

        Raises:
            CorruptLog: It does not: an older segment is missing.
        """
        required = self._required_first
        if required is not None and self._log.first_index != required:
            found = self._log.first_index or "none"
            raise CorruptLog(
                self._wal.segment_names[0],
                0,
                f"the log must begin with entry {required}, the first one found is {found}: "
                "an older segment is missing",
            )


def has_entries(disk: Disk) -> bool:
    """Return whether a log has more than the entry with which every log begins, or is damaged.

    Unlike `DurableJournal.open`, this writes nothing.
    """
    names = (name for name in disk.list() if segment.first_lsn_of(name) is not None)
    try:
        return any(_has_entries(segment.SegmentReader(disk, name)) for name in names)
    except segment.Damage:
        return True


def _has_entries(reader: segment.SegmentReader) -> bool:
    try:
        return any(
            record.kind == RecordKind.RESET
            or (record.kind == RecordKind.ENTRY and _ENTRY.unpack_from(record.payload)[0] > 1)
            for record in reader.records()
        )
    except segment.Damage as damage:
        return reader.bytes_before_zeros(damage.offset) > 0


def _encode_hard_state(term: int, voted_for: str | None) -> bytes:
    """Encode a term and the id of the node voted for; None: no vote."""
    vote = b"" if voted_for is None else voted_for.encode()
    return _HARD_STATE.pack(term, voted_for is not None) + vote


def _decode_hard_state(payload: bytes) -> tuple[int, str | None]:
    term, voted = _HARD_STATE.unpack_from(payload)
    return term, payload[_HARD_STATE.size :].decode() if voted else None
