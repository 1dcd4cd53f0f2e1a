"""Events of calls: the closed union from which metrics and logs are made."""

import enum

import msgspec

from raftreg.mesh.resilience.breaker import Transition
from raftreg.mesh.resilience.outlier import Ejection
from raftreg.mesh.resilience.retry import Stop
from raftreg.mesh.rollout.legs import Leg
from raftreg.mesh.types import Call, Outcome, Reason


class Result(enum.Enum):
    """Results of a call."""

    ANSWERED = "answered"  #: a response of an instance, good or bad
    FELL_BACK = "fell-back"  #: a fixed response, or the last good one
    REFUSED = "refused"  #: an error of the proxy, with a reason
    ABANDONED = "abandoned"  #: the caller left


class AttemptBegan(msgspec.Struct, frozen=True):
    """A request is sent to an instance."""

    upstream: str
    target: str
    instance: str
    number: int  #: 1 for the first attempt of a call


class AttemptEnded(msgspec.Struct, frozen=True):
    """An attempt ended. `outcome` is None if the caller left first."""

    upstream: str
    target: str
    instance: str
    outcome: Outcome | None
    call: Call | None = None


class Repeated(msgspec.Struct, frozen=True):
    """A failed attempt will be retried after a wait."""

    upstream: str
    wait_s: float


class NotRepeated(msgspec.Struct, frozen=True):
    """A retry condition holds, but something else forbids the retry."""

    upstream: str
    why: Stop


class CallEnded(msgspec.Struct, frozen=True):
    """A call is over.

    Attributes:
        upstream: Service that was called.
        route: Name of the route; "" if there was none.
        source: Calling service.
        result: Kind of the result.
        reason: Cause, if the response is a refusal or a fallback; otherwise None.
        status: HTTP status that the caller got; 0: none.
        attempts: Number of requests that were sent.
        duration_s: Duration of the whole call in seconds.
        datacenter: Datacenter of the calling service; "" for this one.
    """

    upstream: str
    route: str
    source: str
    result: Result
    reason: Reason | None
    status: int
    attempts: int
    duration_s: float
    datacenter: str = ""


class VersionCalled(msgspec.Struct, frozen=True):
    """The first result of a call to a service in a rollout. Each call has at most one such event.

    Retries, failovers and fallbacks hide failures of a version, so they change nothing here. Calls
    that were refused before the version mattered, such as by a rate limit, have no such event.

    Attributes:
        service: The service in the rollout.
        route: Name of the route.
        source: Calling service.
        version: Version that the split chose.
        outcome: Result of the first attempt; None: the version could not take the call, as it had
            no instance, an open breaker or a full bulkhead. If the caller left during the first
            attempt, it has only a duration.
        refused: Whether the version could not take the call because of breakers or ejections.
        sticky: Number of the sticky value that has chosen the version; see
            `RoutingTable.sticky_number`.
    """

    service: str
    route: str
    source: str
    version: Leg
    outcome: Outcome | None
    refused: bool = False
    sticky: int | None = None


class BreakerChanged(msgspec.Struct, frozen=True):
    """A breaker changed its state. The name of the breaker is in the transition."""

    upstream: str
    target: str
    transition: Transition


class Ejected(msgspec.Struct, frozen=True):
    """An instance was ejected by outlier detection."""

    upstream: str
    target: str
    ejection: Ejection


class Returned(msgspec.Struct, frozen=True):
    """The ejection of an instance ended."""

    upstream: str
    target: str
    instance: str


Event = (
    AttemptBegan
    | AttemptEnded
    | Repeated
    | NotRepeated
    | CallEnded
    | VersionCalled
    | BreakerChanged
    | Ejected
    | Returned
)
