"""The table of states, row by row."""

import itertools

import pytest

from raftreg.core.config.entries.rollout import Rollout, RolloutState
from raftreg.errors import Conflict
from raftreg.mesh.rollout.machine import Event, after

JUDGING, WATCHING, PAUSED = RolloutState.JUDGING, RolloutState.WATCHING, RolloutState.PAUSED
DONE, UNDONE, TAKEN_OVER = RolloutState.DONE, RolloutState.UNDONE, RolloutState.TAKEN_OVER
#: Place of a rollout with the steps 1, 50 and 100 %: state and step.
TABLE = {
    (JUDGING, 0, Event.ALIKE): (JUDGING, 1),
    (JUDGING, 0, Event.WORSE): (UNDONE, 0),
    (JUDGING, 0, Event.UNCLEAR): (PAUSED, 0),
    (JUDGING, 0, Event.PAUSE): (PAUSED, 0),
    (JUDGING, 0, Event.PROMOTE): (JUDGING, 1),
    (JUDGING, 0, Event.PROMOTE_FULL): (DONE, 2),
    (JUDGING, 0, Event.UNDO): (UNDONE, 0),
    (JUDGING, 0, Event.CHANGED): (TAKEN_OVER, 0),
    (JUDGING, 1, Event.ALIKE): (WATCHING, 2),
    (JUDGING, 1, Event.PROMOTE): (WATCHING, 2),
    (PAUSED, 0, Event.WORSE): (UNDONE, 0),
    (PAUSED, 0, Event.MISSED): (UNDONE, 0),
    (PAUSED, 0, Event.RESUME): (JUDGING, 0),
    (PAUSED, 0, Event.PROMOTE): (JUDGING, 1),
    (PAUSED, 0, Event.PROMOTE_FULL): (DONE, 2),
    (PAUSED, 0, Event.UNDO): (UNDONE, 0),
    (PAUSED, 0, Event.CHANGED): (TAKEN_OVER, 0),
    (PAUSED, 2, Event.RESUME): (WATCHING, 2),
    (WATCHING, 2, Event.PAUSE): (PAUSED, 2),
    (WATCHING, 2, Event.PROMOTE_FULL): (DONE, 2),
    (WATCHING, 2, Event.WATCHED): (DONE, 2),
    (WATCHING, 2, Event.MISSED): (UNDONE, 2),
    (WATCHING, 2, Event.UNDO): (UNDONE, 2),
    (WATCHING, 2, Event.CHANGED): (TAKEN_OVER, 2),
    (DONE, 2, Event.CHANGED): (TAKEN_OVER, 2),
    (UNDONE, 0, Event.CHANGED): (TAKEN_OVER, 0),
    (DONE, 2, Event.UNDO): (UNDONE, 2),
    (DONE, 2, Event.SETTLED): (DONE, 2),
}
PLACES = [(JUDGING, 0), (PAUSED, 0), (WATCHING, 2), (DONE, 2), (UNDONE, 0), (TAKEN_OVER, 0)]


def rollout(state, step):
    return Rollout(number=1, state=state, new="v2", steps=(1.0, 50.0, 100.0), step=step)


@pytest.mark.parametrize("given", TABLE)
def test_possible_events(given):
    state, step, event = given
    found = after(rollout(state, step), event, "why", 5)
    assert (found.state, found.step) == TABLE[given]
    assert found.reason == "why"
    assert found.step_began_ms == (0 if found.step == step else 5)


def test_all_other_events_are_refused():
    for place, event in itertools.product(PLACES, Event):
        if (*place, event) not in TABLE:
            with pytest.raises(Conflict, match="a rollout that is"):
                after(rollout(*place), event, "", 0)


def test_an_undone_rollout_gives_no_calls_to_the_new_version():
    assert rollout(UNDONE, 1).share == 0
    assert rollout(TAKEN_OVER, 1).share == 50
