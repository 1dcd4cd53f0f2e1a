"""The reference of the settings of the mesh, made from their classes."""

import inspect
import re
from collections.abc import Iterator, Mapping
from enum import Enum
from types import MappingProxyType
from typing import (
    Annotated,
    Any,
    Final,
    Literal,
    get_args,
    get_origin,
    get_type_hints,
    is_typeddict,
)

import msgspec

from raftreg.core.config.entries import resilience as blocks
from raftreg.core.config.entries.availability import AvailabilitySettings
from raftreg.core.config.entries.chaos import ChaosSettings, ObjectiveSettings, ScheduleSettings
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
    OtherService,
    OutlierSettings,
    PeakEwmaSettings,
    Rate,
    RateLimitSettings,
    RetrySettings,
    SlowStart,
    TimeoutSettings,
)
from raftreg.core.config.entries.settings import LEAST_S, MOST_S, json_name
from raftreg.durations import format_duration
from raftreg.mesh.balance.hashing import HashPolicy
from raftreg.mesh.balance.locality import Locality
from raftreg.mesh.balance.pool import PoolSettings
from raftreg.mesh.resilience.fallback import FallbackSettings
from raftreg.mesh.resilience.fault import FaultRule
from raftreg.mesh.resilience.last_good import Answer
from raftreg.mesh.settings import ServiceSettings
from tests.docs.reference import markdown as md

PAGE: Final = md.REFERENCE / "mesh-settings.md"
#: Where the fields of each block are described, the first that has one counts.
_SETTINGS: Final[Mapping[Any, tuple[type[msgspec.Struct], ...]]] = MappingProxyType(
    {
        blocks.TimeoutsBlock: (TimeoutSettings,),
        blocks.SlowStartBlock: (SlowStart,),
        blocks.PeakEwmaBlock: (PeakEwmaSettings,),
        blocks.BalanceBlock: (Locality, PoolSettings, ServiceSettings),
        blocks.BreakerBlock: (BreakerSettings,),
        blocks.OutlierBlock: (OutlierSettings,),
        blocks.AdaptiveBlock: (AdaptiveSettings,),
        blocks.BulkheadBlock: (BulkheadSettings,),
        blocks.BackoffBlock: (BackoffSettings,),
        blocks.RetryBlock: (RetrySettings,),
        blocks.BudgetBlock: (BudgetSettings,),
        blocks.LearnBlock: (LearnSettings,),
        blocks.RateBlock: (Rate,),
        blocks.RateLimitBlock: (RateLimitSettings,),
        blocks.FallbackService: (OtherService,),
        blocks.FallbackAnswer: (Answer,),
        blocks.FallbackLastGood: (LastGoodSettings,),
        blocks.FallbackStep: (),
        blocks.FallbackBlock: (FallbackSettings,),
        blocks.FaultAbort: (Abort,),
        blocks.FaultDelay: (Delay,),
        blocks.FaultBandwidth: (Bandwidth,),
        blocks.FaultBlackhole: (Blackhole,),
        blocks.FaultBlock: (FaultRule,),
        blocks.StickyBlock: (HashPolicy,),
        blocks.AvailabilityBlock: (AvailabilitySettings,),
        blocks.ObjectiveBlock: (ObjectiveSettings,),
        blocks.ChaosBlock: (ChaosSettings,),
        blocks.ScheduleBlock: (ScheduleSettings,),
    }
)
_BY_HAND: Final[Mapping[tuple[Any, str], tuple[str, str]]] = MappingProxyType(
    {
        (blocks.BalanceBlock, "Policy"): ("`least_request`", "Load balancing policy."),
        (blocks.FaultBlock, "Until"): (
            "",
            "End of the fault, such as `2030-01-31T12:00:00Z`; must be given. No fault lasts "
            "longer than seven days from the time when a proxy first sees it.",
        ),
    }
)
_INTRODUCTION: Final = """\
This page lists all fields of the block `Raftreg` in `service-defaults` and `proxy-defaults`.
They set the timeouts, load balancing, retries and limits of calls to a service. [The guide to
calls](../guides/mesh-calls.md) explains how they work together."""


