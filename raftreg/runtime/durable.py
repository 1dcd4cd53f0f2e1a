"""Files and directories that survive a power loss. No other module asks the system for a sync."""

import errno
import fcntl
import os
import re
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

from raftreg.errors import ConfigurationError

DIRECTORY_MODE = 0o700
FILE_MODE = 0o600
_MISSING = frozenset({errno.ENOENT, errno.ENOTDIR, errno.ELOOP})
_NOT_SUPPORTED = frozenset({errno.ENOTSUP, errno.ENOTTY, errno.EINVAL})


def exists(path: Path) -> bool:
    """Return whether a file exists, for callers that otherwise replace or delete something.

    Raises:
        OSError: It is unknown. `Path.exists` returns False then.
    """
    try:
        path.stat()
    except OSError as error:
        if error.errno not in _MISSING:
            raise
        return False
    return True


def sync_file(handle: int) -> None:
    """Sync the content and the metadata of an open file or directory to disk.

    On macOS fsync(2) leaves the data in the drive's cache. F_FULLFSYNC flushes it, on the file
    systems that support it.

    Raises:
        OSError: The sync failed. Another sync may succeed although the data is lost.
    """
    full_sync = getattr(fcntl, "F_FULLFSYNC", None)
    if full_sync is not None:
        try:
            fcntl.fcntl(handle, full_sync)
            return
        except OSError as error:
            if error.errno not in _NOT_SUPPORTED:
                raise
    os.fsync(handle)  # noqa: TID251 - the one place


def sync_data(handle: int) -> None:
    """Sync the content and the size of an open file, which may be faster than `sync_file`."""
    getattr(os, "fdatasync", sync_file)(handle)  # macOS has no fdatasync


@contextmanager
def replacing(
    path: Path, mode: int = FILE_MODE, temporary: Path | None = None
) -> Iterator[BinaryIO]:
    """Give a new file, which is synced and replaces `path` at the end of the block.

    After an error in the block `path` is unchanged. After a crash it is the old or the new file.

    Args:
        path: The file to replace, or to create.
        mode: Permissions of the new file, before the umask.
        temporary: Name of the file until it is complete; None: `path` with the suffix `.tmp`.

    Raises:
        OSError: The file can't be written.
    """
    temporary = temporary or path.with_suffix(".tmp")
    # Start with a new file: an earlier failed sync may have left unwritten pages in the old one.
    temporary.unlink(missing_ok=True)
    try:
        handle = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
        with os.fdopen(handle, "wb") as file:
            yield file
            file.flush()
            sync_data(handle)
        put_in_place(temporary, path)
    finally:
        temporary.unlink(missing_ok=True)


def put_in_place(temporary: Path, path: Path) -> None:
    """Replace a file by a synced one, atomically unless `path` is a mount point.

    No rename can replace a mount point, such as that of `docker run -v FILE:FILE`. Its content is
    overwritten.

    Raises:
        OSError: The file can't be replaced.
    """
    try:
        temporary.replace(path)
    except OSError:
        if not is_mounted(path):
            raise
        with temporary.open("rb") as source, path.open("r+b") as file:
            shutil.copyfileobj(source, file)
            file.truncate()
            sync_data(file.fileno())
        temporary.unlink()
    else:
        sync_directory(path.parent)


def is_mounted(path: Path) -> bool:
    """Return whether a file is a mount point of Linux. `os.path.ismount` misses bind mounts."""
    escaped = re.sub(rb"[ \t\n\\]", lambda it: b"\\%03o" % it[0][0], bytes(path.resolve()))
    with suppress(OSError):
        mounts = Path("/proc/self/mountinfo").read_bytes().split(b"\n")
        return any(line.split(b" ")[4:5] == [escaped] for line in mounts)
    return False


def beside(path: Path, name: str) -> Path:
    """Return the path of a temporary file that belongs to `path`.

    The file is in the same directory, unless `path` is mounted into a read-only or foreign one.
    """
    is_locked_in = not os.access(path.parent, os.W_OK) and is_mounted(path)
    return Path(tempfile.gettempdir() if is_locked_in else path.parent, name)


def write_durably(path: Path, data: bytes) -> None:
    """Replace the content of a private file; see `replacing`."""
    with replacing(path) as file:
        file.write(data)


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
        sync_file(handle)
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
                f"data directory {directory} is in use by another process. If that is not "
                "this program, already running, set another data_dir"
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
