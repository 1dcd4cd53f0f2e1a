"""Decision whether a failed call is retried, and when.

A call is retried if a condition holds (`retry_on`), the retry is safe, and number, time and budget
allow it. The wait is taken from a learned plan (`retry_planner`), otherwise from exponential
backoff with full jitter (`backoff`).
"""

import enum
import math
from collections.abc import Mapping
from typing import Final, Protocol

import msgspec

from raftreg.core.config.entries.mesh_settings import RetrySettings
from raftreg.mesh.resilience.backoff import backoff_s, retry_after_s
from raftreg.mesh.resilience.budget import RetryBudget
from raftreg.mesh.resilience.retry_on import Repeatable
from raftreg.mesh.types import Call, Cause, Failure, Outcome, Randomness

_NO_HEADERS: Final[Mapping[str, str]] = {}


class Stop(enum.Enum):
    """Causes why a failed call is not retried, for metrics."""

    UNSAFE = "unsafe"  #: it may have taken effect, and the method is not idempotent
    BODY_GONE = "body-gone"  #: the request body was sent and is not stored
    TRIES = "tries"  #: all retries are made, or the plan has no more
    RETRY_AFTER = "retry-after"  #: the server asks for a longer wait than is allowed
    DEADLINE = "deadline"  #: the wait would outlast the call
    BUDGET = "budget"  #: the retry budget is used up


class Settled(msgspec.Struct, frozen=True):
    """The result of the attempt is the result of the call: no retry condition holds."""


class Again(msgspec.Struct, frozen=True):
    """The call is retried.

    Attributes:
        wait_s: Seconds until the next attempt.
    """

    wait_s: float


class GiveUp(msgspec.Struct, frozen=True):
    """The attempt failed, but can't be retried. Its result is the result of the call.

    Attributes:
        why: Cause.
    """

    why: Stop


Verdict = Settled | Again | GiveUp
_SETTLED: Final = Settled()


class Learner(Protocol):
    """Source of learned retry times: `RetryPlanner`."""

    def schedule(self, rng: Randomness) -> tuple[float, ...] | None:
        """Return the times of retries, in seconds after the failure; None: exponential backoff."""
        ...

    def observe(self, failed_s: float | None, succeeded_s: float | None) -> None:
        """Note the last retry of a call that failed, and the first that succeeded."""
        ...


class RetryPolicy:
    """Retries of the calls to one upstream.

    Args:
        settings: Conditions and limits.
        budget: Budget of the upstream.
        rng: Source of the jitter.
        learner: Source of learned times; None: always exponential backoff.
    """

    __slots__ = ("budget", "learner", "repeatable", "rng", "settings")

    def __init__(
        self,
        settings: RetrySettings,
        budget: RetryBudget,
        rng: Randomness,
        learner: Learner | None = None,
    ) -> None:
        self.settings = settings
        self.budget = budget
        self.rng = rng
        self.learner = learner
        self.repeatable = Repeatable(
            settings.conditions,
            status_codes=settings.status_codes,
            headers=settings.headers,
            unsafe_methods=settings.unsafe_methods,
        )

    def begin(self, call: Call, now_s: float, deadline_s: float = math.inf) -> Tries:
        """Begin a call, and add its part to the budget.

        Args:
            call: The call.
            now_s: Monotonic time in seconds.
            deadline_s: Monotonic time at which the call ends in any case.
        """
        self.budget.deposit(now_s)
        return Tries(self, call, deadline_s)


