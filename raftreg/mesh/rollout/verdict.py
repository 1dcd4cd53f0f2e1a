"""The verdict on the new version of a service, from the sums of a step. Pure.

`raftreg.mesh.rollout.measure` has the theory of the comparison.
"""

from __future__ import annotations

import enum
import math
from typing import Final

import msgspec

from raftreg.mesh.histogram import Histogram
from raftreg.mesh.rollout.measure import Measure, log_sum

#: A version that is alike is called worse in one of so many steps at most.
WORSE_AT: Final = 400
#: A version that is worse by the limit is called alike in about one of so many steps.
ALIKE_AT: Final = 20
#: Calls to each version before they can be called alike.
CALLS_MIN: Final = 100
#: A difference below this part of the limit is not worse. With heavy traffic the least difference
#: would be enough otherwise.
LEAST_PART: Final = 0.25
#: If the old version fails more often, its latency is no standard: few calls succeed, and a version
#: that repairs it may be slower.
FAILING_SHARE: Final = 0.5
#: Errors, client errors, and both thresholds of latency.
MEASURES: Final = 4


class Result(enum.Enum):
    """Results of a comparison."""

    ALIKE = "alike"
    WORSE = "worse"
    UNCLEAR = "unclear"


class Verdict(msgspec.Struct, frozen=True, kw_only=True):
    """Result of a comparison.

    Attributes:
        result: The result.
        worse_by: Name of the measure in `StepSums` by which the new version is worst; "" if it is
            not worse.
        calls_needed: Estimated number of further calls to the new version until a version that is
            alike is called so; None if the calls so far do not tell.
    """

    result: Result
    worse_by: str = ""
    calls_needed: int | None = 0


class StepSums(msgspec.Struct):
    """Sums of the judged calls of a step. They can be stored and continued.

    Attributes:
        errors: Bad calls; see `LegRow`.
        outage_errors: Bad calls in reports in which most calls to the old version failed. They are
            apart, because a common outage would hide the versions' usual difference for long.
        client_errors: Calls with a 4xx response.
        p50, p90: Calls that are slower than the old version's median and 90th percentile.
        old, new: Durations of the successful calls to each version.
        worse_at: Evidence that is needed for "worse". It is higher if further sums of the same
            calls are compared.
    """

    errors: Measure = msgspec.field(default_factory=Measure)
    outage_errors: Measure = msgspec.field(default_factory=Measure)
    client_errors: Measure = msgspec.field(default_factory=Measure)
    p50: Measure = msgspec.field(default_factory=Measure)
    p90: Measure = msgspec.field(default_factory=Measure)
    old: Histogram = msgspec.field(default_factory=Histogram)
    new: Histogram = msgspec.field(default_factory=Histogram)
    worse_at: float = WORSE_AT

    def all_errors(self) -> Measure:
        """Return the sum of `errors` and `outage_errors`."""
        return self.errors.plus(self.outage_errors)


def compare(sums: StepSums) -> Verdict:
    """Compare the two versions by the calls so far."""
    errors = sums.all_errors()
    measures = {"errors": errors, "client_errors": sums.client_errors}
    latency = {"p50": sums.p50, "p90": sums.p90} if errors.old_share <= FAILING_SHARE else {}
    logs = {name: _log_worse(measure) for name, measure in (measures | latency).items()}
    if log_sum(logs.values()) - math.log(MEASURES) >= math.log(sums.worse_at):
        return Verdict(result=Result.WORSE, worse_by=max(logs, key=lambda name: logs[name]))
    if errors.old < CALLS_MIN:
        return Verdict(result=Result.UNCLEAR, calls_needed=None)
    needed = max(
        CALLS_MIN - errors.new,
        _calls_by_errors(sums),
        sums.p50.calls_until_alike(math.log(ALIKE_AT)) if latency else 0,
    )
    return Verdict(
        result=Result.UNCLEAR if needed > 0 else Result.ALIKE,
        calls_needed=None if math.isinf(needed) else math.ceil(needed),
    )


def _log_worse(measure: Measure) -> float:
    """Return the logarithm of the evidence for "worse"; minus infinity for a small difference."""
    difference = measure.new_share - measure.old_share
    return measure.log_worse if difference >= LEAST_PART * measure.limit else -math.inf


def _calls_by_errors(sums: StepSums) -> float:
    """Return the calls to the new version that are needed until its errors are alike.

    Outages can only delay that: a version that takes them better may still be worse usually.
    """
    usual, rare = sums.errors, sums.outage_errors
    if usual.old < rare.old:
        usual, rare = rare, usual
    return usual.calls_until_alike(math.log(ALIKE_AT) - min(rare.log_alike, 0.0))
