"""The verdict on the new version of a service, from the sums of a step. Pure.

The new version is **worse** in a measure (errors, 4xx responses, p50, p90) if all of this holds:

1. Calls: the difference is no chance; `measure` has the theory. For latency the calls must show
   that the difference is over the user's limit.
2. Moments: it is still there without the worst seconds, or all calls fail; see `moments`.
3. Limit: the measured difference is over the user's limit, with and without these seconds.
4. Instances: for latency, it is also more than so few hosts can differ by; see `slow_calls`.
5. Age: for latency, no new instance is in its cold start.

The version is **alike** if the calls show that its errors and its median are within the limits, and
its p90 is not over the limit. Otherwise the verdict is **unclear**. `bench.rollouts` measures the
result.
"""

import enum
import math
from typing import Final

import msgspec
from msgspec.structs import replace

from raftreg.mesh.histogram import Histogram
from raftreg.mesh.rollout.measure import Measure
from raftreg.mesh.rollout.moments import Moments

#: With independent calls, a version that is alike is called worse in one of so many steps at most.
WORSE_AT: Final = 400
#: Evidence for "worse" that must be left without the worst moments.
LASTING_AT: Final = 20
#: Failed calls in a row that are no burst, if they are all calls of their moments.
BREAKDOWN_CALLS_MIN: Final = 5
#: A version that is worse by the limit is called alike in about one of so many steps.
ALIKE_AT: Final = 20
#: Calls to each version before they can be called alike.
CALLS_MIN: Final = 100
#: Share of calls beyond the limit of the median that is too small to need a test.
NEAR_SHARE: Final = 0.1
#: If the old version fails more often, its latency is no standard: few calls succeed, and a version
#: that repairs it may be slower.
FAILING_SHARE: Final = 0.5
#: Errors, client errors, and both thresholds of latency.
MEASURES: Final = 4
LATENCY: Final = ("p50", "p90")


class Result(enum.Enum):
    """Results of a comparison."""

    ALIKE = "alike"
    WORSE = "worse"
    UNCLEAR = "unclear"


class Verdict(msgspec.Struct, frozen=True, kw_only=True):
    """Result of a comparison.

    Attributes:
        result: The result.
        worse_by: Name of the measure by which the new version is worst; "" if it is not worse. With
            an unclear result: it is slower than the limit allows, but perhaps by its hosts alone.
        figures: The sums that show this difference.
        calls_needed: Estimated number of further calls to the new version until a version that is
            alike is called so; None if the calls so far do not tell.
    """

    result: Result
    worse_by: str = ""
    figures: Measure | None = None
    calls_needed: int | None = 0


class StepSums(msgspec.Struct):
    """Sums of the judged calls of a step. They can be stored and continued.

    Attributes:
        errors: Bad calls; see `LegRow`.
        outage_errors: Bad calls in reports in which most calls to the old version failed. They are
            apart, because a common outage would hide the versions' usual difference for long.
        client_errors: Calls with a 4xx response.
        p50, p90: Calls that are slower than the old version's median and 90th percentile.
        p50_over, p90_over: The same, but a call to the new version must be slower by more than the
            limit. Calls within the margin for hosts and small shares are excused.
        moments: Notable moments of `measures`. It is empty if moments are not told apart.
        old, new: Durations of the successful calls to each version.
        worse_at: Evidence that is needed for "worse". It is higher if further sums of the same
            calls are compared.
        cold: A new instance has just started, so its latency may still fall.
    """

    errors: Measure = msgspec.field(default_factory=Measure)
    outage_errors: Measure = msgspec.field(default_factory=Measure)
    client_errors: Measure = msgspec.field(default_factory=Measure)
    p50: Measure = msgspec.field(default_factory=Measure)
    p90: Measure = msgspec.field(default_factory=Measure)
    p50_over: Measure = msgspec.field(default_factory=Measure)
    p90_over: Measure = msgspec.field(default_factory=Measure)
    moments: dict[str, Moments] = msgspec.field(default_factory=dict)
    old: Histogram = msgspec.field(default_factory=Histogram)
    new: Histogram = msgspec.field(default_factory=Histogram)
    worse_at: float = WORSE_AT
    cold: bool = False

    def all_errors(self) -> Measure:
        """Return the sum of `errors` and `outage_errors`."""
        return self.errors.plus(self.outage_errors)

    def measures(self) -> dict[str, Measure]:
        """Return the measures by which the new version can be worse, by name."""
        return {
            "errors": self.all_errors(),
            "client_errors": self.client_errors,
            "p50": self.p50_over,
            "p90": self.p90_over,
        }

    def forget_latency(self) -> None:
        """Drop the durations so far, and keep the errors."""
        self.p50, self.p90, self.p50_over, self.p90_over = (Measure() for _ in range(4))
        self.old, self.new = Histogram(), Histogram()
        for name in LATENCY:
            self.moments.pop(name, None)

    def begin_moment(self) -> None:
        """Take the calls from now on as those of a new moment."""
        for name, total in self.measures().items():
            self.moments.setdefault(name, Moments(total)).begin(total)


