"""Settings of calls between services, with the range and the default of each field.

The block `Raftreg` of service-defaults and proxy-defaults has them as JSON (`resilience.py`);
`raftreg.mesh` carries them out.
"""

import enum
from collections.abc import Iterable, Mapping
from typing import Annotated

from msgspec import Meta as Limits

from raftreg.core.config.entries.common import Name
from raftreg.core.config.entries.settings import (
    MeshConfigError,
    Settings,
    seconds,
    within,
)

_DAY_S = 86_400.0

Share = Annotated[float, Limits(ge=0, le=1)]
Million = Annotated[int, Limits(ge=0, le=1_000_000)]
PositiveMillion = Annotated[int, Limits(ge=1, le=1_000_000)]
HundredThousand = Annotated[int, Limits(ge=0, le=100_000)]
PositiveHundredThousand = Annotated[int, Limits(ge=1, le=100_000)]
Hour = Annotated[float, seconds(0, 3600)]
PositiveHour = Annotated[float, seconds(0.001, 3600)]
Day = Annotated[float, seconds(0, _DAY_S)]
PositiveDay = Annotated[float, seconds(0.001, _DAY_S)]
LowerName = Annotated[str, Limits(min_length=1, max_length=256, pattern="^[^A-Z\r\n\x00]+$")]


def _require_lower_case(field: str, names: Iterable[str]) -> None:
    for name in names:
        if not name or name != name.lower():
            raise MeshConfigError(f"{field}: must be a name in lower case, not {name!r}")


# -- time limits -----------------------------------------------------------------------------------


class TimeoutSettings(Settings, frozen=True, kw_only=True):
    """Timeouts of calls.

    Attributes:
        request_s: Timeout of the whole call, with all attempts and backoff; 0: no limit.
        per_try_s: Timeout of one attempt, until the response headers arrive; 0: the rest of the
            call's time.
        idle_s: Timeout while no byte is sent in either direction; 0: no limit. For TCP the
            default is 1h.
        drain_s: Grace period after which TCP connections and WebSockets to an instance that is
            deregistered or in maintenance end; 0: never.
        heed_caller: Whether request headers of the caller can shorten the limit. They never extend
            it.
        hop_s: Time reserved for the response: it is subtracted from the deadline that is passed on
            to the next service.
    """

    request_s: Day = 15.0
    per_try_s: Day = 0.0
    idle_s: Day = 300.0
    drain_s: Day = 30.0
    heed_caller: bool = True
    hop_s: Annotated[float, seconds(0, 60)] = 0.0


# -- load balancing --------------------------------------------------------------------------------


class SlowStart(Settings, frozen=True, kw_only=True):
    """Gradual increase of the traffic to a new instance.

    Attributes:
        window_s: Time from the discovery of an instance until it has its full weight.
        aggression: Shape of the increase. 1: linear; above 1: fast at first; below 1: slow at
            first.
        min_weight: Share of its weight that a new instance has at once.
    """

    window_s: PositiveDay = 60.0
    aggression: Annotated[float, Limits(ge=0.01, le=100)] = 1.0
    min_weight: Annotated[float, Limits(ge=0.001, le=1)] = 0.1


class PeakEwmaSettings(Settings, frozen=True, kw_only=True, tag="peak-ewma"):
    """Settings of the policy `peak_ewma`.

    Attributes:
        decay_s: Time in which a measured latency decays to 1/e of its weight.
        failure_cost_s: Least latency that a failed call counts with, so that a broken instance that
            refuses at once does not look fast. 0: its real latency.
    """

    decay_s: PositiveDay = 10.0
    failure_cost_s: Hour = 1.0


# -- circuit breakers and outlier detection --------------------------------------------------------


class WindowKind(enum.Enum):
    """Kinds of sliding windows."""

    TIME = "time"  #: calls of the last seconds
    COUNT = "count"  #: the last calls


