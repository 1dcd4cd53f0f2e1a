"""Convert `Raftreg` blocks and Consul's `UpstreamConfig` to settings."""

from collections.abc import Callable, Mapping, Sequence
from functools import cache
from typing import Any, Final

import msgspec

from raftreg.core.config.entries.common import PassiveHealthCheck, UpstreamLimits
from raftreg.core.config.entries.mesh_settings import (
    Abort,
    Bandwidth,
    Blackhole,
    BreakerSettings,
    BudgetSettings,
    BulkheadSettings,
    Delay,
    LastGoodSettings,
    LearnSettings,
    OtherService,
    OutlierSettings,
    PeakEwmaSettings,
    Rate,
    RateLimitSettings,
    RetrySettings,
    SlowStart,
    TimeoutSettings,
)
from raftreg.core.config.entries.routing import UpstreamConfig
from raftreg.core.config.entries.settings import (
    MeshConfigError,
    Settings,
    adjusted,
    json_name,
    plain_type,
)
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.config.resilience_rules import BLOCK, FALLBACK_KINDS, FAULT_KINDS, until_unix_s
from raftreg.durations import parse_duration
from raftreg.errors import InvalidRequest
from raftreg.mesh.balance.hashing import HashPolicy
from raftreg.mesh.balance.least_request import LeastRequestSettings
from raftreg.mesh.balance.locality import Locality
from raftreg.mesh.balance.policy import Policy, RandomChoiceSettings, RoundRobinSettings
from raftreg.mesh.balance.pool import PoolSettings
from raftreg.mesh.resilience.fallback import FallbackSettings, FixedAnswer
from raftreg.mesh.resilience.fallback import Step as FallbackStep
from raftreg.mesh.resilience.fault import Fault, FaultRule
from raftreg.mesh.resilience.last_good import Answer
from raftreg.mesh.settings import DEFAULTS, ServiceSettings

Block = Mapping[str, Any]

_FAULTS: Final[Mapping[str, type[Fault]]] = {
    "Abort": Abort,
    "Delay": Delay,
    "Bandwidth": Bandwidth,
    "Blackhole": Blackhole,
}


def service_settings(*blocks: Block | None) -> ServiceSettings:
    """Convert the blocks that apply to a service.

    Args:
        blocks: From the most general to the most specific (proxy-defaults, service-defaults). Each
            group of a block replaces the same group of earlier blocks as a whole.

    Raises:
        MeshConfigError: A block is invalid; the text names the field.
    """
    try:
        return _settings(merged(blocks))
    except (AttributeError, TypeError) as error:  # a value of the wrong type
        raise MeshConfigError(f"{BLOCK}: {error}") from error


def stored_settings(
    entries: ConfigTable, service: str, unreadable: Callable[[str], object] = str
) -> ServiceSettings:
    """Return the settings of a service; the defaults after an error, which `unreadable` gets."""
    shared, own = entries.proxy_defaults(), entries.defaults(service)
    try:
        return service_settings(shared.get("Raftreg"), own.get("Raftreg"))
    except MeshConfigError as error:  # possible after the restore of an old snapshot
        unreadable(error.message)
        return DEFAULTS


def healthy_min(entries: ConfigTable, service: str) -> int | None:
    """Return the number of instances that a service needs; None if it does not say."""
    block: Any = entries.defaults(service).get("Raftreg") or {}
    found: int | None = (block.get("Availability") or {}).get("HealthyMin")
    return found


def merged(blocks: Sequence[Block | None]) -> Block:
    """Return the groups that apply, as they were written; see `service_settings`."""
    return {name: group for each in blocks for name, group in (each or {}).items()}


# -- Consul's fields -------------------------------------------------------------------------------


def with_upstream_config(settings: ServiceSettings, config: UpstreamConfig) -> ServiceSettings:
    """Return settings with the limits and health checks of Consul's `UpstreamConfig`.

    https://developer.hashicorp.com/consul/docs/reference/config-entry/service-defaults#upstreamconfig

    As in Consul, 0 means that a field is not set. Numbers that are out of range are moved to the
    nearest value in it.

    Args:
        settings: Settings of the upstream.
        config: Entry of the calling service for this upstream, or its defaults for all.

    Raises:
        MeshConfigError: A duration is invalid.
    """
    settings = _with_limits(settings, config.get("Limits", {}))
    check = config.get("PassiveHealthCheck")
    if not check:
        return settings
    outlier = _with_health_check(settings.outlier or OutlierSettings(), check)
    return msgspec.structs.replace(settings, outlier=outlier, outlier_is_written=True)


