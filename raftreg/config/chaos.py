"""Settings of hosts and servers for chaos experiments."""

from __future__ import annotations

from typing import Literal

import msgspec

FaultName = Literal["kill", "pause", "delay", "errors", "reset", "exhaust", "maintenance"]


class ChaosHostSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of chaos experiments, the table `[chaos]`.

    Attributes:
        enabled: Agents: this host agrees to faults of its instances.
        faults: Agents: kinds of faults that it agrees to; empty: all.
        open: Servers: let anybody start faults while access control is not enforced.
    """

    enabled: bool = False
    faults: tuple[FaultName, ...] = ()
    open: bool = False


class ChaosDevSettings(ChaosHostSettings, frozen=True, kw_only=True):
    """The same settings for `raftreg dev`, which has agreed."""

    enabled: bool = True
    open: bool = True
