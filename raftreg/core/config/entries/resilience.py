"""JSON form of the block `Raftreg` of service-defaults and proxy-defaults.

The types of most groups are made from their settings (`mesh_settings.py`). Those whose JSON form
differs from the values that proxies use are written out.
"""

# mypy: disable-error-code="valid-type"
# mypy does not know the types that are made at import.

from typing import Annotated, Literal, TypedDict

from msgspec import Meta as Limits

from raftreg.core.config.entries.availability import AvailabilitySettings
from raftreg.core.config.entries.chaos import ChaosSettings, ObjectiveSettings, ScheduleSettings
from raftreg.core.config.entries.common import Method, Name, Percent
from raftreg.core.config.entries.mesh_settings import (
    Abort,
    AdaptiveSettings,
    BackoffSettings,
    Bandwidth,
    Blackhole,
    BreakerSettings,
    BudgetSettings,
    BulkheadSettings,
    Delay,
    LastGoodSettings,
    LearnSettings,
    LowerName,
    OtherService,
    OutlierSettings,
    PeakEwmaSettings,
    Rate,
    RateLimitSettings,
    RetrySettings,
    Share,
    SlowStart,
    TimeoutSettings,
)
from raftreg.core.config.entries.settings import json_type

TimeoutsBlock = json_type(TimeoutSettings, "TimeoutsBlock")
SlowStartBlock = json_type(SlowStart, "SlowStartBlock")
PeakEwmaBlock = json_type(PeakEwmaSettings, "PeakEwmaBlock")
BreakerBlock = json_type(BreakerSettings, "BreakerBlock", switch=True)
OutlierBlock = json_type(OutlierSettings, "OutlierBlock", switch=True)
AdaptiveBlock = json_type(AdaptiveSettings, "AdaptiveBlock")
BulkheadBlock = json_type(BulkheadSettings, "BulkheadBlock", Adaptive=AdaptiveBlock)
RateBlock = json_type(Rate, "RateBlock")
RateLimitBlock = json_type(
    RateLimitSettings,
    "RateLimitBlock",
    Rate=RateBlock,
    Header=LowerName,
    Rates=Annotated[dict[str, RateBlock], Limits(max_length=1024)],
)
BackoffBlock = json_type(BackoffSettings, "BackoffBlock")
RetryBlock = json_type(
    RetrySettings,
    "RetryBlock",
    StatusCodes=Annotated[list[Annotated[int, Limits(ge=100, le=599)]], Limits(max_length=64)],
    Backoff=BackoffBlock,
)
BudgetBlock = json_type(BudgetSettings, "BudgetBlock")
LearnBlock = json_type(LearnSettings, "LearnBlock", switch=True)
FallbackService = json_type(OtherService, "FallbackService")
FallbackLastGood = json_type(LastGoodSettings, "FallbackLastGood")
AvailabilityBlock = json_type(AvailabilitySettings, "AvailabilityBlock")
ObjectiveBlock = json_type(ObjectiveSettings, "ObjectiveBlock")
ScheduleBlock = json_type(ScheduleSettings, "ScheduleBlock")
ChaosBlock = json_type(ChaosSettings, "ChaosBlock", Schedule=ScheduleBlock)
FaultAbort = json_type(Abort, "FaultAbort")
FaultDelay = json_type(Delay, "FaultDelay")
FaultBandwidth = json_type(Bandwidth, "FaultBandwidth")
FaultBlackhole = json_type(Blackhole, "FaultBlackhole")


class BalanceBlock(TypedDict, total=False):
    """Load balancing. A policy of the service-resolver overrides the one here."""

    Policy: Literal["round_robin", "random", "least_request", "peak_ewma"]
    PeakEwma: PeakEwmaBlock
    SlowStart: SlowStartBlock
    NearFirst: bool
    Overprovisioning: Annotated[float, Limits(ge=1, le=100)]
    PanicThreshold: Share


class FallbackAnswer(TypedDict, total=False):
    """Fallback to a fixed response."""

    Status: Annotated[int, Limits(ge=200, le=599)]
    Headers: Annotated[dict[LowerName, str], Limits(max_length=64)]
    Body: Annotated[str, Limits(max_length=65_536)]


class FallbackStep(TypedDict, total=False):
    """A fallback: exactly one of these fields."""

    Service: FallbackService
    Answer: FallbackAnswer
    LastGood: FallbackLastGood


class FallbackBlock(TypedDict, total=False):
    """Responses that callers get in place of a failure."""

    Steps: Annotated[list[FallbackStep], Limits(max_length=8)]
    Reasons: list[
        Literal[
            "no-healthy-instance",
            "circuit-open",
            "overload",
            "upstream-failed",
            "deadline-exceeded",
        ]
    ]


class FaultBlock(TypedDict, total=False):
    """An injected fault: exactly one of Abort, Delay, Bandwidth and Blackhole, with an end."""

    Name: str
    Until: Annotated[str, Limits(max_length=64, description="RFC 3339, with its offset")]
    Percent: Percent
    Headers: Annotated[dict[LowerName, str], Limits(max_length=64)]
    Sources: Annotated[list[Name], Limits(max_length=256)]
    Methods: list[Method]
    PathPrefix: str
    Abort: FaultAbort
    Delay: FaultDelay
    Bandwidth: FaultBandwidth
    Blackhole: FaultBlackhole


class StickyBlock(TypedDict, total=False):
    """A part of a request by which a split always chooses the same version (sticky routing)."""

    Field: Literal["header", "cookie", "query_parameter", "source-ip", "source"]
    Name: str
    Terminal: bool


class Resilience(TypedDict, total=False):
    """Settings of calls to a service. Groups that are missing are as in proxy-defaults."""

    Timeouts: TimeoutsBlock
    Balance: BalanceBlock
    Breaker: BreakerBlock
    InstanceBreaker: BreakerBlock
    Outlier: OutlierBlock
    Bulkhead: BulkheadBlock
    Retry: RetryBlock
    Budget: BudgetBlock
    Learn: LearnBlock
    RateLimit: RateLimitBlock
    Fallback: FallbackBlock
    Faults: Annotated[list[FaultBlock], Limits(max_length=64)]
    Sticky: Annotated[list[StickyBlock], Limits(max_length=16)]


class ServiceResilience(Resilience, total=False):
    """Settings of calls to a service, with those that proxy-defaults don't have."""

    Availability: AvailabilityBlock
    Objective: ObjectiveBlock
    Chaos: ChaosBlock
