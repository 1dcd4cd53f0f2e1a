"""JSON of rollouts, for `/v1/mesh/rollouts` and the command line. Pure."""

from typing import Annotated, Literal, NotRequired, Required, TypedDict

from msgspec import Meta

from raftreg.core.config.entries.common import Duration, Name, Percent
from raftreg.core.config.entries.rollout import STEPS_MAX, RolloutLimits
from raftreg.durations import format_duration, timestamp
from raftreg.mesh.histogram import Histogram
from raftreg.mesh.rollout.course import Side
from raftreg.mesh.rollout.entries import StoredRollout
from raftreg.mesh.rollout.forecast import StepForecast, Traffic
from raftreg.mesh.rollout.record import StepRecord
from raftreg.mesh.rollout.verdict import compare
from raftreg.mesh.stats.traffic_json import milliseconds


class LimitsJson(TypedDict, total=False):
    """Limits of a rollout; see `RolloutLimits`. Durations are text as in Go (`60s`)."""

    Errors: float
    Latency: float
    StepMin: Duration
    WarmUp: Duration
    UnclearMax: Duration


class StartJson(TypedDict, total=False):
    """A new rollout.

    `New` is the subset with the new version, and `Filter` defines it if it does not exist. `Steps`
    are the shares of the new version in percent; 100 follows by itself.
    """

    New: Required[Name]
    Filter: Annotated[str, Meta(max_length=4096)]
    Steps: Annotated[list[Percent], Meta(min_length=1, max_length=STEPS_MAX)]
    Limits: LimitsJson


class VersionCallsJson(TypedDict):
    """Judged calls to the old or the new version."""

    Calls: int
    ErrorShare: float
    ClientErrorShare: float
    P50Ms: float
    P90Ms: float


class ComparisonJson(TypedDict):
    """The comparison in the present step, up to ten seconds old.

    `CallsNeeded` is the expected number of further calls to the new version until the verdict; null
    if the calls so far allow no estimate. `Waiting`: the new version has no healthy instance yet.
    `UnjudgedShare` is the share of the present calls that are not compared.
    """

    Verdict: Literal["alike", "worse", "unclear"]
    CallsNeeded: int | None
    Waiting: bool
    UnjudgedShare: float
    Old: VersionCallsJson
    New: VersionCallsJson


class WindowCallsJson(TypedDict):
    """Calls to the old or the new version in a window."""

    Calls: int
    ErrorShare: float
    P50Ms: float
    P90Ms: float


class WindowJson(TypedDict):
    """Calls to both versions since the end of the window before. `Share` is that of the new one."""

    End: str
    Share: float
    Old: WindowCallsJson
    New: WindowCallsJson


class RolloutJson(TypedDict):
    """A rollout.

    `Step` counts from 1. `StepSeconds` is the time since the step began. `Revision` is the index of
    the last change. `Comparison` is null in the first seconds, and after the rollout. `Course` has
    all calls since the beginning, in at most 120 windows of ten seconds or more, until a day after
    the last step began. Lists and changes are answered without it.
    """

    Service: str
    Number: int
    State: Literal["judging", "watching", "paused", "done", "undone", "taken over"]
    Reason: str
    New: str
    Filter: str
    Share: float
    Step: int
    Steps: list[float]
    StepSeconds: int
    Revision: int
    Limits: LimitsJson
    Comparison: ComparisonJson | None
    Course: NotRequired[list[WindowJson]]


class ForecastJson(TypedDict):
    """Present calls to a service, and the expected durations of each step that is compared.

    `Sticky`: each value of the service's `Sticky` counts once, so steps can take longer.
    """

    Traffic: Traffic
    Steps: list[StepForecast]
    Sticky: bool


class RevisionJson(TypedDict):
    """A change of a rollout."""

    Revision: int
    Number: int
    State: str
    New: str
    Share: float
    Reason: str
    Author: str
    Message: str
    Time: str


def rollout_json(stored: StoredRollout, record: StepRecord | None, now_ms: int) -> RolloutJson:
    """Return a rollout with its comparison.

    Args:
        stored: The rollout.
        record: The record of its present step; None if there is none.
        now_ms: Wall time in milliseconds.
    """
    rollout = stored.rollout
    if record is not None and (record.number, record.step) != (rollout.number, rollout.step):
        record = None
    return RolloutJson(
        Service=stored.service,
        Number=rollout.number,
        State=rollout.state.value,
        Reason=rollout.reason,
        New=rollout.new,
        Filter=rollout.filter,
        Share=rollout.share,
        Step=rollout.step + 1,
        Steps=list(rollout.steps),
        StepSeconds=max(now_ms - rollout.step_began_ms, 0) // 1000,
        Revision=stored.index,
        Limits=_limits_json(rollout.limits),
        Comparison=_comparison_json(record) if record is not None and rollout.runs else None,
    )


def course_json(stored: StoredRollout, record: StepRecord | None) -> list[WindowJson]:
    """Return the calls since the beginning of a rollout; empty if none are known."""
    if record is None or record.number != stored.rollout.number:
        return []
    return [
        WindowJson(
            End=timestamp(each.end_ms),
            Share=each.share,
            Old=_window_calls_json(each.old),
            New=_window_calls_json(each.new),
        )
        for each in record.course
    ]


def _window_calls_json(side: Side) -> WindowCallsJson:
    share = side.bad / side.calls if side.calls else 0.0
    return WindowCallsJson(Calls=side.calls, ErrorShare=share, P50Ms=side.p50_ms, P90Ms=side.p90_ms)


def _limits_json(limits: RolloutLimits) -> LimitsJson:
    return LimitsJson(
        Errors=limits.errors,
        Latency=limits.latency,
        StepMin=format_duration(limits.step_min_s),
        WarmUp=format_duration(limits.warm_up_s),
        UnclearMax=format_duration(limits.unclear_max_s),
    )


def _comparison_json(record: StepRecord) -> ComparisonJson:
    sums, verdict = record.sums, compare(record.sums)
    errors, others = sums.all_errors(), sums.client_errors
    return ComparisonJson(
        Verdict=verdict.result.value,
        CallsNeeded=verdict.calls_needed,
        Waiting=record.waiting,
        UnjudgedShare=record.unjudged_share,
        Old=_calls_json(errors.old, errors.old_hits, others.old_hits, sums.old),
        New=_calls_json(errors.new, errors.new_hits, others.new_hits, sums.new),
    )


def _calls_json(calls: int, errors: float, others: float, latency: Histogram) -> VersionCallsJson:
    return VersionCallsJson(
        Calls=calls,
        ErrorShare=errors / calls if calls else 0.0,
        ClientErrorShare=others / calls if calls else 0.0,
        P50Ms=milliseconds(latency.quantile_s(0.5)),
        P90Ms=milliseconds(latency.quantile_s(0.9)),
    )
