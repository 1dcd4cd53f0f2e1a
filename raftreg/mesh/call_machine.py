"""State machine of one call, from its beginning to its end. Pure.

Each concern has its own module. They run in this order:

    access (intentions, rate limit) -> route -> deadline -> injected faults
      -> for each attempt: target (failover, breaker) -> place (bulkhead)
      -> instance (breakers, load balancer) -> SEND
      -> result (blame, breakers, outlier detection) -> retry, else fallback

The caller does what `step` says, and then calls the method that this step names (see `steps`).
Everything that a call holds (a place, an instance, trials of breakers) is given back exactly once,
however it ends. A call keeps the configuration under which it began.
"""

import enum
import math
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final, assert_never

from msgspec.structs import replace

from raftreg.core.config.common_rules import is_http
from raftreg.core.config.entries.mesh_settings import (
    Bandwidth,
    Blackhole,
    OtherService,
    TimeoutSettings,
)
from raftreg.core.datacenters.directory import LOCAL
from raftreg.mesh.advice import NAMED_MAX, missing
from raftreg.mesh.blame import blamed, deadline_class, may_break_off, of_sidecar
from raftreg.mesh.deadline import BadDeadline, caller_limit_s, deadline_s
from raftreg.mesh.events import (
    AttemptBegan,
    AttemptEnded,
    CallEnded,
    NotRepeated,
    Repeated,
    Result,
    VersionCalled,
)
from raftreg.mesh.failover import gives_up_on, rest_of, usable
from raftreg.mesh.resilience.adaptive import Sample
from raftreg.mesh.resilience.bulkhead import Stage as PlaceStage
from raftreg.mesh.resilience.bulkhead import Ticket
from raftreg.mesh.resilience.fallback import upstream_name
from raftreg.mesh.resilience.fault import Injection
from raftreg.mesh.resilience.last_good import Answer, LastGood
from raftreg.mesh.resilience.rate_limit import RateLimit
from raftreg.mesh.resilience.retry import Again, GiveUp, Settled, Tries
from raftreg.mesh.resilience.retry_on import NOT_BEGUN
from raftreg.mesh.route import Routed
from raftreg.mesh.steps import STATUSES, Done, Refusal, Send, Step, Substitute, Wait, WaitFor
from raftreg.mesh.target import Assignment, TargetState
from raftreg.mesh.types import SWITCHED, Blame, Call, Failure, Instance, Outcome, Reason
from raftreg.mesh.upstream import Generation, Leg, Upstream

#: Greatest number of other services that one call can be sent to by fallbacks.
HOPS_MAX: Final = 8
_NO_HEADERS: Final[Mapping[str, str]] = {}
#: Statuses of a service that is overloaded.
_TOO_MUCH: Final = frozenset({429, 503})


class Stage(enum.Enum):
    """Stages of a call."""

    HELD = "held"  #: before its first attempt; waits for an injected fault, if there is one
    QUEUED = "queued"  #: waits for a place in the bulkhead
    SENT = "sent"  #: sent to an instance
    PAUSED = "paused"  #: waits before a retry
    SERVING = "serving"  #: its response is being passed on
    OVER = "over"


#: Looking up enum members is slow, and a call needs a dozen of them.
_HELD: Final = Stage.HELD
_QUEUED: Final = Stage.QUEUED
_SENT: Final = Stage.SENT
_PAUSED: Final = Stage.PAUSED
_SERVING: Final = Stage.SERVING
_OVER: Final = Stage.OVER
_ADMITTED: Final = PlaceStage.ADMITTED
_ANSWERED: Final = Result.ANSWERED
_REFUSED: Final = Result.REFUSED
_MEASURED: Final = Sample.MEASURED
_TIMEOUT: Final = Failure.TIMEOUT
_SERVICE: Final = Blame.SERVICE
_RESET: Final = Outcome(failure=Failure.RESET)


class Misuse(RuntimeError):
    """A method was called that does not fit the present step."""


