"""State of processes that may end at any moment."""

import psutil


def runs(pid: int) -> bool:
    """Return whether a process runs. One that has ended and waits for its parent does not."""
    try:
        return psutil.Process(pid).status() not in {psutil.STATUS_ZOMBIE, psutil.STATUS_DEAD}
    except psutil.NoSuchProcess:
        return False
