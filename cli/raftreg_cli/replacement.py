"""Replaces files whole: a file that exists stays as it is until the new one is on disk."""

import errno
import filecmp
import shutil
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Final

from raftreg.runtime import durable
from raftreg.runtime.clock import new_id

PRIVATE: Final = 0o600


def replaceable(path: Path) -> Path:
    """Return the file to replace: for a symbolic link, the file that it leads to.

    Raises:
        OSError: The path is a device, such as /dev/null, or something else than a file.
    """
    real = path.resolve()
    if real.exists() and not real.is_file():
        raise OSError(errno.EINVAL, "this is not a regular file", str(path))
    return real


@contextmanager
def replacing(path: Path, mode: int) -> Iterator[tuple[IO[bytes], Path]]:
    """Give a new file and its temporary path; at the end of the block it replaces `path`.

    After an error in the block `path` is unchanged.

    Args:
        path: The file to replace, or to create.
        mode: Permissions of the new file, before the umask.

    Raises:
        OSError: The file can't be written.
    """
    real = replaceable(path)
    partial = durable.beside(real, f".{real.name}.{new_id()}.partial")
    with durable.replacing(real, mode, partial) as file:
        yield file, partial


@contextmanager
def rewriting(path: Path) -> Iterator[IO[bytes]]:
    """Give a file to write, which replaces `path` as in `replacing` and keeps its permissions.

    A new file is private. Former content that differs stays beside it, as `NAME.previous`. A
    device, such as /dev/stdout, is written directly.

    Raises:
        OSError: The file can't be written.
    """
    mode = path.stat().st_mode if path.exists() else stat.S_IFREG | PRIVATE
    if not stat.S_ISREG(mode):
        with path.open("wb") as device:
            yield device
        return
    with replacing(path, stat.S_IMODE(mode)) as (file, partial):
        yield file
        file.flush()
        if has_content(path) and not filecmp.cmp(path, partial, shallow=False):
            previous = Path(f"{path.resolve()}.previous")
            with path.open("rb") as former, replacing(previous, PRIVATE) as (copy, _):
                shutil.copyfileobj(former, copy)


def has_content(path: Path) -> bool:
    """Return whether a file exists and is not empty."""
    return path.is_file() and path.stat().st_size > 0