def compare(sums: StepSums) -> Verdict:
    """Compare the two versions by the calls so far."""
    measures = sums.measures()
    errors = measures["errors"]
    has_latency = errors.old_share <= FAILING_SHARE
    if sums.cold or not has_latency:
        del measures["p50"], measures["p90"]
    found = _difference(sums, measures)
    if found.result is Result.WORSE:
        return found
    if errors.old < CALLS_MIN:
        return Verdict(result=Result.UNCLEAR, calls_needed=None)
    by_latency = _calls_by_latency(sums) if has_latency else 0
    needed = max(CALLS_MIN - errors.new, _calls_by_errors(sums), by_latency)
    if needed <= 0:
        return Verdict(result=Result.ALIKE)
    is_unknown = math.isinf(needed) or found.worse_by
    return replace(found, calls_needed=None if is_unknown else math.ceil(needed))


def _difference(sums: StepSums, measures: dict[str, Measure]) -> Verdict:
    """Return "worse" if a measure meets all conditions; otherwise "unclear"."""
    log_needed = math.log(MEASURES * sums.worse_at)
    logs = {name: total.log_worse for name, total in measures.items()}
    unclear = Verdict(result=Result.UNCLEAR)
    for name in sorted(logs, key=lambda name: -logs[name]):
        if logs[name] < log_needed:
            break
        total, moments = measures[name], sums.moments.get(name)
        lasting = total if moments is None else moments.lasting(total)
        is_lasting = lasting.log_worse >= math.log(LASTING_AT)
        if is_lasting and lasting.is_over_limit and total.is_over_limit:
            return Verdict(result=Result.WORSE, worse_by=name, figures=total)
        if name == "errors" and moments and _is_down(last := moments.breakdown(total), log_needed):
            return Verdict(result=Result.WORSE, worse_by=name, figures=last)
        if is_lasting and name in LATENCY and not total.is_over_limit:
            unclear = Verdict(result=Result.UNCLEAR, worse_by=name, figures=total)
    return unclear


def _is_down(failing: Measure, log_needed: float) -> bool:
    """Return whether the moments in which all calls failed are enough by themselves."""
    is_enough = failing.new >= BREAKDOWN_CALLS_MIN and failing.log_worse >= log_needed
    return is_enough and failing.is_over_limit


def _calls_by_latency(sums: StepSums) -> float:
    """Return the calls to the new version that are needed until its latency is alike.

    If durations hardly vary, the least delay makes all calls slower than the old median. So it is
    also enough that nearly all calls are within the limit of that median.
    """
    over = sums.p50_over
    is_near = over.new >= CALLS_MIN and over.new_share <= NEAR_SHARE
    needed = 0 if is_near else sums.p50.calls_until_alike(math.log(ALIKE_AT))
    return math.inf if not needed and sums.p90.is_over_limit else needed


def _calls_by_errors(sums: StepSums) -> float:
    """Return the calls to the new version that are needed until its errors are alike.

    Outages can only delay that: a version that takes them better may still be worse usually.
    """
    usual, rare = sums.errors, sums.outage_errors
    if usual.old < rare.old:
        usual, rare = rare, usual
    return usual.calls_until_alike(math.log(ALIKE_AT) - min(rare.log_alike, 0.0))