class BreakerSettings(Settings, frozen=True, kw_only=True):
    """Thresholds and timing of a circuit breaker. A threshold of 0 is off.

    Attributes:
        consecutive_failures_max: Consecutive failures that open the breaker, at any volume. Status
            500 is a failure only if this group or `Fallback` is written.
        error_rate_max: Share of failed calls in the window that opens the breaker; off unless this
            group is written.
        slow_rate_max: Share of slow calls in the window that opens the breaker; needs
            `slow_call_s`.
        slow_call_s: Latency from which a call counts as slow; 0: no call does.
        volume_min: Calls that the window must hold before the two rates count.
        window_kind: Whether the window covers the last seconds or the last calls.
        window_s: Length of a window of the kind `time`.
        window_buckets: Number of buckets of such a window. Old calls are dropped bucket by bucket.
        window_calls: Length of a window of the kind `count`.
        open_s: Time for which the breaker stays open the first time.
        open_factor: Factor by which that time grows each time the breaker opens again.
        open_s_max: Longest time for which the breaker stays open; 4 s unless this group is written.
        open_jitter: Largest share of that time that is taken off at random, so that callers do not
            all return at once.
        health_s: Time for which the breaker must stay closed until its open time is reset to
            `open_s`.
        trials_max: Concurrent trial calls while the breaker is half-open.
        trial_successes_min: Successful trials that close the breaker. One failed trial opens it
            again. Unless this group is written, any success closes it.
        trial_patience_s: Time after which trials count as failed, if all are taken and none has
            ended. If such a trial succeeds later, the next ones get twice its duration.
    """

    ORDERED = (("open_s", "open_s_max"),)

    consecutive_failures_max: Million = 5
    error_rate_max: Share = 0.5
    slow_rate_max: Share = 0.0
    slow_call_s: Hour = 0.0
    volume_min: PositiveMillion = 20
    window_kind: WindowKind = WindowKind.TIME
    window_s: Annotated[float, seconds(0.1, 3600)] = 10.0
    window_buckets: Annotated[int, Limits(ge=1, le=360)] = 10
    window_calls: PositiveHundredThousand = 100
    open_s: PositiveHour = 1.0
    open_factor: Annotated[float, Limits(ge=1, le=100)] = 2.0
    open_s_max: PositiveDay = 60.0
    open_jitter: Share = 0.2
    health_s: Day = 60.0
    trials_max: Annotated[int, Limits(ge=1, le=1000)] = 3
    trial_successes_min: Annotated[int, Limits(ge=1, le=1000)] = 3
    trial_patience_s: PositiveHour = 30.0

    def __post_init__(self) -> None:
        """Also refuse a rate without a threshold, and a volume that the window can't hold."""
        super().__post_init__()
        if self.slow_rate_max and not self.slow_call_s:
            raise MeshConfigError("slow_call_s: must be set where slow_rate_max is")
        if self.window_kind is WindowKind.COUNT and self.volume_min > self.window_calls:
            raise MeshConfigError(
                f"volume_min: must not exceed window_calls ({self.window_calls}), "
                f"is {self.volume_min}"
            )


class OutlierSettings(Settings, frozen=True, kw_only=True):
    """Thresholds and timing of outlier ejection.

    Attributes:
        consecutive_5xx: Failures in a row (5xx or no response) that eject an instance; 0: off.
        consecutive_gateway: Gateway failures in a row (502, 503, 504 or no response) that eject an
            instance; 0: off.
        interval_s: Time over which rates are counted.
        base_ejection_s: Length of the first ejection. Each further one is longer by this time.
        max_ejection_s: Longest ejection.
        max_ejected: Share of the instances that can be ejected at one time. One instance can always
            be ejected, but never the last one; 0: no ejection.
        success_rate_factor: Standard deviations below the mean success rate that eject an instance;
            0: off.
        success_rate_instances: Fewest instances with enough calls for this rule.
        success_rate_calls: Fewest calls of an instance in an interval for this rule.
        failure_share: Share of failures in an interval that ejects an instance; 0: off.
        failure_share_instances: Fewest instances with enough calls for this rule.
        failure_share_calls: Fewest calls of an instance in an interval for this rule.
    """

    ORDERED = (("base_ejection_s", "max_ejection_s"),)

    consecutive_5xx: Million = 5
    consecutive_gateway: Million = 0
    interval_s: PositiveDay = 10.0
    base_ejection_s: PositiveDay = 30.0
    max_ejection_s: PositiveDay = 300.0
    max_ejected: Share = 0.1
    success_rate_factor: Annotated[float, Limits(ge=0, le=100)] = 1.9
    success_rate_instances: Annotated[int, Limits(ge=2, le=1_000_000)] = 5
    success_rate_calls: PositiveMillion = 100
    failure_share: Share = 0.0
    failure_share_instances: PositiveMillion = 5
    failure_share_calls: PositiveMillion = 50


