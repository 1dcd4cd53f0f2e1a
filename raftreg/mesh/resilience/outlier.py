"""Outlier detection: instances that fail while others do not are ejected for some time.

Rules and defaults are Envoy's:
https://www.envoyproxy.io/docs/envoy/latest/intro/arch_overview/upstream/outlier

* failures in a row, of any kind (5xx) or gateway failures (no response, 502, 503, 504);
* the success rate over an interval, below mean - factor * standard deviation of all instances;
* the share of failures over an interval, above a fixed limit.

An ejection lasts base * times. `times` increases with each ejection, and decreases with each
interval in which the instance was in use. Only a share of the instances can be ejected at one time,
and never all.
"""

import enum
import math
from collections.abc import Iterable, Sequence

import msgspec

from raftreg.core.config.entries.mesh_settings import OutlierSettings
from raftreg.mesh.types import GATEWAY, Outcome


class Cause(enum.Enum):
    """Causes of an ejection."""

    CONSECUTIVE_5XX = "consecutive-5xx"
    CONSECUTIVE_GATEWAY = "consecutive-gateway-failure"
    SUCCESS_RATE = "success-rate"
    FAILURE_SHARE = "failure-percentage"


class Ejection(msgspec.Struct, frozen=True):
    """An instance gets no calls for some time.

    Attributes:
        key: Key of the instance.
        cause: Cause of the ejection.
        until_s: End of the ejection, in monotonic seconds.
        times: Number of ejections by which its length was computed.
    """

    key: str
    cause: Cause
    until_s: float
    times: int


class Swept(msgspec.Struct, frozen=True):
    """Changes of a sweep.

    Attributes:
        ejected: New ejections.
        returned: Keys of the instances whose ejection ended.
    """

    ejected: Sequence[Ejection] = ()
    returned: Sequence[str] = ()


class _Record:
    """Measurements of one instance."""

    __slots__ = ("before", "calls", "failures", "in_row", "in_row_gateway", "times", "until_s")

    def __init__(self) -> None:
        self.in_row = 0
        self.in_row_gateway = 0
        #: Both counts before the last success.
        self.before = (0, 0)
        self.calls = 0
        self.failures = 0
        self.times = 0
        #: End of its ejection; None while it is in use.
        self.until_s: float | None = None

    def count(self, outcome: Outcome) -> None:
        """Count the result of a call."""
        self.calls += 1
        if not outcome.failed:
            self.before = self.in_row, self.in_row_gateway
            self.in_row = self.in_row_gateway = 0
            return
        self.failures += 1
        self.in_row += 1
        gateway = outcome.failure is not None or outcome.status in GATEWAY
        self.in_row_gateway = self.in_row_gateway + 1 if gateway else 0

    def take_back(self) -> None:
        """Undo the last success: its response broke off later."""
        self.calls = max(self.calls - 1, 0)
        self.in_row = max(self.in_row, self.before[0])
        self.in_row_gateway = max(self.in_row_gateway, self.before[1])

    @property
    def failure_share(self) -> float:
        """Share of failed calls in this interval."""
        return self.failures / self.calls


