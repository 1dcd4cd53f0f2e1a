"""Standard error of long-running processes, whose reader may stall without stopping them.

A thread writes the lines. If too many wait, the oldest are dropped, and a line in their place
gives their number. The descriptor can't be made non-blocking instead: other processes share it.
"""

import atexit
import contextlib
import io
import os
import select
import sys
import threading
from collections import deque
from collections.abc import Callable
from typing import Any, Final

from raftreg.runtime.clock import SystemClock

_WAITING_BYTES: Final = 1 << 20
#: Callers wait up to this long in a second for their lines, so that a crash usually loses none.
_PATIENCE_S: Final = 0.02
#: At the exit, the last lines get up to `_DRAIN_STEPS` times this long, while the reader takes any.
_DRAIN_STEP_S: Final = 1.0
_DRAIN_STEPS: Final = 5
_STDERR: Final = 2


class _Writer(io.RawIOBase):
    """Writes to standard error from a thread."""

    def __init__(self) -> None:
        self.describe_gap: Callable[[int], str] = "raftreg: {} lines were dropped".format
        self.dropped_total = 0
        self._reported_total = 0
        self._changed = threading.Condition()
        self._lines: deque[bytes] = deque()
        self._waiting_bytes = 0  # with the line that is being written
        self._clock = SystemClock()
        self._second = 0
        self._patience_s = 0.0

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return _STDERR

    def isatty(self) -> bool:
        return os.isatty(_STDERR)

    def write(self, data: Any) -> int:
        with self._changed:
            while self._lines and self._waiting_bytes > _WAITING_BYTES:
                self._waiting_bytes -= len(self._lines.popleft())
                self.dropped_total += 1
            keeps_up = not self._waiting_bytes
            self._lines.append(bytes(data))
            self._waiting_bytes += len(data)
            self._changed.notify_all()
            if keeps_up:
                began_s = self._clock.monotonic()
                if int(began_s) != self._second:
                    self._second, self._patience_s = int(began_s), _PATIENCE_S
                if self._patience_s > 0:
                    self._wait(self._patience_s)
                    self._patience_s -= self._clock.monotonic() - began_s
        return len(data)

    def drain(self) -> None:
        with self._changed:
            for _ in range(_DRAIN_STEPS):
                before_bytes = self._waiting_bytes
                if self._wait(_DRAIN_STEP_S) or self._waiting_bytes >= before_bytes:
                    return

    def run(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._lines)
                # Several at once: after each write, a busy process delays this thread by 5 ms.
                # Up to this size, a pipe does not mix them with the lines of other processes.
                data = self._lines.popleft()
                while self._lines and len(data) + len(self._lines[0]) <= select.PIPE_BUF:
                    data += self._lines.popleft()
                gap = self.dropped_total - self._reported_total
            if gap and _write(f"{self.describe_gap(gap)}\n".encode()):
                self._reported_total += gap
            lost = 0 if _write(data) else data.count(b"\n")
            with self._changed:
                self.dropped_total += lost
                self._waiting_bytes -= len(data)
                self._changed.notify_all()

    def _wait(self, timeout_s: float) -> bool:
        return self._changed.wait_for(lambda: not self._waiting_bytes, timeout_s)


_writer: Final = _Writer()


def write_in_background(describe_gap: Callable[[int], str] | None = None) -> None:
    """Replace `sys.stderr` by a stream that does not block, unless it is redirected.

    Args:
        describe_gap: Returns the line that stands for a number of dropped ones.
    """
    if describe_gap is not None:
        _writer.describe_gap = describe_gap
    with contextlib.suppress(AttributeError, ValueError):  # it has no descriptor
        old = sys.stderr
        if old.fileno() == _STDERR and not isinstance(old.buffer, _Writer):
            threading.Thread(target=_writer.run, name="stderr", daemon=True).start()
            sys.stderr = io.TextIOWrapper(_writer, old.encoding, old.errors, line_buffering=True)
            atexit.register(drain)


def drain() -> None:
    """Wait until all lines are written, for a few seconds at most."""
    _writer.drain()


def dropped_total() -> int:
    """Return the number of lines that were not written."""
    return _writer.dropped_total


def _write(data: bytes) -> bool:
    """Write to standard error; return False after an error, such as a full disk."""
    while data:
        try:
            data = data[os.write(_STDERR, data) :]
        except BlockingIOError:
            select.select((), (_STDERR,), ())
        except OSError:
            return False
    return True
