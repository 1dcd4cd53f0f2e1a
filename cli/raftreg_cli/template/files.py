"""Atomic replacement of files: readers see the old text or the new text, never a part.

The new text is written to a temporary file in the same directory and synced. rename(2) then
replaces the file atomically, and the directory is synced. For a symbolic link, its target is
replaced. Only a file that is mounted by itself is overwritten instead.

A *mark* file records that the command of a file still has to run. It is created before the file
changes and removed when the command has succeeded, so that it survives a crash in between.
"""

import contextlib
import os
import stat
import tempfile
from pathlib import Path

from raftreg.runtime.durable import beside, is_mounted, put_in_place, sync_directory, sync_file
from raftreg_cli.replacement import replaceable


def current(target: Path) -> bytes | None:
    """Return the content of a file; None when it does not exist.

    Raises:
        OSError: The file can't be read.
    """
    try:
        return target.read_bytes()
    except FileNotFoundError:
        return None


def stage(target: Path, text: bytes, mode: int) -> Path:
    """Write the new text to a temporary file, with the mode and owner of the present one.

    Args:
        target: The file to replace.
        text: New text.
        mode: Mode for a file that does not exist yet.

    Returns:
        Path of the temporary file.

    Raises:
        OSError: The file can't be written, or its owner can't be set.
    """
    real = replaceable(target)
    folder = beside(real, real.name).parent
    handle, name = tempfile.mkstemp(prefix=f".{real.name}.", suffix=".new", dir=folder)
    staged = Path(name)
    try:
        with os.fdopen(handle, "wb") as file:
            if not is_mounted(real):
                _copy_mode_and_owner(file.fileno(), real, mode)
            file.write(text)
            file.flush()
            sync_file(file.fileno())
    except BaseException:
        discard(staged)
        raise
    return staged


def _copy_mode_and_owner(handle: int, real: Path, mode: int) -> None:
    """Give the new file the owner and mode of the present one; `mode` if there is none."""
    try:
        before = real.stat()
    except FileNotFoundError:
        os.fchmod(handle, mode)
        return
    ours = os.fstat(handle)
    if (before.st_uid, before.st_gid) != (ours.st_uid, ours.st_gid):
        os.fchown(handle, before.st_uid, before.st_gid)
    os.fchmod(handle, stat.S_IMODE(before.st_mode))  # after fchown, which may clear bits


def commit(staged: Path, target: Path) -> None:
    """Replace a file by the staged one.

    Raises:
        OSError: The rename or the sync of the directory failed.
    """
    put_in_place(staged, target.resolve())


def discard(staged: Path) -> None:
    """Delete a staged file; ignore errors."""
    with contextlib.suppress(OSError):
        staged.unlink()


def _mark_of(target: Path) -> Path:
    """Return the path of the mark, beside the file that a symbolic link leads to."""
    real = target.resolve()
    return beside(real, f".{real.name}.pending")


def mark(target: Path) -> None:
    """Record that the command of a file has to run.

    Raises:
        OSError: The mark can't be written.
    """
    path = _mark_of(target)
    path.touch()
    sync_directory(path.parent)


def marked(target: Path) -> bool:
    """Return whether the command of a file still has to run."""
    return _mark_of(target).exists()


def unmark(target: Path) -> None:
    """Record that the command has succeeded; ignore errors, since a repetition does no harm."""
    discard(_mark_of(target))
