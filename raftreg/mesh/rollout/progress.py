"""The leader's knowledge of the present step of a rollout, and the decisions that follow. Pure."""

import math
from collections.abc import Sequence
from typing import Final

import msgspec

from raftreg.core.config.entries.chaos import ObjectiveSettings
from raftreg.core.config.entries.rollout import Rollout, RolloutLimits, RolloutState
from raftreg.mesh.rollout.course import WindowCounter, extended
from raftreg.mesh.rollout.judge import Judge
from raftreg.mesh.rollout.legs import LegRow
from raftreg.mesh.rollout.machine import Event
from raftreg.mesh.rollout.record import StepRecord, next_record
from raftreg.mesh.rollout.verdict import WORSE_AT, Result, StepSums, Verdict
from raftreg.mesh.rollout.watch import CallWatch, Limits

#: Below this share the new version looks slower, because its caches and connections see fewer
#: calls. The limit of latency is doubled.
SMALL_SHARE: Final = 10.0
#: Time for which the new version is watched after it has got all calls.
WATCH_S: Final = 600.0
#: A leader that did not decide for longer, as its process was stopped, has seen no calls either.
PAUSE_S_MAX: Final = 10.0
#: Increase of the share of failed calls that is too much at 100 %.
MORE_ERRORS: Final = 0.05


class Decision(msgspec.Struct, frozen=True):
    """An event that the leader has found, and its reason."""

    event: Event
    reason: str


