"""A small key-value table in one file: records are appended, and sometimes the file is rewritten.

Each line is the CRC-32 of its text and a JSON array `[table, key, value]`; a null value removes the
key. Appending any number of records costs one sync. One file per record would cost a journal
commit of the file system each. Replaced records make the file grow. When most of it is obsolete,
the live records are written to a new file that replaces it (temporary file, sync, rename, sync of
the directory).

Not thread-safe: use it from one thread at a time.
"""

import contextlib
import os
import zlib
from collections.abc import Mapping
from pathlib import Path

import msgspec

from raftreg.runtime.durable import exists, sync_data, write_durably

RECORD_BYTES_MAX = 4 << 20
#: A file with fewer obsolete bytes is not rewritten.
REWRITE_BYTES_MIN = 16 << 10
#: The file is rewritten when its obsolete bytes exceed the live ones by this factor.
REWRITE_RATIO = 3

Key = tuple[str, str]
_CRC_CHARS = 8
_Line = tuple[str, str, msgspec.Raw]
_decoder = msgspec.json.Decoder(_Line)
_NULL = b"null"
_FRAME_BYTES = _CRC_CHARS + len(' ["","",]\n')


class RecordLog:
    """Table of values by (table, key).

    Args:
        path: The file. Its directory must exist.
        synced: False appends without a sync. Such records outlast the process, but no power loss.
    """

    def __init__(self, path: Path, *, synced: bool = True) -> None:
        self._path = path
        self._synced = synced
        self._live: dict[Key, bytes] = {}
        self._live_bytes = 0
        self._file_bytes = 0
        #: True if nothing may be appended: the file is missing or damaged, or a write to it failed,
        #: so that its content is unknown.
        self._rewrite = True
        self._has_obsolete = False

    def load(self) -> tuple[dict[Key, bytes], list[bytes]]:
        """Read the file.

        Returns:
            Values by key, and the lines that could not be read. An incomplete last line is ignored:
            a crash interrupted that write, so no caller was told that it succeeded.

        Raises:
            OSError: The file can't be read.
        """
        with contextlib.suppress(OSError):  # there is none, or the disk is read-only
            self._path.with_suffix(".tmp").unlink()
        if not exists(self._path):
            return {}, []
        damaged: list[bytes] = []
        with self._path.open("rb") as file:
            while line := file.readline(RECORD_BYTES_MAX + 1):
                self._file_bytes += len(line)
                if not line.endswith(b"\n") and len(line) <= RECORD_BYTES_MAX:
                    self._file_bytes = -1  # incomplete line: nothing can be appended behind it
                    break
                record = _parse(line)
                if record is None:
                    damaged.append(line)
                else:
                    self._keep(*record)
        self._rewrite = bool(damaged) or self._file_bytes < 0
        return dict(self._live), damaged

    def prove(self) -> None:
        """Write the content that `load` has read to a new file, so that it is certainly on disk.

        Lines that can be read need not be on disk: the former process may have been killed before
        its sync ended, or its sync failed. After a failed sync the kernel marks the pages as clean,
        and no later sync of that file writes them (Rebello et al., "Can Applications Recover from
        fsync Failures?", USENIX ATC 2020).

        Raises:
            OSError: The new file could not be written. The old one is still there.
        """
        if exists(self._path):
            self._rewrite = True
            self._write_new_file()
            self._rewrite = False

    def write(self, group: Mapping[Key, bytes | None]) -> None:
        """Write a group of records; if the log is synced, they are durable on return.

        Args:
            group: JSON values by key; None removes the key.

        Raises:
            OSError: Some records may be on disk, others not. The next call writes everything to a
                new file.
        """
        if not group and not (self._rewrite and exists(self._path)):
            return
        lines = b"".join(_line(key, value) for key, value in group.items())
        for key, value in group.items():
            self._keep(key, value)
        wasted_bytes = self._file_bytes + len(lines) - self._live_bytes
        grown = wasted_bytes > max(REWRITE_BYTES_MIN, REWRITE_RATIO * self._live_bytes)
        if self._rewrite or grown:
            self._rewrite = True
            self._write_new_file()
        else:
            self._rewrite = True
            self._append(lines)
        self._rewrite = False

    @property
    def live_bytes(self) -> int:
        """Size of the file without its obsolete records."""
        return self._live_bytes

    def drop_obsolete(self) -> None:
        """Rewrite the file if it has replaced or removed records. After an error they stay."""
        if self._has_obsolete:
            with contextlib.suppress(OSError):
                self.prove()

    def _keep(self, key: Key, value: bytes | None) -> None:
        old = self._live.pop(key, None)
        if old is not None:
            self._live_bytes -= _size(key, old)
            self._has_obsolete |= old != value
        if value is not None:
            self._live[key] = value
            self._live_bytes += _size(key, value)

    def _append(self, lines: bytes) -> None:
        handle = os.open(self._path, os.O_WRONLY | os.O_APPEND)
        try:
            _write_all(handle, lines)
            if self._synced:
                sync_data(handle)
        finally:
            os.close(handle)
        self._file_bytes += len(lines)

    def _write_new_file(self) -> None:
        write_durably(self._path, b"".join(_line(*item) for item in self._live.items()))
        self._file_bytes, self._has_obsolete = self._live_bytes, False


def _line(key: Key, value: bytes | None) -> bytes:
    text = msgspec.json.encode((*key, msgspec.Raw(_NULL if value is None else value)))
    return b"%08x %b\n" % (zlib.crc32(text), text)


def _size(key: Key, value: bytes) -> int:
    """Return the size of a record's line; a little less if its key is not plain ASCII."""
    return _FRAME_BYTES + len(key[0]) + len(key[1]) + len(value)


def _parse(line: bytes) -> tuple[Key, bytes | None] | None:
    """Return key and value of a line; None if it is damaged. The value is None for a removal."""
    text = line[_CRC_CHARS + 1 : -1]
    if line[: _CRC_CHARS + 1] != b"%08x " % zlib.crc32(text):
        return None
    try:
        table, key, value = _decoder.decode(text)
    except msgspec.DecodeError, UnicodeDecodeError:
        return None
    found = bytes(value)
    return (table, key), None if found == _NULL else found


def _write_all(handle: int, data: bytes) -> None:
    view = memoryview(data)
    while view:
        view = view[os.write(handle, view) :]
