"""The processes of a host that hold the same registration, such as the workers of a server.

Each holds a shared lock on one file. The kernel releases the lock of a process that is killed. The
holder that can get the lock exclusively is the last one.
"""

import asyncio
import hashlib
import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

if os.name == "posix":
    import fcntl

_POLL_S: Final = 0.05
#: Longest wait for a last holder that is deregistering.
_WAIT_S_MAX: Final = 6.0


class Holder:
    """One holder. Where no file can be locked, it counts as the only one.

    Args:
        name: Equal for all holders of a registration.
    """

    def __init__(self, name: str) -> None:
        self._name = hashlib.sha256(name.encode(errors="replace")).hexdigest()[:32]
        self._file: tuple[Path, int] | None = None

    async def join(self) -> None:
        """Become a holder; first wait for a last holder that is leaving."""
        if os.name != "posix":
            return
        with suppress(OSError):  # a TimeoutError is one, too
            path = Path(tempfile.gettempdir(), f"raftreg-{os.geteuid()}-{self._name}.lock")
            async with asyncio.timeout(_WAIT_S_MAX):
                while not self._share(path):  # noqa: ASYNC110 (a lock has no event)
                    await asyncio.sleep(_POLL_S)

    def _share(self, path: Path) -> bool:
        """Try to take the shared lock. Return False while the last holder leaves.

        Raises:
            OSError: The file can't be opened, or belongs to another user.
        """
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
        try:
            if os.fstat(descriptor).st_uid != os.geteuid():
                raise PermissionError(path)
            if _locked(descriptor, fcntl.LOCK_SH) and os.fstat(descriptor).st_nlink:
                self._file = path, descriptor
        finally:
            if self._file is None:
                os.close(descriptor)
        return self._file is not None

    @contextmanager
    def leaving(self) -> Iterator[bool]:
        """Stop being a holder. Gives True to the last one; no other can join during its block."""
        if self._file is None:
            yield True
            return
        (path, descriptor), self._file = self._file, None
        is_cleaned_up = not os.path.lexists(path)  # not by a holder, as this one has the lock
        fcntl.flock(descriptor, fcntl.LOCK_UN)
        is_last = _locked(descriptor, fcntl.LOCK_EX) and (
            os.fstat(descriptor).st_nlink > 0 or is_cleaned_up
        )
        try:
            yield is_last
        finally:
            if is_last:
                path.unlink(missing_ok=True)
            fcntl.flock(descriptor, fcntl.LOCK_UN)  # a forked process may have the file open
            os.close(descriptor)


def _locked(descriptor: int, kind: int) -> bool:
    """Try to take a lock without waiting."""
    try:
        fcntl.flock(descriptor, kind | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
