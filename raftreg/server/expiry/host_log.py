"""Log lines about single hosts, which become one line when thousands of hosts are affected."""

from collections.abc import Callable
from typing import Final

LINES_MAX: Final = 10
PERIOD_S: Final = 5.0


class HostLog:
    """Logs an event for at most `LINES_MAX` hosts in `PERIOD_S`, and then the number of the others.

    Args:
        log: Method of a logger, such as `warning`.
        event: Name of the event.
        now: Returns monotonic seconds.
    """

    def __init__(self, log: Callable[..., object], event: str, now: Callable[[], float]) -> None:
        self._log = log
        self._event = event
        self._now = now
        self._count = 0
        self._until_s = 0.0

    def add(self, node: str) -> None:
        """Log or count the event of a host."""
        if not self._count:
            self._until_s = self._now() + PERIOD_S
        self._count += 1
        if self._count <= LINES_MAX:
            self._log(self._event, node=node)

    def flush(self) -> None:
        """Log the number of hosts without a line, if the period is over. Call it regularly."""
        if self._count and self._now() >= self._until_s:
            self.end_period()

    def end_period(self) -> None:
        """Log the number of hosts without a line now, if there are any."""
        if self._count > LINES_MAX:
            self._log(self._event, more_hosts=self._count - LINES_MAX)
        self._count = 0
