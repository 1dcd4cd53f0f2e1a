"""The lock file by which clients notice a `raftreg dev` of their user at the default address.

An open port would not show that: it may be a person's SSH tunnel to the web page of a cluster.
"""

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

from raftreg.client.access.client_file import user_directory

_NAME: Final = "dev.lock"


@contextmanager
def dev_lock() -> Iterator[None]:
    """Hold the lock in a block, unless another process has it or the file can't be written."""
    path = user_directory() / _NAME
    with ExitStack() as held:
        with suppress(OSError):
            path.parent.mkdir(parents=True, exist_ok=True)  # the user may join later
            os.lockf(held.enter_context(path.open("ab")).fileno(), os.F_TLOCK, 0)
            held.callback(_remove, path)
        yield


def is_dev_running() -> bool:
    """Return whether another process holds the lock. The test does not take it."""
    with suppress(OSError), (user_directory() / _NAME).open("rb") as file:
        try:
            os.lockf(file.fileno(), os.F_TEST, 0)
        except PermissionError, BlockingIOError:
            return True
    return False


def _remove(path: Path) -> None:
    """Delete the file, and its directory if that is empty then."""
    with suppress(OSError):
        path.unlink()
        path.parent.rmdir()