# -- limits ----------------------------------------------------------------------------------------


class AdaptiveSettings(Settings, frozen=True, kw_only=True):
    """Settings of a concurrency limit that adapts to measured latencies.

    Attributes:
        limit_initial: First limit.
        limit_min: Lowest limit.
        limit_max: Highest limit.
        queue: Calls by which the limit can grow in one window while latencies hold (before
            smoothing).
        smoothing: Share of a new estimate that is taken over.
        tolerance: Factor by which latencies can exceed their long-term mean before the limit
            shrinks.
        window_s: Shortest time for one estimate.
        window_samples_min: Fewest calls for one estimate.
        long_windows: Windows that the long-term mean covers.
        drop_factor: Factor for the limit after a window with rejected or timed-out calls.
    """

    ORDERED = (("limit_min", "limit_initial"), ("limit_initial", "limit_max"))

    limit_initial: PositiveHundredThousand = 20
    limit_min: PositiveHundredThousand = 5
    limit_max: PositiveHundredThousand = 200
    queue: Annotated[int, Limits(ge=1, le=10_000)] = 4
    smoothing: Annotated[float, Limits(ge=0.001, le=1)] = 0.2
    tolerance: Annotated[float, Limits(ge=1, le=100)] = 1.5
    window_s: Annotated[float, seconds(0.001, 600)] = 1.0
    window_samples_min: PositiveHundredThousand = 10
    long_windows: PositiveMillion = 600
    drop_factor: Annotated[float, Limits(ge=0.1, le=1)] = 0.9


class BulkheadSettings(Settings, frozen=True, kw_only=True):
    """Limits on the concurrent calls to a service, and on those that wait.

    Attributes:
        concurrent_max: Limit for concurrent calls, without upgraded connections. TCP connections
            and streamed bodies count only if you write a value.
        queue_max: Calls that can wait in the queue; 0: none.
        wait_s_max: Longest wait.
        lifo_above: Length of the queue above which the newest call is served first; 0: never.
        adaptive: Makes the limit adapt to latencies, in place of `concurrent_max`; None: it does
            not.
    """

    ORDERED = (("lifo_above", "queue_max"),)

    concurrent_max: PositiveHundredThousand = 1024
    queue_max: HundredThousand = 128
    wait_s_max: Hour = 1.0
    lifo_above: HundredThousand = 0
    adaptive: AdaptiveSettings | None = None


class Rate(Settings, frozen=True, kw_only=True):
    """Calls that one source can make.

    Attributes:
        per_s: Sustained calls per second.
        burst: Calls that may arrive at once after an idle time.
    """

    per_s: Annotated[float, Limits(ge=0.0001, le=10_000_000)]
    burst: Annotated[int, Limits(ge=1, le=10_000_000)] = 1


class By(enum.Enum):
    """Properties of a call that identify its source."""

    SOURCE = "source"  #: the calling service
    ADDRESS = "address"  #: its IP address
    HEADER = "header"  #: the value of a header


class RateLimitSettings(Settings, frozen=True, kw_only=True):
    """Rate limits for the calls of each source.

    Attributes:
        rate: Rate of the sources that are not in `rates`; must be given.
        by: Property that identifies a source.
        header: Name of the header in lower case, if sources are identified by one.
        rates: Rates of single sources, by name.
        sources_max: Sources that are counted separately. Those in `rates` always are; all others
            above this number share one rate.
    """

    rate: Rate
    by: By = By.SOURCE
    header: str = ""
    rates: Mapping[str, Rate] = {}
    sources_max: PositiveMillion = 10_000

    def __post_init__(self) -> None:
        """Also check the name of the header."""
        super().__post_init__()
        if self.by is By.HEADER or self.header:
            _require_lower_case("header", [self.header])


# -- retries ---------------------------------------------------------------------------------------


