"""Limits of this process: open files, connections and blocking queries."""

import errno
import os
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from raftreg.config.descriptors import MORE_FILES, descriptor_limit
from raftreg.problems import Problem
from raftreg.problems.thresholds import Failures, LimitUse, is_near

#: Clients come and go, so a process that refuses some is rarely exactly at its limit.
_FULL_SHARE: Final = 0.98


class ProcessLimits:
    """Reports the limits that this process stays close to. A short burst is no problem.

    Attributes:
        sources: Return the present use of limits.
    """

    def __init__(self, now: Callable[[], float]) -> None:
        self.sources: list[Callable[[], Iterable[LimitUse]]] = []
        self._near = Failures[str](now)
        self._last: list[LimitUse] = []

    def observe(self, files_open: int) -> None:
        """Take a sample of all limits."""
        others = (usage for source in self.sources for usage in source())
        self._last = [LimitUse("open files", files_open, descriptor_limit(), MORE_FILES), *others]
        for each in self._last:
            self._near.note(each.name, "near" if is_near(each.used, each.limit) else "")

    def problems(self) -> Iterator[Problem]:
        """Yield a warning for each limit that is near, and a problem for each that is reached."""
        lasting = self._near.lasting()
        for each in self._last:
            if each.name in lasting:
                is_full = each.used >= _FULL_SHARE * each.limit
                yield Problem(
                    "process_limit",
                    f"The process is {'at' if is_full else 'near'} its limit of {each.limit:,} "
                    f"{each.name}. At the limit, requests fail.",
                    each.remedy,
                    warning=not is_full,
                    part=each.name,
                )


def count_open_files() -> int:
    """Return the number of open files; 0 if the system does not list them. It may take long."""
    try:
        return len(os.listdir("/dev/fd"))  # noqa: PTH208 - no object for each of 100,000 files
    except OSError as error:
        return descriptor_limit() if error.errno == errno.EMFILE else 0