def _with_limits(settings: ServiceSettings, limits: UpstreamLimits) -> ServiceSettings:
    """Apply the lower limit of connections and requests: each call has its own connection."""
    bulkhead = settings.bulkhead
    concurrent = [limits.get("MaxConnections"), limits.get("MaxConcurrentRequests")]
    queue_max = limits.get("MaxPendingRequests") or bulkhead.queue_max
    bulkhead = adjusted(
        bulkhead,
        concurrent_max=min(filter(None, concurrent), default=bulkhead.concurrent_max),
        queue_max=queue_max,
        lifo_above=min(bulkhead.lifo_above, queue_max),
    )
    is_written = settings.limits_streams or any(concurrent)
    return msgspec.structs.replace(settings, bulkhead=bulkhead, limits_streams=is_written)


def _with_health_check(outlier: OutlierSettings, check: PassiveHealthCheck) -> OutlierSettings:
    where = "UpstreamConfig.PassiveHealthCheck"
    interval_s = _seconds(check.get("Interval"), f"{where}.Interval") or outlier.interval_s
    base_s = _seconds(check.get("BaseEjectionTime"), f"{where}.BaseEjectionTime")
    base_s = base_s or outlier.base_ejection_s
    failures = check.get("MaxFailures") or outlier.consecutive_5xx
    if check.get("EnforcingConsecutive5xx") == 0:  # the percentage of such ejections that happen
        failures = 0
    ejected = check.get("MaxEjectionPercent")
    return adjusted(
        outlier,
        consecutive_5xx=failures,
        interval_s=interval_s,
        base_ejection_s=base_s,
        max_ejection_s=max(base_s, outlier.max_ejection_s),
        max_ejected=ejected / 100 if ejected else outlier.max_ejected,
    )


# -- groups of a block -----------------------------------------------------------------------------


def _settings(block: Block) -> ServiceSettings:
    timeouts = _group(TimeoutSettings, block, "Timeouts") or DEFAULTS.timeouts
    return ServiceSettings(
        timeouts=timeouts,
        tcp_idle_s=timeouts.idle_s if "Idle" in block.get("Timeouts", {}) else DEFAULTS.tcp_idle_s,
        pool=_pool(block.get("Balance", {})),
        near_first=block.get("Balance", {}).get("NearFirst", False),
        breaker=_group(BreakerSettings, block, "Breaker", DEFAULTS.breaker),
        breaker_counts_500=any(block.get(name) is not None for name in ("Breaker", "Fallback")),
        breaker_by_page=block.get("Breaker") is None,
        instance_breaker=_group(BreakerSettings, block, "InstanceBreaker"),
        outlier=_group(OutlierSettings, block, "Outlier", DEFAULTS.outlier),
        outlier_is_written=block.get("Outlier") is not None,
        bulkhead=_group(BulkheadSettings, block, "Bulkhead") or DEFAULTS.bulkhead,
        limits_streams=not {"ConcurrentMax", "Adaptive"}.isdisjoint(block.get("Bulkhead") or ()),
        retry=_group(RetrySettings, block, "Retry") or DEFAULTS.retry,
        budget=_group(BudgetSettings, block, "Budget") or DEFAULTS.budget,
        learn=_group(LearnSettings, block, "Learn", DEFAULTS.learn),
        rate_limit=_rate_limit(block),
        fallback=_fallback(block),
        faults=tuple(
            _fault(each, f"{BLOCK}.Faults[{at}]") for at, each in enumerate(block.get("Faults", ()))
        ),
        sticky=tuple(
            read_settings(HashPolicy, each, f"{BLOCK}.Sticky[{at}]")
            for at, each in enumerate(block.get("Sticky", ()))
        ),
    )


def _group[S: msgspec.Struct](
    struct: type[S], block: Block, name: str, default: S | None = None
) -> S | None:
    """Read a group of the block.

    Returns:
        The default if the group is missing; None if its `Enabled` is false.
    """
    found = block.get(name)
    if found is None:
        return default
    return read_settings(struct, found, f"{BLOCK}.{name}") if found.get("Enabled", True) else None


def _pool(block: Block) -> PoolSettings:
    where = f"{BLOCK}.Balance"
    slow_start = block.get("SlowStart")
    return PoolSettings(
        policy=_policy(block, where),
        slow_start=None
        if slow_start is None
        else read_settings(SlowStart, slow_start, f"{where}.SlowStart"),
        locality=read_settings(Locality, block, where, zones=()),
        panic_threshold=block.get("PanicThreshold", DEFAULTS.pool.panic_threshold),
    )


