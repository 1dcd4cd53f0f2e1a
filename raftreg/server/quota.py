"""Quota of the store: refuses writes that would grow it too far, before they are proposed.

Each server decides by its own state and setting. The quota is no rule of `apply`, so a store of any
size opens.
"""

from __future__ import annotations

from typing import Final

from raftreg.core.commands import Command
from raftreg.core.growth import growth
from raftreg.errors import StoreFull
from raftreg.quota import StoreUsage
from raftreg.raft.entries import SMALL_COMMAND_BYTES_MAX
from raftreg.raft.proposals import WAITING_BYTES_MAX
from raftreg.server.machine import RegistryMachine

#: Outputs of existing checks may grow a full store by this share.
OUTPUTS_SHARE: Final = 1 / 4


class Quota:
    """Admits commands while the store, with the writes in flight, stays within its quota.

    Args:
        machine: Holds the state.
        quota_bytes: The setting.

    Attributes:
        disk_bytes: Largest store for which the disks have room; None: unknown.
    """

    def __init__(self, machine: RegistryMachine, quota_bytes: int) -> None:
        self._machine = machine
        self._setting_bytes = quota_bytes
        self._reserved_bytes = 0
        #: While the store is above its quota: `State.index_floor`, which a restore changes, and
        #: the least size since it was found so.
        self._above: tuple[int, int] | None = None
        self.disk_bytes: int | None = None

    @property
    def quota_bytes(self) -> int:
        """The quota in force."""
        disk_bytes = self.disk_bytes
        return self._setting_bytes if disk_bytes is None else min(disk_bytes, self._setting_bytes)

    def usage(self) -> StoreUsage:
        """Return the present size and quota."""
        return StoreUsage(
            size_bytes=self._machine.state.size_bytes,
            quota_bytes=self.quota_bytes,
            by_disk=self.quota_bytes < self._setting_bytes,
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
        if size_bytes < quota_bytes:
            self._above = None
        # The usual case needs no estimate: a whole queue of small commands would fit.
        if (
            encoded_bytes <= SMALL_COMMAND_BYTES_MAX
            and size_bytes + WAITING_BYTES_MAX < quota_bytes
        ):
            return 0
        rows, outputs = growth(state, command)
        more_bytes = max(rows + outputs, 0)
        limit_bytes = quota_bytes if rows > 0 else self._outputs_limit_bytes()
        if more_bytes and size_bytes + more_bytes > limit_bytes:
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

    def _outputs_limit_bytes(self) -> float:
        """Return the size up to which outputs may grow, also in a store far above its quota."""
        state = self._machine.state
        found = (state.index_floor, state.size_bytes)
        if self._above is None or self._above[0] != found[0] or found < self._above:
            self._above = found
        return (1 + OUTPUTS_SHARE) * max(self._above[1], self.quota_bytes)
