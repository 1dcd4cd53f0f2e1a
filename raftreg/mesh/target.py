"""State of one target of an upstream: its instances, their health and its limits.

All measurements (breakers, ejections, load, limits) are in this object. They survive a change of
the configuration if the object does.
"""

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
from raftreg.mesh.target_breaker import TargetBreaker
from raftreg.mesh.types import Blame, Call, Instance, Outcome, Randomness

#: Number of instances that a call tries if their breakers refuse it.
_CHOICES_MAX: Final = 8
_CLOSED: Final = State.CLOSED
_OF_PROGRAM: Final = (Blame.SERVICE, Blame.PAGE)
_REQUEST: Final = Blame.REQUEST


class Assignment(msgspec.Struct, frozen=True):
    """Instance to which a call is sent, with the permits of the breakers that admitted it.

    Attributes:
        instance: The instance.
        call: The call.
        permits: Breakers of the target with their permits; None for a trial that was given back,
            or for a page that an open breaker does not refuse.
        own: Breaker of the instance and its permit, likewise; None if it has no breaker.
    """

    instance: Instance
    call: Call
    permits: Sequence[tuple[TargetBreaker, Permit | None]]
    own: tuple[Breaker, Permit | None] | None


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
        self._rng = rng
        self._pool = Pool(pool, rng)
        self._instances: Sequence[Instance] = ()
        self._critical: frozenset[str] = frozenset()
        #: End of the open state of instance breakers, by key.
        self._breaker_open_until_s: dict[str, float] = {}
        self._breaker: Breaker | None = None
        #: Further breakers for calls with short deadlines, by `deadline_class`.
        self._by_deadline: dict[int, TargetBreaker] = {}
        self._of_all: tuple[TargetBreaker, ...] = ()
        if settings.breaker is not None:
            self._breaker = Breaker(target.id, settings.breaker, rng, self._on_breaker)
            counted = _OF_PROGRAM if settings.breaker_counts_500 else (Blame.SERVICE,)
            self._of_all = (
                TargetBreaker(self._breaker, self._pool, counted, by_page=settings.breaker_by_page),
            )
        self._breakers: InstanceBreakers | None = None
        if settings.instance_breaker is not None:
            self._breakers = InstanceBreakers(
                target.id, settings.instance_breaker, rng, self._on_instance_breaker
            )
        self._outlier: OutlierDetector | None = None
        if settings.outlier is not None:
            self._outlier = OutlierDetector(settings.outlier, now_s)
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
        as in Envoy (`successful_active_health_check_uneject_host`). A new healthy instance or
        address counts as such a recovery.

        Args:
            instances: All instances of the target.
            now_s: Monotonic time in seconds.
            critical: Keys of the instances with failing checks. They are used in panic only.
        """
        keys = [each.key for each in instances]
        before = self._healthy_endpoints()
        self._instances = instances
        self._critical = frozenset(critical)
        recovered = {key for key, _, _ in self._healthy_endpoints() - before}
        for each in (*self._of_all, *self._by_deadline.values()):
            each.update(keys, recovered, now_s)
        if self._outlier is not None:
            for key in self._outlier.update(keys):
                self._sink(Returned(self.upstream, self.target.id, key))
        if self._breakers is not None:
            self._breakers.update(keys)
            known = set(keys)
            self._breaker_open_until_s = {
                key: until_s for key, until_s in self._breaker_open_until_s.items() if key in known
            }
        if recovered:
            self._readmit_recovered(recovered, now_s)
        self._refill(now_s)

    def _healthy_endpoints(self) -> set[tuple[str, str, int]]:
        critical = self._critical
        return {(it.key, it.address, it.port) for it in self._instances if it.key not in critical}

    def _readmit_recovered(self, recovered: Collection[str], now_s: float) -> None:
        """Use instances again whose checks pass again."""
        self._return_ejected(recovered)
        for key in recovered:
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

    def _breakers_of(self, short: int) -> tuple[TargetBreaker, ...]:
        """Return the target's breakers for a `deadline_class`; create its own at the first use."""
        if not (short and self._of_all):
            return self._of_all
        (common,) = self._of_all
        if short not in self._by_deadline:
            breaker = Breaker(self.target.id, common.breaker.settings, self._rng)
            counted = (*common.counted, Blame.DEADLINE)
            self._by_deadline[short] = TargetBreaker(
                breaker, self._pool, counted, by_page=common.by_page
            )
        return self._by_deadline[short], common

    def would_admit(self, now_s: float, short: int = 0, call: Call | None = None) -> bool:
        """Return whether the breakers could admit a call of a `deadline_class`; None: any call."""
        breaker = self._breaker
        if breaker is None or (breaker.state is _CLOSED and not short):
            return True
        breakers = self._breakers_of(short)
        return all(each.breaker.would_admit(now_s) or not each.refuses(call) for each in breakers)

    def serves(self, now_s: float) -> bool:
        """Return whether the target can be called and reached, even if pages fail."""
        is_gone = any(each.fails_everywhere(None) for each in self._of_all)
        return self.has_healthy and self.would_admit(now_s) and not is_gone

    @property
    def is_on_trial(self) -> bool:
        """Whether the target's breaker is half-open."""
        return self._breaker is not None and self._breaker.state is State.HALF_OPEN

    def has_only(self, keys: Collection[str]) -> bool:
        """Return whether `keys` contains all instances that get calls."""
        return self._pool.within(keys)

    def retry_after_s(self, now_s: float, short: int = 0) -> float:
        """Return the seconds until the target's breakers can admit a call; 0 if they can now."""
        waits_s = (each.breaker.retry_after_s(now_s) for each in self._breakers_of(short))
        return max(waits_s, default=0.0)

    def is_shut(self, now_s: float) -> bool:
        """Return whether breakers or ejections keep calls away from a target that can't take any.

        False if it has no instances, or if only their checks fail.
        """
        passing = any(each.key not in self._critical for each in self._instances)
        return passing or (bool(self._instances) and not self.would_admit(now_s))

    def take(
        self, call: Call, now_s: float, avoid: Collection[str] = (), short: int = 0
    ) -> Assignment | None:
        """Choose an instance for a call, and take permits of the breakers that admit it.

        End each assignment by one call of `learn` or `release`, and then one of `give_back`.

        Args:
            call: The call.
            now_s: Monotonic time in seconds.
            avoid: Keys of the instances that were tried for this call.
            short: Its `deadline_class`.

        Returns:
            The instance; None if the target's breaker is open, there is no instance, or the
            breakers of all instances that were tried (at most `_CHOICES_MAX`) are open.
        """
        permits: list[tuple[TargetBreaker, Permit | None]] = []
        for each in self._breakers_of(short):
            permit = each.admit(now_s)
            if permit is None and each.refuses(call):
                _release(permits)
                return None
            permits.append((each, permit))
        if self._stale:
            self._refill(now_s)
        for each, _ in permits:
            if each.streaks:
                avoid = each.instances_to_avoid(avoid, call)
        found = self._choose(call, now_s, avoid)
        if found is None:
            _release(permits)
            return None
        instance, own = found
        self._pool.began(instance, now_s)
        self.in_flight += 1
        return Assignment(instance, call, permits, own)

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

    def learn(
        self, assignment: Assignment, outcome: Outcome, now_s: float, *, last: bool = True
    ) -> None:
        """Count the result of an attempt for the breakers and for outlier detection.

        Called when the head of the response arrives, or when the attempt fails. The target's
        breakers count calls, and so only the `last` attempt that a call makes here.
        """
        key = assignment.instance.key
        for each, permit in assignment.permits:
            each.record(permit, key, assignment.call, outcome, now_s, last)
        if assignment.own is not None:
            _record_own(*assignment.own, outcome, now_s)
        if outcome.blame is not _REQUEST:
            self._detect_outlier(assignment, outcome, now_s)

    def response_ended(self, assignment: Assignment) -> None:
        """Note that a response without an error was passed on whole."""
        if self._outlier is not None and self._outlier.suspects:
            self._outlier.compare(assignment.instance.key, assignment.call, whole=True)

    def response_broke(self, assignment: Assignment, outcome: Outcome, now_s: float) -> None:
        """Count a response that broke off after `learn` had counted its head as a success."""
        key, own = assignment.instance.key, assignment.own
        # While half-open, the trial of this call has ended, and it must not take another one.
        for each, _ in assignment.permits:
            if each.breaker.state is _CLOSED:
                each.record(None, key, assignment.call, outcome, now_s, last=True)
        if own is not None and own[0].state is _CLOSED:
            _record_own(own[0], None, outcome, now_s)
        self._detect_outlier(assignment, outcome, now_s, broke=True)

    def without_trials(self, assignment: Assignment) -> Assignment:
        """Leave the trials of half-open breakers to other calls. The result will still count."""
        self.release(assignment)
        own = assignment.own
        return Assignment(
            assignment.instance,
            assignment.call,
            [(it, _unless_trial(it.breaker, permit)) for it, permit in assignment.permits],
            own and (own[0], _unless_trial(*own)),
        )

    def release(self, assignment: Assignment) -> None:
        """Return the permits of the breakers without a result, as the caller left.

        Called instead of `learn`.
        """
        _release(assignment.permits)
        if assignment.own is not None:
            breaker, permit = assignment.own
            if permit is not None:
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

    def stream(self, ticket: Ticket, now_s: float, *, upgraded: bool = False) -> None:
        """Free the place of a call whose length its caller decides from now on.

        Except after an upgrade, the call keeps it if the limit is written or streams are too many.
        """
        leaves = upgraded or (not self.settings.limits_streams and self.bulkhead.streams_left > 0)
        if leaves and (called := self.bulkhead.stream(ticket, now_s)):
            self._wake(called)

    def leave(self, ticket: Ticket, sample: Sample, now_s: float, took_s: float) -> None:
        """Give back a place in the bulkhead, and wake the calls that no longer wait."""
        if self._wakes:
            self._wakes.pop(ticket, None)
        if called := self.bulkhead.leave(ticket, sample, now_s, took_s):
            self._wake(called)

    def _wake(self, tickets: Sequence[Ticket]) -> None:
        for called in tickets:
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
        self, assignment: Assignment, outcome: Outcome, now_s: float, *, broke: bool = False
    ) -> None:
        """Count a result for outlier detection, and report the ejection that it causes.

        If all instances in use keep failing, the ejected ones return: they may have recovered, and
        only a comparison with them can show that.
        """
        outlier, key = self._outlier, assignment.instance.key
        if outlier is None:
            return
        ejection = outlier.record(key, assignment.call, outcome, now_s, broke=broke)
        if ejection is not None:
            if ejection.replaces is not None:
                self._sink(Returned(self.upstream, self.target.id, ejection.replaces))
            self._sink(Ejected(self.upstream, self.target.id, ejection))
            self._stale = True
        elif outcome.failed and self._pool.all_are(outlier.keeps_failing):
            self._return_ejected()

    def _on_breaker(self, transition: Transition) -> None:
        if transition.after is State.HALF_OPEN:
            # All instances may have recovered, so none is excluded from the trials.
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


def _release(permits: Sequence[tuple[TargetBreaker, Permit | None]]) -> None:
    for each, permit in permits:
        if permit is not None:
            each.breaker.release(permit)


def _unless_trial(breaker: Breaker, permit: Permit | None) -> Permit | None:
    return permit if breaker.state is _CLOSED else None


def _record_own(breaker: Breaker, permit: Permit | None, outcome: Outcome, now_s: float) -> None:
    """Count a result for the breaker of an instance; without a permit, only if one is free now."""
    permit = permit or breaker.admit(now_s)
    if permit is None:
        return
    if outcome.blame in _OF_PROGRAM:
        breaker.record(permit, outcome, now_s)
    else:
        breaker.release(permit)
