"""Test of breaker settings: a planned failure in simulated time.

A plan describes the behaviour of a service in segments (error rate, latency), and the rate of
calls. The breaker is the real one; only calls and time are simulated. The result shows when the
breaker opened and closed, and what callers met with it and without it.
"""

import heapq
import math
from collections.abc import Iterator
from itertools import count
from typing import Annotated

import msgspec
from msgspec import Meta as Limits

from raftreg.core.config.entries.mesh_settings import (
    BreakerSettings,
    Hour,
    PositiveDay,
    PositiveHour,
    Share,
)
from raftreg.core.config.entries.settings import MeshConfigError, Settings, within
from raftreg.mesh.resilience.breaker import Breaker, Permit, State, Transition
from raftreg.mesh.types import Failure, Outcome, Randomness

CALLS_MAX = 1_000_000
_SEGMENTS_MAX = 100
_STEPS_MAX = 10_000


class Segment(Settings, frozen=True, kw_only=True):
    """Behaviour of the service for some time.

    Attributes:
        lasts_s: Length of the segment.
        error_rate: Share of calls that fail.
        latency_s: Shortest duration of a call.
        latency_spread_s: Largest random addition to it.
        hangs: Share of calls without a response; they end by the timeout.
    """

    lasts_s: PositiveDay
    error_rate: Share = 0.0
    latency_s: Hour = 0.05
    latency_spread_s: Hour = 0.0
    hangs: Share = 0.0


class TrialPlan(Settings, frozen=True, kw_only=True):
    """A planned failure.

    Attributes:
        segments: Behaviour of the service, one segment after the other.
        calls_per_s: Calls per second, evenly spaced.
        timeout_s: Time after which a call fails.
        step_s: Length of a step of the timeline.

    Raises:
        MeshConfigError: A value is out of range, or the plan has too many calls or steps.
    """

    segments: tuple[Segment, ...]
    calls_per_s: Annotated[float, Limits(ge=0.01, le=100_000)] = 50.0
    timeout_s: PositiveHour = 1.0
    step_s: PositiveDay = 1.0

    def __post_init__(self) -> None:
        """Also limit the number of segments, calls and steps."""
        super().__post_init__()
        within("segments", len(self.segments), 1, _SEGMENTS_MAX)
        if self.lasts_s * self.calls_per_s > CALLS_MAX:
            raise MeshConfigError(f"calls_per_s: must make at most {CALLS_MAX:,} calls in all")
        if self.lasts_s / self.step_s > _STEPS_MAX:
            raise MeshConfigError(f"step_s: must make at most {_STEPS_MAX:,} steps in all")

    @property
    def lasts_s(self) -> float:
        """Length of all segments in seconds."""
        return sum(segment.lasts_s for segment in self.segments)


class Step(msgspec.Struct, kw_only=True):
    """Calls that arrived in one step of the timeline.

    Attributes:
        at_s: Start of the step.
        state: State of the breaker at its end.
        calls: Calls that arrived.
        refused: Calls that the breaker refused.
        failed: Calls that were sent and failed.
        slow: Calls that were sent and succeeded, but were slow.
        doomed: Calls that would fail without a breaker, sent or refused.
    """

    at_s: float
    state: State = State.CLOSED
    calls: int = 0
    refused: int = 0
    failed: int = 0
    slow: int = 0
    doomed: int = 0


class Trial(msgspec.Struct, frozen=True, kw_only=True):
    """Result of a test.

    Attributes:
        steps: The timeline.
        transitions: All changes of state in order.
        calls: Calls that arrived.
        refused: Calls that the breaker refused.
        failed: Calls that were sent and failed.
        doomed: Calls that would fail without a breaker.
        refused_in_vain: Refused calls that would have succeeded.
        waited_s: Time that callers spent on failed calls. A refusal takes no time.
        waited_without_s: The same time without a breaker.
    """

    steps: tuple[Step, ...]
    transitions: tuple[Transition, ...]
    calls: int
    refused: int
    failed: int
    doomed: int
    refused_in_vain: int
    waited_s: float
    waited_without_s: float

    @property
    def tripped_s(self) -> float | None:
        """Time when it opened first; None if it never did."""
        return next((t.at_s for t in self.transitions if t.after is State.OPEN), None)

    @property
    def recovered_s(self) -> float | None:
        """Time when it closed for the last time; None if it never did, or opened again."""
        if not self.transitions or self.transitions[-1].after is not State.CLOSED:
            return None
        return self.transitions[-1].at_s


