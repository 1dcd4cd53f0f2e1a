"""A clock for child processes that slows down while one of them lacks CPU time (`slow_clock.c`).

On this clock each server has exactly one core, and simulated agents have as many as they need,
whatever the machine has free. Disks and the network look faster than they are.
"""

import contextlib
import mmap
import shutil
import struct
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import psutil

from bench.failure import BenchFailure

#: Put this before a command to give its process one core.
ONE_CORE: Final = ("env", "BENCH_ONE_CORE=1")
#: The clock slows down while the main thread of a process runs or waits for a core this much.
BUSY_SHARE: Final = 0.9
SPEED_MIN: Final = 0.02
#: Time between two settings on the slow clock, and at most in real time.
_STEP_S, _STEP_S_MAX = 0.02, 0.1
_STEPS_PER_LISTING: Final = 10
_VERSION, _FIELDS = struct.Struct("q"), struct.Struct("qqd")


def why_unavailable() -> str:
    """Return the reason why this machine can't slow a clock down; "" if it can."""
    if sys.platform != "linux" or not Path("/proc/self/schedstat").exists():
        return "it needs Linux, with /proc/PID/schedstat"
    return "" if shutil.which("cc") else "it needs a C compiler (cc)"


def next_speed(speed: float, busy_share: float) -> float:
    """Return the speed for the next step, after one in which the busiest process had this share."""
    return max(speed * 0.75, SPEED_MIN) if busy_share > BUSY_SHARE else min(speed * 1.1, 1.0)


class SlowClock:
    """The clock of the processes that are started with `environment`.

    Args:
        directory: Takes the library and the file with the setting.

    Raises:
        BenchFailure: This machine can't slow a clock down.
    """

    def __init__(self, directory: Path) -> None:
        if reason := why_unavailable():
            raise BenchFailure(f"the simulator can't run here: {reason}")
        library, file = directory / "slow_clock.so", directory / "clock"
        source = Path(__file__).with_suffix(".c")
        command = ["cc", "-shared", "-fPIC", "-O2", "-o", str(library), str(source), "-ldl"]
        subprocess.run(command, check=True)
        self.environment = {"LD_PRELOAD": str(library), "BENCH_CLOCK": str(file)}
        file.write_bytes(_VERSION.pack(0) + _FIELDS.pack(0, 0, 1.0))
        with file.open("r+b") as opened:
            self._setting = mmap.mmap(opened.fileno(), 0)
        self._version = self._since_ns = self._behind_ns = 0
        self._speed = 1.0

    def set_speed(self, speed: float) -> None:
        """Let the clock run at a share of its true speed from now on."""
        self._next_version()
        now_ns = time.monotonic_ns()
        self._behind_ns += int((now_ns - self._since_ns) * (1 - self._speed))
        self._since_ns, self._speed = now_ns, speed
        _FIELDS.pack_into(self._setting, _VERSION.size, now_ns, self._behind_ns, speed)
        self._next_version()

    def _next_version(self) -> None:
        self._version += 1
        self._setting[: _VERSION.size] = _VERSION.pack(self._version)

    @contextlib.contextmanager
    def following(self, pid: int) -> Iterator[None]:
        """Adapt the speed to a process and its descendants during the block."""
        ended = threading.Event()
        thread = threading.Thread(target=self._follow, args=(pid, ended), name="slow clock")
        thread.start()
        try:
            yield
        finally:
            ended.set()
            thread.join()
            self.set_speed(1.0)

    def _follow(self, pid: int, ended: threading.Event) -> None:
        before: dict[int, int] = {}
        while not ended.is_set():
            pids = _family(pid)
            for _ in range(_STEPS_PER_LISTING):
                began_ns = time.monotonic_ns()
                ended.wait(min(_STEP_S / self._speed, _STEP_S_MAX))
                busy = {each: _busy_ns(each) for each in pids}
                busiest_ns = max(ns - before.get(each, ns) for each, ns in busy.items())
                before = busy
                self.set_speed(
                    next_speed(self._speed, busiest_ns / (time.monotonic_ns() - began_ns))
                )


def _family(pid: int) -> list[int]:
    try:
        return [pid, *(child.pid for child in psutil.Process(pid).children(recursive=True))]
    except psutil.Error:
        return [pid]


def _busy_ns(pid: int) -> int:
    """Return the time that a main thread has run or waited for a core; 0 if it has ended."""
    try:
        ran_ns, waited_ns, _ = Path(f"/proc/{pid}/schedstat").read_bytes().split()
    except OSError:
        return 0
    return int(ran_ns) + int(waited_ns)


@contextlib.contextmanager
def slow_clock() -> Iterator[SlowClock]:
    """Give a clock whose files exist during the block; see `SlowClock` for the error."""
    with tempfile.TemporaryDirectory(prefix="raftreg-clock-") as directory:
        yield SlowClock(Path(directory))
