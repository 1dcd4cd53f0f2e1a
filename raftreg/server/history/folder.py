"""The three files of the history, and their share of the disk. Only its thread uses them.

Only age and the size limit remove records, the oldest first. An error or a lack of disk space
removes nothing: `Recorder` then stops recording, and reports it.
"""

import shutil
from collections.abc import Iterator, Sequence
from itertools import chain, groupby
from operator import itemgetter
from pathlib import Path
from typing import Final

from raftreg.config.history import HistorySettings
from raftreg.core.changes import Replaced
from raftreg.core.history.ages import RECORDS_MS, VALUES_MS, Ages
from raftreg.core.history.origin import Actor, Origin, origin_of
from raftreg.core.history.records import PARTS, Part, records_of
from raftreg.core.history.rules import HistoryRules
from raftreg.core.history.spans import Span, Spans, joined
from raftreg.server.history.file import HistoryFile
from raftreg.server.history.table import check_sqlite

BYTES_DEFAULT: Final = 1 << 30
BYTES_MIN: Final = 8 << 20
#: With less free space the files are left alone: an erasure or an expiry would need some.
FREE_BYTES_MIN: Final = 16 << 20
_SIXTEENTHS: Final[dict[Part, int]] = {"keys": 8, "catalog": 7, "other": 1}
_MEASURE_EVERY_MS: Final = 500
_EXPIRE_EVERY_MS: Final = 60_000
_SAVE_EMPTY_EVERY_MS: Final = 900_000

#: An applied command: the indexes before and after, its bytes, its changes, and whether former
#: values were kept.
Captured = tuple[int, int, bytes, Sequence[Replaced], bool]


