"""Fault injection with Envoy's fault filter: one filter for each rule, enabled by the routes.

Each listener has a fixed number of these filters, which do nothing by default. So rules change
without a change of listeners, which would close their connections.
https://www.envoyproxy.io/docs/envoy/latest/configuration/http/http_filters/fault_filter
"""

from collections.abc import Sequence
from typing import Final, assert_never

from raftreg.core.config.entries.mesh_settings import Abort, Bandwidth, Blackhole, Delay
from raftreg.mesh.resilience.fault import Fault, FaultRule
from raftreg_agent.mesh.xds.resources.matching import one_of
from raftreg_agent.mesh.xds.resources.messages import FILTERS, Json, fraction, raw_path, span, typed

#: Largest number of rules for one upstream at a time.
SLOTS: Final = 8
_FAULT: Final = f"{FILTERS}.http.fault.v3.HTTPFault"
#: Order of the filters: delays come before faults that end the call.
_ORDER: Final = (Delay, Blackhole, Abort, Bandwidth)
#: Envoy can't break a connection on purpose. It responds with these statuses instead.
_RESET: Final = 503
_LOST: Final = 504


def fault_filters() -> list[Json]:
    """Return the filters of a listener."""
    return [
        {"name": _slot(at), "disabled": True, "typed_config": typed(_FAULT)} for at in range(SLOTS)
    ]


def faults_of(rules: Sequence[FaultRule], source: str, unix_s: float) -> dict[str, Json]:
    """Return the rules in force, by the names of their filters.

    Args:
        rules: All rules of the upstream.
        source: Service that calls it.
        unix_s: Seconds since the Unix epoch.
    """
    active = [each for each in rules if each.until_unix_s > unix_s and each.covers(source)]
    active.sort(key=lambda each: _ORDER.index(type(each.fault)))
    return {_slot(at): _rule(each) for at, each in enumerate(active[:SLOTS])}


def next_end_s(rules: Sequence[FaultRule], unix_s: float) -> float | None:
    """Return the end of the next rule that ends, in seconds since the Unix epoch; None for none."""
    return min((each.until_unix_s for each in rules if each.until_unix_s > unix_s), default=None)


def _slot(at: int) -> str:
    return f"raftreg.fault.{at}"


def _rule(rule: FaultRule) -> Json:
    headers: list[Json] = [
        {"name": name, "string_match": {"exact": value}}
        if value
        else {"name": name, "present_match": True}
        for name, value in rule.headers.items()
    ]
    if rule.methods:
        headers.append({"name": ":method", "string_match": one_of(sorted(rule.methods))})
    if rule.path_prefix:
        prefix = {"prefix": raw_path(rule.path_prefix)}
        headers.append({"name": ":path", "string_match": prefix})
    return typed(_FAULT, headers=headers, **_effect(rule.fault, fraction(rule.percent)))


def _effect(fault: Fault, share: Json) -> Json:
    match fault:
        case Abort():
            return {"abort": {"http_status": fault.status or _RESET, "percentage": share}}
        case Delay():
            delay_s = fault.delay_s + fault.spread_s / 2
            return {"delay": {"fixed_delay": span(max(delay_s, 0.001)), "percentage": share}}
        case Blackhole():
            return {
                "delay": {"fixed_delay": span(max(fault.hold_s, 0.001)), "percentage": share},
                "abort": {"http_status": _LOST, "percentage": share},
            }
        case Bandwidth():
            kib_s = max(round(fault.bytes_per_s / 1024), 1)
            limit = {"fixed_limit": {"limit_kbps": kib_s}, "percentage": share}
            return {"response_rate_limit": limit}
    assert_never(fault)
