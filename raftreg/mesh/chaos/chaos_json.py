"""JSON of experiments, for `/v1/mesh/chaos` and the command line. Pure."""

from collections.abc import Mapping
from typing import Annotated, Literal, NotRequired, Required, TypedDict, assert_never

import msgspec
from msgspec import Meta

from raftreg.config.chaos import FaultName
from raftreg.core.config.entries.chaos import (
    DELAY_S_MAX,
    FOR_S_MAX,
    FOR_S_MIN,
    REPEAT_S_MIN,
    ClusterAgreement,
    Experiment,
    Fault,
    FaultKind,
    Point,
)
from raftreg.core.config.entries.common import Duration, Name, Percent
from raftreg.durations import format_duration, parse_duration, timestamp
from raftreg.errors import InvalidRequest
from raftreg.mesh.chaos.machine import Verdict, verdict
from raftreg.mesh.chaos.measure import WINDOW_S


class ExperimentStartJson(TypedDict, total=False):
    """A new experiment.

    Without `Instance` the leader chooses one; `NODE/ID` is unique. `Repeat` is for `kill`: then one
    instance after the other is killed, each after this time. `Value` is the time of a `delay`, the
    status of `errors`, and for `reset` and `exhaust` the service that the instance calls. `Percent`
    of the calls are delayed or fail.
    """

    Service: Required[Name]
    Fault: Required[FaultName]
    Instance: Annotated[str, Meta(max_length=2048)]
    For: Duration
    Repeat: Duration
    Value: Annotated[str, Meta(max_length=256)]
    Percent: Percent


class PointJson(TypedDict):
    """Calls within five seconds."""

    Calls: int
    Errors: int
    P99Ms: float


class CallsJson(TypedDict):
    """Calls of one caller during the fault."""

    Calls: int
    Errors: int


class ObjectiveJson(TypedDict):
    """The objective of a service, or what its callers see."""

    ErrorShare: float
    P99Ms: float


class PlanJson(TypedDict):
    """The effect that an experiment would have.

    `Callers` has the calls a second of each caller, and `PerSecond` those to the instance; null if
    no caller reports its instances.
    """

    Service: str
    Node: str
    Instance: str
    Instances: int
    Healthy: int
    Fault: FaultName
    Value: str
    For: str
    Callers: dict[str, float]
    PerSecond: NotRequired[float | None]
    Objective: ObjectiveJson
    Now: ObjectiveJson


class ExperimentJson(TypedDict):
    """An experiment.

    `Reason` says why it was refused, ended early or had no effect. `Began` is empty before the
    fault, and `Verdict` until its end. `Hit` counts the calls that a sidecar has delayed or let
    fail; for other faults, those that have failed at the instance. `CallsBefore` counts the calls
    to the instance in the minute before. Both are null if they are not known.
    """

    ID: str
    Service: str
    Node: str
    Instance: str
    Fault: FaultName
    Value: str
    Percent: float
    For: str
    State: Literal["checking", "refused", "running", "after", "done"]
    Reason: str
    Author: str
    Began: str
    Before: list[PointJson]
    During: list[PointJson]
    After: list[PointJson]
    Callers: dict[str, CallsJson]
    Verdict: Verdict
    Hit: int | None
    CallsBefore: int | None
    StepSeconds: float


class EndedJson(TypedDict):
    """An experiment as shown to a caller who may stop it, but may not read its service."""

    ID: str
    State: str


class ClusterJson(TypedDict, total=False):
    """Whether and when the cluster allows chaos experiments.

    Without `For` it has no end. `Hours` are the times at which faults may begin, such as `Mon-Fri
    09:00-15:00`, in `TimeZone`. The same `Seed` gives the same schedule of random kills.
    """

    Enabled: bool
    For: Duration
    Until: str
    Hours: Annotated[str, Meta(max_length=64)]
    TimeZone: Annotated[str, Meta(max_length=64)]
    Seed: Annotated[str, Meta(max_length=64)]


