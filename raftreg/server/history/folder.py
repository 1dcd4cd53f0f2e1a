"""The three files of the history, and their share of the disk. Only its thread uses them."""

from __future__ import annotations

import shutil
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from raftreg.config.history import HistorySettings
from raftreg.core.changes import Replaced
from raftreg.core.history.origin import Actor, Origin, origin_of
from raftreg.core.history.records import PARTS, Part, records_of
from raftreg.core.history.rules import HistoryRules
from raftreg.core.history.spans import Span, Spans, joined
from raftreg.server.history.file import HistoryFile
from raftreg.server.history.table import check_sqlite

BYTES_DEFAULT: Final = 1 << 30
BYTES_MIN: Final = 8 << 20
#: With less free space the files are deleted at once: to shrink, they would need some.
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
        files: The open files. There are none while `bytes_max` is 0.
        size_bytes, bytes_max: Size of all files, and its limit, as of the last `measure`.
        rules, now_ms: The arguments of the last `prepare`.
        is_ahead: The files know of erasures that the log's replay has not reached. A record that
            is added now could bring back an erased value.
    """

    def __init__(self, path: Path, settings: HistorySettings, owner: str) -> None:
        self._path, self._settings, self._owner = path, settings, owner
        self.files: dict[Part, HistoryFile] = {}
        self.size_bytes = self.bytes_max = self.now_ms = self._measured_ms = self._expired_ms = 0
        self.rules = HistoryRules()
        self.is_ahead = False
        #: Spans without a record that the files have only in memory.
        self._empty: Spans = ()
        self._saved_ms = 0

    def measure(self, state_bytes: int, now_ms: int) -> None:
        """Set the limit, so that the log and two snapshots of a state always have room."""
        if abs(now_ms - self._measured_ms) < _MEASURE_EVERY_MS:
            return
        usage = shutil.disk_usage(self._path.parent)
        self.size_bytes = sum(path.stat().st_size for path in self._path.glob("*.db*"))
        wanted = self._settings.bytes_max
        if wanted is None:
            wanted = min(BYTES_DEFAULT, (usage.used + usage.free) // 10)
        room = (usage.free + self.size_bytes) // 2 - 2 * state_bytes
        has_room = wanted > 0 and room >= BYTES_MIN and usage.free >= FREE_BYTES_MIN
        self.bytes_max = max(min(wanted, room) >> 20 << 20, BYTES_MIN) if has_room else 0
        self._measured_ms = now_ms
        if self.size_bytes and not has_room:
            self.close(delete="*.db")
            self.size_bytes = 0

    def prepare(self, rules: HistoryRules, floor: int, index: int, now_ms: int) -> None:
        """Open the files, and remove all that they must not have, such as records up to `floor`.

        `rules` are those of the state at `index`.
        """
        self.rules, self.now_ms = rules, now_ms
        if not self.files:
            check_sqlite()
        for part, sixteenths in _SIXTEENTHS.items():
            if part not in self.files:
                self._path.mkdir(0o700, exist_ok=True)
                self.files[part] = HistoryFile(self._path, part, self._owner)
                self.files[part].open()
                for span in self._empty:
                    self.files[part].extend(span)
            self.files[part].limit(self.bytes_max * sixteenths // 16)
            if floor > self.files[part].head.floor:
                self.files[part].drop(floor, now_ms)
        self.files["keys"].erase(rules, self._settings.skip_values)
        self.files["catalog"].erase(rules.of("catalog"))
        if abs(now_ms - self._expired_ms) >= _EXPIRE_EVERY_MS:
            for file in self.files.values():
                file.expire_records(now_ms)
            self.files["keys"].expire_values(now_ms)
            self._expired_ms = now_ms
        self.files["keys"].erase_missed(self.files["other"])
        self.files["catalog"].erase_missed(self.files["other"])
        self.is_ahead = any(
            file.head.done_index > max(index, rules.of(part).erased_index)
            for part, file in self.files.items()
        )

    def close(self, delete: str = "") -> None:
        """Close all files, and delete those whose name has a pattern, with their WAL."""
        files, self.files = self.files, {}  # after an error, their heads may differ from the disk
        for file in files.values():
            file.table.close()
        for path in sorted(self._path.glob(f"{delete}*"), reverse=True) if delete else ():
            with suppress(OSError):
                path.unlink()

    def write(self, commands: list[Captured]) -> None:
        """Record commands, except those that the log repeats after a restart."""
        files, unknown = self.files, Origin(self.now_ms, Actor())
        for run in self._runs(commands):
            for part, file in files.items():
                file.begin(self.rules.of(part).after(run[0][0]), self.now_ms)
            is_empty = True
            for _, index, command, replaced, keeps_values in run:
                origin = origin_of(command) or unknown
                for part, record, former in records_of(index, origin, replaced, keeps_values):
                    files[part].add(record, former)
                    is_empty = False
            first = origin_of(run[0][2]) or unknown
            span = Span(run[0][0], run[-1][1], first.time_ms, origin.time_ms)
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
