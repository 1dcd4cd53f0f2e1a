"""Collects the calls of a step of a rollout from reports. Pure.

Calls are compared within the same report, caller and route only. So a failing database, which hurts
both versions, is no difference.
"""

from collections import OrderedDict
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from raftreg.core.config.entries.rollout import RolloutLimits
from raftreg.mesh.histogram import Histogram, from_wire
from raftreg.mesh.rollout.legs import Leg, LegRow
from raftreg.mesh.rollout.measure import Calls
from raftreg.mesh.rollout.slow_calls import ThresholdTable, slow_beyond, slow_calls, slower_by_hosts
from raftreg.mesh.rollout.sticky import SeenValues
from raftreg.mesh.rollout.text import described_difference
from raftreg.mesh.rollout.verdict import WORSE_AT, Result, StepSums, Verdict, compare

#: After an outage of both versions, their breakers close within this time.
OUTAGE_S: Final = 60.0
#: Callers whose last refusals are remembered, by host.
CALLERS_MAX: Final = 4096
#: Calls to the old version in a report that tell whether there is an outage.
TELLING_CALLS_MIN: Final = 20
#: Sticky values are also compared in parts of the step of this length; see `_Part`.
PART_S: Final = 60.0


class _Calls(msgspec.Struct, frozen=True):
    """Calls to one version in a report, by one caller and route."""

    calls: int = 0
    bad: int = 0
    client_errors: int = 0
    latency: Histogram = msgspec.field(default_factory=Histogram)


_Groups = Mapping[tuple[str, str], Mapping[Leg, _Calls]]
_NO_CALLS: Final = _Calls()


class _Part:
    """Calls with sticky values in a part of a step.

    Each value counts once in a step. If the new version gets worse after that, only new values
    would tell. So each part is also compared by itself, and each value counts once in it.

    Part `number` calls the new version worse at a probability of 1 in `2 * WORSE_AT * number *
    (number + 1)`. The sum of these over all parts, however many, is half of that of a whole step.

    Args:
        number: Number of the part, from 1.
        ends_s: Monotonic time when it ends.
    """

    def __init__(self, number: int, ends_s: float) -> None:
        self.number = number
        self.ends_s = ends_s
        self.sums = StepSums(worse_at=2 * WORSE_AT * number * (number + 1))
        self.seen = SeenValues()


