"""State of one target of an upstream: its instances, their health and its limits.

All measurements (breakers, ejections, load, limits) are in this object. They survive a change of
the configuration if the object does.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Final

import msgspec

from raftreg.mesh.balance.pool import Pool, PoolSettings
from raftreg.mesh.events import BreakerChanged, Ejected, Event, Returned
from raftreg.mesh.resilience.adaptive import Sample
from raftreg.mesh.resilience.breaker import Breaker, InstanceBreakers, Permit, State, Transition
from raftreg.mesh.resilience.bulkhead import Bulkhead, Ticket
from raftreg.mesh.resilience.outlier import OutlierDetector
from raftreg.mesh.route import Target
from raftreg.mesh.settings import ServiceSettings
from raftreg.mesh.types import Call, Failure, Instance, Outcome, Randomness

#: Number of instances that a call tries if their breakers refuse it.
_CHOICES_MAX: Final = 8
#: Failures in a row after which an instance counts as persistently failing.
_STREAK_MAX: Final = 3
#: Instances that must fail in trials before the whole target counts as failing.
_TRIED_MAX: Final = 5
_CLOSED: Final = State.CLOSED
_RESET: Final = Outcome(failure=Failure.RESET)


class Assignment(msgspec.Struct, frozen=True):
    """Instance to which a call is sent, with the permits of the breakers that admitted it.

    Attributes:
        instance: The instance.
        permit: Permit of the target's breaker; None if it has no breaker.
        own: Breaker of the instance and its permit; None if it has no breaker.
    """

    instance: Instance
    permit: Permit | None
    own: tuple[Breaker, Permit] | None


class TargetSnapshot(msgspec.Struct, frozen=True):
    """State of a target for metrics.

    Attributes:
        instances: Number of instances.
        ejected: Instances that are ejected by outlier detection.
        open_breakers: Instances whose own breakers are open.
        breaker: State of the target's breaker; None if it has none.
    """

    instances: int
    ejected: int
    open_breakers: int
    breaker: State | None


class TargetState:
    """State of a target.

    Args:
        upstream: Service that was called, for events.
        target: The target.
        settings: Settings of its service.
        pool: Settings for the choice of an instance.
        rng: Source of random numbers.
        sink: Called with each event.
        now_s: Monotonic time in seconds.

    Attributes:
        bulkhead: Limits on its concurrent calls.
        in_flight: Calls that are open on its instances.
        closed_s: Time at which its breaker closed or, if it is not closed, stopped being closed.
        has_healthy: Whether an instance is healthy.
        has_instances: Whether calls can be sent to an instance. In panic it need not be healthy.
    """

    def __init__(
        self,
        upstream: str,
        target: Target,
        settings: ServiceSettings,
        pool: PoolSettings,
        rng: Randomness,
        sink: Callable[[Event], None],
        now_s: float,
    ) -> None:
        self.upstream = upstream
        self.target = target
        self.settings = settings
        self.pool_settings = pool
        self.bulkhead = Bulkhead(settings.bulkhead)
        self.in_flight = 0
        self.closed_s = now_s
        self._sink = sink
        self._pool = Pool(pool, rng)
        self._instances: Sequence[Instance] = ()
        self._critical: frozenset[str] = frozenset()
        #: End of the open state of instance breakers, by key.
        self._breaker_open_until_s: dict[str, float] = {}
        self._breaker: Breaker | None = None
        if settings.breaker is not None:
            self._breaker = Breaker(target.id, settings.breaker, rng, self._on_breaker)
        self._breakers: InstanceBreakers | None = None
        if settings.instance_breaker is not None:
            self._breakers = InstanceBreakers(
                target.id, settings.instance_breaker, rng, self._on_instance_breaker
            )
        self._outlier: OutlierDetector | None = None
        if settings.outlier is not None:
            self._outlier = OutlierDetector(settings.outlier, now_s)
        #: Keys of the instances that failed since the last success of any instance.
        self._failing: set[str] = set()
        #: Failures in a row, by key of the instance.
        self._streaks: dict[str, int] = {}
        #: Permit of the last trial of the target's breaker.
        self._trial: Permit | None = None
        #: The health of an instance changed, and `_refill` has not told the load balancer yet.
        self._stale = False
        #: Functions that wake the calls waiting for a place in the bulkhead.
        self._wakes: dict[Ticket, Callable[[], None]] = {}
        self.has_healthy = self.has_instances = False

    # -- instances -----------------------------------------------------------------------------

    def update(
        self, instances: Sequence[Instance], now_s: float, critical: Collection[str] = ()
    ) -> None:
        """Replace the instances.

        If the checks of an instance pass again, its ejection ends and its breaker allows a trial,
        as in Envoy (`successful_active_health_check_uneject_host`).

        Args:
            instances: All instances of the target.
            now_s: Monotonic time in seconds.
            critical: Keys of the instances with failing checks. They are used in panic only.
        """
        keys = [each.key for each in instances]
        passing_again = self._critical.difference(critical).intersection(keys)
        self._instances = instances
        self._critical = frozenset(critical)
        if self._streaks:
            self._streaks = {key: self._streaks[key] for key in keys if key in self._streaks}
        if self._outlier is not None:
            for key in self._outlier.update(keys):
                self._sink(Returned(self.upstream, self.target.id, key))
        if self._breakers is not None:
            self._breakers.update(keys)
            known = set(keys)
            self._breaker_open_until_s = {
                key: until_s for key, until_s in self._breaker_open_until_s.items() if key in known
            }
        if passing_again:
            self._readmit_recovered(passing_again, now_s)
        self._refill(now_s)

    def _readmit_recovered(self, recovered: Collection[str], now_s: float) -> None:
        """Use instances again whose checks pass again. The target's breaker allows a trial too."""
        if self._breaker is not None:
            self._breaker.allow_trial(now_s)
        self._return_ejected(recovered)
        for key in recovered:
            self._streaks.pop(key, None)
            self._breaker_open_until_s.pop(key, None)
            own = self._breakers.get(key) if self._breakers is not None else None
            if own is not None:
                own.allow_trial(now_s)

    def _return_ejected(self, keys: Collection[str] | None = None) -> None:
        """End the ejection of these instances; None: of all."""
        if self._outlier is not None:
            for key in self._outlier.readmit(self._outlier.ejected if keys is None else keys):
                self._sink(Returned(self.upstream, self.target.id, key))
                self._stale = True

    def sweep(self, now_s: float) -> None:
        """End ejections that are over, and eject instances by their failure rates.

        Called by a timer.
        """
        if self._outlier is not None and now_s >= self._outlier.due_s():
            swept = self._outlier.sweep(now_s)
            for ejection in swept.ejected:
                self._sink(Ejected(self.upstream, self.target.id, ejection))
            for key in swept.returned:
                self._sink(Returned(self.upstream, self.target.id, key))
            self._stale = self._stale or bool(swept.ejected or swept.returned)
        due = [key for key, until_s in self._breaker_open_until_s.items() if until_s <= now_s]
        for key in due:
            del self._breaker_open_until_s[key]
        if due or self._stale:
            self._refill(now_s)

    def _refill(self, now_s: float) -> None:
        """Give the load balancer the instances with their present health.

        Updates `has_healthy` and `has_instances`.
        """
        self._stale = False
        unfit = self._critical.union(self.barred())
        self._pool.update(self._instances, now_s, unfit)
        self.has_instances = any(load > 0.0 for load in self._pool.spread.loads)
        self.has_healthy = self.has_instances and any(
            each.key not in unfit for each in self._instances
        )

    # -- calls ---------------------------------------------------------------------------------

    def would_admit(self, now_s: float) -> bool:
        """Return whether the target's breaker could admit a call. Changes nothing."""
        breaker = self._breaker
        return breaker is None or breaker.state is _CLOSED or breaker.would_admit(now_s)

    def has_only(self, keys: Collection[str]) -> bool:
        """Return whether `keys` contains all instances that get calls."""
        return self._pool.within(keys)

    def retry_after_s(self, now_s: float) -> float:
        """Return the seconds until the target's breaker can admit a call; 0 if it can now."""
        return 0.0 if self._breaker is None else self._breaker.retry_after_s(now_s)

    def is_shut(self, now_s: float) -> bool:
        """Return whether breakers or ejections keep calls away from a target that can't take any.

        False if it has no instances, or if only their checks fail.
        """
        passing = any(each.key not in self._critical for each in self._instances)
        return passing or (bool(self._instances) and not self.would_admit(now_s))

    def take(self, call: Call, now_s: float, avoid: Collection[str] = ()) -> Assignment | None:
        """Choose an instance for a call, and take permits of the breakers that admit it.

        End each assignment by one call of `learn` or `release`, and then one of `give_back`.

        Args:
            call: The call.
            now_s: Monotonic time in seconds.
            avoid: Keys of the instances that were tried for this call.

        Returns:
            The instance; None if the target's breaker is open, there is no instance, or the
            breakers of all instances that were tried (at most `_CHOICES_MAX`) are open.
        """
        permit: Permit | None = None
        if self._breaker is not None:
            permit = self._breaker.admit(now_s)
            if permit is None:
                return None
            if self._breaker.state is not _CLOSED:
                self._trial = permit
        if self._stale:
            self._refill(now_s)
        if self._streaks and (avoid or self._on_trial()):
            avoid = self._instances_to_avoid(avoid)
        found = self._choose(call, now_s, avoid)
        if found is None:
            if self._breaker is not None and permit is not None:
                self._breaker.release(permit)
            return None
        instance, own = found
        self._pool.began(instance, now_s)
        self.in_flight += 1
        return Assignment(instance, permit, own)

    def _instances_to_avoid(self, tried: Collection[str]) -> Collection[str]:
        """Return the keys of the instances that a retry or a trial should avoid.

        These are the tried ones and those that fail persistently. If no instance would be left,
        they are the tried ones and those that failed since the last success, or else only the tried
        ones.
        """
        for failing in (self._persistently_failing(), self._failing):
            avoided = failing.union(tried)
            if not self._pool.within(avoided):
                return avoided
        return tried

    def _on_trial(self) -> bool:
        return self._breaker is not None and self._breaker.state is State.HALF_OPEN

    def _persistently_failing(self) -> set[str]:
        """Return the keys of the instances with more than `_STREAK_MAX` failures in a row."""
        return {key for key, streak in self._streaks.items() if streak > _STREAK_MAX}

    def _choose(
        self, call: Call, now_s: float, avoid: Collection[str]
    ) -> tuple[Instance, tuple[Breaker, Permit] | None] | None:
        """Choose an instance whose own breaker admits the call.

        Returns:
            None if there is no such instance. Otherwise the instance, and its breaker with the
            permit; None instead of the latter if instances have no breakers.
        """
        if self._breakers is None:
            chosen = self._pool.choose(call, now_s, avoid)
            return None if chosen is None else (chosen, None)
        refused: set[str] = set()
        for _ in range(_CHOICES_MAX):
            chosen = self._pool.choose(call, now_s, refused.union(avoid) if refused else avoid)
            if chosen is None or chosen.key in refused:
                return None
            breaker = self._breakers.get(chosen.key)
            if breaker is None:
                return chosen, None
            permit = breaker.admit(now_s)
            if permit is not None:
                return chosen, (breaker, permit)
            refused.add(chosen.key)
        return None

    def learn(self, assignment: Assignment, outcome: Outcome, now_s: float) -> None:
        """Count the result of an attempt for the breakers and for outlier detection.

        Called when the head of the response arrives, or when the attempt fails.
        """
        if self._breaker is not None and assignment.permit is not None:
            if self._counts_for_target(assignment, outcome):
                self._breaker.record(assignment.permit, outcome, now_s)
            else:
                self._breaker.release(assignment.permit)
            if self._streaks and self._was_last(assignment.instance.key, outcome):
                self._return_ejected()
        if assignment.own is not None:
            breaker, permit = assignment.own
            breaker.record(permit, outcome, now_s)
        self._detect_outlier(assignment.instance.key, outcome, now_s)

    def _was_last(self, key: str, outcome: Outcome) -> bool:
        """Return whether an instance has just stopped taking calls, and all others in use fail.

        Ejected instances are the better choice then: they may have restarted unseen by any check.
        """
        is_gone = outcome.unbegun or outcome.failure is Failure.CONNECT
        streak = self._streaks.get(key, 0)
        return is_gone and 0 < streak <= _STREAK_MAX and self._pool.within(self._streaks)

    def _counts_for_target(self, assignment: Assignment, outcome: Outcome) -> bool:
        """Decide whether a result counts for the breaker of the whole target.

        If an instance dies, all its calls break at once. So of the failures in a row, only the
        first of each instance counts, and all of them once every instance has failed. Failures of
        an instance that fails persistently do not count while there is any other. While the breaker
        is half-open, trials go to different instances: one healthy instance is enough to close it.
        """
        key, failing, streaks = assignment.instance.key, self._failing, self._streaks
        if not outcome.failed:
            failing.clear()
            if streaks:
                streaks.pop(key, None)
            return True
        streaks[key] = streak = streaks.get(key, 0) + 1
        if streak > _STREAK_MAX and not self._pool.within(self._persistently_failing()):
            return False
        if self._on_trial():
            if assignment.permit == self._trial:  # Not a call from before the trial.
                failing.add(key)
            return len(failing) >= _TRIED_MAX or self._pool.within(failing)
        if streak > _STREAK_MAX:
            return True
        if key not in failing:
            failing.add(key)
            return True
        return self._pool.within(failing)

    def response_broke(self, assignment: Assignment, now_s: float) -> None:
        """Count a response that broke off after `learn` had counted its head as a success."""
        own = assignment.own[0] if assignment.own is not None else None
        whole = self._breaker
        if whole is not None and not self._counts_for_target(assignment, _RESET):
            whole = None
        for breaker in (whole, own):
            # While half-open, the trial of this call has ended, and it must not take another one.
            if breaker is not None and breaker.state is State.CLOSED:
                permit = breaker.admit(now_s)
                if permit is not None:
                    breaker.record(permit, _RESET, now_s)
        self._detect_outlier(assignment.instance.key, _RESET, now_s, broke=True)

    def release(self, assignment: Assignment) -> None:
        """Return the permits of the breakers without a result, as the caller left.

        Called instead of `learn`.
        """
        if self._breaker is not None and assignment.permit is not None:
            self._breaker.release(assignment.permit)
        if assignment.own is not None:
            breaker, permit = assignment.own
            breaker.release(permit)

    def give_back(self, assignment: Assignment, outcome: Outcome, now_s: float) -> None:
        """Tell the load balancer that the call no longer uses the instance.

        Called when the response was passed on, the attempt failed or the caller left.
        """
        self.in_flight -= 1
        self._pool.ended(assignment.instance, outcome, now_s)

    def wait(self, ticket: Ticket, wake: Callable[[], None] | None) -> None:
        """Store the function to call when the bulkhead admits or refuses a waiting ticket.

        None: the caller resumes the call by itself when its wait is over.
        """
        if wake is not None:
            self._wakes[ticket] = wake

    def give_up(self, ticket: Ticket) -> None:
        """End the wait of a ticket for a place in the bulkhead, as its time is over."""
        self._wakes.pop(ticket, None)
        self.bulkhead.give_up(ticket)

    def leave(self, ticket: Ticket, sample: Sample, now_s: float) -> None:
        """Give back a place in the bulkhead, and wake the calls that no longer wait."""
        if self._wakes:
            self._wakes.pop(ticket, None)
        for called in self.bulkhead.leave(ticket, sample, now_s):
            wake = self._wakes.pop(called, None)
            if wake is not None:
                wake()

    # -- state ---------------------------------------------------------------------------------

    def snapshot(self) -> TargetSnapshot:
        """Return the present state for metrics."""
        return TargetSnapshot(
            instances=len(self._instances),
            ejected=0 if self._outlier is None else len(self._outlier.ejected),
            open_breakers=len(self._breaker_open_until_s),
            breaker=None if self._breaker is None else self._breaker.state,
        )

    def barred(self) -> Collection[str]:
        """Return the keys of the instances that are ejected or have open breakers of their own."""
        ejected = self._outlier.ejected if self._outlier is not None else frozenset[str]()
        return ejected | self._breaker_open_until_s.keys()

    # -- events --------------------------------------------------------------------------------

    def _detect_outlier(
        self, key: str, outcome: Outcome, now_s: float, *, broke: bool = False
    ) -> None:
        """Count a result for outlier detection, and report the ejection that it causes."""
        if self._outlier is None:
            return
        ejection = self._outlier.record(key, outcome, now_s, broke=broke)
        if ejection is not None:
            self._sink(Ejected(self.upstream, self.target.id, ejection))
            self._stale = True

    def _on_breaker(self, transition: Transition) -> None:
        if transition.after is State.HALF_OPEN:
            # All instances may have recovered, so none is excluded from the trials.
            self._failing.clear()
            self._return_ejected()
        if _CLOSED in {transition.before, transition.after}:
            self.closed_s = transition.at_s
        self._sink(BreakerChanged(self.upstream, self.target.id, transition))

    def _on_instance_breaker(self, transition: Transition) -> None:
        key = transition.breaker.removeprefix(f"{self.target.id}/")
        if transition.after is State.OPEN:
            self._breaker_open_until_s[key] = transition.at_s + transition.open_s
        else:
            self._breaker_open_until_s.pop(key, None)
        self._stale = True
        self._sink(BreakerChanged(self.upstream, self.target.id, transition))