class BackoffSettings(Settings, frozen=True, kw_only=True):
    """Backoff before retries until a better one is learned: exponential with full jitter.

    Attributes:
        base_s: Upper bound of the first wait.
        max_s: Upper bound of any wait.
        factor: Growth of the upper bound from one wait to the next.
        retry_after_max_s: Longest `Retry-After` of a response that is waited for. After a longer
            one the call is not retried, as the server asked not to be called earlier.
    """

    ORDERED = (("base_s", "max_s"),)

    base_s: Hour = 0.025
    max_s: Hour = 0.25
    factor: Annotated[float, Limits(ge=1, le=10)] = 2.0
    retry_after_max_s: Hour = 5.0


class Condition(enum.Enum):
    """Results of an attempt that can be retried, with the names of Envoy."""

    SERVER_ERROR = "5xx"  #: any 5xx, or no response
    GATEWAY_ERROR = "gateway-error"  #: 502, 503, 504, or no response
    RESET = "reset"  #: no response
    RESET_BEFORE_REQUEST = "reset-before-request"  #: no response, and nothing was sent
    CONNECT_FAILURE = "connect-failure"  #: no connection was made
    REFUSED_STREAM = "refused-stream"  #: the peer said that it did not begin
    RETRIABLE_4XX = "retriable-4xx"  #: 409
    RATE_LIMITED = "envoy-ratelimited"  #: the response has the header `x-envoy-ratelimited`
    GRPC_CANCELLED = "cancelled"  #: `grpc-status` 1 in the response headers, and so on
    GRPC_DEADLINE_EXCEEDED = "deadline-exceeded"
    GRPC_RESOURCE_EXHAUSTED = "resource-exhausted"
    GRPC_INTERNAL = "internal"
    GRPC_UNAVAILABLE = "unavailable"


class RetrySettings(Settings, frozen=True, kw_only=True):
    """Conditions and limits for retries of failed calls.

    Attributes:
        conditions: Results that are retried.
        retries_max: Retries of one call.
        per_try_timeout_s: Timeout of one attempt, until the response headers arrive; None: the rest
            of the call's time.
        status_codes: Further status codes that are retried.
        headers: Response headers, in lower case, that also make a call be retried.
        unsafe_methods: Whether methods that are not idempotent are retried even if the request may
            have taken effect.
        backoff: Backoff before retries.
    """

    conditions: frozenset[Condition] = frozenset(
        {Condition.CONNECT_FAILURE, Condition.REFUSED_STREAM, Condition.GATEWAY_ERROR}
    )
    retries_max: Annotated[int, Limits(ge=0, le=10)] = 2
    per_try_timeout_s: PositiveDay | None = None
    status_codes: frozenset[int] = frozenset()
    headers: Annotated[tuple[LowerName, ...], Limits(max_length=64)] = ()
    unsafe_methods: bool = False
    backoff: BackoffSettings = BackoffSettings()

    def __post_init__(self) -> None:
        """Also check status codes and names of headers."""
        super().__post_init__()
        for code in self.status_codes:
            within("status_codes", code, 100, 599)
        _require_lower_case("headers", self.headers)


class BudgetSettings(Settings, frozen=True, kw_only=True):
    """Limit on the retries of all calls to a service together.

    Attributes:
        ratio: Retries per call; 0.2 lets the load grow by a fifth.
        per_second_min: Retries per second that are allowed in addition.
        window_s: Time over which calls and retries are counted. A longer time allows larger bursts
            of retries.
    """

    ratio: Annotated[float, Limits(ge=0, le=10)] = 0.2
    per_second_min: Annotated[float, Limits(ge=0, le=1_000_000)] = 10.0
    window_s: Annotated[float, seconds(1, 60)] = 10.0


