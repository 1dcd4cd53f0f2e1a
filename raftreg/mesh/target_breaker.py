"""Circuit breaker of a whole target, which the failures of single instances do not open. Pure.

A written breaker refuses all calls while it is open. The default one refuses only the pages that
have failed at every instance (`resilience.failures`), and any success closes it.
"""

from collections.abc import Collection
from typing import Final

from raftreg.mesh.balance.pool import Pool
from raftreg.mesh.resilience.breaker import Breaker, Permit, State
from raftreg.mesh.resilience.failures import Failures, page_of
from raftreg.mesh.types import Blame, Call, Outcome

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
        counted: Results that count; others only show which pages fail.
        by_page: Whether it is the default breaker.

    Attributes:
        streaks: Failures in a row, by key of the instance.
    """

    def __init__(
        self, breaker: Breaker, pool: Pool, counted: tuple[Blame, ...], *, by_page: bool
    ) -> None:
        self.breaker = breaker
        self.counted = counted
        self.by_page = by_page
        self.streaks: dict[str, Failures] = {}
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

    def refuses(self, call: Call | None) -> bool:
        """Return whether a call without a permit is refused; None: whether all such calls are."""
        return not self.by_page or self.fails_everywhere(call)

    def fails_everywhere(self, call: Call | None) -> bool:
        """Return whether the failures of every instance cover a call; None: all calls."""
        page, streaks = page_of(call) if call else None, self.streaks
        return self._pool.all_are(lambda key: key in streaks and streaks[key].covers(page))

    def record(
        self,
        permit: Permit | None,
        key: str,
        call: Call,
        outcome: Outcome,
        now_s: float,
        last: bool,
    ) -> None:
        """Note the result of an attempt at an instance, and count it if it is the call's `last`.

        Without a permit, the result counts only if one is free now.
        """
        breaker = self.breaker
        permit = permit or self.admit(now_s)
        is_counted = outcome.blame in self.counted
        if outcome.failed and outcome.blame is not Blame.REQUEST:
            self.streaks.setdefault(key, Failures()).add(page_of(call), outcome)
            is_counted = self._counts(permit, key) and is_counted
        elif is_counted:
            self._failing.clear()
            if self.streaks:
                self.streaks.pop(key, None)
            if breaker.state is not _CLOSED and self.by_page:
                breaker.close(now_s)
        if permit is None:
            return
        if last and is_counted:
            breaker.record(permit, outcome, now_s)
        else:
            breaker.release(permit)

    def instances_to_avoid(self, tried: Collection[str], call: Call) -> Collection[str]:
        """Return the keys of the instances that a retry or a trial should avoid.

        These are the tried ones and those whose failures cover the call. If no instance would be
        left, they are the tried ones and those that failed since the last success, or else only the
        tried ones.
        """
        if not (tried or self._on_trial()):
            return tried
        page = page_of(call)
        covered = {key for key, streak in self.streaks.items() if streak.covers(page)}
        for failing in (covered, self._failing):
            avoided = failing.union(tried)
            if not self._pool.within(avoided):
                return avoided
        return tried

    def _on_trial(self) -> bool:
        return self.breaker.state is State.HALF_OPEN

    def _keeps_failing(self, key: str) -> bool:
        return key in self.streaks and self.streaks[key].count > _STREAK_MAX

    def _counts(self, permit: Permit | None, key: str) -> bool:
        """Decide whether a failure counts for the breaker of the whole target.

        If an instance dies, all its calls break at once. So of the failures in a row, only the
        first of each instance counts, and all of them once every instance has failed. Failures of
        an instance that fails persistently do not count while there is any other. While the breaker
        is half-open, trials go to different instances: one healthy instance is enough to close it.
        """
        failing, streak = self._failing, self.streaks[key].count
        if self._on_trial():
            if permit == self._trial:  # Not a call from before the trial.
                failing.add(key)
            return len(failing) >= _TRIED_MAX or self._pool.within(failing)
        if streak > _STREAK_MAX:
            return self._pool.all_are(self._keeps_failing)
        if key not in failing:
            failing.add(key)
            return True
        return self._pool.within(failing)
