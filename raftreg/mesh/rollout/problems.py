"""The problem of a rollout that does not go on by itself. Pure."""

from shlex import quote
from typing import Final

from raftreg.core.config.entries.rollout import Rollout, RolloutState
from raftreg.problems import Problem

#: A rollout may begin before its instances are deployed.
DEPLOYMENT_S: Final = 120.0


def stuck(service: str, rollout: Rollout, *, waiting: bool) -> Problem | None:
    """Return a warning if the leader has paused a rollout, or if it is `waiting` for instances."""
    name, is_paused = quote(service), rollout.state is RolloutState.PAUSED
    if is_paused and rollout.reason:  # a person's pause has no reason
        why, remedy = rollout.reason, f"Go on with `raftreg rollout promote {name}`"
    elif waiting and rollout.runs and not is_paused:
        why, remedy = f"{rollout.new} has no healthy instance", "Start one that matches its filter"
    else:
        return None
    return Problem(
        "rollout_stuck",
        f"The rollout of {service} is stuck at {rollout.share:g} %: {why}.",
        f"{remedy}, or run `raftreg rollout undo {name}`.",
        warning=True,
        subject=f"service {service}",
        reads=(("service", service),),
        after_s=0.0 if is_paused else DEPLOYMENT_S,
    )
