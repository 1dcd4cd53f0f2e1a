"""Quota of the store: refuses writes that would grow it too far, before they are proposed.

Each server decides by its own state and setting. The quota is no rule of `apply`, so a store of any
size opens. Locks, sessions and the catalog have reserves above the quota, so that a program that
fills the store stops neither failover nor discovery.
"""

import sys
from typing import Final

from raftreg.config.processes import QUOTA_BYTES_DEFAULT
from raftreg.core.apply import DECLARATIONS
from raftreg.core.commands import Command
from raftreg.core.config import entry_history
from raftreg.core.limits.growth import Purpose
from raftreg.errors import StoreFull
from raftreg.raft.entries import SMALL_COMMAND_BYTES_MAX
from raftreg.raft.proposals import WAITING_BYTES_MAX
from raftreg.server.limits import memory
from raftreg.server.limits.usage import StoreUsage
from raftreg.server.machine import RegistryMachine

#: Outputs of existing checks may grow a full store by this share.
OUTPUTS_SHARE: Final = 1 / 4
#: Share of the quota by which sessions and the catalog may exceed it. Locks may use half of that.
RESERVE_SHARE: Final = 1 / 8
#: Former versions of configuration entries may take this share beside the quota.
VERSIONS_SHARE: Final = 1 / 8


class Quota:
    """Admits commands while the store, with the writes in flight, stays within its quota.

    Args:
        machine: Holds the state.
        quota_bytes: The setting.

    Attributes:
        disk_bytes: Largest store for which the disks have room; None: unknown.
        memory_bytes: Largest store for which all servers have the memory.
    """

    def __init__(self, machine: RegistryMachine, quota_bytes: int) -> None:
        self._machine = machine
        self._setting_bytes = quota_bytes
        self._reserved_bytes = 0
        #: Part of the size above the quota that this server has admitted for outputs of checks.
        self._outputs_bytes = 0
        self.disk_bytes: int | None = None
        self.memory_bytes = self.measure_memory()

    def measure_memory(self) -> int:
        """Return the largest store that this server's memory allows; `sys.maxsize`: no limit.

        A setting other than the default is the operator's decision, so nothing is measured then.
        """
        if self._setting_bytes != QUOTA_BYTES_DEFAULT:
            return sys.maxsize
        size_bytes = memory.store_bytes_max(memory.usable_bytes())
        return size_bytes if size_bytes < QUOTA_BYTES_DEFAULT else sys.maxsize

    @property
    def quota_bytes(self) -> int:
        """The quota in force."""
        disk_bytes = sys.maxsize if self.disk_bytes is None else self.disk_bytes
        return min(self._setting_bytes, self.memory_bytes, disk_bytes)

    @property
    def versions_bytes_max(self) -> int:
        """The limit of the former versions of entries. A full disk does not lower it."""
        share_bytes = int(min(self._setting_bytes, self.memory_bytes) * VERSIONS_SHARE)
        return min(share_bytes, entry_history.BYTES_MAX)

    def usage(self) -> StoreUsage:
        """Return the present size and quota."""
        return StoreUsage(
            size_bytes=self._machine.state.size_bytes,
            quota_bytes=self.quota_bytes,
            by_disk=self.disk_bytes == self.quota_bytes < self._setting_bytes,
            by_memory=self.memory_bytes == self.quota_bytes < self._setting_bytes,
        )

    def reserve(self, command: Command, encoded_bytes: int) -> int:
        """Admit a command. Pass the result to `release` when its proposal has ended.

        Args:
            command: The command.
            encoded_bytes: Its size.

        Raises:
            StoreFull: It would grow the store beyond the quota.
        """
        state, quota_bytes = self._machine.state, self.quota_bytes
        size_bytes = state.size_bytes + self._reserved_bytes
        # The usual case needs no estimate: a whole queue of small commands would fit.
        if (
            encoded_bytes <= SMALL_COMMAND_BYTES_MAX
            and size_bytes + WAITING_BYTES_MAX < quota_bytes
        ):
            return 0
        declared = DECLARATIONS[type(command)]
        rows, outputs = declared.growth(state, command)
        more_bytes = max(rows + outputs, 0)
        size_bytes += more_bytes
        exceeds = more_bytes > 0 and size_bytes > quota_bytes
        if exceeds and not (
            size_bytes <= self._limit_bytes(declared.purpose(command))
            if rows > 0
            else self._admit_outputs(more_bytes, size_bytes)
        ):
            usage = self.usage()
            raise StoreFull(
                f"the store is full: it holds {usage}, and has no room for {more_bytes} more "
                f"bytes; {usage.remedy}"
            )
        self._reserved_bytes += more_bytes
        return more_bytes

    def release(self, reserved_bytes: int) -> None:
        """End a reservation."""
        self._reserved_bytes -= reserved_bytes

    def _limit_bytes(self, of: Purpose) -> float:
        """Return the size up to which rows with a purpose may grow the store."""
        quota_bytes = self.quota_bytes
        reserve_bytes = quota_bytes * RESERVE_SHARE
        if of is not Purpose.DISCOVERY:
            return quota_bytes + (reserve_bytes / 2 if of is Purpose.LOCK else 0)
        # Keys alone may exceed the quota: it was lowered, or several servers admitted them at once.
        # A backup of twice the default can still be restored.
        keys_bytes = self._machine.state.kv.size_bytes
        return min(max(quota_bytes, keys_bytes) + reserve_bytes, 2 * self._setting_bytes)

    def _admit_outputs(self, more_bytes: int, size_bytes: int) -> bool:
        """Count a growth of outputs beyond the quota; return False if there was too much of it.

        The size alone can't tell this: a store may be far above its quota for other reasons.

        Args:
            more_bytes: The growth.
            size_bytes: Size of the store with it.
        """
        outputs_bytes = min(self._outputs_bytes + more_bytes, size_bytes - self.quota_bytes)
        if outputs_bytes > OUTPUTS_SHARE * (size_bytes - outputs_bytes):
            return False
        self._outputs_bytes = outputs_bytes
        return True