def page() -> str:
    """Return the reference of the settings of the mesh."""
    groups = get_type_hints(blocks.ServiceResilience, include_extras=True)
    parts = [md.wrapped(_INTRODUCTION), md.bullets(map(md.link, groups))]
    for name, hint in groups.items():
        block, listed = _shape(hint)
        parts.append(f"## {name}")
        if name == "InstanceBreaker":
            parts.append("The fields of `Breaker`, for a breaker per instance. Off unless given.")
            continue
        parts.append(md.wrapped(f"{'A list. ' if listed else ''}{md.inline(_summary(block))}"))
        parts.append(md.table(("field", "default", "range", "meaning"), _rows(block, "")))
    return md.document("Mesh settings", parts)


def _summary(block: Any) -> str:
    return (inspect.getdoc(block) or "").partition("\n")[0]


def _rows(block: Any, prefix: str) -> Iterator[tuple[str, str, str, str]]:
    """Yield field, default, range and meaning of each field of a block, and of the blocks in it."""
    for name, hint in get_type_hints(block, include_extras=True).items():
        inner, listed = _shape(hint)
        default, text = _BY_HAND.get((block, name)) or _described(block, name, spans=inner is str)
        text = text or (_summary(inner) if is_typeddict(inner) else "")
        text = md.inline(md.required(text, prefix + name))
        if get_origin(inner) is Literal:
            text += f" {'Any' if listed else 'One'} of {md.codes(sorted(get_args(inner)))}."
        yield f"`{prefix}{name}`", default, _range(hint), text
        if is_typeddict(inner):
            yield from _rows(inner, f"{prefix}{name}{'[]' if listed else ''}.")


def _range(hint: Any) -> str:
    """Return the range of a number or a duration; "" for other types."""
    limits = get_args(hint)[1] if get_origin(hint) is Annotated else None
    if limits is None:
        return ""
    if limits.extra and LEAST_S in limits.extra:
        return f"{_span(limits.extra[LEAST_S])} to {_span(limits.extra[MOST_S])}"
    return "" if limits.ge is None else f"{limits.ge:,} to {limits.le:,.15g}"


def _span(seconds: float) -> str:
    return re.sub(r"(?<=[hm])0[ms]", "", format_duration(seconds))


def _shape(hint: Any) -> tuple[Any, bool]:
    """A type without its notes, and whether there is a list of it."""
    if get_origin(hint) is Annotated:
        return _shape(get_args(hint)[0])
    if get_origin(hint) in {list, dict}:
        return _shape(get_args(hint)[-1])[0], True
    return hint, False


def _described(block: Any, name: str, *, spans: bool) -> tuple[str, str]:
    """Default and description of a field, which may be a duration."""
    if name == "Enabled":
        return "true", "`false` turns this group off."
    for struct in _SETTINGS[block]:
        names = {json_name(field.name): field for field in msgspec.structs.fields(struct)}
        if (field := names.get(name)) is not None:
            text = md.split_docstring(struct.__doc__)[1].get(field.name, "")
            for word in re.findall(r"`([a-z_0-9]+)`", text):
                text = text.replace(f"`{word}`", f"`{_called(struct, word)}`")
            text = text.replace("None for ", "not given: ").replace("None:", "not given:")
            return _default(field, spans=spans), text
    return "", ""


def _called(struct: type, word: str) -> str:
    return json_name(word) if word in struct.__annotations__ else word


def _default(field: msgspec.structs.FieldInfo, *, spans: bool) -> str:
    value = field.default
    if value is msgspec.NODEFAULT:
        value = None if field.default_factory is msgspec.NODEFAULT else field.default_factory()
    if isinstance(value, Enum):
        return f"`{value.value}`"
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, int | float) and spans:
        return _span(value)
    if isinstance(value, set | frozenset | tuple | list):
        return ", ".join(sorted(f"`{getattr(each, 'value', each)}`" for each in value))
    if isinstance(value, int | float):
        return f"{value:,}".removesuffix(".0")
    return ""