def run_trial(
    plan: TrialPlan, settings: BreakerSettings, calls_rng: Randomness, jitter_rng: Randomness
) -> Trial:
    """Run a planned failure through a breaker.

    Args:
        plan: The failure.
        settings: Settings of the breaker.
        calls_rng: Source of failures and latencies. Each call takes the same draws whether it is
            refused or not, so that results of one seed with different settings can be compared.
        jitter_rng: Source of the breaker's jitter; must be another object.
    """
    return _Run(plan, settings, calls_rng, jitter_rng).play()


class _Tally:
    __slots__ = ("refused_in_vain", "waited_s", "waited_without_s")

    def __init__(self) -> None:
        self.refused_in_vain = 0
        self.waited_s = 0.0
        self.waited_without_s = 0.0


class _Run:
    def __init__(
        self,
        plan: TrialPlan,
        settings: BreakerSettings,
        calls_rng: Randomness,
        jitter_rng: Randomness,
    ) -> None:
        self._plan = plan
        self._slow_s = settings.slow_call_s
        self._rng = calls_rng
        self._transitions: list[Transition] = []
        self._breaker = Breaker("trial", settings, jitter_rng, self._transitions.append)
        #: Open calls by their end; the number breaks ties.
        self._under_way: list[tuple[float, int, Permit, Outcome]] = []
        self._number = count()
        self._tally = _Tally()
        self._steps: list[Step] = []
        self._last_step = math.ceil(plan.lasts_s / plan.step_s) - 1

    def play(self) -> Trial:
        for at_s, segment in self._arrivals():
            self._finish_until(at_s)
            self._arrive(at_s, segment)
        self._finish_until(self._plan.lasts_s)
        self._step(self._plan.lasts_s).state = self._breaker.state
        steps, tally = self._steps, self._tally
        return Trial(
            steps=tuple(steps),
            transitions=tuple(self._transitions),
            calls=sum(step.calls for step in steps),
            refused=sum(step.refused for step in steps),
            failed=sum(step.failed for step in steps),
            doomed=sum(step.doomed for step in steps),
            refused_in_vain=tally.refused_in_vain,
            waited_s=tally.waited_s,
            waited_without_s=tally.waited_without_s,
        )

    def _arrivals(self) -> Iterator[tuple[float, Segment]]:
        number, ends_s = 0, 0.0
        for segment in self._plan.segments:
            ends_s += segment.lasts_s
            while (at_s := number / self._plan.calls_per_s) < ends_s:
                yield at_s, segment
                number += 1

    def _arrive(self, at_s: float, segment: Segment) -> None:
        """Let a call arrive at the breaker.

        Its result is drawn first, so that the totals without a breaker can be counted too.
        """
        step, tally = self._step(at_s), self._tally
        outcome = self._drawn(segment)
        permit = self._breaker.admit(at_s)
        step.calls += 1
        if outcome.failed:
            step.doomed += 1
            tally.waited_without_s += outcome.duration_s
        if permit is None:
            step.refused += 1
            tally.refused_in_vain += not outcome.failed
            return
        if outcome.failed:
            step.failed += 1
            tally.waited_s += outcome.duration_s
        elif 0.0 < self._slow_s <= outcome.duration_s:
            step.slow += 1
        ends_s = at_s + outcome.duration_s
        heapq.heappush(self._under_way, (ends_s, next(self._number), permit, outcome))

    def _drawn(self, segment: Segment) -> Outcome:
        """Return the result of a call.

        Always makes three draws, so that calls do not affect each other.
        """
        hangs = self._rng.random() < segment.hangs
        fails = self._rng.random() < segment.error_rate
        latency_s = segment.latency_s + segment.latency_spread_s * self._rng.random()
        if hangs or latency_s >= self._plan.timeout_s:
            return Outcome(failure=Failure.TIMEOUT, duration_s=self._plan.timeout_s)
        return Outcome(status=503 if fails else 200, duration_s=latency_s)

    def _finish_until(self, now_s: float) -> None:
        while self._under_way and self._under_way[0][0] <= now_s:
            ends_s, _, permit, outcome = heapq.heappop(self._under_way)
            self._step(ends_s)  # Earlier steps keep the present state.
            self._breaker.record(permit, outcome, ends_s)

    def _step(self, at_s: float) -> Step:
        """Return the step of a time. Earlier steps keep the state that the breaker has now."""
        index = min(int(at_s / self._plan.step_s), self._last_step)
        while len(self._steps) <= index:
            if self._steps:
                self._steps[-1].state = self._breaker.state
            self._steps.append(
                Step(at_s=len(self._steps) * self._plan.step_s, state=self._breaker.state)
            )
        return self._steps[index]
