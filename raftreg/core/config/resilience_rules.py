"""Rules for a `Raftreg` block that its type can't express. Pure.

These are the ranges of durations, and fields that depend on each other. `raftreg.mesh` can carry
out every block that passes. The functions that return an iterator yield an error text for each
broken rule; it begins with the path of the field (`where`).
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from typing import Annotated, Any, Final, get_args, get_origin, get_type_hints, is_typeddict

from raftreg.core.config.entries.chaos import ScheduleSettings
from raftreg.core.config.entries.mesh_settings import (
    AdaptiveSettings,
    BackoffSettings,
    BreakerSettings,
    BulkheadSettings,
    LastGoodSettings,
    OutlierSettings,
)
from raftreg.core.config.entries.resilience import Resilience, ServiceResilience
from raftreg.core.config.entries.settings import LEAST_S, MOST_S, Settings, json_name
from raftreg.durations import format_duration, parse_duration
from raftreg.errors import InvalidRequest

#: Name of the block, for messages.
BLOCK: Final = "Raftreg"
FAULT_KINDS: Final = ("Abort", "Delay", "Bandwidth", "Blackhole")
FALLBACK_KINDS: Final = ("Service", "Answer", "LastGood")
UNTIL_UNIX_S_MAX: Final = 1e11
#: Parts of a request that have no name.
_UNNAMED: Final = frozenset({"source-ip", "source"})

#: Groups with fields that are ordered (`Settings.ORDERED`), with their defaults.
_ORDERED: Final[Sequence[tuple[tuple[str, ...], Settings]]] = (
    (("Breaker",), BreakerSettings()),
    (("InstanceBreaker",), BreakerSettings()),
    (("Outlier",), OutlierSettings()),
    (("Retry", "Backoff"), BackoffSettings()),
    (("Bulkhead",), BulkheadSettings()),
    (("Bulkhead", "Adaptive"), AdaptiveSettings()),
    (("Chaos", "Schedule"), ScheduleSettings()),
)


def resilience_refusal(block: Resilience) -> str | None:
    """Check a block that fits its type. Return the first error; None if there is none."""
    return next(_errors(block), None)


def until_unix_s(text: str) -> float:
    """Parse the end of an injected fault.

    Args:
        text: A time in the format of RFC 3339, with its offset.

    Returns:
        Seconds since the Unix epoch.

    Raises:
        ValueError: It is no such time, has no offset or is out of range.
    """
    moment = datetime.fromisoformat(text)
    seconds = moment.timestamp()
    if moment.tzinfo is None or not 0 <= seconds <= UNTIL_UNIX_S_MAX:
        raise ValueError("no offset, or out of range")
    return seconds


def _errors(block: Mapping[str, Any]) -> Iterator[str]:
    """Iterate over the errors of a block."""
    yield from _durations(ServiceResilience, block, BLOCK)
    yield from _ordered(block)
    for group in ("Breaker", "InstanceBreaker"):
        yield from _breaker(_group(block, (group,)), f"{BLOCK}.{group}")
    if "RateLimit" in block:
        yield from _rate_limit(block["RateLimit"], f"{BLOCK}.RateLimit")
    yield from _fallback(_group(block, ("Fallback",)).get("Steps", ()))
    for at, fault in enumerate(block.get("Faults", ())):
        yield from _fault(fault, f"{BLOCK}.Faults[{at}]")
    for at, part in enumerate(block.get("Sticky", ())):
        named = part.get("Field") not in _UNNAMED
        if "Field" not in part or named != bool(part.get("Name")):
            yield f"{BLOCK}.Sticky[{at}].Name must be given for a header, cookie or parameter only"


# -- durations -------------------------------------------------------------------------------------


def _durations(shape: Any, value: Any, where: str) -> Iterator[str]:
    """Check the durations at any depth of a value.

    Args:
        shape: Type of the value.
        value: A value that fits it.
        where: Its place, for messages.
    """
    if get_origin(shape) is Annotated:
        inner, limits = get_args(shape)
        if limits.extra and LEAST_S in limits.extra:
            yield from _duration(value, limits.extra, where)
        yield from _durations(inner, value, where)
    elif is_typeddict(shape):
        for name, hint in get_type_hints(shape, include_extras=True).items():
            if name in value:
                yield from _durations(hint, value[name], f"{where}.{name}")
    elif get_origin(shape) is list:
        for at, item in enumerate(value):
            yield from _durations(get_args(shape)[0], item, f"{where}[{at}]")


def _duration(value: str, span: Mapping[str, float], where: str) -> Iterator[str]:
    """Check that a duration is valid and within its range."""
    try:
        seconds = parse_duration(value)
    except InvalidRequest as error:
        yield f"{where}: {error.message}"
        return
    if not span[LEAST_S] <= seconds <= span[MOST_S]:
        yield f"{where} must be from {span[LEAST_S]:g} s to {span[MOST_S]:g} s, not {value}"


# -- fields that depend on each other --------------------------------------------------------------


def _group(block: Mapping[str, Any], path: Sequence[str]) -> Mapping[str, Any]:
    """Return a group of the block; an empty one if it is not given."""
    found: Any = block
    for name in path:
        found = found.get(name, {})
    group: Mapping[str, Any] = found
    return group


def _ordered(block: Mapping[str, Any]) -> Iterator[str]:
    """Check pairs of fields of which the first must not exceed the second.

    A missing field counts with its default. Missing groups are not checked.
    """
    for path, defaults in _ORDERED:
        group = _group(block, path)
        if not group:
            continue
        place = ".".join((BLOCK, *path))
        for lesser, greater in defaults.ORDERED:
            low, high = json_name(lesser), json_name(greater)
            least = group.get(low, _default(defaults, lesser))
            most = group.get(high, _default(defaults, greater))
            if _number(least) > _number(most):
                yield f"{place}.{low} ({least}) must not exceed {place}.{high} ({most})"


def _default(defaults: Settings, field: str) -> Any:
    """Return a default as the block would have it. Durations are the only fractions here."""
    value = getattr(defaults, field)
    # "1m0s" is "1m".
    return re.sub("(?<=m)0s$", "", format_duration(value)) if isinstance(value, float) else value


def _number(value: Any) -> float:
    """Return a value as a number; durations in seconds."""
    return parse_duration(value) if isinstance(value, str) else value


def _breaker(group: Mapping[str, Any], where: str) -> Iterator[str]:
    """Check the fields of a circuit breaker that depend on each other."""
    defaults = BreakerSettings()
    if group.get("SlowRateMax") and parse_duration(group.get("SlowCall", "0s")) == 0:
        yield f"{where}.SlowCall must be set where SlowRateMax is"
    volume = group.get("VolumeMin", defaults.volume_min)
    calls = group.get("WindowCalls", defaults.window_calls)
    if group.get("WindowKind") == "count" and volume > calls:
        yield f"{where}.VolumeMin ({volume}) must not exceed {where}.WindowCalls ({calls})"


def _rate_limit(group: Mapping[str, Any], where: str) -> Iterator[str]:
    """Check that a rate limit has its rates, and the header that identifies callers."""
    if "PerSecond" not in group.get("Rate", {}):
        yield f"{where}.Rate.PerSecond is required"
    for name, rate in group.get("Rates", {}).items():
        if "PerSecond" not in rate:
            yield f"{where}.Rates[{name!r}].PerSecond is required"
    if group.get("By") == "header" and not group.get("Header"):
        yield f"{where}.Header is required where By is 'header'"


def _fallback(steps: Sequence[Mapping[str, Any]]) -> Iterator[str]:
    """Check the steps of a fallback: the kind of each, and its required fields."""
    defaults = LastGoodSettings()
    if sum("LastGood" in step for step in steps) > 1:
        yield f"{BLOCK}.Fallback.Steps: LastGood can be there once only"
    for at, step in enumerate(steps):
        where = f"{BLOCK}.Fallback.Steps[{at}]"
        yield from _one_of(step, FALLBACK_KINDS, where)
        if "Service" in step and not step["Service"].get("Service"):
            yield f"{where}.Service.Service is required"
        for name, value in step.get("Answer", {}).get("Headers", {}).items():
            if any(char in value for char in "\r\n\0"):
                yield f"{where}.Answer.Headers[{name!r}] contains CR, LF or NUL"
        kept = step.get("LastGood", {})
        body_bytes = kept.get("BodyBytesMax", defaults.body_bytes_max)
        if body_bytes > kept.get("TotalBytesMax", defaults.total_bytes_max):
            yield f"{where}.LastGood.BodyBytesMax must not exceed TotalBytesMax"


def _fault(fault: Mapping[str, Any], where: str) -> Iterator[str]:
    """Check an injected fault: its kind, its end and its required fields."""
    yield from _one_of(fault, FAULT_KINDS, where)
    try:
        until_unix_s(fault.get("Until", ""))
    except ValueError, OverflowError:
        yield f"{where}.Until must be a moment such as 2030-01-31T12:00:00Z"
    if 0 < fault.get("Abort", {}).get("Status", 503) < 200:
        yield f"{where}.Abort.Status must be 0, or from 200 to 599"
    for kind, field in (("Delay", "Delay"), ("Bandwidth", "BytesPerSecond")):
        if kind in fault and field not in fault[kind]:
            yield f"{where}.{kind}.{field} is required"


def _one_of(item: Mapping[str, Any], kinds: Sequence[str], where: str) -> Iterator[str]:
    """Check that exactly one of these fields is present."""
    if sum(kind in item for kind in kinds) != 1:
        yield f"{where}: exactly one of {', '.join(kinds)} is required"
