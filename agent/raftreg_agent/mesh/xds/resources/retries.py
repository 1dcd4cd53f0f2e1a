"""Retries as Envoy's retry policy.

Envoy retries every request for which a condition holds. Our sidecar also checks safety: a request
whose repetition may take effect twice is only retried if the service has certainly not received it.
So there are two policies, and two routes for a route with both kinds of methods.
"""

from typing import Final

import msgspec

from raftreg.core.config.entries.mesh_settings import Condition, RetrySettings
from raftreg.mesh.resilience.retry_on import UNBEGUN_HEADER
from raftreg_agent.mesh.xds.resources.messages import Json, span, typed

#: Conditions that hold if there was no connection, and if the peer refused the request.
_UNCONNECTED: Final = frozenset(
    {
        Condition.SERVER_ERROR,
        Condition.GATEWAY_ERROR,
        Condition.RESET,
        Condition.RESET_BEFORE_REQUEST,
        Condition.CONNECT_FAILURE,
    }
)
_REFUSED: Final = frozenset(
    {
        Condition.SERVER_ERROR,
        Condition.GATEWAY_ERROR,
        Condition.RESET,
        Condition.REFUSED_STREAM,
    }
)
#: Conditions that hold if a sidecar responds that it could not forward the request.
_ANSWERED: Final = frozenset({Condition.SERVER_ERROR, Condition.GATEWAY_ERROR})
_HOSTS: Final = "envoy.extensions.retry.host.previous_hosts.v3.PreviousHostsPredicate"
_PRIORITIES: Final = (
    "envoy.extensions.retry.priority.previous_priorities.v3.PreviousPrioritiesConfig"
)
_ATTEMPTS_PER_PRIORITY: Final = 2
_RETRIES_MAX: Final = 10
#: Attempts to choose a new instance before one that was tried is chosen again.
_CHOICES_MAX: Final = 5
#: Envoy does not accept a wait of 0.
_BASE_S_MIN: Final = 0.001


def unsafe(retry: RetrySettings) -> RetrySettings:
    """Return the retry settings for methods that may take effect twice.

    They only retry calls that have certainly not reached the service. If the service allows retries
    of all methods, its settings are returned as they are.
    """
    if retry.unsafe_methods:
        return retry
    conditions = set()
    if retry.conditions & _UNCONNECTED:
        conditions.add(Condition.CONNECT_FAILURE)
    if retry.conditions & _REFUSED:
        conditions.add(Condition.REFUSED_STREAM)
    return msgspec.structs.replace(
        retry,
        conditions=frozenset(conditions),
        status_codes=frozenset(),
        headers=(UNBEGUN_HEADER,) if retry.conditions & _ANSWERED else (),
    )


def retry_policy(retry: RetrySettings) -> Json:
    """Build the retry policy of a route. Without `retry_on`, Envoy retries nothing."""
    conditions = sorted(each.value for each in retry.conditions)
    made: Json = {"num_retries": retry.retries_max}
    if retry.per_try_timeout_s:
        made["per_try_timeout"] = span(retry.per_try_timeout_s)
    if retry.status_codes:
        conditions.append("retriable-status-codes")
        made["retriable_status_codes"] = sorted(retry.status_codes)
    if retry.headers:
        conditions.append("retriable-headers")
        made["retriable_headers"] = [
            {"name": name, "present_match": True} for name in retry.headers
        ]
    if not retry.retries_max or not conditions:
        return made
    return {**made, "retry_on": ",".join(conditions), **_waits(retry), **_ELSEWHERE}


def failing_over(policy: Json, priorities: int) -> Json:
    """Return a policy whose retries get past this number of priorities; 0 changes nothing.

    Otherwise retries stay at the first priority until all its instances are ejected.
    """
    if not priorities or "retry_on" not in policy:
        return policy
    config = typed(_PRIORITIES, update_frequency=_ATTEMPTS_PER_PRIORITY)
    needed = min(_ATTEMPTS_PER_PRIORITY * (priorities + 1) - 1, _RETRIES_MAX)
    return {
        **policy,
        "num_retries": max(policy["num_retries"], needed),
        "retry_priority": {"name": "previous", "typed_config": config},
    }


def _waits(retry: RetrySettings) -> Json:
    """Return the waits before retries.

    Envoy ignores a `Retry-After` above the limit and waits as usual. Our sidecar does not retry
    then.
    """
    backoff = retry.backoff
    base_s = max(backoff.base_s, _BASE_S_MIN)
    waits: Json = {
        "retry_back_off": {
            "base_interval": span(base_s),
            "max_interval": span(max(backoff.max_s, base_s)),
        }
    }
    if backoff.retry_after_max_s:
        waits["rate_limited_retry_back_off"] = {
            "reset_headers": [{"name": "retry-after", "format": "SECONDS"}],
            "max_interval": span(backoff.retry_after_max_s),
        }
    return waits


_ELSEWHERE: Final[Json] = {
    "retry_host_predicate": [{"name": "previous", "typed_config": typed(_HOSTS)}],
    "host_selection_retry_max_attempts": _CHOICES_MAX,
}
