"""Detects the capabilities of this machine for faults, with the reasons for missing ones."""

import functools
from typing import assert_never

import msgspec

from jepsen_like.environment import clock, disk, sandbox
from jepsen_like.environment.api import Need


class Capabilities(msgspec.Struct, frozen=True):
    """For each capability None if it is available, else the reason why not.

    Attributes:
        network: Hosts in network namespaces with the switch between them.
        disk: A FUSE file system under the servers' data.
        clock: The library that moves the wall clock of a process.
    """

    network: str | None
    disk: str | None
    clock: str | None

    def missing(self, need: Need) -> str | None:
        """Return the reason why a need can't be met; None if it can."""
        match need:
            case Need.NETWORK:
                return self.network
            case Need.DISK:
                return self.disk
            case Need.CLOCK:
                return self.clock
        assert_never(need)

    def lacks(self) -> dict[Need, str]:
        """Return all missing capabilities with the reasons."""
        return {need: reason for need in Need if (reason := self.missing(need)) is not None}


def loopback_only(reason: str) -> Capabilities:
    """Return the capabilities of a run on loopback addresses: none, so only process faults are
    possible.

    Args:
        reason: Reason for the use of loopback addresses.
    """
    return Capabilities(network=reason, disk=reason, clock=reason)


@functools.cache
def capabilities() -> Capabilities:
    """Detect the capabilities, once; takes some hundredths of a second."""
    network = sandbox.why_not()
    # A FUSE mount outlives its processes unless the kernel removes its mount namespace.
    private = None if network is None else f"it needs a private mount namespace: {network}"
    return Capabilities(network=network, disk=private or disk.available(), clock=clock.available())
