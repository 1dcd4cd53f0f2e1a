"""Calls of customers, at an edge and at the sidecar that it calls. Pure.

Customers choose the path, and how fast they read. So these calls differ from others:

* `Timeouts.Request` ends with the head of the response. A deadline header covers the body too, so
  only a route's `RequestTimeout` is sent as one.
* Breakers count only requests that no instance began (`blame`).
* The edge applies rate limits by address, as only the edge knows the customer's address.
  It also keeps one address from taking all places (`customer_shares`).
"""

import math
from collections.abc import Callable, Collection
from ipaddress import IPv6Network
from typing import Any, Final

from msgspec.structs import replace

from raftreg.core.changes import fold
from raftreg.core.config.entries.mesh_settings import By
from raftreg.core.datacenters.directory import LOCAL
from raftreg.mesh.blame import of_customer
from raftreg.mesh.call_machine import CallMachine
from raftreg.mesh.deadline import caller_limit_s
from raftreg.mesh.events import Result
from raftreg.mesh.resilience.adaptive import Sample
from raftreg.mesh.resilience.customer_shares import COUNTED_FROM
from raftreg.mesh.resilience.rate_limit import RateLimit
from raftreg.mesh.steps import Send, Step
from raftreg.mesh.target import Assignment, TargetState
from raftreg.mesh.types import Call, Outcome, Reason
from raftreg.mesh.upstream import Leg, Upstream

#: One IPv6 customer has all addresses of a network with this prefix length.
_PREFIX_BITS: Final = 64
_TOO_MANY: Final = "this address has too many open requests"


class EdgeCall(CallMachine):
    """A call of a customer. Its `deadline_s` applies to the head of the response."""

    __slots__ = ("_counted", "_whole_s")

    def _rate_wait_s(self, limit: RateLimit, now_s: float) -> float:
        return 0.0 if limit.settings.by is By.ADDRESS else super()._rate_wait_s(limit, now_s)

    def _route(self, now_s: float) -> Step | None:
        if is_first := self._leg is None:  # not a fallback
            self._whole_s = math.inf  # deadline of the call with the body of its response
            self._counted: tuple[str, ...] = ()  # services whose rate limit has counted the call
        if (refused := super()._route(now_s)) is not None:
            return refused
        leg = self._leg
        assert leg is not None
        left_s = caller_limit_s(self._call.headers) if self._timeouts.heed_caller else math.inf
        if leg.routed.timeout_s or left_s < math.inf:
            left_s = min(left_s, leg.routed.timeout_s or math.inf)
            self._whole_s = min(self._whole_s, now_s + left_s)
        if is_first and leg.states[0].in_flight >= COUNTED_FROM and not self._has_share(leg):
            return self._refuse(Reason.RATE_LIMIT, now_s, retry_after_s=1.0, detail=_TOO_MANY)
        if not self._environment.customer_limits:
            return None
        service = self._upstream.config.routes.service
        return self._limit(service, now_s) or self._limit(leg.states[0].target.service, now_s)

    def _has_share(self, leg: Leg) -> bool:
        if self._call.source_datacenter:  # at the called sidecar, the address is the edge's
            return True
        customer = _customer(self._call.source_address)
        return self._environment.customers.enter(self, customer, leg.states[0].bulkhead)

    def _end(self, result: Result, reason: Reason | None, status: int, now_s: float) -> None:
        if self._environment.customers.calls:
            self._environment.customers.leave(self)
        super()._end(result, reason, status, now_s)

    def _send(self, state: TargetState, now_s: float) -> Step:
        limits = self._environment.customer_limits
        if limits and (refused := self._limit(state.target.service, now_s)):  # after a failover
            return refused
        step = super()._send(state, now_s)
        return replace(step, deadline_s=self._whole_s) if isinstance(step, Send) else step

    def _limit(self, service: str, now_s: float) -> Step | None:
        """Count the call once for the customer's limit at a service; return a refusal above it."""
        limit, call = self._environment.customer_limits.get(service), self._call
        if limit is None or service in self._counted:
            return None
        self._counted += (service,)
        if ":" in call.source_address and call.source_address not in limit.settings.rates:
            call = replace(call, source_address=_customer(call.source_address))
        if not (wait_s := limit.take(call, now_s)):
            return None
        self._leave_bulkhead(Sample.IGNORED, now_s)
        return self._refuse(Reason.RATE_LIMIT, now_s, retry_after_s=wait_s)

    def _blamed(self, outcome: Outcome, assignment: Assignment, *, uploading: bool) -> Outcome:
        return of_customer(super()._blamed(outcome, assignment, uploading=uploading))


def _customer(address: str) -> str:
    """Return an IPv4 address as it is, and the network of an IPv6 address."""
    if ":" not in address:
        return address
    return str(IPv6Network((address, _PREFIX_BITS), strict=False))


def by_caller(edges: Collection[str]) -> Callable[..., CallMachine]:
    """Return the constructor of inbound calls, for the folded names of the local edges."""

    def begin(upstream: Upstream, call: Call, *rest: Any) -> CallMachine:
        if fold(call.source) in edges and call.source_datacenter == LOCAL:
            return EdgeCall(upstream, call, *rest)
        return CallMachine(upstream, call, *rest)

    return begin if edges else CallMachine
