"""Gives the memory of a burst back to the system (ADR 54).

Python collects garbage only while the number of objects grows, so the cycles of a burst would stay.
glibc returns only the end of its heap, so one live block would keep all free memory below it.
"""

import asyncio
import contextlib
import functools
import gc
import sys
from collections.abc import Callable
from typing import Final

TRIM_EVERY_S: Final = 20.0
#: A full collection runs at least this often, and when the blocks in use change by this factor.
COLLECT_EVERY_S: Final = 300.0
_CHANGE: Final = 1.25
_M_ARENA_MAX: Final = -8


class Heap:
    """Frees the garbage of this process, and returns its free pages."""

    def __init__(self) -> None:
        self._blocks = sys.getallocatedblocks()  # after the last collection
        self._waited_s = 0.0

    def trim_regularly(self, loop: asyncio.AbstractEventLoop) -> None:
        """Trim for as long as a loop runs."""

        def again() -> None:
            self.trim_regularly(loop)
            self.trim()

        loop.call_later(TRIM_EVERY_S, again)

    def trim(self) -> None:
        """Collect if that is due, and return free pages. Call it every `TRIM_EVERY_S`."""
        self._waited_s += TRIM_EVERY_S
        is_level = self._blocks / _CHANGE <= sys.getallocatedblocks() <= self._blocks * _CHANGE
        if not is_level or self._waited_s >= COLLECT_EVERY_S:
            gc.collect()
            self._blocks, self._waited_s = sys.getallocatedblocks(), 0.0
        _of_glibc("malloc_trim")(0)


def share_one_heap() -> None:
    """Let all later threads use the main heap, if the C library is glibc (mallopt(3)).

    Each thread would reserve 64 MiB of address space, so that a limit on it is reached with an
    empty store. Threads gain nothing from heaps of their own: they share the interpreter's lock.
    """
    _of_glibc("mallopt")(_M_ARENA_MAX, 1)


@functools.cache
def _of_glibc(name: str) -> Callable[..., object]:
    """Return a function of the C library; it does nothing if the library lacks it."""
    with contextlib.suppress(ImportError, OSError, AttributeError, TypeError):
        import ctypes  # noqa: PLC0415  # not for commands

        return ctypes.CDLL(None)[name]
    return lambda *_: None
