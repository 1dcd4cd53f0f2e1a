"""Watches a rollout after its comparison: calls at 100 %, and the end of the old version. Pure."""

import math
from collections.abc import Sequence
from typing import Final

import msgspec

from raftreg.mesh.histogram import Histogram, from_wire
from raftreg.mesh.rollout.entries import StoredRollout
from raftreg.mesh.rollout.legs import LegRow
from raftreg.mesh.rollout.text import milliseconds, percent

#: The new version is undone if it misses a limit for this time.
MISSED_S: Final = 30.0
#: Calls that tell whether the errors are too high at the moment.
WATCHED_CALLS_MIN: Final = 10
#: Successful calls that tell a 99th percentile.
WATCHED_DURATIONS_MIN: Final = 100
#: The old version may come back within this time, for example after a restart of its host.
SETTLE_S: Final = 600.0


class Limits(msgspec.Struct, frozen=True):
    """Limits for the new version when it has all calls.

    Attributes:
        errors: Share of failed calls.
        p99_s: 99th percentile of the durations in seconds.
    """

    errors: float
    p99_s: float = math.inf


class CallWatch:
    """Errors and durations of the last calls."""

    def __init__(self) -> None:
        self._calls = 0
        self._bad = 0
        self._latency = Histogram()
        #: Time since which a limit is missed, by the name of the limit.
        self._since_s: dict[str, float] = {}

    def add(self, rows: Sequence[LegRow]) -> None:
        """Add the calls of a report."""
        self._calls += sum(row.calls for row in rows)
        self._bad += sum(row.bad for row in rows)
        for row in rows:
            self._latency.merge(from_wire(row.latency))

    def missed(self, limits: Limits, now_s: float) -> str:
        """Return which limit was missed for `MISSED_S`, and by how much; "" if none was.

        Calls that were compared are forgotten.
        """
        return self._missed_errors(limits.errors, now_s) or self._missed_p99(limits.p99_s, now_s)

    def _missed_errors(self, allowed: float, now_s: float) -> str:
        if self._calls < WATCHED_CALLS_MIN:
            return ""
        share = self._bad / self._calls
        self._calls = self._bad = 0
        if not self._lasts("errors", now_s, missed=share > allowed):
            return ""
        return f"{percent(share)} errors at 100 %, {percent(allowed)} are allowed"

    def _missed_p99(self, allowed_s: float, now_s: float) -> str:
        if self._latency.count < WATCHED_DURATIONS_MIN:
            return ""
        p99_s = self._latency.quantile_s(0.99)
        self._latency = Histogram()
        if not self._lasts("p99", now_s, missed=p99_s > allowed_s):
            return ""
        return f"p99 {milliseconds(p99_s)} at 100 %, {milliseconds(allowed_s)} are allowed"

    def _lasts(self, limit: str, now_s: float, *, missed: bool) -> bool:
        """Return whether a limit was missed by all calls since `MISSED_S`."""
        if not missed:
            self._since_s.pop(limit, None)
            return False
        return now_s - self._since_s.setdefault(limit, now_s) >= MISSED_S


class Settling:
    """Tells when the split of a finished rollout can be removed."""

    def __init__(self) -> None:
        self._since_s: dict[str, float] = {}

    def keep(self, services: set[str]) -> None:
        """Forget all other services."""
        self._since_s = {name: at_s for name, at_s in self._since_s.items() if name in services}

    def is_due(self, stored: StoredRollout, only_new: bool, now_s: float) -> bool:
        """Return whether only the new version had instances for `SETTLE_S`; then begin again.

        Args:
            stored: A rollout that is done.
            only_new: Whether only the new version has instances now.
            now_s: Monotonic time in seconds.
        """
        if not only_new:
            self._since_s.pop(stored.service, None)
            return False
        if now_s - self._since_s.setdefault(stored.service, now_s) < SETTLE_S:
            return False
        del self._since_s[stored.service]
        return True
