"""A rollout is stuck if only a person or a deployment can move it, and no person has paused it."""

from raftreg.core.config.entries.rollout import Rollout, RolloutState
from raftreg.mesh.rollout.machine import Event, after
from raftreg.mesh.rollout.problems import DEPLOYMENT_S, stuck

RUNNING = Rollout(number=1, state=RolloutState.JUDGING, new="v2")


def test_a_pause_by_the_leader_is_listed_until_a_remedy_is_applied():
    paused = after(RUNNING, Event.UNCLEAR, "no verdict", 0)
    assert stuck("api", paused, waiting=False).fact.endswith("%: no verdict.")
    for event in (Event.PROMOTE, Event.UNDO):
        assert stuck("api", after(paused, event, "", 0), waiting=False) is None


def test_a_missing_version_gets_time_and_a_pause_by_a_person_is_no_problem():
    assert stuck("api", RUNNING, waiting=True).after_s == DEPLOYMENT_S
    assert stuck("api", after(RUNNING, Event.PAUSE, "", 0), waiting=True) is None
