"""Health of one check as a pure state machine: results and time in, changes of status out.

Three rules apply between the result of a probe and the published status:

1. **Thresholds** (Consul's `SuccessBeforePassing`, `FailuresBeforeWarning`,
   `FailuresBeforeCritical`): a change needs that many results of its kind in a row. A warning
   result counts as a success, as in Consul.
2. **Flap damping** after RFC 2439 (BGP route flap damping): each change to a worse status that rule
   1 lets through adds to a penalty (1 for critical, 1/2 for warning), which halves every
   `half_life_s`. Above `suppress_over` the check is held at the worst status seen: a worse status
   is always published at once, a better one only when the penalty has decayed to `reuse_under`.
   Changes to worse count on meanwhile. The penalty is limited, so that nothing is held longer than
   `hold_max_s` after the last one. One outage, or four in a minute, hold nothing.
3. **TTL**: a TTL check that its owner does not renew within its TTL becomes critical (`TTL
   expired`). A status that the owner sets (pass, warn, fail) is published as it is, without
   thresholds or damping.

A check starts critical unless its definition names another status, or its former status is known
(the check was registered again, or the agent restarted while its last result still counts).
"""

import math

import msgspec

from raftreg.core.expiry.lease import left_s
from raftreg.model import Status
from raftreg.schema.catalog.checks import CheckDefinition

DEREGISTER_AFTER_MIN_S = 60.0
TTL_EXPIRED = "TTL expired"

SEVERITY = {Status.PASSING: 0, Status.WARNING: 1, Status.CRITICAL: 2}
_FALL_PENALTY = {Status.PASSING: 0.0, Status.WARNING: 0.5, Status.CRITICAL: 1.0}


class CheckResult(msgspec.Struct, frozen=True):
    """Result of one probe."""

    status: Status
    output: str = ""


class Thresholds(msgspec.Struct, frozen=True, kw_only=True):
    """Number of results in a row that a change needs; 0 counts as 1.

    Attributes:
        success_before_passing: Passing or warning results before the check leaves critical.
        failures_before_warning: Critical results before the check shows warning; 0: it never does,
            as critical comes first.
        failures_before_critical: Critical results before the check shows critical.
    """

    success_before_passing: int = 0
    failures_before_warning: int = 0
    failures_before_critical: int = 0


def thresholds_of(definition: CheckDefinition) -> Thresholds:
    """Return the thresholds of a definition."""
    return Thresholds(
        success_before_passing=definition.success_before_passing,
        failures_before_warning=definition.failures_before_warning,
        failures_before_critical=definition.failures_before_critical,
    )


