"""The entry of a rollout: its state, its limits, and the routing from before.

Only rollouts write it (`raftreg.mesh.rollout.entries`). It is not in `KINDS`, so that users can't
write it, and servers of all versions store it alike.
"""

import enum
from collections.abc import Mapping
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta as Range

from raftreg.core.config.entries.settings import Settings, json_name, seconds

ROLLOUT: Final = "raftreg-rollout"
STEPS_MIN: Final = 2
STEPS_MAX: Final = 10
STEPS: Final = (1.0, 5.0, 25.0, 50.0, 100.0)
COLD_START_S: Final = 60.0


class RolloutLimits(Settings, frozen=True, kw_only=True, rename=json_name):
    """Limits by which a rollout judges the new version.

    Attributes:
        errors: Difference of the shares of failed calls that is too much.
        latency: Relative difference of latency that is too much.
        step_min_s: Shortest duration of a step.
        warm_up_s: Time after the beginning of a step in which calls are not judged.
        unclear_max_s: Time without a verdict after which the rollout pauses.
    """

    errors: Annotated[float, Range(ge=0.0001, le=0.5)] = 0.01
    latency: Annotated[float, Range(ge=0.01, le=10)] = 0.2
    step_min_s: Annotated[float, seconds(1, 86_400)] = 60.0
    warm_up_s: Annotated[float, seconds(0, 3600)] = 10.0
    unclear_max_s: Annotated[float, seconds(60, 7 * 86_400)] = 3600.0


class RolloutState(enum.Enum):
    """States of a rollout."""

    JUDGING = "judging"  #: both versions are compared
    WATCHING = "watching"  #: the new version has all calls, and its errors are watched
    PAUSED = "paused"  #: no further steps; a worse version is still undone
    DONE = "done"
    UNDONE = "undone"
    TAKEN_OVER = "taken over"  #: somebody else has changed the routing


class Rollout(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """A rollout of a new version of a service.

    Attributes:
        number: Number of the rollout; 1 for the first one of the service.
        state: Its state.
        new: Subset with the new version.
        filter: Filter of this subset; "" if it was defined before.
        steps: Shares of the new version in percent. The last one is 100.
        step: Position of the present share in `steps`.
        limits: Limits of the comparison.
        cold_start_s: Time after the start of a new instance in which latency undoes nothing.
        step_began_ms: Wall time when the step began, for display.
        reason: Reason for the state.
        expected: ModifyIndex of the service's router, splitter and resolver, by kind; 0: there is
            none. Those that were written together with this entry are missing.
        splitter, resolver: Bodies from before the rollout; None: there was none.
        splits_alone: Only rollouts have split the calls to this service so far.
        own_splitter, own_resolver: Bodies as a person has left them; None: there was none.
        rebased_from: ModifyIndex before the last write of the declared routing. It makes each such
            write a change of this entry, which `expected` relies on.
        settled: The split was removed, since only the new version has instances.
        request_id: Id of the request with the last command of a person; "" if it had none.
    """

    number: int
    state: RolloutState
    new: str
    filter: str = ""
    steps: tuple[float, ...] = STEPS
    step: int = 0
    limits: RolloutLimits = RolloutLimits()
    cold_start_s: float = COLD_START_S
    step_began_ms: int = 0
    reason: str = ""
    expected: Mapping[str, int] = {}
    splitter: Mapping[str, Any] | None = None
    resolver: Mapping[str, Any] | None = None
    splits_alone: bool = False
    own_splitter: Mapping[str, Any] | None = None
    own_resolver: Mapping[str, Any] | None = None
    rebased_from: int = 0
    settled: bool = False
    request_id: str = ""

    @property
    def runs(self) -> bool:
        """True until the rollout has ended."""
        return self.state in (RolloutState.JUDGING, RolloutState.WATCHING, RolloutState.PAUSED)

    @property
    def is_last_step(self) -> bool:
        """True if the new version has all calls, so that there is nothing to compare."""
        return self.step == len(self.steps) - 1

    @property
    def share(self) -> float:
        """Percentage of calls that the rollout gives to the new version."""
        return 0.0 if self.state is RolloutState.UNDONE else self.steps[self.step]