class Tries:
    """Attempts of one call.

    The caller alternates `began` and `ended` as long as `ended` returns `Again`.

    Args:
        policy: Policy of the upstream.
        call: The call.
        deadline_s: Monotonic time at which the call ends in any case.

    Attributes:
        avoid: Keys of the instances that were tried. The next attempt goes to another one if
            possible.
        repeats: Number of retries so far.
    """

    __slots__ = (
        "_began_s",
        "_call",
        "_deadline_s",
        "_failed_s",
        "_first_s",
        "_policy",
        "_schedule",
        "avoid",
        "repeats",
    )

    def __init__(self, policy: RetryPolicy, call: Call, deadline_s: float) -> None:
        self._policy = policy
        self._call = call
        self._deadline_s = deadline_s
        self._schedule: tuple[float, ...] | None = None
        self._first_s: float | None = None
        self._failed_s: float | None = None
        self._began_s = 0.0
        self.avoid: set[str] = set()
        self.repeats = 0

    def began(self, key: str, now_s: float) -> float:
        """Note the start of an attempt.

        Args:
            key: Key of the instance.
            now_s: Monotonic time in seconds.

        Returns:
            Seconds until the head of the response must be there; 0 if the deadline has passed,
            infinite if there is no limit.
        """
        self.avoid.add(key)
        self._began_s = now_s
        left_s = self._deadline_s - now_s
        limit_s = self._policy.settings.per_try_timeout_s
        if limit_s is not None and limit_s < left_s:
            return limit_s
        return left_s if left_s > 0.0 else 0.0

    def ended(
        self,
        outcome: Outcome,
        now_s: float,
        *,
        headers: Mapping[str, str] = _NO_HEADERS,
        replayable: bool = True,
        untried: bool = False,
    ) -> Verdict:
        """Decide whether to retry. No part of the attempt's response may have been passed on.

        Args:
            outcome: Result of the attempt.
            now_s: Monotonic time in seconds.
            headers: Response headers by name in lower case.
            replayable: Whether the whole request can be sent again. False if a part of its body was
                sent and is not stored.
            untried: Whether there is an instance that the call has not tried. The end of a learned
                plan does not keep the call from it: a broken page may have taught that plan.

        Returns:
            `Settled` if the result needs no retry, `Again` with the wait before a retry, or
            `GiveUp` with the reason against one.
        """
        if not self._policy.repeatable.wanted(outcome, headers):
            if self._first_s is not None:
                self._learn(None if outcome.failed else self._began_s)
            return _SETTLED
        self._count_failure(now_s)
        if untried and self._schedule is not None and self.repeats >= len(self._schedule):
            self._schedule = None
        verdict = self._next(outcome, now_s, headers, replayable)
        if isinstance(verdict, Again):
            self.repeats += 1
        else:
            self._learn(None)
        return verdict

    def abandoned(self) -> None:
        """End the attempts without a success: the caller left, or gets a refusal or a fallback."""
        self._learn(None)

    def _count_failure(self, now_s: float) -> None:
        """Store the time of a failure; plan the retries at the first one."""
        if self._first_s is not None:
            self._failed_s = max(self._began_s - self._first_s, 0.0)
            return
        self._first_s = now_s
        learner = self._policy.learner
        self._schedule = learner.schedule(self._policy.rng) if learner else None

    def _learn(self, succeeded_s: float | None) -> None:
        """Report to the learner what the call saw: once, and only if its first attempt failed."""
        learner, first_s = self._policy.learner, self._first_s
        self._first_s = None
        if learner is None or first_s is None:
            return
        after_s = None if succeeded_s is None else max(succeeded_s - first_s, 0.0)
        learner.observe(self._failed_s, after_s)

    def _next(
        self, outcome: Outcome, now_s: float, headers: Mapping[str, str], replayable: bool
    ) -> Verdict:
        """Return `Again`, or `GiveUp` with the first rule that forbids a retry of a failed attempt.

        `Again` takes a retry out of the budget, so the budget is the last check.
        """
        policy = self._policy
        if not policy.repeatable.safe(self._call, outcome):
            return GiveUp(Stop.UNSAFE)
        if not replayable:
            return GiveUp(Stop.BODY_GONE)
        if self.repeats >= self._repeats_max():
            return GiveUp(Stop.TRIES)
        asked_s = retry_after_s(headers)
        if asked_s is not None and asked_s > policy.settings.backoff.retry_after_max_s:
            return GiveUp(Stop.RETRY_AFTER)
        wait_s = self._wait_s(now_s, asked_s)
        if now_s + wait_s >= self._deadline_s:
            return GiveUp(Stop.DEADLINE)
        # Without a connection there was no load, so the retry costs no budget. (As with gRPC's
        # transparent retries, https://github.com/grpc/proposal/blob/master/A6-client-retries.md.)
        is_free = outcome.failure is Failure.CONNECT or outcome.cause is Cause.NOT_LISTENING
        if not is_free and not policy.budget.withdraw(now_s):
            return GiveUp(Stop.BUDGET)
        return Again(wait_s)

    def _repeats_max(self) -> int:
        repeats_max = self._policy.settings.retries_max
        return repeats_max if self._schedule is None else min(repeats_max, len(self._schedule))

    def _wait_s(self, now_s: float, asked_s: float | None) -> float:
        """Return the wait before the next retry. A `Retry-After` is never shortened."""
        backoff, rng = self._policy.settings.backoff, self._policy.rng
        if asked_s is not None:
            return asked_s + backoff_s(backoff, self.repeats, rng)
        if self._schedule is None or self._first_s is None:
            return backoff_s(backoff, self.repeats, rng)
        return max(self._first_s + self._schedule[self.repeats] - now_s, 0.0)
