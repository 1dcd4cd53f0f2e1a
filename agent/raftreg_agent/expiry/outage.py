"""Log of a lasting fault: one line when it begins and one when it is over."""

from typing import Any

import structlog

from raftreg.runtime.clock import Clock


class Outage:
    """A function of this host that may fail for a while.

    Args:
        log: Logger to write to.
        clock: Source of time.
        broken: Event to log at the first failure.
        mended: Event to log at the first success after it, with the duration.
        consequence: Effect of the fault, logged with `broken`.

    Attributes:
        reason: Why the last attempt failed; "" if it did not.
    """

    def __init__(
        self, log: Any, clock: Clock, *, broken: str, mended: str, consequence: str
    ) -> None:
        self._log: structlog.stdlib.BoundLogger = log
        self._clock = clock
        self._broken = broken
        self._mended = mended
        self._consequence = consequence
        self._since_s: float | None = None
        self.reason = ""

    @property
    def lasts(self) -> bool:
        """True if the last attempt failed."""
        return self._since_s is not None

    @property
    def lasted_s(self) -> float:
        """Seconds since the first failure in a row; 0 if the last attempt did not fail."""
        return 0.0 if self._since_s is None else self._clock.monotonic() - self._since_s

    def begins(self, reason: str, **details: object) -> None:
        """Record a failure. Only the first one in a row is logged."""
        self.reason = reason
        if self._since_s is None:
            self._since_s = self._clock.monotonic()
            self._log.warning(self._broken, reason=reason, consequence=self._consequence, **details)

    def ends(self) -> None:
        """Record a success. It is logged only after a failure."""
        if self._since_s is not None:
            self._log.info(self._mended, lasted_s=round(self.lasted_s, 1))
            self._since_s, self.reason = None, ""
