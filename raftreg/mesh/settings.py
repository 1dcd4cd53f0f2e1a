"""Settings of calls to a service as one value, and their combination with routes and resolvers."""

from typing import Final

import msgspec

from raftreg.core.config.entries.mesh_settings import (
    BreakerSettings,
    BudgetSettings,
    BulkheadSettings,
    Condition,
    LastGoodSettings,
    LearnSettings,
    OutlierSettings,
    RateLimitSettings,
    RetrySettings,
    TimeoutSettings,
)
from raftreg.core.config.entries.routing import LoadBalancer
from raftreg.core.config.entries.settings import MeshConfigError, adjusted
from raftreg.mesh.balance.hashing import POLICIES_MAX, HashField, HashPolicy
from raftreg.mesh.balance.least_request import LeastRequestSettings
from raftreg.mesh.balance.maglev import MaglevSettings
from raftreg.mesh.balance.policy import Policy, RandomChoiceSettings, RoundRobinSettings
from raftreg.mesh.balance.pool import PoolSettings
from raftreg.mesh.balance.ring_hash import RingHashSettings
from raftreg.mesh.resilience.fallback import FallbackSettings
from raftreg.mesh.resilience.fault import FaultRule
from raftreg.mesh.route import RouteRetry

#: Default and greatest sizes of a hash ring from a service-resolver, which can name any size.
RING_MIN: Final = 1024
RING_MAX: Final = 131_072
#: Greatest `trials_max` of a breaker.
_TRIALS_MAX: Final = 1000
#: Its verdict is that no call succeeds. So one success refutes it, and a rate does not prove it.
_DEFAULT_BREAKER: Final = BreakerSettings(error_rate_max=0.0, trial_successes_min=1, open_s_max=4.0)


class ServiceSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of calls to a service.

    Attributes:
        timeouts: Time limits. A route can override the one of the whole call.
        tcp_idle_s: Idle timeout of TCP connections; 0: no limit.
        pool: Choice of an instance.
        near_first: Whether instances in the caller's zone are preferred while they can take the
            calls.
        breaker: Circuit breaker of each target; None: none.
        breaker_counts_500: Whether it counts errors of single pages: `Breaker` or `Fallback` is
            written.
        breaker_by_page: Whether it refuses only pages that fail: `Breaker` is not written.
        instance_breaker: Circuit breaker of each instance; None: none.
        outlier: Ejection of failing instances; None: none.
        outlier_is_written: Whether `Outlier` or `PassiveHealthCheck` is written, for Envoy.
        bulkhead: Limits on concurrent and waiting calls.
        limits_streams: Whether TCP connections and streamed bodies stay in the bulkhead: its limit
            is written.
        retry: Retries.
        budget: Limit on the retries of all calls together.
        learn: Learning of the best times for retries; None: none.
        rate_limit: Limits on the calls of each source; None: no limit.
        fallback: Responses in place of a failure; None: callers get the failure.
        faults: Injected faults.
        sticky: Parts of a call by which a split always chooses the same leg; empty: random legs.
    """

    timeouts: TimeoutSettings = TimeoutSettings()
    tcp_idle_s: float = 3600.0
    pool: PoolSettings = PoolSettings()
    near_first: bool = False
    breaker: BreakerSettings | None = _DEFAULT_BREAKER
    breaker_counts_500: bool = False
    breaker_by_page: bool = True
    instance_breaker: BreakerSettings | None = None
    outlier: OutlierSettings | None = OutlierSettings()
    outlier_is_written: bool = False
    bulkhead: BulkheadSettings = BulkheadSettings()
    limits_streams: bool = False
    retry: RetrySettings = RetrySettings()
    budget: BudgetSettings = BudgetSettings()
    learn: LearnSettings | None = LearnSettings()
    rate_limit: RateLimitSettings | None = None
    fallback: FallbackSettings | None = None
    faults: tuple[FaultRule, ...] = ()
    sticky: tuple[HashPolicy, ...] = ()


DEFAULTS = ServiceSettings()


def for_customers(settings: ServiceSettings) -> ServiceSettings:
    """Return the settings of a service at an edge, where no customer may affect the others.

    Slow readers hold no place in the bulkhead. Slow pages open no breaker, and don't use up its
    trials. The last good response of one host is not served under another one.
    """
    replace = msgspec.structs.replace
    breaker, instance_breaker = (
        each and replace(each, slow_rate_max=0.0, trials_max=_TRIALS_MAX)
        for each in (settings.breaker, settings.instance_breaker)
    )
    if fallback := settings.fallback:
        steps = (
            replace(each, vary_by=("host", *each.vary_by))
            if isinstance(each, LastGoodSettings)
            else each
            for each in fallback.steps
        )
        fallback = replace(fallback, steps=tuple(steps))
    return replace(
        settings,
        breaker=breaker,
        instance_breaker=instance_breaker,
        fallback=fallback,
        limits_streams=False,
    )


def timeouts_of_route(
    settings: ServiceSettings, timeout_s: float | None, idle_s: float | None
) -> TimeoutSettings:
    """Return the time limits of a service with those of a route; None: the service's."""
    timeouts = settings.timeouts
    if timeout_s is not None:
        timeouts = adjusted(timeouts, request_s=timeout_s)
    if idle_s is not None:
        timeouts = adjusted(timeouts, idle_s=idle_s)
    return timeouts


