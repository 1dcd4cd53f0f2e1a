"""Conditions under which a failed attempt can be retried.

The conditions are Envoy's `x-envoy-retry-on` and `x-envoy-retry-grpc-on`
(https://www.envoyproxy.io/docs/envoy/latest/configuration/http/http_filters/router_filter), which
are also those of Consul's `RetryOn`. In addition the retry must be safe. It is for methods that RFC
9110 section 9.2.2 calls idempotent, and for any method if the service certainly did not begin with
the request: no connection was made, or the peer said so (RFC 9113 section 8.7; a sidecar by a
header).
"""

from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from typing import Final

from raftreg.core.config.entries.mesh_settings import Condition
from raftreg.mesh.types import Call, Failure, Outcome

IDEMPOTENT: Final = frozenset({"GET", "HEAD", "OPTIONS", "TRACE", "PUT", "DELETE"})
#: The service did not begin with the request, so any method can be retried.
NOT_BEGUN: Final = frozenset({Failure.CONNECT, Failure.REFUSED_STREAM})
#: Response header of a sidecar that did not pass the request on to its service.
UNBEGUN_HEADER: Final = "x-raftreg-unbegun"


_ANY_FAILURE: Final = frozenset(Failure)
_FAILURES: Final[Mapping[Condition, frozenset[Failure]]] = {
    Condition.SERVER_ERROR: _ANY_FAILURE,
    Condition.GATEWAY_ERROR: _ANY_FAILURE,
    Condition.RESET: _ANY_FAILURE,
    Condition.RESET_BEFORE_REQUEST: frozenset({Failure.CONNECT}),
    Condition.CONNECT_FAILURE: frozenset({Failure.CONNECT}),
    Condition.REFUSED_STREAM: frozenset({Failure.REFUSED_STREAM}),
}
_STATUSES: Final[Mapping[Condition, frozenset[int]]] = {
    Condition.SERVER_ERROR: frozenset(range(500, 600)),
    Condition.GATEWAY_ERROR: frozenset({502, 503, 504}),
    Condition.RETRIABLE_4XX: frozenset({409}),
}
_GRPC_STATUSES: Final[Mapping[Condition, str]] = {
    Condition.GRPC_CANCELLED: "1",
    Condition.GRPC_DEADLINE_EXCEEDED: "4",
    Condition.GRPC_RESOURCE_EXHAUSTED: "8",
    Condition.GRPC_INTERNAL: "13",
    Condition.GRPC_UNAVAILABLE: "14",
}


class Repeatable:
    """Retry conditions of an upstream, prepared so that each check is O(1).

    Args:
        conditions: Conditions; one of them is enough.
        status_codes: Further status codes.
        headers: Further response headers, in lower case, whose presence is enough.
        unsafe_methods: Whether any method can be retried, even if it may take effect twice.
    """

    __slots__ = ("_failures", "_grpc", "_headers", "_statuses", "_unsafe")

    def __init__(
        self,
        conditions: AbstractSet[Condition],
        *,
        status_codes: frozenset[int] = frozenset(),
        headers: tuple[str, ...] = (),
        unsafe_methods: bool = False,
    ) -> None:
        none: frozenset[Failure] = frozenset()
        self._failures = none.union(*(_FAILURES.get(one, none) for one in conditions))
        self._statuses = status_codes.union(
            *(_STATUSES.get(one, frozenset()) for one in conditions)
        )
        self._grpc = {_GRPC_STATUSES.get(one, "") for one in conditions} - {""}
        limited = Condition.RATE_LIMITED in conditions
        self._headers = (*headers, *(("x-envoy-ratelimited",) if limited else ()))
        self._unsafe = unsafe_methods

    def wanted(self, outcome: Outcome, headers: Mapping[str, str]) -> bool:
        """Return whether a condition holds.

        Args:
            outcome: Result of the attempt.
            headers: Response headers by name in lower case.
        """
        if outcome.failure is not None:
            return outcome.failure in self._failures
        if outcome.status in self._statuses:
            return True
        if self._grpc and headers.get("grpc-status") in self._grpc:
            return True
        return bool(self._headers) and any(name in headers for name in self._headers)

    def safe(self, call: Call, outcome: Outcome) -> bool:
        """Return whether the call can't take effect twice if it is retried, or is allowed to."""
        return (
            self._unsafe
            or call.method in IDEMPOTENT
            or outcome.failure in NOT_BEGUN
            or outcome.unbegun
        )