class Folder:
    """The directory of the history; see `Table` for the errors.

    Attributes:
        files: The open files.
        ages: The ages of all records.
        size_bytes, bytes_max: Size of all files, and its limit, as of the last `measure`.
        may_change, may_grow: What the free space allows, as of the last `measure`.
        rules, now_ms: The arguments of the last `prepare`.
        is_ahead: The files know of erasures that the log's replay has not reached. A record that
            is added now could bring back an erased value.
    """

    def __init__(self, path: Path, settings: HistorySettings, owner: str) -> None:
        self._path, self._settings, self._owner = path, settings, owner
        self.files: dict[Part, HistoryFile] = {}
        self.size_bytes = self.bytes_max = self.now_ms = self._measured_ms = self._expired_ms = 0
        self.rules = HistoryRules()
        self.ages = Ages()
        self.is_ahead = self.may_change = self.may_grow = False
        #: Spans without a record that the files have only in memory.
        self._empty: Spans = ()
        self._saved_ms = 0

    def measure(self, state_bytes: int, now_ms: int) -> None:
        """Measure the disk. The history leaves half of the space, and room for two snapshots."""
        if abs(now_ms - self._measured_ms) < _MEASURE_EVERY_MS:
            return
        usage = shutil.disk_usage(self._path.parent)
        self.size_bytes = sum(path.stat().st_size for path in self._path.glob("*.db*"))
        wanted = self._settings.bytes_max or min(BYTES_DEFAULT, (usage.used + usage.free) // 10)
        # The limit never falls: a file system that shares a pool shrinks when that fills up.
        self.bytes_max = max(wanted >> 20 << 20, BYTES_MIN, self.bytes_max)
        room = (usage.free + self.size_bytes) // 2 - 2 * state_bytes
        self.may_change = usage.free >= FREE_BYTES_MIN
        self.may_grow = self.may_change and room >= max(self.size_bytes, BYTES_MIN)
        self._measured_ms = now_ms

    def prepare(
        self, rules: HistoryRules, floor: int, index: int, now_ms: int, cluster_ms: int
    ) -> None:
        """Open the files, and remove all that they must not have, such as records up to `floor`.

        `rules` are those of the state at `index`. A file that fails does not keep the erasures and
        the expiry from the others.
        """
        self.rules, self.now_ms = rules, now_ms
        if not self.files:
            check_sqlite()
        if expires := abs(cluster_ms - self._expired_ms) >= _EXPIRE_EVERY_MS:
            self._expired_ms = cluster_ms
            self.ages.advance(cluster_ms)
        errors: list[Exception] = []
        for part in PARTS:
            try:
                self._prepare_file(part, floor, expires=expires)
            except Exception as error:  # noqa: BLE001 - raised below
                errors.append(error)
        if errors:
            raise errors[0]
        self.files["keys"].erase_missed(self.files["other"])
        self.files["catalog"].erase_missed(self.files["other"])
        self.is_ahead = any(
            file.head.done_index > max(index, rules.of(part).erased_index)
            for part, file in self.files.items()
        )

    def _prepare_file(self, part: Part, floor: int, *, expires: bool) -> None:
        if part not in self.files:
            self._path.mkdir(0o700, exist_ok=True)
            self.files[part] = HistoryFile(self._path, part, self._owner, self.ages)
            self.files[part].open()
            for span in self._empty:
                self.files[part].extend(span)
        file = self.files[part]
        file.limit(self.bytes_max * _SIXTEENTHS[part] // 16)
        if floor > file.head.floor:
            file.drop(floor, self.now_ms)
        if part != "other":
            file.erase(self.rules.of(part), self._settings.skip_values if part == "keys" else ())
        if expires:
            file.expire_records(self.ages.older_than(RECORDS_MS), self.now_ms - RECORDS_MS)
            if part == "keys":
                file.expire_values(self.ages.older_than(VALUES_MS))
            if not self.may_grow:
                file.release()

    def close(self) -> None:
        """Close all files."""
        files, self.files = self.files, {}  # after an error, their heads may differ from the disk
        for file in files.values():
            file.table.close()

    def limit_to_zero(self) -> None:
        """Apply the size limit 0. No erasure would reach files that stayed."""
        for part in PARTS:
            for path in sorted(self._path.glob(f"{part}.db*"), reverse=True):
                path.unlink()

    def write(self, commands: list[Captured]) -> None:
        """Record commands, except those that the log repeats after a restart."""
        files, unknown = self.files, Origin(self.now_ms, Actor())
        for run in self._runs(commands):
            for part, file in files.items():
                file.begin(self.rules.of(part).after(run[0][0]))
            records = chain.from_iterable(
                records_of(index, origin_of(command) or unknown, replaced, keeps_values)
                for _, index, command, replaced, keeps_values in run
            )
            is_empty = True
            for part, rows in groupby(records, itemgetter(0)):
                files[part].add(map(itemgetter(1, 2), rows))
                is_empty = False
            first, last = (origin_of(run[at][2]) or unknown for at in (0, -1))
            span = Span(run[0][0], run[-1][1], first.time_ms, last.time_ms)
            if is_empty:
                self._empty = joined(self._empty, span)
                for file in files.values():
                    file.extend(span)
            else:
                self._cover(span)

    def save_empty(self, needed_index: int) -> None:
        """Store the spans without a record if they begin before an index, and else only rarely.

        That costs a page of each file, and the log's replay restores them after a crash.
        """
        is_due = abs(self.now_ms - self._saved_ms) >= _SAVE_EMPTY_EVERY_MS
        if self._empty and (is_due or self._empty[0].after < needed_index):
            self._cover(self._empty[-1])

    def _cover(self, span: Span) -> None:
        for file in self.files.values():
            file.cover(span)
        self._empty, self._saved_ms = (), self.now_ms

    def _runs(self, commands: list[Captured]) -> Iterator[list[Captured]]:
        """Yield the commands that some file lacks, in lists without a gap.

        Commands before an unknown erasure are left out: other servers fill that gap.
        """
        lacking = [
            max(gap.after, file.head.floor)
            for file in (self.files.values() if commands else ())
            for gap in file.gaps(max(commands[0][0], file.head.floor), commands[-1][1], 0)
        ]
        known, run = min(lacking, default=1 << 63), list[Captured]()
        dropped = max(self.rules.of(part).dropped_index for part in PARTS)
        for command in commands:
            if run and run[-1][1] != command[0]:
                yield run
                run = []
            if command[1] > known and command[1] >= dropped:
                run.append(command)
        if run:
            yield run

    def gaps(self, newest: int) -> list[tuple[Part, Span]]:
        """Return the gaps of all files up to an index."""
        return [
            (part, gap)
            for part, file in self.files.items()
            for gap in file.gaps(self.rules.founded_index, newest, self.now_ms)
        ]

    def index_at(self, time_ms: int) -> int:
        """Return the last index that is known to have existed at a time; 0 if there is none."""
        files = self.files.values()
        starts = (each.after for f in files for each in f.head.spans if each.from_ms <= time_ms)
        return max(*(file.table.index_at(time_ms) for file in files), *starts)
