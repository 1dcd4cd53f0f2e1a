"""States of a rollout, and the events that change them. Pure.

| from | event | by | to | share of the new version |
|---|---|---|---|---|
| judging | alike | leader | judging, next step; at 100 %: watching | next step |
| judging, paused | worse | leader | undone | 0 |
| judging | unclear for too long, or slower by its hosts perhaps | leader | paused | stays |
| judging, watching | pause | person | paused | stays |
| paused | resume | person | judging; at 100 %: watching | stays |
| judging, paused | promote | person | judging, next step; at 100 %: watching | next step |
| all that run | promote to 100 % | person | done | 100 |
| watching | no errors for long enough | leader | done | stays |
| watching, paused | errors at 100 % | leader | undone | 0 |
| all that run, done | undo | person | undone | 0 |
| all that run | the routing was changed | leader | taken over | stays as others wrote it |
| done, undone | files replace the split | person | taken over | as they say |
| done | only the new version has instances | leader | done | the split is removed |
"""

import enum
from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

import msgspec

from raftreg.core.config.entries.rollout import Rollout, RolloutState
from raftreg.errors import Conflict


class Event(enum.Enum):
    """Events of a rollout, with a verb for messages."""

    ALIKE = "be moved on"
    WORSE = "be undone as worse"
    UNCLEAR = "be paused as unclear"
    PAUSE = "be paused"
    RESUME = "be resumed"
    PROMOTE = "be promoted"
    PROMOTE_FULL = "be promoted to 100 %"
    WATCHED = "be finished"
    MISSED = "be undone for its errors"
    UNDO = "be undone"
    CHANGED = "be taken over"
    SETTLED = "be settled"


_JUDGING, _WATCHING, _PAUSED = RolloutState.JUDGING, RolloutState.WATCHING, RolloutState.PAUSED
_DONE, _UNDONE, _TAKEN = RolloutState.DONE, RolloutState.UNDONE, RolloutState.TAKEN_OVER
_RUNNING: Final = frozenset({_JUDGING, _WATCHING, _PAUSED})

#: States in which an event is possible, and the state after it. None: it depends on the step.
_TABLE: Final[Mapping[Event, tuple[frozenset[RolloutState], RolloutState | None]]] = (
    MappingProxyType(
        {
            Event.ALIKE: (frozenset({_JUDGING}), None),
            Event.WORSE: (frozenset({_JUDGING, _PAUSED}), _UNDONE),
            Event.UNCLEAR: (frozenset({_JUDGING}), _PAUSED),
            Event.PAUSE: (frozenset({_JUDGING, _WATCHING}), _PAUSED),
            Event.RESUME: (frozenset({_PAUSED}), None),
            Event.PROMOTE: (frozenset({_JUDGING, _PAUSED}), None),
            Event.PROMOTE_FULL: (_RUNNING, _DONE),
            Event.WATCHED: (frozenset({_WATCHING}), _DONE),
            Event.MISSED: (frozenset({_WATCHING, _PAUSED}), _UNDONE),
            Event.UNDO: (_RUNNING | {_DONE}, _UNDONE),
            Event.CHANGED: (_RUNNING | {_DONE, _UNDONE}, _TAKEN),
            Event.SETTLED: (frozenset({_DONE}), _DONE),
        }
    )
)
_NEXT_STEP: Final = frozenset({Event.ALIKE, Event.PROMOTE})


def after(rollout: Rollout, event: Event, reason: str, now_ms: int) -> Rollout:
    """Return the rollout after an event.

    Args:
        rollout: The present rollout.
        event: The event.
        reason: Reason for the new state, for people.
        now_ms: Wall time in milliseconds, for display.

    Raises:
        Conflict: The event is not possible in the present state.
    """
    states, state = _TABLE[event]
    if rollout.state not in states or (event in _NEXT_STEP and rollout.is_last_step):
        raise Conflict(f"a rollout that is {_described(rollout)} can't {event.value}")
    step, last = rollout.step, len(rollout.steps) - 1
    if event in _NEXT_STEP:
        step += 1
    elif event is Event.PROMOTE_FULL:
        step = last
    if state is None:
        state = _WATCHING if step == last else _JUDGING
    return msgspec.structs.replace(
        rollout,
        state=state,
        step=step,
        step_began_ms=rollout.step_began_ms if step == rollout.step else now_ms,
        reason=reason,
        settled=event is Event.SETTLED,
    )


def can_settle(rollout: Rollout) -> bool:
    """Return whether the split can be removed when the old version is gone.

    With the split, the instances of the next ordinary deployment would get no calls until the last
    instance of this version has ended. A split that somebody else has made stays.
    """
    return rollout.state is _DONE and rollout.splits_alone and not rollout.settled


def _described(rollout: Rollout) -> str:
    share = f" at {rollout.share:g} %" if rollout.runs else ""
    return f"{rollout.state.value}{share}"