class OutlierDetector:
    """Outlier detection for the instances of one target.

    Args:
        settings: Thresholds and timing.
        now_s: Monotonic time in seconds.
    """

    def __init__(self, settings: OutlierSettings, now_s: float) -> None:
        self._settings = settings
        self._records: dict[str, _Record] = {}
        self._ejected: set[str] = set()
        #: Instances that were ejected at any time in this interval.
        self._absent: set[str] = set()
        self._interval_ends_s = now_s + settings.interval_s

    @property
    def ejected(self) -> frozenset[str]:
        """Keys of the instances that are ejected now."""
        return frozenset(self._ejected)

    def update(self, keys: Iterable[str]) -> Sequence[str]:
        """Replace the instances. Measurements of those that left are dropped.

        Returns:
            Keys of the instances whose ejection ends early, as fewer can be ejected among fewer
            instances.
        """
        before = self._records
        self._records = {key: before.get(key) or _Record() for key in keys}
        self._ejected &= self._records.keys()
        self._absent &= self._records.keys()
        early: list[str] = []
        soonest = sorted(self._ejected, key=lambda key: (self._records[key].until_s or 0.0, key))
        for key in soonest[: max(0, len(self._ejected) - self._ejected_max())]:
            self._readmit(key)
            early.append(key)
        return early

    def readmit(self, keys: Iterable[str]) -> Sequence[str]:
        """End ejections early, as something else shows that the instances have recovered.

        Returns:
            Keys of the instances that were ejected.
        """
        out = sorted(self._ejected.intersection(keys))
        for key in out:
            self._readmit(key)
        return out

    def record(
        self, key: str, outcome: Outcome, now_s: float, *, broke: bool = False
    ) -> Ejection | None:
        """Count the result of a call.

        Args:
            key: Key of the instance. An unknown one is ignored.
            outcome: Result of the call.
            now_s: Monotonic time in seconds.
            broke: Whether the response broke off after its head was counted as a success.

        Returns:
            The ejection, if this failure was one too many in a row; otherwise None.
        """
        record = self._records.get(key)
        if record is None:
            return None
        if broke:
            record.take_back()
        record.count(outcome)
        if not record.in_row:
            return None
        settings = self._settings
        if settings.consecutive_gateway and record.in_row_gateway >= settings.consecutive_gateway:
            return self._eject(key, Cause.CONSECUTIVE_GATEWAY, now_s)
        if settings.consecutive_5xx and record.in_row >= settings.consecutive_5xx:
            return self._eject(key, Cause.CONSECUTIVE_5XX, now_s)
        return None

    def due_s(self) -> float:
        """Return the monotonic time when `sweep` has something to do."""
        ends = (self._records[key].until_s for key in self._ejected)
        return min([self._interval_ends_s, *(end for end in ends if end is not None)])

    def sweep(self, now_s: float) -> Swept:
        """End ejections whose time is over.

        At the end of an interval, eject instances by their rates.
        """
        returned: list[str] = []
        for key in sorted(self._ejected):
            until_s = self._records[key].until_s
            if until_s is not None and until_s <= now_s:
                self._readmit(key)
                returned.append(key)
        if now_s < self._interval_ends_s:
            return Swept((), returned)
        ejected = self._eject_by_rates(now_s)
        self._begin_interval(now_s)
        return Swept(ejected, returned)

    def _eject_by_rates(self, now_s: float) -> list[Ejection]:
        """Eject the instances that fail too often in this interval.

        Those with the most failures come first, as `max_ejected` limits the number.
        """
        found = self._by_success_rate() | self._by_failure_share()
        worst = sorted(found, key=lambda key: (-self._records[key].failure_share, key))
        ejections = (self._eject(key, found[key], now_s) for key in worst)
        return [each for each in ejections if each is not None]

    def _counted(self, calls_min: int, instances_min: int) -> dict[str, _Record]:
        """Return the instances in use that had enough calls; an empty dict if there are too few."""
        counted = {
            key: record
            for key, record in self._records.items()
            if record.until_s is None and record.calls >= calls_min
        }
        return counted if len(counted) >= instances_min else {}

    def _by_success_rate(self) -> dict[str, Cause]:
        """Return the instances with a success rate below mean - factor * standard deviation."""
        settings = self._settings
        if not settings.success_rate_factor:
            return {}
        counted = self._counted(settings.success_rate_calls, settings.success_rate_instances)
        if not counted:
            return {}
        rates = {key: 1.0 - record.failure_share for key, record in counted.items()}
        mean = math.fsum(rates.values()) / len(rates)
        variance = math.fsum((rate - mean) ** 2 for rate in rates.values()) / len(rates)
        bound = mean - settings.success_rate_factor * math.sqrt(variance)
        # The margin keeps rounding errors from ejecting an instance.
        return {key: Cause.SUCCESS_RATE for key, rate in rates.items() if rate < bound - 1e-9}

    def _by_failure_share(self) -> dict[str, Cause]:
        """Return the instances whose share of failures reached the limit."""
        settings = self._settings
        if not settings.failure_share:
            return {}
        counted = self._counted(settings.failure_share_calls, settings.failure_share_instances)
        return {
            key: Cause.FAILURE_SHARE
            for key, record in counted.items()
            if record.failure_share >= settings.failure_share
        }

    def _begin_interval(self, now_s: float) -> None:
        """Reset the counts.

        Reduce `times` of each instance that was in use for the whole interval.
        """
        for key, record in self._records.items():
            record.calls = record.failures = 0
            if key not in self._absent:
                record.times = max(0, record.times - 1)
        self._absent = set(self._ejected)
        self._interval_ends_s = now_s + self._settings.interval_s

    def _ejected_max(self) -> int:
        """Return the number of instances that can be ejected at one time."""
        if not self._settings.max_ejected:
            return 0
        count = len(self._records)
        # The margin keeps 0.29 of 100 from becoming 28 by rounding.
        allowed = max(1, math.floor(count * self._settings.max_ejected + 1e-9))
        return min(allowed, count - 1)

    def _eject(self, key: str, cause: Cause, now_s: float) -> Ejection | None:
        """Eject an instance. Return None if it is ejected already, or if the limit is reached."""
        record = self._records[key]
        if record.until_s is not None or len(self._ejected) >= self._ejected_max():
            return None
        settings = self._settings
        # `times` stops at the value that gives the longest ejection. So it can return to 0 after a
        # bounded number of intervals without an ejection.
        if settings.base_ejection_s * record.times < settings.max_ejection_s:
            record.times += 1
        record.until_s = now_s + min(
            settings.base_ejection_s * record.times, settings.max_ejection_s
        )
        self._ejected.add(key)
        self._absent.add(key)
        return Ejection(key, cause, record.until_s, record.times)

    def _readmit(self, key: str) -> None:
        """End an ejection, and reset the counts of the instance except for `times`."""
        record = self._records[key]
        record.until_s = None
        record.in_row = record.in_row_gateway = 0
        record.calls = record.failures = 0
        self._ejected.discard(key)
