"""Describes the machine, and measures the load of other programs."""

import os
import platform
import resource
import sysconfig
import tempfile
from collections.abc import Callable
from importlib.metadata import version
from pathlib import Path

import psutil

_SYSFS = Path("/sys")


def describe(directory: Path | None) -> dict[str, str]:
    """Return a description of the machine and the versions, without names and dates.

    Args:
        directory: Parent of the data directories; None: that of temporary files.
    """
    return {
        "raftreg": version("raftreg"),
        "cores": str(os.cpu_count()),
        "processor": _processor(),
        "memory": f"{psutil.virtual_memory().total / 2**30:.0f} GiB",
        "system": f"{platform.system()} {platform.release().split('-')[0]}",
        "file system": file_system(directory or Path(tempfile.gettempdir())),
        "python": f"{platform.python_version()} ({', '.join(optimizations()) or 'not optimized'})",
        "event loop": _event_loop(),
        "aiohttp": version("aiohttp"),
    }


def optimizations() -> list[str]:
    """Return which of "PGO" and "LTO" this interpreter was built with."""
    arguments = sysconfig.get_config_var("CONFIG_ARGS") or ""
    options = {"PGO": "--enable-optimizations", "LTO": "--with-lto"}
    return [name for name, option in options.items() if option in arguments]


def file_system(directory: Path) -> str:
    """Return the type of a directory's file system; for ext4 also whether it has a journal.

    With a journal, the sync of an append takes several times as long.
    """
    path = directory.resolve()
    mounts = {Path(one.mountpoint): one.fstype for one in psutil.disk_partitions(all=True)}
    kind = next((mounts[each] for each in (path, *path.parents) if each in mounts), "unknown")
    if kind != "ext4":
        return kind
    device = path.stat().st_dev
    name = (_SYSFS / f"dev/block/{os.major(device)}:{os.minor(device)}").resolve().name
    try:
        task = (_SYSFS / "fs/ext4" / name / "journal_task").read_text(encoding="ascii")
    except OSError:
        return "ext4 (journal unknown)"
    return "ext4 without a journal" if task.strip() == "<none>" else "ext4 with a journal"


def _processor() -> str:
    """Return the name of the processor, as far as it is known."""
    try:
        lines = Path("/proc/cpuinfo").read_text(encoding="utf-8").splitlines()
    except OSError:
        return platform.processor()
    names = (line.partition(":")[2].strip() for line in lines if line.startswith("model name"))
    return next(names, platform.processor())


def _event_loop() -> str:
    try:
        return f"uvloop {version('uvloop')}"
    except ImportError:
        return "asyncio"


#: Shortest CPU time of all cores for a meaningful share.
TELLING_S = 1.0


class OtherLoad:
    """Measures the CPU time of other programs from now on.

    Args:
        ours_s: Returns the CPU seconds of the clusters under test.
    """

    def __init__(self, ours_s: Callable[[], float]) -> None:
        self._ours_s = ours_s
        self.load_average = os.getloadavg()[0]
        self._start = self._now()

    def share(self) -> float | None:
        """Return the share of all cores' time since the start that other programs used, 0 to 1.

        None if the period is too short, since the kernel counts hundredths of seconds.
        """
        busy, idle, ours = (now - then for now, then in zip(self._now(), self._start, strict=True))
        total = busy + idle
        return min(1.0, max(0.0, (busy - ours) / total)) if total >= TELLING_S else None

    def _now(self) -> tuple[float, float, float]:
        """Return busy and idle seconds of all cores, and the busy ones of this benchmark."""
        times = psutil.cpu_times()
        idle = float(times.idle + getattr(times, "iowait", 0.0))
        busy = float(sum(times)) - idle - float(getattr(times, "guest", 0.0))
        return busy, idle, self._ours_s() + _own_s()


def _own_s() -> float:
    """Return the CPU seconds of this process and of its ended children."""
    used = [resource.getrusage(who) for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN)]
    return sum(one.ru_utime + one.ru_stime for one in used)
