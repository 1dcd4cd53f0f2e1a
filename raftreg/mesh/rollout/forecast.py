"""Forecasts the calls that the judge will need, by the present traffic of a service. Pure.

These are means; `python -m bench.rollouts` shows the spread.
"""

import math
from typing import Final, TypedDict

from raftreg.core.changes import fold
from raftreg.core.config.entries.rollout import Rollout
from raftreg.mesh.rollout.measure import RATIOS
from raftreg.mesh.rollout.moments import LEFT_OUT_MIN
from raftreg.mesh.rollout.progress import effective_limits
from raftreg.mesh.rollout.verdict import ALIKE_AT, CALLS_MIN, MEASURES, WORSE_AT
from raftreg.mesh.stats.report_pace import REPORT_EVERY_S
from raftreg.mesh.stats.traffic_json import TrafficJson
from raftreg.mesh.types import REMOTE_KEY

#: Evidence that one ratio of one measure needs alone, since the mean counts.
_LOG_WORSE: Final = math.log(WORSE_AT * MEASURES * len(RATIOS))
#: Distance of the 99th percentile from the median, in standard deviations.
_P99_DEVIATIONS: Final = 2.326
_SIGMA_MIN: Final = 0.1
#: Shortest time in which a difference is more than a burst.
_LASTING_S: Final = (LEFT_OUT_MIN + 1) * REPORT_EVERY_S


class Traffic(TypedDict):
    """The present calls to a service.

    `UnjudgedShare` is the share of calls that a rollout can't compare; see `unjudged_share`.
    """

    PerSecond: float
    ErrorShare: float
    P50Ms: float
    P99Ms: float
    UnjudgedShare: float


class StepForecast(TypedDict):
    """Expected seconds of a step; null without traffic.

    `Alike` is the duration if the new version is as good as the old one. `Errors` and `Latency` are
    the time that it takes to detect a version that is worse by twice the limit.
    """

    Share: float
    Alike: float | None
    Errors: float | None
    Latency: float | None


def traffic_to(service: str, found: TrafficJson, *, sticky: bool) -> Traffic:
    """Add up the calls of all callers. Latency is that of the caller with the most calls.

    Args:
        service: Name of the service.
        found: The traffic of all services.
        sticky: Whether the service has `Sticky`.
    """
    rows = [row for row in found["Edges"] if fold(row["Destination"]) == fold(service)]
    rows.sort(key=lambda row: -row["Count"])
    calls = sum(row["Count"] for row in rows)
    errors = sum(row["Count"] * row["ErrorShare"] for row in rows)
    return Traffic(
        PerSecond=sum(row["PerSecond"] for row in rows),
        ErrorShare=errors / calls if calls else 0.0,
        P50Ms=rows[0]["P50Ms"] if rows else 0.0,
        P99Ms=rows[0]["P99Ms"] if rows else 0.0,
        UnjudgedShare=unjudged_share(service, found, sticky=sticky),
    )


def unjudged_share(service: str, found: TrafficJson, *, sticky: bool) -> float:
    """Return the share of the calls to a service that are not counted by version.

    These are calls past the mesh, which have no caller, and calls from other datacenters. With
    `Sticky`, calls by Envoy are not counted either; Envoy's reports have no routes.
    """
    rows = [row for row in found["Rows"] if fold(row["Destination"]) == fold(service)]
    unjudged = sum(
        row["Count"]
        for row in rows
        if row["Source"][:1] in ("", REMOTE_KEY) or (sticky and not row["Route"])
    )
    return unjudged / max(sum(row["Count"] for row in rows), 1)


def forecast(rollout: Rollout, traffic: Traffic) -> StepForecast:
    """Return the expected durations of the present step."""
    share, limits = rollout.share / 100, effective_limits(rollout)
    errors = min(max(traffic["ErrorShare"], 0.0005), 0.9)
    more = min(errors + limits.errors, 0.95)
    slow = _slow_share(traffic, limits.latency)
    # The judge counts the calls that are slower by more than the rollout's own limit.
    slower = _slow_share(traffic, (1 + 2 * limits.latency) / (1 + rollout.limits.latency) - 1)
    alike = max(CALLS_MIN, _calls_until_alike(errors, more), _calls_until_alike(0.5, slow))
    per_second = traffic["PerSecond"] * (1 - traffic["UnjudgedShare"]) * share

    def seconds(calls: float, cold_s: float = 0.0) -> float | None:
        if not per_second:
            return None
        return round(max(calls / per_second, _LASTING_S) + max(limits.warm_up_s, cold_s), 1)

    whole = seconds(alike)
    return StepForecast(
        Share=rollout.share,
        Alike=None if whole is None else max(whole, limits.step_min_s),
        Errors=seconds(_calls_until_worse(errors, min(more + limits.errors, 0.95), share)),
        Latency=seconds(
            _calls_until_worse(0.5, slower, share), 0 if rollout.step else rollout.cold_start_s
        ),
    )


def _slow_share(traffic: Traffic, limit: float) -> float:
    """Return the share of calls above the present median if each took longer by the limit."""
    ratio = traffic["P99Ms"] / traffic["P50Ms"] if traffic["P50Ms"] else 1.0
    sigma = max(math.log(max(ratio, 1.0)) / _P99_DEVIATIONS, _SIGMA_MIN)
    return 0.5 * math.erfc(-math.log1p(limit) / sigma / math.sqrt(2))


def _calls_until_alike(old: float, greater: float) -> float:
    """Return the calls to an equal version after which a greater share of hits is ruled out."""
    greater = min(greater, (1 + old) / 2)
    gain = old * math.log(old / greater) + (1 - old) * math.log((1 - old) / (1 - greater))
    return math.log(ALIKE_AT) / gain


def _calls_until_worse(old: float, new: float, share: float) -> float:
    """Return the calls to a version with more hits after which it is called worse."""
    mean = old + (new - old) * share
    gains = [
        new * math.log(ratio)
        - min(
            mean / share * math.log1p((ratio - 1) * share),
            math.log1p((ratio - 1) * mean),
        )
        for ratio in RATIOS
    ]
    return _LOG_WORSE / max(*gains, 1e-6)
