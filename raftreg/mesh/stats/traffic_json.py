"""JSON of traffic and learned retries, for `/v1/mesh` and the command line."""

from typing import Literal, NotRequired, TypedDict


class TrafficRowJson(TypedDict):
    """Recent calls with the same caller, service, route and class of status.

    `Code` is `2xx` and the like, `tcp`, or `failed` if there was no response. Small rows are summed
    under the name `*`. `ErrorShare` counts 5xx and missing responses. `Route` and `Code` are empty
    in rows for all of them. `Denied` and `Limited` are the calls of `Count` that an intention or a
    rate limit has kept from the service.
    """

    Source: str
    Destination: str
    Route: str
    Code: str
    PerSecond: float
    Count: int
    ErrorShare: float
    Retries: int
    P50Ms: float
    P99Ms: float
    Denied: NotRequired[int]
    Limited: NotRequired[int]


class LegJson(TypedDict):
    """Recent calls to one version of a service in a rollout, by caller and route.

    `Leg` is the version that the split chose, whatever happened to the call afterwards.
    `ErrorShare` counts calls whose first attempt had no response or a 5xx, and those that the
    version could not take; `Refused` is the number of those that an open breaker kept away from it.
    `ClientErrorShare` counts 4xx. The durations are those of all other calls.
    """

    Source: str
    Destination: str
    Route: str
    Leg: Literal["new", "old"]
    PerSecond: float
    Count: int
    ErrorShare: float
    ClientErrorShare: float
    Refused: int
    P50Ms: float
    P90Ms: float


class InstanceCallsJson(TypedDict):
    """Recent calls to one instance by all callers; each attempt counts that was not blocked.

    `Target` is the target that a route, split or failover has chosen. `Instance` is its node and
    id, "node/id"; `*` stands for several instances, or for those on nodes that are not readable.
    `MeanMs` is the mean time until the response began.
    """

    Destination: str
    Target: str
    Instance: str
    PerSecond: float
    Count: int
    ErrorShare: float
    MeanMs: float


class PathJson(TypedDict):
    """Recent calls to a slow path, such as `GET /orders/*`; `*` stands for all other paths.

    `TypicalMs` is the geometric mean of the times until the response began. `Instance` is the
    slowest instance, as in `InstanceCallsJson`, and `InstanceMs` its typical time.
    """

    Path: str
    Count: int
    TypicalMs: float
    Instance: str
    InstanceMs: float


class TrafficJson(TypedDict):
    """Traffic between services: `Edges` by pair, and `Rows` also by route and status.

    `Legs` are the calls to both versions of services in a rollout, and `Instances` all calls by
    instance. `Paths` comes only on request.
    """

    Edges: list[TrafficRowJson]
    Rows: list[TrafficRowJson]
    Legs: NotRequired[list[LegJson]]
    Instances: NotRequired[list[InstanceCallsJson]]
    Paths: NotRequired[list[PathJson]]


class PlanJson(TypedDict):
    """Times at which failed calls are retried (empty: no retry), with the expected result."""

    DelaysMs: list[float]
    RecoveredShare: float
    RepeatsExpected: float
    WaitExpectedMs: float


class CurvePointJson(TypedDict):
    """Share of failures that have ended after some time."""

    DelayMs: float
    RecoveredShare: float


class LearnedJson(TypedDict):
    """Failures of a service.

    `Plan` is the plan that proxies use; null while `Failures` (old ones count less) is below
    `FailuresMin`. `Default` is the expected result without it.
    """

    Service: str
    Failures: float
    FailuresMin: float
    Plan: PlanJson | None
    Default: PlanJson | None
    Curve: list[CurvePointJson]


def milliseconds(seconds: float) -> float:
    """Convert seconds to milliseconds with three decimals."""
    return round(seconds * 1000, 3)
