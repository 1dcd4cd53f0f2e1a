"""The circuit breaker, which Envoy lacks: a Lua filter, with settings from the route."""

from pkgutil import get_data
from typing import Final

from raftreg.core.config.entries.mesh_settings import BreakerSettings, WindowKind
from raftreg.mesh.blame import short_below_s
from raftreg_agent.mesh.xds.resources.messages import FILTERS, Json, typed

NAME: Final = "raftreg.breaker"
_CODE: Final = (get_data(__name__, "breaker.lua") or b"").decode()
_LUA: Final = f"{FILTERS}.http.lua.v3"
#: The filter does not see instances, and a failing one can get five calls in a row by chance.
_DEFAULT_ROW_MAX: Final = 20


def breaker_filter() -> Json:
    """Return the filter. It does nothing on routes without settings."""
    config = typed(f"{_LUA}.Lua", default_source_code={"inline_string": _CODE})
    return {"name": NAME, "disabled": True, "typed_config": config}


def breaker_of(
    name: str, settings: BreakerSettings, limit_s: float, *, counts_500: bool, by_page: bool
) -> dict[str, Json]:
    """Return the settings of a breaker, by the name of the filter.

    Args:
        name: Name of the breaker. Routes with the same name share it.
        settings: Thresholds and recovery.
        limit_s: Timeout of the route; 0: none.
        counts_500: See `ServiceSettings.breaker_counts_500`.
        by_page: See `ServiceSettings.breaker_by_page`.
    """
    by_time = settings.window_kind is WindowKind.TIME
    numbers = {
        "counts_500": int(counts_500),
        "by_page": int(by_page),
        "row_max": _DEFAULT_ROW_MAX if by_page else settings.consecutive_failures_max,
        "error_rate_max": settings.error_rate_max,
        "slow_rate_max": settings.slow_rate_max,
        "slow_call": settings.slow_call_s * 1000,
        "volume_min": settings.volume_min,
        "slots": settings.window_buckets if by_time else settings.window_calls,
        "slot_width": settings.window_s * 1000 / settings.window_buckets if by_time else 0,
        "open": settings.open_s * 1000,
        "open_factor": settings.open_factor,
        "open_max": settings.open_s_max * 1000,
        "open_jitter": settings.open_jitter,
        "health": settings.health_s * 1000,
        "trials_max": settings.trials_max,
        "trial_successes_min": settings.trial_successes_min,
        "trial_patience": settings.trial_patience_s * 1000,
    }
    key = " ".join((name, *(f"{number:g}" for number in numbers.values())))
    context = {"name": name, "key": key, "short_below": short_below_s(limit_s) * 1000, **numbers}
    return {NAME: typed(f"{_LUA}.LuaPerRoute", filter_context=context)}
