"""Injects faults into the calls of a simulated disk: blocks, delays and errors.

One lock protects everything. A call that waits here releases it, so that the harness can unblock
the disk, change the faults or cut the power meanwhile.
"""

import enum
import errno
import os
import threading
from collections import Counter

import msgspec


class Call(enum.Enum):
    """Kinds of calls; the values are the names of their counters."""

    LOOK = "looks"
    READ = "reads"
    WRITE = "writes"
    SYNC = "syncs"
    NAME = "name_changes"
    SYNC_NAMES = "directory_syncs"


class Faults(msgspec.Struct, frozen=True):
    """Current faults of the disk.

    Attributes:
        full: Calls that need more space fail with ENOSPC.
        fsync_error: Syncs fail with EIO and make nothing durable.
        write_error: Writes fail with EIO and change nothing.
        delay_s: Additional time of writes and syncs.
        sync_delay_s: Additional time of syncs alone.
    """

    full: bool = False
    fsync_error: bool = False
    write_error: bool = False
    delay_s: float = 0.0
    sync_delay_s: float = 0.0

    def delay_of_s(self, call: Call) -> float:
        """Return the additional time of a call."""
        return self.delay_s * (call in _CHANGES) + self.sync_delay_s * (call in _SYNCS)


_CHANGES = frozenset({Call.WRITE, Call.SYNC, Call.NAME, Call.SYNC_NAMES})
_SYNCS = frozenset({Call.SYNC, Call.SYNC_NAMES})


class FaultInjector:
    """Delays, blocks or fails the calls of a disk, and counts them.

    Attributes:
        lock: Protects this object and the disk's model; blocked calls wait on it.
        counts: Number of calls by kind, and of injected faults.
        epoch: Number of power losses; file handles of an earlier epoch are invalid.
    """

    def __init__(self) -> None:
        self.lock = threading.Condition()
        self.counts: Counter[str] = Counter()
        self.epoch = 0
        self._faults = Faults()
        self._frozen = False

    def enter(self, call: Call, *, grows: bool = False) -> None:
        """Begin a call, with the lock held; return when it may be executed.

        Args:
            call: Kind of the call.
            grows: It needs additional space.

        Raises:
            OSError: The injected error, or EIO after a power loss during the call.
        """
        self.counts[call.value] += 1
        epoch = self.epoch
        if self._faults.delay_of_s(call):
            self._delay(call, epoch)
        if self._frozen:
            self.counts["frozen_calls"] += 1
            self.lock.wait_for(lambda: not self._frozen or self.epoch != epoch)
        if self.epoch != epoch:
            raise _error(errno.EIO)
        self._fail(call, grows=grows)

    def set_faults(self, faults: Faults) -> None:
        """Replace the faults; calls with a longer delay than the new one continue at once."""
        self._faults = faults
        self.lock.notify_all()

    def freeze(self) -> None:
        """Block all calls from now on."""
        self._frozen = True

    def thaw(self, *, power_lost: bool) -> None:
        """Unblock the calls; those that were blocked fail if `power_lost`."""
        self._frozen = False
        self.epoch += power_lost
        self.lock.notify_all()

    def _delay(self, call: Call, epoch: int) -> None:
        delay_s = self._faults.delay_of_s(call)
        self.counts["delayed_calls"] += 1
        self.lock.wait_for(
            lambda: self.epoch != epoch or self._faults.delay_of_s(call) < delay_s, timeout=delay_s
        )

    def _fail(self, call: Call, *, grows: bool) -> None:
        """Raise the error that a fault asks for. `grows`: the call needs more space."""
        faults = self._faults
        if faults.write_error and call is Call.WRITE:
            self.counts["write_errors"] += 1
            raise _error(errno.EIO)
        if faults.fsync_error and call in _SYNCS:
            self.counts["fsync_errors"] += 1
            raise _error(errno.EIO)
        if faults.full and grows:
            self.counts["full_errors"] += 1
            raise _error(errno.ENOSPC)

    @property
    def full(self) -> bool:
        """True if no space is left."""
        return self._faults.full


def _error(code: int) -> OSError:
    return OSError(code, os.strerror(code))
