"""Access to the data directory, as an interface that the simulator can replace.

All disk access of the Raft log and the snapshots goes through `Disk`. `real_disk.py` uses the
operating system; `tests/sim/sim_disk.py` loses unsynced writes when its server crashes.

A `Disk` guarantees only this:

* Written bytes are durable only after a sync of that file has succeeded.
* A file created by `open_append` is durable only after a later `replace` or `sync_directory`.
* `replace`, `remove`, `truncate`, `rewrite` and `write_durably` are durable on return.
  `remove_later` and `write_durably_later` are durable when `done` is called with None.
* `done` callbacks run on the event loop, one at a time, never inside the call that started the
  operation.
* After an error a file must not be written again, because its content is unknown.
"""

import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, NamedTuple, Protocol

type Done = Callable[[OSError | None], None]

LOCK_NAME = "LOCK"
NAME_PATTERN = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,199}", re.ASCII)


def temporary_name(name: str) -> str:
    """Return the name under which a file is written before its rename.

    Only a crash leaves such a file behind.
    """
    return name + ".tmp"


def check_name(name: str) -> str:
    """Return `name` if it is a flat file name.

    Raises:
        ValueError: The name could leave the directory, is hidden, is too long, or is the lock file.
    """
    if NAME_PATTERN.fullmatch(name) is None or name == LOCK_NAME:
        raise ValueError(f"not a flat file name: {name!r}")
    return name


class Handle(Protocol):
    """File that is open for appending. Only one thread may use it at a time."""

    @property
    def name(self) -> str:
        """Name of the file in its directory."""
        ...

    def write(self, data: bytes) -> None:
        """Append `data`. It may stay in memory until the next sync.

        This call never waits for the disk.
        """
        ...

    def close(self) -> None:
        """Close the file. Bytes that were not synced may be lost."""
        ...


class Disk(Protocol):
    """Directory of files with flat names. Synchronous operations raise OSError."""

    def list(self) -> list[str]:
        """Return the names of the files, sorted."""
        ...

    def size(self, name: str) -> int:
        """Return the size of a file in bytes."""
        ...

    def free_bytes(self) -> int:
        """Return the number of bytes that the file system can still take."""
        ...

    def read(self, name: str, offset: int = 0, size_max: int = -1) -> bytes:
        """Read up to `size_max` bytes from `offset`; fewer only at the end of the file."""
        ...

    def open_append(self, name: str, zeros_bytes: int = 0) -> Handle:
        """Open a file at its end. If it does not exist, create it, but not durably.

        Args:
            name: Name of the file.
            zeros_bytes: Up to this many zeros may follow the data until `seal` or `close`, and
                after a crash. Data that overwrites them is synced without a commit of the file
                system's journal, since size and blocks of the file stay the same.
        """
        ...

    def sync(self, handle: Handle, done: Done, after: bytes = b"") -> None:
        """Write the buffered bytes of a file and sync it in another thread.

        Args:
            handle: The file; all bytes written before this call are included.
            done: Called later on the event loop, with None or the error.
            after: Bytes that are appended after the sync has succeeded and are not synced
                themselves. Their presence proves that everything before them had reached the disk.
        """
        ...

    def seal(self, handle: Handle, done: Done) -> None:
        """Like `sync`, and remove the zeros after the data durably."""
        ...

    def sync_now(self, handle: Handle) -> None:
        """Like `sync`, but wait: for the start, worker threads and rare cases."""
        ...

    def sync_directory(self) -> None:
        """Make files durable that `open_append` has created."""
        ...

    def replace(self, source: str, target: str) -> None:
        """Rename a file durably and atomically. Its content must have been synced before."""
        ...

    def remove(self, name: str) -> None:
        """Remove a file durably."""
        ...

    def remove_later(self, names: Sequence[str], done: Done) -> None:
        """Remove files durably and in order, in another thread, without delaying syncs."""
        ...

    def truncate(self, name: str, size: int) -> None:
        """Shorten a file to `size` bytes durably."""
        ...

    def rewrite(self, name: str, offset: int, data: bytes) -> None:
        """Write bytes again that the file already has, and sync it.

        After a failed sync the kernel still returns bytes that never reached the disk, and
        considers their pages clean. Only a new write makes a later sync include them.
        """
        ...

    def write_durably(self, name: str, data: bytes) -> None:
        """Create or replace a whole file atomically and durably."""
        ...

    def write_durably_later(self, name: str, data: bytes, done: Done) -> None:
        """Like `write_durably`, in the thread of the syncs and in order with them."""
        ...

    def wait_idle(self) -> None:
        """Wait for all operations in progress and run their callbacks here. Used when stopping."""
        ...

    def nonce(self, size_bytes: int) -> bytes:
        """Return random bytes that distinguish a file's records from those of other files."""
        ...


class Space(NamedTuple):
    """Disk space of a data directory.

    Attributes:
        free_bytes: Free space of the file system.
        room_bytes: The same plus the size of the directory's files. It changes only with the files
            of other programs.
    """

    free_bytes: int
    room_bytes: int

    @property
    def is_short(self) -> bool:
        """True if the files take more than half of the room."""
        return 2 * self.free_bytes < self.room_bytes


UNLIMITED: Final = Space(1 << 60, 1 << 60)


def measure(disk: Disk) -> Space:
    """Return the space of a directory; approximate while its files change. Raises `OSError`."""
    free_bytes, used_bytes = disk.free_bytes(), 0
    for name in disk.list():
        with suppress(FileNotFoundError, ValueError):  # removed meanwhile, or not of this program
            used_bytes += disk.size(name)
    return Space(free_bytes, free_bytes + used_bytes)
