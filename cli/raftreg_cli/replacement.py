"""Replaces files whole: a file that exists stays as it is until the new one is on disk."""

import errno
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO

from raftreg.runtime import durable
from raftreg.runtime.clock import new_id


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
    partial = real.with_name(f".{real.name}.{new_id()}.partial")
    with durable.replacing(real, mode, partial) as file:
        yield file, partial


@contextmanager
def rewriting(path: Path) -> Iterator[IO[bytes]]:
    """Give a file to write, which replaces `path` as in `replacing` and keeps its permissions.

    A device, such as /dev/stdout, is written directly.

    Raises:
        OSError: The file can't be written.
    """
    mode = path.stat().st_mode if path.exists() else stat.S_IFREG | 0o666
    if not stat.S_ISREG(mode):
        with path.open("wb") as device:
            yield device
        return
    with replacing(path, stat.S_IMODE(mode)) as (file, _):
        yield file