def retries_of_route(settings: ServiceSettings, route: RouteRetry | None) -> RetrySettings:
    """Return the retry settings of a service with those of a route; None: the service's.

    If a route names conditions or status codes, they replace all of the service's.

    Raises:
        MeshConfigError: The route names an unknown condition.
    """
    retry = settings.retry
    per_try_s = settings.timeouts.per_try_s
    if per_try_s and (retry.per_try_timeout_s is None or per_try_s < retry.per_try_timeout_s):
        retry = adjusted(retry, per_try_timeout_s=per_try_s)
    if route is None:
        return retry
    if route.conditions or route.statuses:
        retry = msgspec.structs.replace(
            retry,
            conditions=frozenset(_condition(name) for name in route.conditions),
            status_codes=frozenset(route.statuses),
        )
    if route.retries_max is not None:
        retry = adjusted(retry, retries_max=route.retries_max)
    return retry


def balanced(settings: ServiceSettings, balancer: LoadBalancer | None, zone: str) -> PoolSettings:
    """Return the settings for the choice of an instance of a target.

    Args:
        settings: Settings of its service.
        balancer: Load balancer of its service-resolver. Without a policy, the service's holds.
        zone: Zone of the caller; "" if it is unknown.
    """
    pool = settings.pool
    policy = _policy(balancer) if balancer else None
    if policy is not None:
        pool = msgspec.structs.replace(pool, policy=policy)
    if settings.near_first and zone and not pool.locality.zones:
        near = msgspec.structs.replace(pool.locality, zones=(zone,))
        pool = msgspec.structs.replace(pool, locality=near)
    return pool


def _condition(name: str) -> Condition:
    try:
        return Condition(name)
    except ValueError:
        raise MeshConfigError(f"RetryOn: {name[:64]!r} is an unknown condition") from None


def _policy(balancer: LoadBalancer) -> Policy | None:
    """Return the policy of a service-resolver; None if it has none, or an unknown one."""
    match balancer.get("Policy", ""):
        case "round_robin":
            return RoundRobinSettings()
        case "random":
            return RandomChoiceSettings()
        case "least_request":
            choices = balancer.get("LeastRequestConfig", {}).get("ChoiceCount") or 2
            return adjusted(LeastRequestSettings(), choices=choices)
        case "ring_hash":
            ring = balancer.get("RingHashConfig", {})
            size_min = min(ring.get("MinimumRingSize") or RING_MIN, RING_MAX)
            size_max = min(ring.get("MaximumRingSize") or RING_MAX, RING_MAX)
            return RingHashSettings(
                policies=hash_policies(balancer),
                size_min=min(size_min, size_max),
                size_max=size_max,
            )
        case "maglev":
            return MaglevSettings(policies=hash_policies(balancer))
        case _:
            return None


def hash_policies(balancer: LoadBalancer) -> tuple[HashPolicy, ...]:
    """Return the hash policies of a service-resolver."""
    return tuple(
        HashPolicy(
            field=HashField.SOURCE_IP if each.get("SourceIP") else HashField(each.get("Field")),
            name=each.get("FieldValue", ""),
            terminal=each.get("Terminal", False),
        )
        for each in balancer.get("HashPolicies", ())[:POLICIES_MAX]
        if each.get("SourceIP") or each.get("Field")  # Consul accepts a policy without a field.
    )