class Progress:
    """Collects the calls of the present step of a rollout, and decides about the next one.

    Args:
        rollout: The rollout, which runs.
        record: The stored record; None or one of another step: the comparison begins.
        now_s: Monotonic time in seconds, as in all methods.

    Attributes:
        record: What is to be stored.
        objective: Objective of the service; None: it has none.
        report_age_s: Age of the oldest calls in a report.
    """

    def __init__(self, rollout: Rollout, record: StepRecord | None, now_s: float) -> None:
        self._rollout = rollout
        self.objective: ObjectiveSettings | None = None
        self.report_age_s = 0.0
        self._seen: frozenset[str] = frozenset()
        #: Number of instances of the other versions, and of the new one.
        self._instances = (1, 1)
        self._judged_from_s = now_s + rollout.limits.warm_up_s
        self._ticked_s = now_s
        self._watch = CallWatch()
        self._window = WindowCounter()
        #: Instances that have been healthy; None until this leader has seen any.
        self._started: frozenset[str] | None = None
        self._cold_until_s = now_s + (rollout.cold_start_s if record and record.sums.cold else 0)
        if record is None or (record.number, record.step) != (rollout.number, rollout.step):
            record = next_record(rollout, record)
        elif record.sums.worse_at > WORSE_AT:
            # Only the last leader knew which sticky values are in the sums.
            record.sums = StepSums()
        self.record = record
        self._judge = _judge(rollout, record.sums)

    def follow(self, rollout: Rollout, now_s: float) -> None:
        """Use the present entry. A new step and `resume` begin a new comparison."""
        old, self._rollout = self._rollout, rollout
        resumed = old.state is RolloutState.PAUSED and rollout.state is not RolloutState.PAUSED
        if (old.number, old.step) != (rollout.number, rollout.step) or resumed:
            self.record = next_record(rollout, self.record)
            self._compare_anew(now_s)

    def _compare_anew(self, now_s: float) -> None:
        self.record.sums = StepSums()
        self._judge = _judge(self._rollout, self.record.sums)
        self._judged_from_s = now_s + self._rollout.limits.warm_up_s
        self._watch = CallWatch()

    def see_instances(
        self, instances: frozenset[str], healthy: frozenset[str], now_s: float, others: int = 1
    ) -> None:
        """Take the present instances of the new version.

        Calls count from the first healthy instance on. If most instances are new, the comparison
        begins again.

        Args:
            instances: Identities of all registered instances.
            healthy: The healthy ones among them.
            now_s: Monotonic time in seconds.
            others: Number of the instances of all other versions.
        """
        self._instances = others, len(instances)
        self._see_starts(instances, healthy, now_s)
        if not instances:
            self.record.waiting = True
        elif self.record.waiting:
            if not healthy:
                return
            self.record.waiting = False
            self._compare_with(instances, now_s)
        elif not self._seen:  # this leader is new
            self._seen = instances
        elif 2 * len(instances & self._seen) < len(instances):
            self._compare_with(instances, now_s)

    def _compare_with(self, instances: frozenset[str], now_s: float) -> None:
        """Begin the comparison with new instances. The next reports have calls that found none."""
        self._seen = instances
        self._compare_anew(now_s)
        self._judged_from_s = max(self._judged_from_s, now_s + self.report_age_s)

    def _see_starts(self, instances: frozenset[str], healthy: frozenset[str], now_s: float) -> None:
        """Begin a cold start when an instance is healthy for the first time."""
        if self.record.waiting:
            self._started = frozenset()
        elif self._started is None:  # the last leader has seen them start
            self._started = healthy
        if healthy - self._started:
            self._cold_until_s = now_s + self._rollout.cold_start_s
        self._started = (self._started & instances) | healthy

    def add(self, reporter: str, rows: Sequence[LegRow], now_s: float) -> None:
        """Add the calls of a report.

        Args:
            reporter: Name of the agent.
            rows: Rows of this service.
            now_s: Monotonic time in seconds.
        """
        self._window.add(rows)
        if self.record.waiting:
            return
        if now_s < self._judged_from_s:
            self._judge.warm_up(rows)
            return
        self._judge.instances = self._instances
        self._judge.add(reporter, rows, now_s)
        if self._rollout.is_last_step:
            self._watch.add(rows)

    def stored(self, now_ms: int) -> bytes:
        """Add the calls since the last time to the course, and return the record to store.

        Args:
            now_ms: Wall time in milliseconds.
        """
        window = self._window.close(now_ms, self._rollout.share)
        self.record.course = extended(self.record.course, window)
        return self.record.encode()

    def verdict(self) -> Verdict:
        """Return the present verdict."""
        return self._judge.verdict()

    def decide(self, now_s: float) -> Decision | None:
        """Return the event that is due; None if there is none."""
        if not self.record.waiting:
            self.record.lasted_s += min(now_s - self._ticked_s, PAUSE_S_MAX)
        self._ticked_s = now_s
        self._judge.set_cold(now_s < self._cold_until_s)
        self.record.sums = self._judge.sums
        return self._watched(now_s) if self._rollout.is_last_step else self._judged()

    def _judged(self) -> Decision | None:
        """Decide by the comparison of both versions."""
        verdict, limits, new = self.verdict(), self._rollout.limits, self._rollout.new
        if verdict.result is Result.WORSE:
            return Decision(Event.WORSE, f"{new} is worse: {self._judge.difference()}")
        if self._rollout.state is not RolloutState.JUDGING:
            return None
        has_lasted = self.record.lasted_s >= limits.step_min_s
        if has_lasted and verdict.result is Result.ALIKE:
            return Decision(Event.ALIKE, f"{new} is alike at {self._rollout.share:g} %")
        # The doubled limit of small shares is about as wide as hosts differ.
        if has_lasted and verdict.worse_by and self._rollout.share >= SMALL_SHARE:
            return Decision(Event.UNCLEAR, self._perhaps_hosts())
        if self.record.lasted_s >= limits.unclear_max_s:
            calls = self.record.sums.all_errors().new
            return Decision(Event.UNCLEAR, f"no verdict after {calls:,} calls to {new}")
        return None

    def _perhaps_hosts(self) -> str:
        """Return the reason for a pause with a slower version that has too few instances."""
        others, new = self._instances
        return (
            f"{self._rollout.new} is {self._judge.difference()}, but with {new} new and {others} "
            "other instances the hosts may be the cause: add instances and resume, or promote, "
            "or undo"
        )

    def _limits_at_100(self) -> Limits:
        """Return what is allowed at 100 %.

        A service that has missed its objective before the rollout may go on as before.
        """
        record, objective, limits = self.record, self.objective, self._rollout.limits
        if objective is None:
            return Limits(errors=record.usual_errors + MORE_ERRORS)
        p99_s = max(objective.p99_s, record.usual_p99_s * (1 + limits.latency))
        return Limits(
            errors=max(objective.error_rate, record.usual_errors + limits.errors),
            p99_s=math.inf if record.sums.cold else p99_s,
        )

    def _watched(self, now_s: float) -> Decision | None:
        """Decide by the calls to the new version, which has all of them."""
        if missed := self._watch.missed(self._limits_at_100(), now_s):
            return Decision(Event.MISSED, missed)
        if self._rollout.state is RolloutState.WATCHING and self.record.lasted_s >= WATCH_S:
            return Decision(Event.WATCHED, f"{self._rollout.new} has all calls")
        return None


def _judge(rollout: Rollout, sums: StepSums) -> Judge:
    return Judge(rollout.limits, sums, effective_limits(rollout).latency)


def effective_limits(rollout: Rollout) -> RolloutLimits:
    """Return the limits at the present share."""
    limits = rollout.limits
    if rollout.share >= SMALL_SHARE:
        return limits
    return msgspec.structs.replace(limits, latency=min(2 * limits.latency, 10.0))
