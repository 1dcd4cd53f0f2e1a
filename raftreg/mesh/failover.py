"""Failover within one call, for destinations with a target in another datacenter. Pure.

Checks and breakers need some failures until they notice that all instances of a target are gone.
The calls of that time continue at the next target when their retries are of no use. That attempt
costs no retry budget: it adds no load to the failing target.
"""

from collections.abc import Collection, Sequence
from typing import Final

import msgspec

from raftreg.mesh.resilience.retry import Again, GiveUp, Stop
from raftreg.mesh.target import TargetState
from raftreg.mesh.types import Call, Failure, Outcome
from raftreg.mesh.upstream import Leg

#: Attempts of a call in addition to its retries.
EXTRA_ATTEMPTS_MAX: Final = 2


def gives_up_on(
    state: TargetState,
    tried: Collection[str],
    outcome: Outcome,
    verdict: Again | GiveUp,
    left_s: float,
) -> bool:
    """Return whether a failed call may be repeated, and should leave its target for that.

    Args:
        state: Target of the failed attempt.
        tried: Keys of the instances that the call was sent to.
        outcome: Result of the attempt.
        verdict: Decision of the retry policy.
        left_s: Time until the deadline of the call.
    """
    if isinstance(verdict, GiveUp):
        return left_s > 0.0 and verdict.why not in (Stop.UNSAFE, Stop.BODY_GONE)
    is_gone = outcome.unbegun or outcome.failure is Failure.CONNECT
    return is_gone and (left_s < 2 * outcome.duration_s or state.has_only(tried))


def usable(leg: Leg, now_s: float) -> Sequence[TargetState]:
    """Return the targets of a leg; those on standby only if no other one serves any page."""
    standby = leg.routed.destination.standby
    others = [each for each in leg.states if each.target.id not in standby]
    return others if any(each.serves(now_s) for each in others) else leg.states


def rest_of(
    leg: Leg, state: TargetState, call: Call, attempts: int, now_s: float, short: int
) -> Leg | None:
    """Return a leg with the other targets that can take a call now; None if the call stays.

    Datacenters that are down are left out, so that a local error does not wait for them. `short`
    is the call's `deadline_class`.
    """
    retries_max = leg.retry.settings.retries_max
    attempts_max = 1 + retries_max + EXTRA_ATTEMPTS_MAX if retries_max else 1
    if attempts >= attempts_max or not any(t.remote for t in leg.routed.destination.targets):
        return None
    others = (each for each in leg.states if each is not state and not each.target.down)
    ready = tuple(it for it in others if it.has_healthy and it.would_admit(now_s, short, call))
    is_stuck = set(ready).isdisjoint(usable(leg, now_s))
    return None if is_stuck else msgspec.structs.replace(leg, states=ready)