class Damping(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of flap damping; see the docstring of this module."""

    half_life_s: float = 60.0
    suppress_over: float = 4.0
    reuse_under: float = 1.0
    hold_max_s: float = 180.0

    @property
    def ceiling(self) -> float:
        """Largest penalty. It decays to `reuse_under` in `hold_max_s`."""
        return self.reuse_under * math.exp2(self.hold_max_s / self.half_life_s)


class FlapMeter:
    """Decaying penalty of one check.

    Args:
        damping: The settings.
        now_s: Present time, in seconds of any monotonic clock.
    """

    def __init__(self, damping: Damping, now_s: float) -> None:
        self._damping = damping
        self._penalty = 0.0
        self._at_s = now_s
        self._suppressed = False

    def penalty(self, now_s: float) -> float:
        """Return the penalty, decayed until now."""
        return self._penalty * math.exp2(-(now_s - self._at_s) / self._damping.half_life_s)

    def fell(self, to: Status, now_s: float) -> None:
        """Count a change to a worse status, whether it is published or not."""
        grown = self.penalty(now_s) + _FALL_PENALTY[to]
        self._penalty = min(grown, self._damping.ceiling)
        self._at_s = now_s
        if self._penalty > self._damping.suppress_over:
            self._suppressed = True

    def suppressed(self, now_s: float) -> bool:
        """Return whether a better status has to wait."""
        if self._suppressed and self.penalty(now_s) <= self._damping.reuse_under:
            self._suppressed = False
        return self._suppressed

    def held_for_s(self, now_s: float) -> float:
        """Return the seconds until a better status may be published, without further failures."""
        if not self.suppressed(now_s):
            return 0.0
        ratio = self.penalty(now_s) / self._damping.reuse_under
        return self._damping.half_life_s * math.log2(ratio)


class CheckMachine:
    """The status of one check.

    Args:
        thresholds: Number of results in a row that a change needs.
        now_s: Present time, in seconds of the clock that all later calls use.
        status: Initial status.
        output: Initial output.
        ttl_s: TTL in seconds for TTL checks; 0 for others. The first TTL starts now.
        damping: Settings of flap damping; None: the defaults.

    Attributes:
        critical_since_s: Time at which the status became critical; None while it is another.
        ttl_deadline_s: Time at which the TTL ends; None for other checks, and after it has ended.
    """

    def __init__(
        self,
        thresholds: Thresholds,
        now_s: float,
        *,
        status: Status = Status.CRITICAL,
        output: str = "",
        ttl_s: float = 0.0,
        damping: Damping | None = None,
    ) -> None:
        self.status = status
        self.output = output
        self.critical_since_s = now_s if status is Status.CRITICAL else None
        self.ttl_deadline_s = now_s + ttl_s if ttl_s > 0 else None
        self._thresholds = thresholds
        self._ttl_s = ttl_s
        self._meter = FlapMeter(damping or Damping(), now_s)
        self._successes = 0
        self._failures = 0
        self._settled = status  # after thresholds, before damping
        self._worst_held = Status.PASSING

    def reconfigure(self, thresholds: Thresholds, ttl_s: float, from_s: float) -> None:
        """Apply a new definition; its TTL starts at `from_s`. Status, counters and penalty stay."""
        self._thresholds = thresholds
        self._ttl_s = ttl_s
        self.ttl_deadline_s = from_s + ttl_s if ttl_s > 0 else None

    def observe(self, result: CheckResult, now_s: float) -> bool:
        """Apply the result of a probe. Return True if the published status changed."""
        settled, pending = self._by_thresholds(result.status)
        if SEVERITY[settled] > SEVERITY[self._settled]:
            self._meter.fell(settled, now_s)
        self._settled = settled
        target, held = self._by_damping(settled, now_s)
        self.output = result.output + pending + held
        return self._publish(target, now_s)

    def set_status(self, status: Status, output: str, now_s: float) -> bool:
        """Publish a status set by the check's owner, and restart the TTL.

        Return True if it changed.
        """
        self.output = output
        self._settled = status
        if self._ttl_s > 0:
            self.ttl_deadline_s = now_s + self._ttl_s
        return self._publish(status, now_s)

    def prolong(self, now_s: float) -> None:
        """Restart a running TTL, and the time until deregistration. The status stays."""
        if self.ttl_deadline_s is not None:
            self.ttl_deadline_s = now_s + self._ttl_s
        if self.critical_since_s is not None:
            self.critical_since_s = now_s

    def resume(self, check: CheckDefinition, after_s: float, passed_s: float) -> None:
        """Count the time for which a new check was critical before this process took it over."""
        if self.critical_since_s is not None:
            period_s = check.ttl_s or check.interval_s * max(1, check.success_before_passing)
            self.critical_since_s -= after_s - left_s(after_s, passed_s, period_s)

    def expire(self, now_s: float) -> bool:
        """Make a TTL check critical if its TTL is over. Return True if the status changed."""
        if self.ttl_deadline_s is None or now_s < self.ttl_deadline_s:
            return False
        return self.outdate(now_s)

    def outdate(self, now_s: float) -> bool:
        """Make the check critical, as its last result is too old. Return True if that is new."""
        self.ttl_deadline_s = None
        self.output = TTL_EXPIRED if self._ttl_s else ""
        self._settled = Status.CRITICAL
        return self._publish(Status.CRITICAL, now_s)

    def deregister_due(self, after_s: float, now_s: float) -> bool:
        """Return whether the check has been critical for `after_s` seconds (at least a minute)."""
        if after_s <= 0 or self.critical_since_s is None:
            return False
        return now_s - self.critical_since_s >= max(after_s, DEREGISTER_AFTER_MIN_S)

    def _by_thresholds(self, seen: Status) -> tuple[Status, str]:
        """Return the status that the thresholds allow, and a note if a change has to wait."""
        if seen is Status.CRITICAL:
            self._successes, self._failures = 0, self._failures + 1
            return self._after_failure()
        self._successes, self._failures = self._successes + 1, 0
        needed = max(1, self._thresholds.success_before_passing)
        if self._successes >= needed or self._settled is seen:
            return seen, ""
        return self._settled, f" (success {self._successes} of {needed} before {seen.value})"

    def _after_failure(self) -> tuple[Status, str]:
        """Return the status after a failed probe, never a better one than before, and a note."""
        needed = max(1, self._thresholds.failures_before_critical)
        if self._failures >= needed or self._settled is Status.CRITICAL:
            return Status.CRITICAL, ""
        note = f" (failure {self._failures} of {needed} before critical)"
        warn_at = self._thresholds.failures_before_warning
        if 0 < warn_at <= self._failures:
            return Status.WARNING, note
        return self._settled, note

    def _by_damping(self, target: Status, now_s: float) -> tuple[Status, str]:
        """Return `target`, or a worse status while the check flaps, and a note."""
        if not self._meter.suppressed(now_s):
            self._worst_held = Status.PASSING
            return target, ""
        self._worst_held = max(self._worst_held, self.status, target, key=SEVERITY.__getitem__)
        if self._worst_held is target:
            return target, ""
        wait_s = math.ceil(self._meter.held_for_s(now_s))
        return self._worst_held, f" (flapping: held {self._worst_held.value} for {wait_s}s)"

    def _publish(self, status: Status, now_s: float) -> bool:
        if status is self.status:
            return False
        self.status = status
        self.critical_since_s = now_s if status is Status.CRITICAL else None
        return True