def _policy(block: Block, where: str) -> Policy:
    match block.get("Policy", "least_request"):
        case "round_robin":
            return RoundRobinSettings()
        case "random":
            return RandomChoiceSettings()
        case "peak_ewma":
            return read_settings(PeakEwmaSettings, block.get("PeakEwma", {}), f"{where}.PeakEwma")
        case "least_request":
            return LeastRequestSettings()
        case other:
            raise MeshConfigError(f"{where}.Policy: {other!r} is unknown")


def _rate_limit(block: Block) -> RateLimitSettings | None:
    """Read the rate limit; None: there is no limit."""
    group = block.get("RateLimit")
    if group is None:
        return None
    where = f"{BLOCK}.RateLimit"
    rates = {
        name: read_settings(Rate, rate, f"{where}.Rates[{name!r}]")
        for name, rate in group.get("Rates", {}).items()
    }
    return read_settings(RateLimitSettings, group, where, rates=rates)


def _fallback(block: Block) -> FallbackSettings | None:
    """Read the fallbacks; None: callers get the failure."""
    group = block.get("Fallback")
    if group is None:
        return None
    where = f"{BLOCK}.Fallback"
    steps = tuple(
        _fallback_step(each, f"{where}.Steps[{at}]")
        for at, each in enumerate(group.get("Steps", ()))
    )
    return read_settings(FallbackSettings, group, where, steps=steps)


def _fallback_step(step: Block, where: str) -> FallbackStep:
    kind = _only(step, FALLBACK_KINDS, where)
    found, place = step[kind], f"{where}.{kind}"
    match kind:
        case "Service":
            return read_settings(OtherService, found, place)
        case "LastGood":
            return read_settings(LastGoodSettings, found, place)
        case _:
            answer = Answer(
                status=found.get("Status", 200),
                headers=tuple(found.get("Headers", {}).items()),
                body=found.get("Body", "").encode(),
            )
            return read_settings(FixedAnswer, {}, place, answer=answer)


def _fault(block: Block, where: str) -> FaultRule:
    kind = _only(block, FAULT_KINDS, where)
    fault: Fault = read_settings(_FAULTS[kind], block[kind], f"{where}.{kind}")
    try:
        until_s = until_unix_s(block.get("Until", ""))
    except (ValueError, OverflowError) as error:
        raise MeshConfigError(f"{where}.Until: {error}") from error
    return read_settings(FaultRule, block, where, fault=fault, until_unix_s=until_s)


def _only(item: Block, kinds: Sequence[str], where: str) -> str:
    """Return the one kind that an item has.

    Raises:
        MeshConfigError: It has none, or several.
    """
    found = [kind for kind in kinds if kind in item]
    if len(found) != 1:
        raise MeshConfigError(f"{where}: exactly one of {', '.join(kinds)} is required")
    return found[0]


# -- any group -------------------------------------------------------------------------------------


def read_settings[S: msgspec.Struct](struct: type[S], block: Block, where: str, **made: Any) -> S:
    """Convert a group of fields to its class.

    Args:
        struct: The class.
        block: Fields by JSON name. Unknown ones are ignored.
        where: Place of the group, for messages.
        made: Fields that are converted already.

    Raises:
        MeshConfigError: A field is invalid or missing.
    """
    values = dict(made)
    for field, name, wanted in _fields(struct):
        if field not in made and name in block:
            values[field] = _value(wanted, block[name], f"{where}.{name}")
    try:
        return struct(**values)
    except MeshConfigError as error:
        name, colon, rest = error.message.partition(":")
        place = json_name(name) if name.isidentifier() else name
        raise MeshConfigError(f"{where}.{place}{colon}{rest}") from error
    except TypeError as error:
        raise MeshConfigError(f"{where}: a required field is missing ({error})") from error


@cache
def _fields(struct: type[msgspec.Struct]) -> tuple[tuple[str, str, Any], ...]:
    """Return name, JSON name and type of each field."""
    return tuple(
        (field.name, json_name(field.name), plain_type(field.type))
        for field in msgspec.structs.fields(struct)
    )


def _value(wanted: Any, value: Any, where: str) -> Any:
    """Convert a JSON value to the type of its field. Texts such as "1.5s" become seconds."""
    if isinstance(wanted, type) and issubclass(wanted, Settings):
        return read_settings(wanted, value, where)
    if wanted is float and isinstance(value, str):
        return _seconds(value, where)
    try:
        return msgspec.convert(value, wanted)
    except msgspec.ValidationError as error:
        raise MeshConfigError(f"{where}: {error}") from error


def _seconds(text: str | None, where: str) -> float | None:
    """Parse a duration. Return seconds; None if there is no text."""
    if not text:
        return None
    try:
        return parse_duration(text)
    except InvalidRequest as error:
        raise MeshConfigError(f"{where}: {error.message}") from error