class CallMachine:
    """A call. Created by `Mesh.begin`.

    Args:
        upstream: Upstream that is called.
        call: The call.
        request_target: Its path and query as they were sent, the key of last good responses.
        generation: The upstream with its fallbacks.
        wake: Called when a wait for a place ends early, with or without a place. It must only note
            that `resume` is due. None: not called.
        now_s: Monotonic time in seconds.
        deadline_s: Monotonic time when the caller stops waiting.
        inherited_s: See `Mesh.begin`.

    Attributes:
        step: Next step.
        deadline_s: Monotonic time when the call must have ended; may be infinite.
        attempts: Number of requests that were sent.
    """

    __slots__ = (
        "_assignment",
        "_bandwidth",
        "_began_s",
        "_call",
        "_environment",
        "_generation",
        "_headers",
        "_in_blackhole",
        "_injection",
        "_leg",
        "_name",
        "_outcome",
        "_own_s",
        "_place",
        "_replayable",
        "_sent",
        "_sent_s",
        "_short",
        "_stage",
        "_state",
        "_target",
        "_timeouts",
        "_tried",
        "_tries",
        "_uncounted",
        "_upstream",
        "_wake",
        "attempts",
        "deadline_s",
        "step",
    )

    def __init__(
        self,
        upstream: Upstream,
        call: Call,
        request_target: str,
        generation: Generation,
        wake: Callable[[], None] | None,
        now_s: float,
        deadline_s: float = math.inf,
        inherited_s: float = math.inf,
    ) -> None:
        self._name = upstream.name
        self._upstream = upstream
        self._call = call
        self._target = request_target
        self._generation = generation
        self._environment = generation.environment
        self._wake = wake
        self._began_s = now_s
        self._stage = _HELD
        self._leg: Leg | None = None
        #: Route to a service in a rollout, until the first result of the call is reported.
        self._uncounted: Routed | None = None
        self._timeouts = upstream.settings.timeouts
        self._tries: Tries | None = None
        self._tried: set[str] = {upstream.name}
        self._state: TargetState | None = None
        self._place: Ticket | None = None
        self._assignment: Assignment | None = None
        self._outcome: Outcome | None = None
        self._sent = False
        self._replayable = True
        self._sent_s = now_s
        self._injection: Injection | None = None
        self._in_blackhole = False
        self._bandwidth: Bandwidth | None = None
        self._headers = _NO_HEADERS
        #: Deadline by the program's own timeout alone.
        self._own_s = deadline_s
        self._short = 0  #: its `deadline_class`
        self.attempts = 0
        self.deadline_s = inherited_s if inherited_s < deadline_s else deadline_s
        self.step: Step = self._admit(now_s)

    @property
    def stage(self) -> Stage:
        """Present stage."""
        return self._stage

    @property
    def timeouts(self) -> TimeoutSettings:
        """Time limits of the call, from its route and its caller."""
        return self._timeouts

    @property
    def is_alone(self) -> bool:
        """Whether no other call to its upstream is open under its configuration."""
        return self._generation.calls <= 1

    @property
    def served_by(self) -> tuple[str, Instance]:
        """Name of the upstream and the instance whose response is being passed on."""
        assert self._assignment is not None
        return self._upstream.name, self._assignment.instance

    @property
    def last_good(self) -> LastGood | None:
        """Cache for a good response, for use during failures; None if no fallback needs it."""
        fallback = self._upstream.fallback
        return fallback.last_good if fallback is not None else None

    def is_denied_by(self, upstreams: Mapping[str, Upstream]) -> bool:
        """Return whether the call is open, and a newer configuration denies it."""
        upstream, state = upstreams.get(self._upstream.name), self._state
        if upstream is None or upstream is self._upstream or state is None or self._stage is _OVER:
            return False
        return upstream.denies(self._call, state.target.id)

    # -- reports of the caller ------------------------------------------------------------------

    def resume(self, now_s: float) -> Step:
        """Continue after a wait. If it is too early, the wait goes on.

        Raises:
            Misuse: The step is not a wait.
        """
        if self._stage is _QUEUED:
            return self._resume_queued(now_s)
        if self._stage not in (_HELD, _PAUSED) or not isinstance(self.step, Wait):
            raise Misuse(f"resume: the call is {self._stage.value}")
        if now_s >= self.step.until_s:
            paused = self._stage is _PAUSED
            self.step = self._attempt(now_s) if paused else self._after_fault(now_s)
        return self.step

    def uploads(self, now_s: float) -> None:
        """Report that this attempt sends a body at the caller's pace, so that it holds up nobody.

        Raises:
            Misuse: No request is being sent.
        """
        state, assignment, place = self._state, self._assignment, self._place
        if self._stage is not _SENT or state is None or assignment is None or place is None:
            raise Misuse(f"uploads: the call is {self._stage.value}")
        self._assignment = state.without_trials(assignment)
        state.stream(place, now_s)

    def finished(
        self,
        outcome: Outcome,
        now_s: float,
        *,
        headers: Mapping[str, str] = _NO_HEADERS,
        replayable: bool = True,
        uploading: bool = False,
    ) -> Step:
        """Report the result of an attempt: the head of the response, or a failure.

        Args:
            outcome: The result.
            now_s: Monotonic time in seconds.
            headers: Response headers by name in lower case.
            replayable: Whether the whole request can be sent again.
            uploading: Whether the instance was still waiting for the caller's body.

        Raises:
            Misuse: No request is being sent.
        """
        state, assignment, tries = self._state, self._assignment, self._tries
        if self._stage is not _SENT or state is None or assignment is None or tries is None:
            raise Misuse(f"finished: the call is {self._stage.value}")
        self._headers = headers
        untried = False
        if outcome.status >= 400 or outcome.failure is not None:
            outcome = self._blamed(outcome, assignment, uploading=uploading)
            untried = not state.has_only(tries.avoid)
        verdict = tries.ended(
            outcome, now_s, headers=headers, replayable=replayable, untried=untried
        )
        last = not isinstance(verdict, Again) or self._may_fail_over(state, outcome)
        state.learn(assignment, outcome, now_s, last=last)
        self._report_attempt(state, assignment, outcome)
        if self._uncounted is not None:
            self._report_version(outcome)
        self._sent = self._sent or not (outcome.unbegun or outcome.failure in NOT_BEGUN)
        self._replayable = replayable
        if isinstance(verdict, Settled):  # the most common case
            self.step = self._settle(outcome, now_s)
        elif gives_up_on(
            state, tries.avoid, outcome, verdict, self.deadline_s - now_s
        ) and self._leave(state, now_s):
            tries.abandoned()  # a success elsewhere is no recovery of this target
            self._release(outcome, now_s)
            self.step = self._schedule_retry(0.0, now_s)
        elif isinstance(verdict, Again):
            self._release(outcome, now_s)
            self.step = self._schedule_retry(verdict.wait_s, now_s)
        elif isinstance(verdict, GiveUp):
            self._environment.sink(NotRepeated(self._upstream.name, verdict.why))
            self.step = self._settle(outcome, now_s)
        else:
            assert_never(verdict)
        return self.step

    def _may_fail_over(self, state: TargetState, outcome: Outcome) -> bool:
        """Return whether a retry is better off at another target: after a trial or in an outage.

        The breaker then counts the failure at once, as only its opening sends the retry there.
        """
        has_others = self._leg is not None and self._leg.states[-1] is not state
        return has_others and (state.is_on_trial or outcome.unbegun or outcome.failure in NOT_BEGUN)

    def _blamed(self, outcome: Outcome, assignment: Assignment, *, uploading: bool) -> Outcome:
        if outcome.status and assignment.instance.secure and not self._is_outside():
            outcome = of_sidecar(outcome, self._headers)
        short_s = self.deadline_s - self._sent_s if self._short else None
        return blamed(outcome, self._call, short_s=short_s, uploading=uploading)

    def _is_outside(self) -> bool:
        return self._state is not None and self._state.target.outside is not None

    def close(self, now_s: float, *, broke: bool = False) -> None:
        """End the call after its response was passed on. Does nothing if the call is over.

        Args:
            now_s: Monotonic time in seconds.
            broke: Whether the response broke off, or did not match its head.

        Raises:
            Misuse: No response is being passed on, and the call is not over.
        """
        if self._stage is _OVER:
            return
        state, assignment, outcome = self._state, self._assignment, self._outcome
        if self._stage is not _SERVING or state is None or assignment is None or outcome is None:
            raise Misuse(f"close: the call is {self._stage.value}")
        if broke and not may_break_off(self._headers):
            reset = self._blamed(_RESET, assignment, uploading=False)
            state.response_broke(assignment, reset, now_s)
        elif outcome.status < 400:
            state.response_ended(assignment)
        self._release(outcome, now_s)
        self._end(
            _REFUSED if outcome.blocked else _ANSWERED, outcome.blocked, outcome.status, now_s
        )

    def abandon(self, now_s: float, *, uploading: bool = False) -> None:
        """End the call, as the caller left.

        Possible in all stages; does nothing if the call is over. For `uploading`, see `finished`.
        """
        if self._stage is _OVER:
            return
        state, assignment = self._state, self._assignment
        outcome = self._outcome or Outcome(
            duration_s=max(now_s - self._sent_s, 0.0), blame=Blame.UPLOAD if uploading else _SERVICE
        )
        if self._stage is _SENT and state is not None and assignment is not None:
            state.release(assignment)
            self._report_attempt(state, assignment, None)
            self._report_version(outcome)
        self._release(outcome, now_s, ignored=True)
        if self._tries is not None:
            self._tries.abandoned()
        result = _REFUSED if outcome.blocked else Result.ABANDONED
        self._end(result, outcome.blocked, outcome.status, now_s)

    # -- admission -----------------------------------------------------------------------------

    def _admit(self, now_s: float) -> Step:
        """Check access, choose a route, and inject faults."""
        upstream, call = self._upstream, self._call
        if upstream.config.intentions is not None:
            http = is_http(upstream.config.routes.protocol) and call.method != ""
            verdict = upstream.config.intentions.decide(
                call.source, call if http else None, call.source_datacenter
            )
            if not verdict.allowed:
                return self._refuse(Reason.DENIED, now_s, detail=verdict.why)
        if upstream.rate_limit is not None:
            wait_s = self._rate_wait_s(upstream.rate_limit, now_s)
            if wait_s > 0.0:
                return self._refuse(Reason.RATE_LIMIT, now_s, retry_after_s=wait_s)
        refused = self._route(now_s)
        if refused is not None:
            return refused
        injection = upstream.faults.inject(call, now_s)
        if injection is None:
            return self._attempt(now_s)
        self._injection = injection
        return self._start_fault(now_s, injection)

    def _rate_wait_s(self, limit: RateLimit, now_s: float) -> float:
        return limit.take(self._call, now_s)

    def _route(self, now_s: float) -> Step | None:
        """Choose the route and compute the deadline.

        Return a refusal if that fails; otherwise None.
        """
        upstream, call = self._upstream, self._call
        leg = upstream.only
        if leg is None:
            routed = upstream.config.routes.route(call, self._environment.rng)
            if routed is None:
                return self._refuse(Reason.NO_ROUTE, now_s)
            allowed = upstream.allowed_part(upstream.leg(routed), call)
            if isinstance(allowed, str):
                return self._refuse(Reason.DENIED, now_s, detail=allowed)
            leg = allowed
        self._leg = leg
        if leg.routed.version is not None and upstream.name == self._name:  # not a fallback
            self._uncounted = leg.routed
        timeouts = leg.timeouts
        if upstream.config.peer_timeouts is not None and call.source:
            timeouts = upstream.config.peer_timeouts
        self._timeouts = timeouts
        try:
            until_s = deadline_s(call, timeouts, now_s)
        except BadDeadline as error:
            return self._refuse(Reason.BAD_REQUEST, now_s, detail=error.message)
        if until_s < self.deadline_s:  # noqa: PLR1730 - once a call, where `min` costs more
            self.deadline_s = until_s
        self._tries = leg.retry.begin(call, now_s, self.deadline_s)
        self._classify_deadline(now_s)
        return None

    def _classify_deadline(self, now_s: float) -> None:
        """Note whether the caller leaves much less time than the call's own timeouts."""
        limit_s, ends_s = self._timeouts.request_s or math.inf, self.deadline_s
        if ends_s == math.inf:  # Headers that are not heeded here are passed on as they are.
            with suppress(BadDeadline):
                ends_s = now_s + caller_limit_s(self._call.headers)
        if ends_s < now_s + limit_s:
            limit_s = min(limit_s, self._own_s - self._began_s)
            self._short = deadline_class(ends_s - self._began_s, limit_s)

    def _start_fault(self, now_s: float, injection: Injection) -> Step:
        """Wait for an injected delay, if there is one."""
        if injection.delay_s > 0.0:
            until_s = min(now_s + injection.delay_s, self.deadline_s)
            return Wait(WaitFor.FAULT, until_s)
        return self._after_fault(now_s)

    def _after_fault(self, now_s: float) -> Step:
        """Continue after the wait for an injected fault."""
        injection = self._injection
        if injection is None:
            return self._attempt(now_s)
        if injection.blackhole is not None:
            return self._blackhole(now_s, injection.blackhole)
        self._injection = None
        self._sent = self._sent or injection.begun
        if injection.outage is not None:
            reason, detail = injection.outage.value
            return self._fail(reason, now_s, detail=detail)
        if injection.abort is not None:
            return self._refuse(Reason.FAULT, now_s, status=injection.abort.status)
        self._bandwidth = injection.bandwidth
        return self._attempt(now_s)

    def _blackhole(self, now_s: float, hole: Blackhole) -> Step:
        """Hold the call until its deadline, or for `hold_s` without one. Then reset it."""
        if not self._in_blackhole:
            self._in_blackhole = True
            limited = not math.isinf(self.deadline_s)
            until_s = self.deadline_s if limited else now_s + hole.hold_s
            if until_s > now_s:
                return Wait(WaitFor.FAULT, until_s)
        return self._refuse(Reason.FAULT, now_s, status=0, detail="blackhole")

    # -- attempts ------------------------------------------------------------------------------

    def _attempt(self, now_s: float) -> Step:
        """Ask for a place at the first target that can be called."""
        if now_s >= self.deadline_s:
            return self._fail(Reason.DEADLINE, now_s)
        leg = self._leg
        assert leg is not None
        states = usable(leg, now_s) if leg.routed.destination.standby else leg.states
        for state in states:
            if state.has_healthy and state.would_admit(now_s, self._short, self._call):
                break
        else:
            # Instances that are not healthy are better than none, once no target has others.
            found = (
                each
                for each in states
                if each.has_instances and each.would_admit(now_s, self._short, self._call)
            )
            last = next(found, None)
            if last is None:
                return self._fail_unavailable(states, now_s)
            state = last
        if self._uncounted is not None and state is not states[0]:
            self._report_version(None, refused=states[0].is_shut(now_s))
        self._state = state
        self._place = place = state.bulkhead.enter(
            now_s, self.deadline_s, upgrade=self._call.upgrade
        )
        if place.stage is _ADMITTED:
            return self._send(state, now_s)
        if place.stage is PlaceStage.WAITING:
            self._stage = _QUEUED
            state.wait(place, self._wake)
            return Wait(WaitFor.PLACE, place.until_s)
        return self._fail_overloaded(now_s)

    def _resume_queued(self, now_s: float) -> Step:
        """Continue a call that waits for the bulkhead; if it must wait on, return the same step."""
        state, place = self._state, self._place
        assert state is not None
        assert place is not None
        if place.stage is PlaceStage.WAITING:
            if now_s < place.until_s:
                return self.step
            state.give_up(place)
        if place.stage is not _ADMITTED:
            self.step = self._fail_overloaded(now_s)
        elif now_s >= self.deadline_s:
            self._leave_bulkhead(Sample.IGNORED, now_s)
            self._report_version(None)
            self.step = self._fail(Reason.DEADLINE, now_s)
        else:
            self.step = self._send(state, now_s)
        return self.step

    def _send(self, state: TargetState, now_s: float) -> Step:
        """Choose an instance, after the bulkhead has admitted the call.

        Without an instance, the call leaves the bulkhead and fails.
        """
        leg, tries = self._leg, self._tries
        assert leg is not None
        assert tries is not None
        assignment = state.take(self._call, now_s, tries.avoid, self._short)
        if assignment is None:
            self._leave_bulkhead(Sample.IGNORED, now_s)
            if self._leave(state, now_s):
                return self._attempt(now_s)
            return self._fail_unavailable((state,), now_s)
        self._assignment = assignment
        self._stage = _SENT
        self._sent_s = now_s
        self.attempts += 1
        key = assignment.instance.key
        timeout_s = tries.began(key, now_s)
        self._environment.sink(
            AttemptBegan(self._upstream.name, state.target.id, key, self.attempts)
        )
        return Send(
            assignment.instance,
            state.target,
            leg.routed,
            self.attempts,
            timeout_s,
            self.deadline_s,
            self._bandwidth,
        )

    def _leave(self, state: TargetState, now_s: float) -> bool:
        """Send further attempts to the other targets (`failover`); False if there are none."""
        rest = self._leg and rest_of(
            self._leg, state, self._call, self.attempts, now_s, self._short
        )
        if rest is not None:
            self._leg = rest
            self._report_version(None, refused=True)
        return rest is not None

    def _schedule_retry(self, wait_s: float, now_s: float) -> Step:
        """Wait before a retry."""
        self._environment.sink(Repeated(self._upstream.name, wait_s))
        if wait_s <= 0.0:
            return self._attempt(now_s)
        self._stage = _PAUSED
        return Wait(WaitFor.REPEAT, now_s + wait_s)

    # -- ends ----------------------------------------------------------------------------------

    def _settle(self, outcome: Outcome, now_s: float) -> Step:
        """Decide what the caller gets after the last attempt.

        A response is passed on: the call stays open until `close`, and keeps its instance. A
        fallback replaces a status of 500 or above, or a missing response.
        """
        if outcome.failure is None:
            bad = outcome.status >= 500
            found = self._find_fallback(Reason.UPSTREAM_FAILED, now_s) if bad else None
            if found is not None:
                self._release(outcome, now_s)
                return self._use_fallback(found, Reason.UPSTREAM_FAILED, now_s)
            self._stage = _SERVING
            self._outcome = outcome
            assert self._leg is not None
            if self._state is not None and self._place is not None:
                self._state.stream(self._place, now_s, upgraded=outcome.status == SWITCHED)
            return Done(self._leg.routed, self._bandwidth)
        self._release(outcome, now_s)
        if now_s >= self.deadline_s:
            return self._fail(Reason.DEADLINE, now_s)
        late = outcome.failure is _TIMEOUT
        step = self._fail(
            Reason.UPSTREAM_FAILED,
            now_s,
            status=504 if late else None,
            detail=outcome.failure.value,
        )
        return replace(step, cause=outcome.cause) if isinstance(step, Refusal) else step

    def _fail_unavailable(self, states: Sequence[TargetState], now_s: float) -> Step:
        """Fail because no target can be called: breakers are open, or there are no instances."""
        if self._uncounted is not None:
            self._report_version(None, refused=states[0].is_shut(now_s))
        waits_s = [
            state.retry_after_s(now_s, self._short) for state in states if state.has_instances
        ]
        targets = [state.target for state in states]
        if waits_s:
            names = ",".join(each.name for each in targets[:NAMED_MAX])
            return self._fail(Reason.CIRCUIT_OPEN, now_s, retry_after_s=min(waits_s), detail=names)
        return self._fail(Reason.NO_INSTANCE, now_s, detail=missing(targets))

    def _fail_overloaded(self, now_s: float) -> Step:
        """Fail because there is no place in the bulkhead and its queue."""
        self._report_version(None)
        place, self._place = self._place, None
        if now_s >= self.deadline_s:
            return self._fail(Reason.DEADLINE, now_s)
        overload = place.overload if place is not None else None
        return self._fail(Reason.OVERLOAD, now_s, detail=overload.value if overload else "")

    def _fail(
        self,
        reason: Reason,
        now_s: float,
        *,
        status: int | None = None,
        retry_after_s: float = 0.0,
        detail: str = "",
    ) -> Step:
        """Use a fallback if there is one, otherwise refuse the call.

        The call must have left the bulkhead and given back its instance.
        """
        found = self._find_fallback(reason, now_s)
        if found is not None:
            return self._use_fallback(found, reason, now_s)
        return self._refuse(
            reason, now_s, status=status, retry_after_s=retry_after_s, detail=detail
        )

    def _find_fallback(self, reason: Reason, now_s: float) -> Upstream | Answer | None:
        """Return another upstream or a response as a fallback; None if there is none.

        Adds each service to `_tried`, so that fallbacks can't form a loop.
        """
        fallback = self._upstream.fallback
        while fallback is not None and len(self._tried) <= HOPS_MAX:
            found = fallback.decide(
                self._call, self._target, reason, now_s, sent=self._sent, tried=self._tried
            )
            if not isinstance(found, OtherService):
                return found
            self._tried.add(found.service)
            if not self._replayable:
                continue  # The request can't be sent again.
            other = self._generation.upstreams.get(upstream_name(found))
            if other is not None:
                return other
        return None

    def _use_fallback(self, found: Upstream | Answer, reason: Reason, now_s: float) -> Step:
        """End the call with a fallback response, or send it to the other upstream."""
        if isinstance(found, Answer):
            self._end(Result.FELL_BACK, reason, found.status, now_s)
            return Substitute(found, reason)
        if self._tries is not None:
            self._tries.abandoned()
        self._upstream, self._uncounted = found, None
        return self._route(now_s) or self._attempt(now_s)

    def _refuse(
        self,
        reason: Reason,
        now_s: float,
        *,
        status: int | None = None,
        retry_after_s: float = 0.0,
        detail: str = "",
    ) -> Step:
        """End the call with an error; `status` None stands for the usual status of the reason."""
        code = STATUSES[reason] if status is None else status
        if self._tries is not None:
            self._tries.abandoned()
        self._end(Result.REFUSED, reason, code, now_s)
        return Refusal(reason, code, retry_after_s, detail, begun=self._sent)

    def _end(self, result: Result, reason: Reason | None, status: int, now_s: float) -> None:
        """Mark the call as over, and report it once."""
        self._stage = _OVER
        self._generation.calls -= 1
        datacenter = self._call.source_datacenter
        self._environment.sink(
            CallEnded(
                self._name,
                self._leg.routed.route if self._leg is not None else "",
                self._call.source,
                result,
                reason,
                status,
                self.attempts,
                now_s - self._began_s,
                "" if datacenter == LOCAL else datacenter,
            )
        )

    # -- what a call holds ---------------------------------------------------------------------

    def _report_attempt(
        self, state: TargetState, assignment: Assignment, outcome: Outcome | None
    ) -> None:
        name, key = self._upstream.name, assignment.instance.key
        self._environment.sink(AttemptEnded(name, state.target.id, key, outcome, self._call))

    def _report_version(self, outcome: Outcome | None, *, refused: bool = False) -> None:
        """Report the first result of a call to a service in a rollout. Later ones are ignored."""
        routed, self._uncounted = self._uncounted, None
        if routed is None or routed.version is None or (outcome and outcome.blocked):
            return
        call, service = self._call, routed.destination.targets[0].service
        sticky = self._upstream.config.routes.sticky_number(call, self._environment.rng)
        self._environment.sink(
            VersionCalled(
                service, routed.route, call.source, routed.version, outcome, refused, sticky
            )
        )

    def _release(self, outcome: Outcome, now_s: float, *, ignored: bool = False) -> None:
        """Give back the instance and the place, if the call holds them."""
        assignment, self._assignment = self._assignment, None
        if assignment is not None and self._state is not None:
            self._state.give_back(assignment, outcome, now_s)
        self._leave_bulkhead(
            Sample.IGNORED if ignored else _sample(outcome), now_s, outcome.duration_s
        )

    def _leave_bulkhead(self, sample: Sample, now_s: float, took_s: float = 0.0) -> None:
        place, self._place = self._place, None
        if place is not None and self._state is not None:
            self._state.leave(place, sample, now_s, took_s)


def _sample(outcome: Outcome) -> Sample:
    """Return what a result tells an adaptive limit about the capacity of the service."""
    if outcome.blame is not _SERVICE:
        return Sample.IGNORED
    if outcome.failure is _TIMEOUT or outcome.status in _TOO_MUCH:
        return Sample.DROPPED
    return Sample.IGNORED if outcome.failed else _MEASURED
