"""Transitions of an experiment. Pure.

| from | when | to |
|---|---|---|
| checking | a gate says no, or no calls are seen | refused |
| checking | calls were seen for 30 s | running |
| running | its time is over | after |
| running | a condition no longer holds (`_end`) | after, with the reason |
| after | 60 s are over | done |

A person can end an experiment at any time by writing the state "after".
"""

from typing import Final, Literal, assert_never

import msgspec

from raftreg.core.config.entries.chaos import Experiment, State
from raftreg.mesh.chaos.gates import OF_THE_SIDECAR

SEEN_S_MIN: Final = 30.0
CHECKING_S_MAX: Final = 120.0
SILENT_S_MAX: Final = 10.0
#: Long enough for the restart of a sidecar.
UNABLE_S_MAX: Final = 20.0
AFTER_S: Final = 60.0
NOT_CARRIED_OUT: Final = "not carried out"
OBJECTIVE_MISSED: Final = "objective missed"

Verdict = Literal["", "passed", "failed", "no-effect", "stopped", "refused"]


class Facts(msgspec.Struct, frozen=True, kw_only=True):
    """Facts about an experiment, in the memory of the leader.

    Attributes:
        in_state_s: Time in the present state, by the clock of this leader; None: another leader
            has begun it.
        refusal: Reason why the fault must not begin; "" if all gates are open.
        withdrawn: A missing agreement; "" if all are given.
        seen_s: Time with calls to the service, up to now.
        silent_s: Time since the last report of a caller.
        gone: The instance is no longer registered.
        unable_s: Time for which no process on the host could carry out the fault; of a kill: for
            which no host has reported one.
        misses_objective: Callers miss the objective of the service since the fault began.
        spare: Number of healthy instances above the required ones, without the one that is hit.
    """

    in_state_s: float | None
    refusal: str = ""
    withdrawn: str = ""
    seen_s: float = 0.0
    silent_s: float = 0.0
    gone: bool = False
    unable_s: float = 0.0
    misses_objective: bool = False
    spare: int = 0


def step(experiment: Experiment, facts: Facts) -> Experiment | None:
    """Return the experiment in its next state; None if the state stays."""
    match experiment.state:
        case State.CHECKING:
            return _check(experiment, facts)
        case State.RUNNING:
            reason = _end(experiment, facts)
            return None if reason is None else _with(experiment, State.AFTER, reason)
        case State.AFTER:
            over = facts.in_state_s is not None and facts.in_state_s >= AFTER_S
            return _with(experiment, State.DONE, experiment.reason) if over else None
        case State.REFUSED | State.DONE:
            return None
        case _:
            assert_never(experiment.state)


def verdict(experiment: Experiment) -> Verdict:
    """Return what an experiment has shown; "" while its fault is not over.

    A fault that has hit no call has no effect. But an instance that is killed, paused or taken out
    of discovery only needs to have had calls before: that none fails is the best result.
    """
    if experiment.is_open:
        return ""
    if experiment.state is State.REFUSED:
        return "refused"
    if experiment.reason:
        known: dict[str, Verdict] = {NOT_CARRIED_OUT: "no-effect", OBJECTIVE_MISSED: "failed"}
        return known.get(experiment.reason, "stopped")
    if experiment.fault.kind in OF_THE_SIDECAR:
        is_idle = experiment.hit == 0 or (experiment.hit is None and _was_idle(experiment))
    else:
        is_idle = not experiment.hit and _was_idle(experiment)
    return "no-effect" if is_idle else "passed"


def _was_idle(experiment: Experiment) -> bool:
    """Return whether a fault of the calls to an instance has met an instance without calls."""
    return experiment.calls_before == 0 and not experiment.fault.upstream


def _check(experiment: Experiment, facts: Facts) -> Experiment | None:
    if facts.refusal:
        return _with(experiment, State.REFUSED, facts.refusal)
    if facts.seen_s >= SEEN_S_MIN:
        return _with(experiment, State.RUNNING, "")
    if (facts.in_state_s or 0.0) >= CHECKING_S_MAX:
        return _with(experiment, State.REFUSED, f"no calls were seen for {SEEN_S_MIN:g} s")
    return None


def _end(experiment: Experiment, facts: Facts) -> str | None:
    """Return the reason for the end of the fault, "" if its time is over; None to go on."""
    if facts.in_state_s is None:
        return "leader changed"
    if facts.withdrawn:
        return f"stopped: {facts.withdrawn}"
    if facts.in_state_s >= experiment.for_s:
        return NOT_CARRIED_OUT if facts.unable_s >= experiment.for_s else ""
    if facts.gone:
        return "instance deregistered"
    if facts.unable_s > UNABLE_S_MAX:
        return NOT_CARRIED_OUT
    if facts.misses_objective:
        return OBJECTIVE_MISSED
    if facts.silent_s > SILENT_S_MAX:
        return "no measurements"
    return "too few instances" if facts.spare < 0 else None


def _with(experiment: Experiment, state: State, reason: str) -> Experiment:
    return msgspec.structs.replace(experiment, state=state, reason=reason)
