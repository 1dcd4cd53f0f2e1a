"""Circuit breaker: stops calls to a failing service, and tests whether it has recovered.

The pattern is M. Nygard's (Release It!, 2nd ed., ch. 5). The thresholds over a sliding window are
those of resilience4j (https://resilience4j.readme.io/docs/circuitbreaker); consecutive failures are
from Envoy and Finagle. There are three states:

    CLOSED ──threshold reached──▶ OPEN ──time is over──▶ HALF_OPEN ──trials succeeded──▶ CLOSED
                                   ▲───────a trial failed──────┘

`close` leads from any state to CLOSED.

Each time a breaker enters a state it issues a new permit number for the calls that it admits. A
call that ends with an older number is not counted, as it tells nothing about the present state: a
slow failure from before it opened is no failed trial.

Trials that never end count as failed after some time. Some services answer only after minutes (long
polling, large uploads), and would never be called again. So if such a trial succeeds after all, the
next ones get twice the time that it took.
"""

import enum
import math
from collections.abc import Callable, Iterable
from typing import Final, NewType, Protocol

import msgspec

from raftreg.core.config.entries.mesh_settings import BreakerSettings, WindowKind
from raftreg.mesh.types import Outcome, Randomness

#: Number of the state that admitted a call; given back with its result.
Permit = NewType("Permit", int)


class State(enum.Enum):
    """States of a breaker."""

    CLOSED = "closed"  #: admits all calls and counts their results
    OPEN = "open"  #: refuses all calls
    HALF_OPEN = "half-open"  #: admits a few calls as trials


#: Half-open states with hung trials that a breaker remembers.
_HUNG_MAX: Final = 64
#: Looking up an enum member takes longer than the rest of `admit`.
_CLOSED: Final = State.CLOSED


class Cause(enum.Enum):
    """Causes of transitions."""

    CONSECUTIVE_FAILURES = "consecutive-failures"
    ERROR_RATE = "error-rate"
    SLOW_RATE = "slow-rate"
    WAITED = "waited"  #: the time to stay open is over
    TRIAL_FAILED = "trial-failed"
    TRIAL_SLOW = "trial-slow"
    TRIALS_HUNG = "trials-hung"  #: all trials are taken, and none ended in time
    RECOVERED = "recovered"  #: enough trials succeeded, or `close` was called


#: All legal transitions with their causes.
EDGES: dict[tuple[State, State], frozenset[Cause]] = {
    (State.CLOSED, State.OPEN): frozenset(
        {Cause.CONSECUTIVE_FAILURES, Cause.ERROR_RATE, Cause.SLOW_RATE}
    ),
    (State.OPEN, State.HALF_OPEN): frozenset({Cause.WAITED}),
    (State.OPEN, State.CLOSED): frozenset({Cause.RECOVERED}),
    (State.HALF_OPEN, State.OPEN): frozenset(
        {Cause.TRIAL_FAILED, Cause.TRIAL_SLOW, Cause.TRIALS_HUNG}
    ),
    (State.HALF_OPEN, State.CLOSED): frozenset({Cause.RECOVERED}),
}


# -- sliding windows -------------------------------------------------------------------------------

FAILED = 1
SLOW = 2


class Window(Protocol):
    """Counts the calls that it covers, the failed ones and the slow ones."""

    calls: int
    failures: int
    slow: int

    def add(self, failed: bool, slow: bool, now_s: float) -> None:
        """Count a call that ended now, and drop the calls that are no longer covered."""
        ...

    def clear(self) -> None:
        """Drop all calls."""
        ...


