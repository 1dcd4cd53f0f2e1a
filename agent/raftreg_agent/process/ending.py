"""Decides whether a host stays registered when a signal ends its process (ADR 8). Pure."""

import enum
import signal
from typing import Final

from raftreg.config import AgentSettings

#: Ends a server or an agent for a planned restart; `RestartKillSignal` of the units.
RESTART_SIGNAL: Final = signal.SIGUSR2


class Ending(enum.Enum):
    """Ways in which a server or an agent ends."""

    LEAVE = enum.auto()  #: the host is deregistered
    STAY = enum.auto()  #: the host stays until its lease ends
    RESTART = enum.auto()  #: the lease is extended first


def ending_of(number: signal.Signals, settings: AgentSettings) -> Ending:
    """Return how a signal ends a process."""
    leaves = settings.leave_on_terminate if number == signal.SIGTERM else None
    if number == RESTART_SIGNAL or leaves is False:
        return Ending.RESTART
    return Ending.LEAVE if leaves or not settings.server else Ending.STAY
