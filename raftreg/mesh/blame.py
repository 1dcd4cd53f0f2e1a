"""What a result says about the called service, and what the request has caused by itself. Pure.

| blame    | breaker of the service | of the deadline | of the instance | outlier detection |
|----------|------------------------|-----------------|-----------------|-------------------|
| SERVICE  | counts                 | counts          | counts          | counts            |
| PAGE     | if it is written       | likewise        | counts          | counts            |
| DEADLINE |                        | counts          |                 | counts            |
| UPLOAD   |                        |                 |                 | counts            |
| CUSTOMER |                        |                 |                 | counts            |
| REQUEST  |                        |                 |                 |                   |

Outlier detection may count doubtful failures, as it compares instances. Envoy's `breaker.lua` has
the same rules. See docs/adr/0052-what-a-request-causes-by-itself.md.
"""

import math
from collections.abc import Mapping
from typing import Final

import msgspec

from raftreg.core.config.entries.mesh_settings import TimeoutSettings
from raftreg.mesh.resilience.retry_on import NOT_BEGUN, UNBEGUN_HEADER
from raftreg.mesh.stats import causes
from raftreg.mesh.types import BLOCKING, GATEWAY, Blame, Call, Cause, Outcome

#: Unknown method or coding, unknown version, too many hops.
_OF_REQUEST: Final = frozenset({501, 505, 508})
_USUAL_LIMIT_S: Final = TimeoutSettings().request_s


def short_below_s(limit_s: float) -> float:
    """Return the time below which a deadline is short, for a configured limit (0: none)."""
    return (limit_s if 0.0 < limit_s < math.inf else _USUAL_LIMIT_S) / 2


def deadline_class(left_s: float, limit_s: float) -> int:
    """Return a number that short deadlines within a factor of two share; 0 if it is not short."""
    return max(round(left_s * 1000), 1).bit_length() if left_s < short_below_s(limit_s) else 0


def of_sidecar(outcome: Outcome, headers: Mapping[str, str]) -> Outcome:
    """Add what the called sidecar says of an error, such as that it did not pass the request on.

    The reason alone would prove nothing: a service may forward it from a call of its own.
    """
    unbegun = UNBEGUN_HEADER in headers
    if outcome.status >= 500:
        cause = causes.of_sidecar(headers, unbegun=unbegun)
        return msgspec.structs.replace(outcome, unbegun=unbegun or outcome.unbegun, cause=cause)
    if not unbegun:
        return outcome
    return msgspec.structs.replace(outcome, blocked=BLOCKING.get(headers.get("x-raftreg-reason")))


def blamed(outcome: Outcome, call: Call, *, short_s: float | None, uploading: bool) -> Outcome:
    """Return a result with its `blame`.

    Args:
        outcome: Result of an attempt.
        call: The call.
        short_s: Time that a short deadline left for the attempt; None without such a deadline.
        uploading: The instance was still waiting for the caller's body.
    """
    is_full = call.upgrade and outcome.cause is Cause.BULKHEAD
    if outcome.blocked or outcome.status in _OF_REQUEST or is_full:
        blame = Blame.REQUEST
    elif not outcome.failed:
        return outcome
    elif outcome.failure is None and outcome.status not in GATEWAY:
        blame = Blame.PAGE
    elif outcome.unbegun or outcome.failure in NOT_BEGUN:
        # Only a lack of time lets a request fail before it is sent.
        is_late = short_s is not None and (outcome.timed_out or outcome.duration_s >= short_s / 2)
        blame = Blame.DEADLINE if is_late else Blame.SERVICE
    elif uploading and outcome.status != 503:
        blame = Blame.UPLOAD
    else:  # A program that runs out of time in a call of its own may return any gateway status.
        blame = Blame.SERVICE if short_s is None else Blame.DEADLINE
    return msgspec.structs.replace(outcome, blame=blame)


def of_customer(outcome: Outcome) -> Outcome:
    """Keep the failure of a customer's request from all breakers, unless no instance began it."""
    if outcome.unbegun or outcome.failure in NOT_BEGUN:
        return outcome
    if outcome.failed and outcome.blame in (Blame.SERVICE, Blame.PAGE):
        return msgspec.structs.replace(outcome, blame=Blame.CUSTOMER)
    return outcome


def may_break_off(headers: Mapping[str, str]) -> bool:
    """Return whether a response has no regular end, so that silence or a cut is no failure."""
    return headers.get("content-type", "").startswith("text/event-stream")