class Judge:
    """Collects the calls of a step, and compares both versions.

    Args:
        limits: Limits of the rollout. They apply to the calls that are added from now on.
        sums: Sums to continue; None at the beginning of a step.
        latency: A wider limit of latency for this step. The calls must show that the rollout's
            limit is exceeded, and the measured difference must be over this one.

    Attributes:
        instances: Number of instances of the old and of the new version.
    """

    def __init__(
        self, limits: RolloutLimits, sums: StepSums | None = None, latency: float = 0.0
    ) -> None:
        self._latency_min = limits.latency
        self._limits = replace(limits, latency=max(limits.latency, latency))
        self.instances = (1, 1)
        self.sums = StepSums() if sums is None else sums
        self._thresholds = ThresholdTable()
        self._refusals = _Refusals()
        self._seen = SeenValues()
        self._part: _Part | None = None
        self._moment_s: float | None = None

    def verdict(self) -> Verdict:
        """Compare the two versions by the calls so far."""
        return self._verdict()[0]

    def difference(self) -> str:
        """Describe how the new version is worse."""
        return described_difference(*self._verdict(), self._limits)

    def _verdict(self) -> tuple[Verdict, StepSums]:
        """Return the verdict, and the sums that it comes from."""
        if self._part is not None:
            verdict = compare(replace(self._part.sums, cold=self.sums.cold))
            if verdict.result is Result.WORSE:
                return verdict, self._part.sums
        return compare(self.sums), self.sums

    def set_cold(self, cold: bool) -> None:
        """Tell whether an instance is in its cold start. If it was slow, its end drops latency.

        With sticky values that replaces `sums`: the same users must count again.
        """
        sums = self.sums
        ends, sums.cold = sums.cold and not cold, cold
        if not ends:
            return
        if self._part is not None:
            self._part.sums.forget_latency()
        over = (sums.p50_over, sums.p90_over)
        if sums.p90.is_over_limit or any(it.is_over_limit or it.log_worse > 0 for it in over):
            sums.forget_latency()
            if self._part is not None:
                self.sums, self._seen = StepSums(), SeenValues()

    def warm_up(self, rows: Iterable[LegRow]) -> None:
        """Learn from calls that are not judged how long calls to the old version take."""
        for row in rows:
            if row.leg is Leg.OLD:
                self._thresholds.learn(row.route, from_wire(row.latency))

    def add(self, reporter: str, rows: Sequence[LegRow], now_s: float) -> None:
        """Add the calls of a report.

        Args:
            reporter: Name of the agent.
            rows: Rows of the service.
            now_s: Monotonic time in seconds. Reports with the same time are one moment.
        """
        is_sticky = any(row.values is not None for row in rows)
        if is_sticky:  # most values can have their first call in the same moment
            self.sums.worse_at, self.sums.moments = 2 * WORSE_AT, {}
        elif now_s != self._moment_s and self._part is None:
            self._moment_s = now_s
            self.sums.begin_moment()
        for row in rows:
            if row.refused:
                self._refusals.note(reporter, row, now_s)
        common = {row.key for row in rows if self._refusals.common(reporter, row, now_s)}
        outage = _is_outage(rows)
        groups = _groups(map(self._seen.first_calls, rows), common)
        self._add(self.sums, groups, outage=outage)
        if is_sticky:
            part = self._part_at(now_s)
            again = _groups(map(part.seen.first_calls, rows), common)
            self._add(part.sums, again, outage=outage)
        for (_, route), calls in groups.items():
            self._thresholds.learn(route, calls.get(Leg.OLD, _NO_CALLS).latency)

    def _part_at(self, now_s: float) -> _Part:
        """Return the present part of the step. Begin the next one if it is due."""
        part = self._part
        if part is None or now_s >= part.ends_s:
            number = 1 if part is None else part.number + 1
            part = self._part = _Part(number, now_s + PART_S)
        return part

    def _add(self, sums: StepSums, groups: _Groups, *, outage: bool) -> None:
        """Add the calls of a report to the sums of a comparison."""
        errors = sums.outage_errors if outage else sums.errors
        for (_, route), calls in groups.items():
            both = calls.get(Leg.OLD, _NO_CALLS), calls.get(Leg.NEW, _NO_CALLS)
            errors.add(*(_share(each.calls, each.bad, self._limits.errors) for each in both))
            self._add_answered(sums, route, *both)

    def _add_answered(self, sums: StepSums, route: str, old: _Calls, new: _Calls) -> None:
        """Add client errors and latency of the calls of one caller and route."""
        limits, both = self._limits, (old, new)
        sums.client_errors.add(
            *(_share(each.calls, each.client_errors, limits.errors) for each in both)
        )
        sums.old.merge(old.latency)
        sums.new.merge(new.latency)
        thresholds = self._thresholds.get(route)
        if thresholds is None:
            return
        wider = max(limits.latency, slower_by_hosts(self._latency_min, *self.instances))
        for within, over, threshold in (
            (sums.p50, sums.p50_over, thresholds.p50),
            (sums.p90, sums.p90_over, thresholds.p90),
        ):
            usual = slow_calls(old.latency, threshold, limits.latency)
            within.add(usual, slow_calls(new.latency, threshold, limits.latency))
            over.add(
                _share(usual.count, usual.hits, 0.0),
                slow_beyond(new.latency, threshold, self._latency_min, wider),
            )


def _groups(rows: Iterable[LegRow], common: Collection[tuple[str, str, str, Leg]]) -> _Groups:
    """Return the calls of a report by caller and route, and by version.

    Args:
        rows: Rows of the report.
        common: Keys of the rows whose refusals do not count.
    """
    groups: dict[tuple[str, str], dict[Leg, _Calls]] = {}
    for row in rows:
        ignored = row.refused if row.key in common else 0
        groups.setdefault((row.caller, row.route), {})[row.leg] = _Calls(
            row.calls - ignored, row.bad - ignored, row.client_errors, from_wire(row.latency)
        )
    return groups


def _is_outage(rows: Sequence[LegRow]) -> bool:
    """Return whether most calls to the old version failed in a report."""
    old = [row for row in rows if row.leg is Leg.OLD]
    calls = sum(row.calls for row in old)
    return calls >= TELLING_CALLS_MIN and 2 * sum(row.bad for row in old) > calls


def _share(calls: int, hits: float, limit: float) -> Calls:
    return Calls(calls, hits, hits + limit * calls)


class _Refusals:
    """The last refusals by open breakers, by the caller's host, its name, and version.

    When a common outage ends, the breaker of one version closes before that of the other. Refusals
    of one version therefore do not count while those of the other are recent.
    """

    def __init__(self) -> None:
        self._last_s: OrderedDict[tuple[str, str, Leg], float] = OrderedDict()

    def note(self, reporter: str, row: LegRow, now_s: float) -> None:
        """Remember that a version's breaker was open."""
        key = reporter, row.caller, row.leg
        self._last_s[key] = now_s
        self._last_s.move_to_end(key)
        if len(self._last_s) > 2 * CALLERS_MAX:
            self._last_s.popitem(last=False)

    def common(self, reporter: str, row: LegRow, now_s: float) -> bool:
        """Return whether the breaker of the other version was open, too."""
        other = Leg.OLD if row.leg is Leg.NEW else Leg.NEW
        last_s = self._last_s.get((reporter, row.caller, other))
        return last_s is not None and now_s - last_s <= OUTAGE_S
