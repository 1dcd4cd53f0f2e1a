"""Records memory, file descriptors and disk space of servers and agents during a run.

`jepsen_like.checkers.resources` describes the notes, and judges them.
"""

import asyncio
import contextlib
import os
from pathlib import Path
from typing import Final

import psutil

from jepsen_like.checkers.resources import RESOURCES
from jepsen_like.environment.api import Environment
from jepsen_like.recorder import Recorder

_INTERVAL_S: Final = 10.0


async def watch_resources(environment: Environment, recorder: Recorder) -> None:
    """Write a note with the use of all running hosts at an interval, until cancelled."""
    while True:
        await asyncio.sleep(_INTERVAL_S)
        found = {}
        for host in (*environment.servers, *environment.agents):
            # In a thread, since a disk may be slow or frozen.
            if host.pid and (used := await asyncio.to_thread(use_of, host.pid, host.data_dir)):
                found[host.name] = used
        recorder.note(RESOURCES, found)


def use_of(pid: int, data_dir: Path) -> dict[str, int] | None:
    """Return the use of a process and its data directory; None if the process has ended."""
    try:
        process = psutil.Process(pid)
        memory_bytes, descriptors = process.memory_info().rss, process.num_fds()
    except psutil.Error:
        return None
    disk_bytes = 0
    for folder, _, names in os.walk(data_dir):
        for name in names:
            with contextlib.suppress(OSError):  # removed meanwhile
                disk_bytes += Path(folder, name).stat().st_size
    return {
        "pid": pid,
        "memory_bytes": memory_bytes,
        "descriptors": descriptors,
        "disk_bytes": disk_bytes,
    }
