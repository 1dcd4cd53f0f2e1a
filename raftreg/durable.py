"""Directories that survive a power loss, for the data of servers and agents."""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from raftreg.errors import ConfigurationError

DIRECTORY_MODE = 0o700


def make_directory_durably(directory: Path) -> None:
    """Create a directory and its missing parents, and sync each to disk.

    An existing directory is synced too: the process that created it may have been killed before its
    sync. The only exception is a directory whose parent this user may not open: an administrator
    made it. (POSIX makes a name durable by a sync of its parent directory, see fsync(2).)

    Args:
        directory: The path. New directories are accessible to this user only.

    Raises:
        OSError: It can't be created or synced.
    """
    parent = directory.parent
    existed = directory.exists()
    if not parent.exists():
        make_directory_durably(parent)
    directory.mkdir(mode=DIRECTORY_MODE, exist_ok=True)
    try:
        sync_directory(parent)
    except PermissionError:
        if not existed:
            raise


def sync_directory(directory: Path) -> None:
    """Sync a directory, which makes created, renamed and removed names in it durable.

    Raises:
        OSError: It can't be opened or synced.
    """
    handle = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(handle)
    finally:
        os.close(handle)


@contextmanager
def for_this_process(directory: str) -> Iterator[None]:
    """Keep the agents of other processes out of a data directory while a block runs.

    Two agents with one directory would register one node id under two names, and delete each
    other's services. A directory that can't be used is no error here: the agent explains it.

    Args:
        directory: The path; "" does nothing.

    Raises:
        ConfigurationError: Another process uses the directory.
    """
    handle = _opened(directory)
    if handle is None:
        yield
        return
    try:
        if not _locked(handle):
            raise ConfigurationError(
                f"data directory {directory} is in use by another process: set another data_dir"
            )
        yield
    finally:
        os.close(handle)


def _locked(handle: int) -> bool:
    """Lock an open directory; return False if another process has locked it.

    Some file systems, such as NFS, can't lock directories. There, nothing is locked.
    """
    try:
        fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    except OSError:
        return True
    return True


def _opened(directory: str) -> int | None:
    """Create and open a directory; return None if that is impossible."""
    if not directory:
        return None
    try:
        make_directory_durably(Path(directory))
        return os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    except OSError:
        return None
