"""Circuit breaker of a whole target, which the failures of single instances do not open. Pure."""

from collections.abc import Collection
from typing import Final

from raftreg.mesh.balance.pool import Pool
from raftreg.mesh.resilience.breaker import Breaker, Permit, State
from raftreg.mesh.types import Blame, Failure, Outcome

#: Failures in a row after which an instance counts as persistently failing.
_STREAK_MAX: Final = 3
#: Instances that must fail in trials before the whole target counts as failing.
_TRIED_MAX: Final = 5
_CLOSED: Final = State.CLOSED


class TargetBreaker:
    """A breaker with the recent failures of each instance.

    Args:
        breaker: The breaker.
        pool: Instances of the target.
        counted: Results that count; all others are ignored.

    Attributes:
        streaks: Failures in a row, by key of the instance.
    """

    def __init__(self, breaker: Breaker, pool: Pool, counted: tuple[Blame, ...]) -> None:
        self.breaker = breaker
        self.counted = counted
        self.streaks: dict[str, int] = {}
        self._pool = pool
        #: Keys of the instances that failed since the last success of any instance.
        self._failing: set[str] = set()
        #: Permit of the last trial.
        self._trial: Permit | None = None

    def update(self, keys: Collection[str], recovered: Collection[str], now_s: float) -> None:
        """Replace the instances. Allow a trial if some have recovered or are new."""
        if streaks := self.streaks:
            self.streaks = {k: streaks[k] for k in keys if k in streaks and k not in recovered}
        if recovered:
            self.breaker.allow_trial(now_s)

    def admit(self, now_s: float) -> Permit | None:
        """Ask for permission to call; see `Breaker.admit`."""
        permit = self.breaker.admit(now_s)
        if self.breaker.state is not _CLOSED and permit not in (None, self._trial):
            self._trial = permit
            self._failing.clear()  # All instances may have recovered.
        return permit

    def record(self, permit: Permit | None, key: str, outcome: Outcome, now_s: float) -> None:
        """Count the result of a call to an instance; without a permit, only if one is free now."""
        permit = permit or self.admit(now_s)
        if permit is None:
            return
        if outcome.blame in self.counted and self._counts(permit, key, outcome):
            self.breaker.record(permit, outcome, now_s)
        else:
            self.breaker.release(permit)

    def instances_to_avoid(self, tried: Collection[str]) -> Collection[str]:
        """Return the keys of the instances that a retry or a trial should avoid.

        These are the tried ones and those that fail persistently. If no instance would be left,
        they are the tried ones and those that failed since the last success, or else only the tried
        ones.
        """
        if not (tried or self._on_trial()):
            return tried
        for failing in (self._persistently_failing(), self._failing):
            avoided = failing.union(tried)
            if not self._pool.within(avoided):
                return avoided
        return tried

    def _on_trial(self) -> bool:
        return self.breaker.state is State.HALF_OPEN

    def _persistently_failing(self) -> set[str]:
        """Return the keys of the instances with more than `_STREAK_MAX` failures in a row."""
        return {key for key, streak in self.streaks.items() if streak > _STREAK_MAX}

    def was_last(self, key: str, outcome: Outcome) -> bool:
        """Return whether an instance has just stopped taking calls, and all others in use fail.

        Ejected instances are the better choice then: they may have restarted unseen by any check.
        """
        is_gone = outcome.unbegun or outcome.failure is Failure.CONNECT
        streak = self.streaks.get(key, 0)
        return is_gone and 0 < streak <= _STREAK_MAX and self._pool.within(self.streaks)

    def _counts(self, permit: Permit, key: str, outcome: Outcome) -> bool:
        """Decide whether a result counts for the breaker of the whole target.

        If an instance dies, all its calls break at once. So of the failures in a row, only the
        first of each instance counts, and all of them once every instance has failed. Failures of
        an instance that fails persistently do not count while there is any other. While the breaker
        is half-open, trials go to different instances: one healthy instance is enough to close it.
        """
        failing, streaks = self._failing, self.streaks
        if not outcome.failed:
            failing.clear()
            if streaks:
                streaks.pop(key, None)
            return True
        streaks[key] = streak = streaks.get(key, 0) + 1
        if streak > _STREAK_MAX and not self._pool.within(self._persistently_failing()):
            return False
        if self._on_trial():
            if permit == self._trial:  # Not a call from before the trial.
                failing.add(key)
            return len(failing) >= _TRIED_MAX or self._pool.within(failing)
        if streak > _STREAK_MAX:
            return True
        if key not in failing:
            failing.add(key)
            return True
        return self._pool.within(failing)
