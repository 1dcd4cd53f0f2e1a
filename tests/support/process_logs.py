"""Adds the logs of processes to the report of a failed test. A plugin of pytest.

A log is a file to which a running descendant of pytest prints, or a file with one of `_NAMES` that
changed in a temporary directory during the test. So fixtures do not have to announce their logs.
"""

import contextlib
import os
from collections.abc import Generator, Iterator
from fnmatch import fnmatch
from pathlib import Path

import psutil
import pytest

_NAMES = ("log", "*.log", "*.out")
_TAIL_BYTES = 6000
_LOGS_MAX = 40
#: The kernel takes the times of files from a coarser clock.
_TICK_S = 0.02
_BEGAN_S = pytest.StashKey[float]()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add the end of each log to the report of a failure."""
    began_s = item.stash.setdefault(_BEGAN_S, call.start - _TICK_S)
    report = yield
    if report.failed:
        running = set(_outputs_of_descendants())
        changed = set(_changed_logs(item.config._tmp_path_factory.getbasetemp(), began_s))
        sections = [
            (f"{path}{' (running)' * (path in running)}", text)
            for path in (*sorted(running), *sorted(changed - running))
            if (text := tail(path)) and "\0" not in text  # agents have binary files named *.log
        ]
        report.sections += sections[:_LOGS_MAX]
    return report


def tail(log: Path) -> str:
    """Return the end of a log; "" if it can't be read."""
    with contextlib.suppress(OSError), log.open("rb") as file:
        file.seek(max(0, log.stat().st_size - _TAIL_BYTES))
        return file.read().decode("utf-8", "replace")
    return ""


def _outputs_of_descendants() -> Iterator[Path]:
    for process in psutil.Process().children(recursive=True):
        for stream in (1, 2):
            with contextlib.suppress(OSError):
                if (path := Path(f"/proc/{process.pid}/fd/{stream}").readlink()).is_file():
                    yield path


def _changed_logs(root: Path, since_s: float) -> Iterator[Path]:
    mounted = {each.mountpoint for each in psutil.disk_partitions(all=True)}
    for directory, folders, names in os.walk(root):
        # The disks of the fault harness may hang.
        folders[:] = [each for each in folders if f"{directory}/{each}" not in mounted]
        for name in names:
            if any(fnmatch(name, pattern) for pattern in _NAMES):
                path = Path(directory, name)
                with contextlib.suppress(OSError):
                    if path.is_file() and path.stat().st_mtime >= since_s:
                        yield path
