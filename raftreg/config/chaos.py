"""Settings of hosts and servers for chaos experiments."""

from typing import Literal

import msgspec

FaultName = Literal["kill", "pause", "delay", "errors", "reset", "exhaust", "maintenance"]


class ChaosHostSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of chaos experiments.

    Attributes:
        enabled: Allow faults to be injected into the instances of this host. See
            docs/guides/chaos.md.
        faults: Kinds of faults that this host allows. If empty, it allows all.
        open: Servers only: while access control is not enforced, let anybody who reaches the API
            inject faults.
    """

    enabled: bool = False
    faults: tuple[FaultName, ...] = ()
    open: bool = False


class ChaosDevSettings(ChaosHostSettings, frozen=True, kw_only=True):
    """The same settings for `raftreg dev`, which has agreed."""

    enabled: bool = True
    open: bool = True