class LearnSettings(Settings, frozen=True, kw_only=True):
    """Settings for learning the best retry backoff from earlier failures.

    Attributes:
        retries_max: Retries of one call.
        horizon_s: Latest retry, counted from the first failure.
        try_cost: Cost of a retry, in recovered calls: with 0.05 a retry is made if it succeeds with
            a probability of 5 % or more.
        wait_cost_per_s: Cost of one second of waiting, in recovered calls.
        failures_min: Failures that are needed for a plan. Old ones count less.
        half_life_s: Time in which the weight of a failure halves.
        window_s: Time between two plans.
        explore_share: Share of failed calls that are retried at random times, to find better ones.
            0: plans learn only from the retries that they make.
        jitter: Largest share by which the delays of a plan are extended at random.
    """

    retries_max: Annotated[int, Limits(ge=1, le=10)] = 2
    horizon_s: Annotated[float, seconds(0.001, 60)] = 5.0
    try_cost: Share = 0.05
    wait_cost_per_s: Annotated[float, Limits(ge=0, le=1000)] = 0.1
    failures_min: Annotated[float, Limits(ge=1, le=1_000_000)] = 50.0
    half_life_s: Annotated[float, seconds(1, 7 * _DAY_S)] = 600.0
    window_s: Annotated[float, seconds(0.1, 3600)] = 10.0
    explore_share: Annotated[float, Limits(ge=0, le=0.5)] = 0.05
    jitter: Share = 0.1


# -- fallbacks -------------------------------------------------------------------------------------


class OtherService(Settings, frozen=True, kw_only=True, tag="service"):
    """Fallback to another service.

    Attributes:
        service: Name of the service.
        subset: One of its subsets; "": the default.
        even_if_sent: Whether a call that is not idempotent goes there even if the first service may
            have acted on it.
    """

    service: Name
    subset: str = ""
    even_if_sent: bool = False

    def __post_init__(self) -> None:
        """Also require a name."""
        super().__post_init__()
        if not self.service:
            raise MeshConfigError("service: must name the service to fall back to")


class LastGoodSettings(Settings, frozen=True, kw_only=True, tag="last-good"):
    """Fallback to the last good response to the same request.

    Attributes:
        age_s_max: Greatest age of a response.
        body_bytes_max: Longest body that is kept.
        total_bytes_max: Size of all responses together. The least recently used are evicted first.
        entries_max: Number of responses.
        vary_by: Request headers, in lower case, whose values distinguish responses.
    """

    ORDERED = (("body_bytes_max", "total_bytes_max"),)

    age_s_max: Annotated[float, seconds(0.001, 30 * _DAY_S)] = 300.0
    body_bytes_max: Annotated[int, Limits(ge=0, le=67_108_864)] = 262_144
    total_bytes_max: Annotated[int, Limits(ge=0, le=4_294_967_296)] = 16_777_216
    entries_max: PositiveMillion = 1000
    vary_by: Annotated[tuple[LowerName, ...], Limits(max_length=16)] = (
        "accept",
        "accept-encoding",
        "accept-language",
    )

    def __post_init__(self) -> None:
        """Also check the names of headers."""
        super().__post_init__()
        _require_lower_case("vary_by", self.vary_by)


# -- injected faults -------------------------------------------------------------------------------


class Abort(Settings, frozen=True, kw_only=True, tag="abort"):
    """Fault: the proxy responds in place of the service.

    Attributes:
        status: Status of the response, from 200; 0: the connection is reset.
    """

    status: Annotated[int, Limits(ge=0, le=599)] = 503

    def __post_init__(self) -> None:
        """Also refuse a status from 1 to 199."""
        super().__post_init__()
        if self.status:
            within("status", self.status, 200, 599)


class Delay(Settings, frozen=True, kw_only=True, tag="delay"):
    """Fault: the call waits before it is sent.

    Attributes:
        delay_s: Shortest wait.
        spread_s: Largest random addition to it.
    """

    delay_s: Annotated[float, seconds(0, 600)]
    spread_s: Annotated[float, seconds(0, 600)] = 0.0


class Bandwidth(Settings, frozen=True, kw_only=True, tag="bandwidth"):
    """Fault: the body of the response is sent slowly.

    Attributes:
        bytes_per_s: Bytes per second.
    """

    bytes_per_s: Annotated[float, Limits(ge=1, le=1e12)]


class Blackhole(Settings, frozen=True, kw_only=True, tag="blackhole"):
    """Fault: nothing is sent, and there is no response.

    Attributes:
        hold_s: Time after which the connection of a call without a deadline is reset.
    """

    hold_s: Hour = 60.0
