"""The largest store that fits into the memory which this process may use."""

import os
import resource
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import Final

#: A server needs this much for its code and its log, and `STORE_FACTOR` times the store's size.
BASE_BYTES: Final = 300 << 20
STORE_FACTOR: Final = 1.5
#: A server with less memory than it should have still gets this share of it for its store.
STORE_SHARE_MIN: Final = 1 / 8
#: Share of the address space that can be filled: threads and libraries reserve the rest.
_ADDRESS_SPACE_SHARE: Final = 2 / 3
#: File with the limit by controller of /proc/PID/cgroup: version 2 and version 1 (cgroups(7)).
_LIMIT_FILES: Final = {"": "memory.max", "memory": "memory.limit_in_bytes"}


def store_bytes_max(memory_bytes: int) -> int:
    """Return the largest store for a server with this much memory."""
    return int(max((memory_bytes - BASE_BYTES) / STORE_FACTOR, memory_bytes * STORE_SHARE_MIN))


def usable_bytes(root: Path = Path("/")) -> int:
    """Return the least of physical memory, resource limits and the limits of control groups."""
    limits = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"), *_group_limits(root)]
    for kind, share in ((resource.RLIMIT_DATA, 1), (resource.RLIMIT_AS, _ADDRESS_SPACE_SHARE)):
        limit = resource.getrlimit(kind)[0]
        if limit != resource.RLIM_INFINITY:
            limits.append(int(limit * share))
    return min(limits)


def _group_limits(root: Path) -> Iterator[int]:
    """Yield the limits of this process's control group and of its ancestors, where visible."""
    try:
        lines = os.fsdecode((root / "proc/self/cgroup").read_bytes()).splitlines()
    except OSError:
        return
    for line in lines:
        controller, _, path = line.partition(":")[2].partition(":")
        if name := _LIMIT_FILES.get(controller):
            group = PurePosixPath(path.lstrip("/"))
            for each in (group, *group.parents):
                with suppress(OSError, ValueError):  # "max" is no limit
                    yield int((root / "sys/fs/cgroup" / controller / each / name).read_text())