def read_fault(body: ExperimentStartJson) -> tuple[Fault, float]:
    """Return the fault and its duration in seconds.

    Raises:
        InvalidRequest: The duration is out of range.
    """
    for_s = parse_duration(body.get("For", "60s"))
    if not FOR_S_MIN <= for_s <= FOR_S_MAX:
        raise InvalidRequest(f"For: must be from {FOR_S_MIN:g}s to {FOR_S_MAX / 60:g}m")
    kind, repeat_s = FaultKind(body["Fault"]), parse_duration(body.get("Repeat", "0s"))
    if repeat_s and (kind is not FaultKind.KILL or repeat_s < REPEAT_S_MIN):
        raise InvalidRequest(f"Repeat: only for kill, and at least {REPEAT_S_MIN:g}s")
    if "Percent" in body and kind not in (FaultKind.DELAY, FaultKind.ERRORS):
        raise InvalidRequest("Percent: only for delay and errors")
    fault = Fault(kind=kind, repeat_s=repeat_s, percent=body.get("Percent", 100.0))
    return _with_value(fault, body.get("Value", "")), for_s


def _with_value(fault: Fault, value: str) -> Fault:
    """Return a fault with the value of the request.

    Raises:
        InvalidRequest: This kind needs another value.
    """
    match fault.kind:
        case FaultKind.DELAY:
            delay_s = parse_duration(value or "0s")
            if not 0 < delay_s <= DELAY_S_MAX:
                raise InvalidRequest(f"Value: a delay of up to {DELAY_S_MAX:g}s is required")
            return msgspec.structs.replace(fault, delay_s=delay_s)
        case FaultKind.ERRORS:
            return msgspec.structs.replace(fault, status=_status(value or "503"))
        case FaultKind.RESET | FaultKind.EXHAUST:
            if not value:
                raise InvalidRequest("Value: the service that the instance calls is required")
            return msgspec.structs.replace(fault, upstream=value)
        case FaultKind.KILL | FaultKind.PAUSE | FaultKind.MAINTENANCE:
            if value:
                raise InvalidRequest(f"Value: {fault.kind.value} has none")
            return fault
        case _:
            assert_never(fault.kind)


def _status(value: str) -> int:
    status = int(value) if value.isdecimal() else 0
    if not 400 <= status <= 599:
        raise InvalidRequest("Value: a status from 400 to 599 is required")
    return status


def fault_value(fault: Fault) -> str:
    """Return the value of a fault, as in a request; "" if it has none."""
    if fault.kind is FaultKind.DELAY:
        return format_duration(fault.delay_s)
    return str(fault.status) if fault.kind is FaultKind.ERRORS else fault.upstream


def experiment_json(number: str, found: Experiment) -> ExperimentJson:
    """Return the JSON of an experiment."""
    result = verdict(found)
    return ExperimentJson(
        ID=number,
        Service=found.service,
        Node=found.node,
        Instance=found.instance,
        Fault=found.fault.kind.value,
        Value=fault_value(found.fault),
        Percent=found.fault.percent,
        For=format_duration(found.for_s),
        State=found.state.value,
        Reason=found.reason or ("hit no call" if result == "no-effect" else ""),
        Author=found.author,
        Began=timestamp(found.began_ms) if found.began_ms else "",
        Before=_points(found.before),
        During=_points(found.during),
        After=_points(found.after),
        Callers={
            name: CallsJson(Calls=each.calls, Errors=each.errors)
            for name, each in found.callers.items()
        },
        Verdict=result,
        Hit=found.hit,
        CallsBefore=found.calls_before,
        StepSeconds=WINDOW_S,
    )


def cluster_json(found: ClusterAgreement) -> ClusterJson:
    """Return the JSON of the cluster's agreement."""
    return ClusterJson(
        Enabled=found.enabled,
        Until=timestamp(found.until_ms) if found.until_ms else "",
        Hours=found.hours,
        TimeZone=found.time_zone,
        Seed=found.seed,
    )


def share(point: Point) -> ObjectiveJson:
    """Return what callers see: the share of errors, and the latency."""
    errors = point.errors / point.calls if point.calls else 0.0
    return ObjectiveJson(ErrorShare=errors, P99Ms=point.p99_ms)


def callers_per_second(calls: Mapping[str, float]) -> dict[str, float]:
    """Return the callers with the most calls first."""
    ranked = sorted(calls.items(), key=lambda item: -item[1])
    return {name: round(rate, 1) for name, rate in ranked}


def _points(points: tuple[Point, ...]) -> list[PointJson]:
    return [PointJson(Calls=each.calls, Errors=each.errors, P99Ms=each.p99_ms) for each in points]
