"""Steps of a call: the closed union that the sidecar and the client carry out."""

import enum
from collections.abc import Mapping
from typing import Final

import msgspec

from raftreg.core.config.entries.mesh_settings import Bandwidth
from raftreg.mesh.resilience.last_good import Answer
from raftreg.mesh.route import Routed, Target
from raftreg.mesh.types import Cause, Instance, Reason


class Send(msgspec.Struct, frozen=True):
    """Send the request, then call `CallMachine.finished` with the result.

    Attributes:
        instance: Instance to send it to.
        target: Target of the instance, with its name in TLS and the connection timeout.
        routed: Changes to the request and the response.
        number: Number of the attempt, from 1.
        timeout_s: Seconds until the head of the response must be there; infinite: no limit.
        deadline_s: Monotonic time when the whole call must have ended; may be infinite.
        bandwidth: Injected limit for the body of the response; None: no limit.
    """

    instance: Instance
    target: Target
    routed: Routed
    number: int
    timeout_s: float
    deadline_s: float
    bandwidth: Bandwidth | None = None


class WaitFor(enum.Enum):
    """Causes of a wait."""

    PLACE = "place"  #: in the bulkhead; `wake` is called when there is one
    REPEAT = "repeat"  #: backoff before the next attempt
    FAULT = "fault"  #: an injected fault


class Wait(msgspec.Struct, frozen=True):
    """Wait, then call `CallMachine.resume`. Do so earlier if `wake` is called.

    Attributes:
        what: Cause of the wait.
        until_s: End of the wait, in monotonic seconds.
    """

    what: WaitFor
    until_s: float


class Refusal(msgspec.Struct, frozen=True):
    """Respond with an error of the proxy. The call is over.

    Attributes:
        reason: Cause of the refusal.
        status: HTTP status; 0: reset the connection.
        retry_after_s: Seconds after which a new call may succeed; 0: unknown.
        detail: Further detail, for messages and metrics. It has few different values.
        begun: Whether an instance may have begun with the request. If not, it can safely be sent
            elsewhere.
        cause: Cause of the last attempt's failure; None: `detail` says all that is known.
    """

    reason: Reason
    status: int
    retry_after_s: float = 0.0
    detail: str = ""
    begun: bool = False
    cause: Cause | None = None


class Done(msgspec.Struct, frozen=True):
    """Pass the response on, then call `CallMachine.close`.

    Attributes:
        routed: Changes to the response.
        bandwidth: Injected limit for its body; None: no limit.
    """

    routed: Routed
    bandwidth: Bandwidth | None = None


class Substitute(msgspec.Struct, frozen=True):
    """Respond with a fallback. The call is over.

    Attributes:
        answer: A fixed or the last good response. A header marks it as a fallback.
        reason: Cause why there is no other response.
    """

    answer: Answer
    reason: Reason


Step = Send | Wait | Refusal | Substitute | Done

#: Status of a refusal by its reason. Injected faults have their own status.
STATUSES: Final[Mapping[Reason, int]] = {
    Reason.NO_ROUTE: 404,
    Reason.NO_INSTANCE: 503,
    Reason.CIRCUIT_OPEN: 503,
    Reason.OVERLOAD: 503,
    Reason.RATE_LIMIT: 429,
    Reason.DEADLINE: 504,
    Reason.DENIED: 403,
    Reason.UPSTREAM_FAILED: 502,
    Reason.BAD_REQUEST: 400,
}
