"""The directory of scheduled backups. Its methods block, so they run in a thread.

A file is named NODE-ID-NUMBER-TIME.snap. ID is the start of the server's id: a server that has lost
its data has a new one, and so never removes the backups of that data. NUMBER gives the order, which
a jump of the clock can't change. A file gets its name only after it was read back.

An extra backup, after a change of whom the cluster trusts, ends in -extra.snap. Any newer backup
replaces it.
"""

import os
import re
import shutil
import tempfile
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Final, NamedTuple

from raftreg.core.snapshots import decoding
from raftreg.errors import StoreFull
from raftreg.problems.thresholds import WARNING_SHARE
from raftreg.raft.snapshots.compaction import STATE_SHARE, CompactionLimits
from raftreg.runtime.durable import make_directory_durably, replacing, sync_data
from raftreg.server.snapshots.archive import Meta, paced, read_backup, write_archive

_TIME: Final = "%Y%m%dT%H%M%SZ"
_ID_CHARS: Final = 8
#: Free space, in sizes of the store: for state.bin and the archive while they are written.
_OWN_STORES: Final = 2
#: Likewise, what must be left on the disk of the log, so that its quota stays above the store.
_LEFT_STORES: Final = 1 / (STATE_SHARE * WARNING_SHARE)
_LOG_BYTES: Final = CompactionLimits().retained_bytes_max


class BackupFile(NamedTuple):
    """A backup of this server. `saved_s` is the wall time in its name."""

    number: int
    saved_s: float
    path: Path
    is_extra: bool


class BackupFiles:
    """The backups of one server, in a directory that may hold any other files.

    Args:
        directory: The directory.
        node, server_id: Name and Raft id of the server.
    """

    def __init__(self, directory: Path, node: str, server_id: str) -> None:
        self._directory = directory
        self._prefix = f"{node}-{server_id[:_ID_CHARS]}-"
        self._name = re.compile(re.escape(self._prefix) + r"(\d{6,})-(\d{8}T\d{6}Z)(-extra)?\.snap")
        self._partial = directory / f".{self._prefix}partial"

    def prepare(self) -> None:
        """Create the directory, and remove a file that a crash left incomplete."""
        make_directory_durably(self._directory)
        self._partial.unlink(missing_ok=True)

    def all(self) -> list[BackupFile]:
        """Return the backups, the newest last."""
        found = []
        for path in self._directory.iterdir():
            if match := self._name.fullmatch(path.name):
                with suppress(ValueError):  # no date, so not written by a server
                    saved = datetime.strptime(match[2], _TIME).replace(tzinfo=UTC)
                    found.append(BackupFile(int(match[1]), saved.timestamp(), path, bool(match[3])))
        return sorted(found)

    def check_room(self, store_bytes: int, data_dir: Path) -> None:
        """Raise `StoreFull` unless a backup leaves room for the log and its snapshots."""
        shared = data_dir.exists() and data_dir.stat().st_dev == self._directory.stat().st_dev
        needed_bytes = store_bytes * (_OWN_STORES + shared * _LEFT_STORES) + _LOG_BYTES
        free_bytes = shutil.disk_usage(self._directory).free
        if free_bytes < needed_bytes:
            raise StoreFull(
                f"the disk of {self._directory} has {free_bytes / 2**20:.0f} MiB free, and a "
                f"backup needs {needed_bytes / 2**20:.0f} MiB, with room for the log"
            )

    def write(
        self,
        chunks: Iterable[bytes],
        meta: Meta,
        authority: Mapping[str, bytes],
        pause: Callable[[], None],
        *,
        extra: bool = False,
    ) -> Path:
        """Write a backup and read it back; return its path. After an error no file is left.

        The other arguments are those of `write_archive`.

        Raises:
            InvalidRequest: The file can't be read back.
            OSError: It can't be written.
        """
        number = max((each.number for each in self.all()), default=0) + 1
        saved = datetime.fromtimestamp(meta.file_time_s, UTC).strftime(_TIME)
        path = self._directory / f"{self._prefix}{number:06}-{saved}{'-extra' * extra}.snap"
        with replacing(path, temporary=self._partial) as file:
            # Not in /tmp, which may be in memory.
            with tempfile.TemporaryFile(dir=self._directory) as state:
                write_archive(chunks, meta, state, file, authority, pause)
            file.flush()
            _drop_from_cache(file.fileno())
            read_backup(self._partial, lambda read: decoding.summary(paced(read, pause)))
        return path

    def prune(self, keep: int) -> None:
        """Remove all backups but the `keep` newest scheduled ones, and the newest of all."""
        found = self.all()
        scheduled = [each for each in found if not each.is_extra]
        for each in (*scheduled[:-keep], *(each for each in found[:-1] if each.is_extra)):
            each.path.unlink(missing_ok=True)

    def expire(self, before_s: float) -> None:
        """Remove the backups from before a wall time, also one that a crash left incomplete."""
        with suppress(FileNotFoundError, NotADirectoryError):
            if self._partial.stat().st_mtime < before_s:
                self._partial.unlink()
        for each in self.all() if self._directory.is_dir() else ():
            if each.saved_s < before_s:
                each.path.unlink(missing_ok=True)


def _drop_from_cache(handle: int) -> None:
    """Sync a file, and make the next read come from the disk where the system can (not macOS)."""
    sync_data(handle)
    if hasattr(os, "posix_fadvise"):
        os.posix_fadvise(handle, 0, 0, os.POSIX_FADV_DONTNEED)