class CountWindow:
    """Covers the last `size` calls.

    Args:
        size: Number of calls, at least 1.
    """

    __slots__ = ("_marks", "_next", "calls", "failures", "slow")

    def __init__(self, size: int) -> None:
        self._marks = bytearray(size)
        self.clear()

    def clear(self) -> None:
        """Drop all calls."""
        self.calls = self.failures = self.slow = 0
        self._next = 0

    def add(self, failed: bool, slow: bool, now_s: float) -> None:
        """Count a call. In a full window it replaces the oldest one.

        `now_s` is ignored; only `TimeWindow` needs it.
        """
        marks, at = self._marks, self._next
        if self.calls == len(marks):
            self.failures -= marks[at] & FAILED
            self.slow -= marks[at] >> 1
        else:
            self.calls += 1
        marks[at] = (FAILED if failed else 0) | (SLOW if slow else 0)
        self.failures += failed
        self.slow += slow
        self._next = (at + 1) % len(marks)


class TimeWindow:
    """Covers the calls of the last seconds, in buckets.

    It drops a whole bucket at once, so it covers from `(buckets - 1) / buckets` of the span to all
    of it.

    Args:
        span_s: Length in seconds.
        buckets: Number of equal parts.
    """

    __slots__ = (
        "_at",
        "_calls",
        "_ends_s",
        "_failures",
        "_slow",
        "_width_s",
        "calls",
        "failures",
        "slow",
    )

    def __init__(self, span_s: float, buckets: int) -> None:
        self._width_s = span_s / buckets
        self._at = 0
        self._ends_s = 0.0  #: end of the present bucket
        self._calls = [0] * buckets
        self._failures = [0] * buckets
        self._slow = [0] * buckets
        self.calls = self.failures = self.slow = 0

    def clear(self) -> None:
        """Drop all calls."""
        size = len(self._calls)
        self._calls, self._failures, self._slow = [0] * size, [0] * size, [0] * size
        self.calls = self.failures = self.slow = 0

    def add(self, failed: bool, slow: bool, now_s: float) -> None:
        """Count a call that ended now. A time before that of the last call counts as that time."""
        if now_s >= self._ends_s:
            bucket = int(now_s // self._width_s)
            self._ends_s = (bucket + 1) * self._width_s
            if bucket > self._at:
                self._drop_until(bucket)
        slot = self._at % len(self._calls)
        self._calls[slot] += 1
        self.calls += 1
        if failed or slow:
            self._failures[slot] += failed
            self._slow[slot] += slow
            self.failures += failed
            self.slow += slow

    def _drop_until(self, bucket: int) -> None:
        """Drop the calls that are a whole span older than a bucket, and make it the present one."""
        size = len(self._calls)
        if bucket - self._at >= size:
            self.clear()
        else:
            for passed in range(self._at + 1, bucket + 1):
                slot = passed % size
                self.calls -= self._calls[slot]
                self.failures -= self._failures[slot]
                self.slow -= self._slow[slot]
                self._calls[slot] = self._failures[slot] = self._slow[slot] = 0
        self._at = bucket


def make_window(settings: BreakerSettings) -> Window:
    """Create an empty window of the configured kind."""
    if settings.window_kind is WindowKind.COUNT:
        return CountWindow(settings.window_calls)
    return TimeWindow(settings.window_s, settings.window_buckets)


# -- breakers --------------------------------------------------------------------------------------


class Transition(msgspec.Struct, frozen=True, kw_only=True):
    """A change of state, for metrics and timelines.

    Attributes:
        breaker: Name of the breaker.
        at_s: Monotonic time in seconds.
        before: State before the change.
        after: State after it.
        cause: Cause of the change.
        open_s: Time that the breaker stays open; 0 unless it opened.
        calls: Calls in the window at this time.
        failures: Failed calls in the window.
        slow: Slow calls in the window.
    """

    breaker: str
    at_s: float
    before: State
    after: State
    cause: Cause
    open_s: float = 0.0
    calls: int = 0
    failures: int = 0
    slow: int = 0


class Breaker:
    """Circuit breaker of one target or one instance.

    Each call that `admit` allows must be given back once, by `record` or by `release`.

    Args:
        name: Name in its transitions.
        settings: Thresholds and timing.
        rng: Source of the jitter.
        sink: Called with each transition; must not raise.
    """

    __slots__ = (
        "_closed_since_s",
        "_failures_in_row",
        "_hung",
        "_last_trial_s",
        "_open_s",
        "_open_until_s",
        "_patience_s",
        "_permit",
        "_rng",
        "_sink",
        "_slow_s",
        "_successes",
        "_trials",
        "_window",
        "name",
        "settings",
        "state",
    )

    def __init__(
        self,
        name: str,
        settings: BreakerSettings,
        rng: Randomness,
        sink: Callable[[Transition], None] | None = None,
    ) -> None:
        self.name = name
        self.settings = settings
        self.state = State.CLOSED
        self._rng = rng
        self._sink = sink
        self._slow_s = settings.slow_call_s
        self._window = make_window(settings)
        self._permit = Permit(1)
        self._failures_in_row = 0
        self._closed_since_s = -math.inf
        self._open_s = 0.0
        self._open_until_s = 0.0
        self._trials = 0
        self._successes = 0
        self._last_trial_s = 0.0
        self._patience_s = settings.trial_patience_s
        #: Start of the last trial of each half-open state whose trials hung, by permit.
        self._hung: dict[Permit, float] = {}

    def admit(self, now_s: float) -> Permit | None:
        """Ask for permission to call. While half-open, this takes one of the trials.

        Returns:
            A permit for `record` or `release`; None: the call is refused.
        """
        if self.state is _CLOSED:
            return self._permit
        return self._try(now_s)

    def would_admit(self, now_s: float) -> bool:
        """Return whether `admit` could allow a call now. Changes nothing.

        Also true if all trials have exceeded their patience, as only `admit` notices that.
        """
        if self.state is State.OPEN:
            return now_s >= self._open_until_s
        if self.state is State.CLOSED or self._trials < self.settings.trials_max:
            return True
        return now_s - self._last_trial_s >= self._patience_s

    def retry_after_s(self, now_s: float) -> float:
        """Return the seconds until it can admit a call; 0 unless it is open."""
        return max(0.0, self._open_until_s - now_s) if self.state is State.OPEN else 0.0

    def allow_trial(self, now_s: float) -> None:
        """Allow a trial at once, as something else shows that the service has recovered."""
        self._open_until_s = min(self._open_until_s, now_s)

    def close(self, now_s: float) -> None:
        """Close a breaker that is not closed, as a success has refuted its verdict."""
        self._hung.clear()
        self._enter(State.CLOSED, Cause.RECOVERED, now_s)

    def record(self, permit: Permit, outcome: Outcome, now_s: float) -> None:
        """Count the result of an admitted call. Can change the state."""
        if permit != self._permit:  # It was admitted in an earlier state.
            if permit in self._hung and not outcome.failed:
                self._patience_s = max(self._patience_s, 2 * (now_s - self._hung[permit]))
            return
        slow = 0.0 < self._slow_s <= outcome.duration_s
        if self.state is _CLOSED:
            self._count(outcome.failed, slow, now_s)
        else:
            self._record_trial(outcome.failed, slow, now_s)

    def release(self, permit: Permit) -> None:
        """Give back a call without a result: it was not sent, or its caller left."""
        if permit == self._permit and self.state is State.HALF_OPEN:
            self._trials -= 1

    def _count(self, failed: bool, slow: bool, now_s: float) -> None:
        """Count a result while closed; open the breaker if a threshold is reached."""
        window = self._window
        window.add(failed, slow, now_s)
        self._failures_in_row = self._failures_in_row + 1 if failed else 0
        if window.failures or window.slow:  # Most of the time there are none.
            cause = self._tripped()
            if cause is not None:
                self._trip(cause, now_s)

    def _tripped(self) -> Cause | None:
        """Return the threshold that is reached; None if none is."""
        settings, window = self.settings, self._window
        if 0 < settings.consecutive_failures_max <= self._failures_in_row:
            return Cause.CONSECUTIVE_FAILURES
        if window.calls < settings.volume_min:
            return None
        # A quotient, as 3 / 30 is exactly 0.1, while 0.1 * 30 is slightly more than 3.
        if 0 < settings.error_rate_max <= window.failures / window.calls:
            return Cause.ERROR_RATE
        if 0 < settings.slow_rate_max <= window.slow / window.calls:
            return Cause.SLOW_RATE
        return None

    def _try(self, now_s: float) -> Permit | None:
        """Admit a trial if one is free. Become half-open first if the time to stay open is over.

        If all trials are taken and have exceeded their patience, the breaker opens again.
        """
        if self.state is State.OPEN:
            if now_s < self._open_until_s:
                return None
            self._successes = self._trials = 0
            self._enter(State.HALF_OPEN, Cause.WAITED, now_s)
        elif self._trials >= self.settings.trials_max:
            # Trials that never end must not keep it half-open forever.
            if now_s - self._last_trial_s >= self._patience_s:
                if len(self._hung) >= _HUNG_MAX:
                    del self._hung[next(iter(self._hung))]
                self._hung[self._permit] = self._last_trial_s
                self._trip(Cause.TRIALS_HUNG, now_s)
            return None
        self._trials += 1
        self._last_trial_s = now_s
        return self._permit

    def _record_trial(self, failed: bool, slow: bool, now_s: float) -> None:
        """Count the result of a trial. A slow one fails only if slow calls can open the breaker."""
        self._trials -= 1
        if failed:
            self._trip(Cause.TRIAL_FAILED, now_s)
        elif slow and self.settings.slow_rate_max:
            self._trip(Cause.TRIAL_SLOW, now_s)
        else:
            self._successes += 1
            if self._successes >= self.settings.trial_successes_min:
                self._closed_since_s = now_s
                self.close(now_s)

    def _trip(self, cause: Cause, now_s: float) -> None:
        """Open the breaker. It stays open for longer each time, unless it was healthy before."""
        settings = self.settings
        healthy = self.state is State.CLOSED and now_s - self._closed_since_s >= settings.health_s
        grown_s = settings.open_s if healthy else self._open_s * settings.open_factor
        self._open_s = min(settings.open_s_max, grown_s)
        wait_s = self._open_s * (1.0 - settings.open_jitter * self._rng.random())
        self._open_until_s = now_s + wait_s
        self._enter(State.OPEN, cause, now_s, wait_s)

    def _enter(self, after: State, cause: Cause, now_s: float, open_s: float = 0.0) -> None:
        """Change the state.

        All changes go through here, so that each is reported, starts with an empty window, and has
        a new permit. The new permit makes `record` ignore calls that were admitted before.
        """
        before, window = self.state, self._window
        transition = Transition(
            breaker=self.name,
            at_s=now_s,
            before=before,
            after=after,
            cause=cause,
            open_s=open_s,
            calls=window.calls,
            failures=window.failures,
            slow=window.slow,
        )
        self.state = after
        self._permit = Permit(self._permit + 1)
        self._failures_in_row = 0
        window.clear()
        if self._sink is not None:
            self._sink(transition)


class InstanceBreakers:
    """Circuit breakers of the instances of a target.

    Each exists as long as the key of its instance.

    Args:
        target_id: Id of the target; the name of a breaker is `target_id/key`.
        settings: Settings of every breaker.
        rng: Source of the jitter.
        sink: Called with each transition.
    """

    def __init__(
        self,
        target_id: str,
        settings: BreakerSettings,
        rng: Randomness,
        sink: Callable[[Transition], None] | None = None,
    ) -> None:
        self._target_id = target_id
        self._settings = settings
        self._rng = rng
        self._sink = sink
        self._breakers: dict[str, Breaker] = {}

    def __len__(self) -> int:
        return len(self._breakers)

    def update(self, keys: Iterable[str]) -> None:
        """Replace the instances. A new one has a closed breaker."""
        old = self._breakers
        self._breakers = {key: old.get(key) or self._make(key) for key in keys}

    def get(self, key: str) -> Breaker | None:
        """Return the breaker of an instance; None if it is unknown."""
        return self._breakers.get(key)

    def _make(self, key: str) -> Breaker:
        return Breaker(f"{self._target_id}/{key}", self._settings, self._rng, self._sink)
