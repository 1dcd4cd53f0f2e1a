"""Outlier detection: instances that fail while others do not are ejected for some time.

Rules and defaults are Envoy's:
https://www.envoyproxy.io/docs/envoy/latest/intro/arch_overview/upstream/outlier

* failures in a row, of any kind (5xx) or gateway failures (no response, 502, 503, 504);
* the success rate over an interval, below mean - factor * standard deviation of all instances;
* the share of failures over an interval, above a fixed limit.

Unlike in Envoy, these rules need a comparison: twice, another instance must have served a page
after it failed here (`failures`). Once is not enough, as the page may just have recovered. So a
page that fails everywhere ejects no instance.

An ejection lasts base * times. `times` increases with each ejection, and decreases with each
interval in which the instance was in use. Only a share of the instances can be ejected at one time,
and never all. At that limit, an instance with failures in a row takes the place of an ejected one.
"""

import enum
import math
from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from raftreg.core.config.entries.mesh_settings import OutlierSettings
from raftreg.mesh.resilience.failures import Failures, page_of
from raftreg.mesh.types import GATEWAY, Call, Outcome

#: Instances with which a success is compared: those that failed last.
_SUSPECTS_MAX: Final = 8
_COMPARISONS_MIN: Final = 2
#: Shortest time between two replacements, as more instances may fail than can be ejected.
_REPLACE_EVERY_S: Final = 1.0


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
        replaces: Key of the instance that returns to make room; None if there was room.
    """

    key: str
    cause: Cause
    until_s: float
    times: int
    replaces: str | None = None


class Swept(msgspec.Struct, frozen=True):
    """Changes of a sweep.

    Attributes:
        ejected: New ejections.
        returned: Keys of the instances whose ejection ended.
    """

    ejected: Sequence[Ejection] = ()
    returned: Sequence[str] = ()


class _Evidence(Failures):
    """Failures of an instance, to be compared with the successes of others.

    Attributes:
        gateway: Gateway failures in a row among the last ones.
        broke: Whether the last response broke off, so that only a whole response is a comparison.
        served: Times that another instance has served a page which the failures since the last
            such time cover.
    """

    __slots__ = ("broke", "gateway", "served")

    def __init__(self) -> None:
        super().__init__()
        self.gateway = self.served = 0
        self.broke = False

    @property
    def is_own(self) -> bool:
        """Whether comparisons show that the instance is to blame, and not the pages."""
        return self.served >= _COMPARISONS_MIN


class _Record:
    """Measurements of one instance."""

    __slots__ = ("before", "calls", "in_interval", "in_row", "times", "until_s")

    def __init__(self) -> None:
        self.times = 0
        self.reset()

    def reset(self) -> None:
        """Forget everything but `times`."""
        self.calls = 0
        self.in_interval = _Evidence()
        self.in_row: _Evidence | None = None
        #: `in_row` before the last success.
        self.before: _Evidence | None = None
        #: End of its ejection; None while it is in use.
        self.until_s: float | None = None

    def add_failure(self, call: Call, outcome: Outcome, *, broke: bool) -> _Evidence:
        """Count a failure; `broke`: in place of the last success. Return the failures in a row."""
        self.calls = max(self.calls, 1) if broke else self.calls + 1
        self.in_row = in_row = self.in_row or (self.before if broke else None) or _Evidence()
        page = page_of(call)
        for each in (in_row, self.in_interval):
            each.add(page, outcome)
            each.broke = broke
        is_gateway = outcome.failure is not None or outcome.status in GATEWAY
        in_row.gateway = in_row.gateway + 1 if is_gateway else 0
        return in_row

    @property
    def failure_share(self) -> float:
        """Share of failed calls in this interval."""
        return self.in_interval.count / self.calls


class OutlierDetector:
    """Outlier detection for the instances of one target.

    Args:
        settings: Thresholds and timing.
        now_s: Monotonic time in seconds.

    Attributes:
        suspects: Instances whose failures wait for a comparison, by key; the latest come last.
    """

    def __init__(self, settings: OutlierSettings, now_s: float) -> None:
        self._settings = settings
        self._records: dict[str, _Record] = {}
        self.suspects: dict[str, _Record] = {}
        #: Keys of the ejected instances, in the order of their ejection.
        self._ejected: dict[str, None] = {}
        self._replaced_s = -math.inf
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
        self._ejected = {key: None for key in self._ejected if key in self._records}
        self._absent &= self._records.keys()
        for key in self.suspects.keys() - self._records.keys():
            del self.suspects[key]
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
        out = sorted(self._ejected.keys() & keys)
        for key in out:
            self._readmit(key)
        return out

    def record(
        self, key: str, call: Call, outcome: Outcome, now_s: float, *, broke: bool = False
    ) -> Ejection | None:
        """Count the result of a call.

        Args:
            key: Key of the instance. An unknown one is ignored.
            call: The call.
            outcome: Result of the call.
            now_s: Monotonic time in seconds.
            broke: Whether the response broke off after its head was counted as a success.

        Returns:
            The ejection, if this failure was one too many in a row; otherwise None.
        """
        record = self._records.get(key)
        if record is None:
            return None
        if not outcome.failed:
            record.calls += 1
            record.before, record.in_row = record.in_row, None
            if self.suspects:
                self.compare(key, call, whole=False)
            return None
        in_row = record.add_failure(call, outcome, broke=broke)
        self.suspects.pop(key, None)
        self.suspects[key] = record
        if len(self.suspects) > _SUSPECTS_MAX:
            del self.suspects[next(iter(self.suspects))]
        cause = self._cause(in_row)
        if cause is None or not in_row.is_own or record.until_s is not None:
            return None
        return self._eject(key, cause, now_s) or self._replace(key, cause, now_s)

    def compare(self, key: str, call: Call, *, whole: bool) -> None:
        """Note that an instance has served a call: its `whole` response, or only the head."""
        page = page_of(call)
        for other, record in self.suspects.items():
            for each in (record.in_row, record.in_interval):
                if each and other != key and (whole or not each.broke) and each.covers(page):
                    each.served += 1
                    each.uncover()

    def keeps_failing(self, key: str) -> bool:
        """Return whether an instance is unreachable, or has too many failures in a row."""
        in_row = self._records[key].in_row if key in self._records else None
        return in_row is not None and (in_row.unreachable or self._cause(in_row) is not None)

    def _cause(self, in_row: _Evidence) -> Cause | None:
        """Return the limit that failures in a row have reached; None if there is none."""
        if 0 < self._settings.consecutive_gateway <= in_row.gateway:
            return Cause.CONSECUTIVE_GATEWAY
        return Cause.CONSECUTIVE_5XX if 0 < self._settings.consecutive_5xx <= in_row.count else None

    def _replace(self, key: str, cause: Cause, now_s: float) -> Ejection | None:
        """Eject an instance in place of the first ejected one; None if it is too soon for that."""
        if not self._ejected or now_s < self._replaced_s + _REPLACE_EVERY_S:
            return None
        self._replaced_s, first = now_s, next(iter(self._ejected))
        self._readmit(first)
        self._records[first].times -= 1  # Taking turns must not lengthen the ejections.
        return self._eject(key, cause, now_s, first)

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
        own = (key for key in found if self._records[key].in_interval.is_own)
        worst = sorted(own, key=lambda key: (-self._records[key].failure_share, key))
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
            record.calls, record.in_interval = 0, _Evidence()
            if not record.in_row:
                self.suspects.pop(key, None)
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

    def _eject(
        self, key: str, cause: Cause, now_s: float, replaces: str | None = None
    ) -> Ejection | None:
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
        self._ejected[key] = None
        self._absent.add(key)
        return Ejection(key, cause, record.until_s, record.times, replaces)

    def _readmit(self, key: str) -> None:
        """End an ejection, and reset the counts of the instance except for `times`."""
        self._records[key].reset()
        del self._ejected[key]
