"""Unix sockets to listen on."""

import contextlib
import errno
import os
import socket
import stat
from pathlib import Path

from raftreg.errors import ConfigurationError


def open_unix_socket(path: str, mode: int) -> socket.socket:
    """Create a socket file and return the bound socket, ready for `listen`.

    A socket file that no process listens on is replaced.

    Args:
        path: Path of the socket file.
        mode: Permissions of the file. Write permission allows connecting.

    Raises:
        ConfigurationError: Another process listens on the file, it is no socket, or it can't be
            created.
    """
    _remove_stale(path)
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        sock.bind(path)
        # No client can connect before `listen`, so the wider permissions before are no risk.
        os.chmod(path, mode)  # noqa: PTH101 - beside bind, which takes the same text
    except OSError as error:
        sock.close()
        reason = error.strerror or error  # Python's own text: the path is too long
        raise ConfigurationError(f"can't listen on {path}: {reason}") from error
    sock.setblocking(False)
    return sock


def remove_unix_socket(path: str) -> None:
    """Delete the socket file if it exists."""
    with contextlib.suppress(OSError):
        Path(path).unlink()


def _remove_stale(path: str) -> None:
    """Delete a socket file that no process listens on.

    Raise ConfigurationError for any other file.
    """
    try:
        kind = os.lstat(path).st_mode
    except FileNotFoundError:
        return
    if not stat.S_ISSOCK(kind):
        raise ConfigurationError(f"can't listen on {path}: the file exists and is no socket")
    if is_served(path):
        raise ConfigurationError(f"can't listen on {path}: another process does")
    remove_unix_socket(path)


def is_served(path: str) -> bool:
    """Return whether a process listens on a socket file, or may do so."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.setblocking(False)
        # Other errors, such as a full backlog, don't show that no process listens.
        return probe.connect_ex(path) not in {errno.ECONNREFUSED, errno.ENOENT}
