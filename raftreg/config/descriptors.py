"""Limit for the file descriptors of this process.

Log segments, snapshots and connections to peers need descriptors too. A server without free ones
can't open its next log segment, so the limit for client connections is lower.
"""

import contextlib
import resource
from typing import Final

#: Script checks inherit the limit, and some programs close all descriptors up to it when they
#: start. That takes seconds for a higher limit.
LIMIT_MAX: Final = 262_144
MORE_FILES: Final = "Raise the limit of open files: LimitNOFILE in the systemd unit, or ulimit -n."


def raise_descriptor_limit() -> int:
    """Raise the soft limit to the hard one, but not above `LIMIT_MAX` (setrlimit(2)).

    The usual soft limit of 1024 exists for programs that use select(2). Return the former soft
    limit, which such a child process needs.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY:
        return soft
    wanted = LIMIT_MAX if hard == resource.RLIM_INFINITY else min(hard, LIMIT_MAX)
    if wanted > soft:
        with contextlib.suppress(ValueError, OSError):  # macOS: the kernel has a lower limit
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
    return soft


def descriptor_limit() -> int:
    """Return the number of files that this process may have open."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return LIMIT_MAX if soft == resource.RLIM_INFINITY else min(soft, LIMIT_MAX)
