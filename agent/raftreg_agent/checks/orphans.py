"""Reaping of the processes that checks leave behind, if the agent is process 1 of a container.

The kernel makes process 1 the parent of every orphan, and an orphan stays a zombie until its parent
waits for it. The event loop waits only for the programs that it has started, and must get their
exit statuses itself. So the agent looks at each zombie before it reaps it (WNOWAIT, waitid(2)).
"""

import asyncio
import contextlib
import os
from collections.abc import Iterator
from dataclasses import dataclass

#: Time from the end of a program until the reaping, in which killed processes end.
REAP_AFTER_S = 0.1


@dataclass(eq=False)
class Child:
    """A program that the event loop waits for. `pid` is 0 while it is being started."""

    pid: int = 0


_children: set[Child] = set()


@contextlib.contextmanager
def own_child() -> Iterator[Child]:
    """Keep a program from being reaped during the block, and reap orphans soon after it."""
    child = Child()
    _children.add(child)
    try:
        yield child
    finally:
        _children.remove(child)
        if os.getpid() == 1:
            asyncio.get_running_loop().call_later(REAP_AFTER_S, _reap)


def _reap() -> None:
    """Reap zombies, up to one that may be a running check's. The end of that check calls again."""
    own = {child.pid for child in _children}
    with contextlib.suppress(ChildProcessError):  # there are no children
        while zombie := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT):
            if own & {0, zombie.si_pid}:
                return
            os.waitpid(zombie.si_pid, 0)
