"""Plans for retries, learned from the duration of earlier failures of a service.

Let F(t) be the share of failures that have ended t seconds after a call met them (`recovery`). A
plan is a list of delays t1 < t2 < ... after the failure; the call is retried at these times until
it succeeds. Its value, in recovered calls, is

    F(tn)  -  try_cost * E[retries]  -  wait_cost_per_s * E[seconds until the last retry made]

So `try_cost` is the least probability of success that justifies the load of a retry, and
`wait_cost_per_s` is the value of a second of the caller's time. The retry at t2 is made only if the
one at t1 failed, with probability 1 - F(t1). So the value is a sum over pairs of neighbours:

    F(tj) - F(ti)  -  (1 - F(ti)) * (try_cost + wait_cost_per_s * (tj - ti))

Dynamic programming over the grid of delays finds the best plan of at most n retries exactly (a
shortest path of at most n edges). If no retry is worth its cost, the plan is empty.

A plan only learns from the delays that it tries. So a small share of the failed calls is retried at
random times, spread evenly over the orders of magnitude up to the horizon. This finds a plan where
the default gives up too soon, and notices changes. Until there are enough failures, all other calls
use exponential backoff. The weight of old failures decays.

The model assumes an outage: once it has ended, calls succeed. If each attempt fails independently,
time has no influence. A plan then recovers about as many calls as the default, but can wait longer
than necessary, and may omit the second retry if most attempts fail.
"""

import math
from collections.abc import Sequence

import msgspec

from raftreg.core.config.entries.mesh_settings import BackoffSettings, LearnSettings
from raftreg.mesh.resilience.backoff import backoff_bound_s
from raftreg.mesh.resilience.recovery import (
    DELAY_MIN_S,
    DELAYS,
    Recoveries,
    delay_of,
    delay_s,
)
from raftreg.mesh.stats.traffic_json import CurvePointJson, LearnedJson, PlanJson, milliseconds
from raftreg.mesh.types import Randomness


class Plan(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """Times of retries, with the expected result. Sent as a list of its fields in this order.

    Attributes:
        delays_s: Seconds after the first failure; empty: no retry.
        recovered_share: Share of failures that it recovers.
        repeats_expected: Mean number of retries for a failed call.
        wait_expected_s: Mean time until the last retry that is made, in seconds.
    """

    delays_s: tuple[float, ...]
    recovered_share: float
    repeats_expected: float
    wait_expected_s: float


def expected(delays_s: Sequence[float], curve: Sequence[float]) -> Plan:
    """Return a plan with its expected result.

    Args:
        delays_s: Times of retries in seconds after the failure, ascending.
        curve: Share of ended failures by each delay of the grid.
    """
    recovered = repeats = waited_s = before_s = 0.0
    for at_s in delays_s:
        repeats += 1 - recovered
        waited_s += (1 - recovered) * (at_s - before_s)
        before_s = at_s
        recovered = max(recovered, curve[delay_of(at_s)])
    return Plan(
        delays_s=tuple(delays_s),
        recovered_share=recovered,
        repeats_expected=repeats,
        wait_expected_s=waited_s,
    )


def best_plan(curve: Sequence[float], settings: LearnSettings) -> Plan:
    """Return the plan with the greatest value, as defined above. O(retries * delays**2).

    Args:
        curve: Share of ended failures by each of the `DELAYS` delays of the grid, ascending.
        settings: Costs and limits.
    """
    latest_s = settings.horizon_s / (1 + settings.jitter)
    # Index 0 of these lists is the failure itself; all indexes of the grid are shifted by one.
    times_s = [0.0, *(at_s for at_s in map(delay_s, range(DELAYS)) if at_s <= latest_s)]
    shares = [0.0, *curve[: len(times_s) - 1]]
    worth = [0.0] * len(times_s)
    choices: list[list[int]] = []
    for _ in range(settings.retries_max):
        worth, chosen = _one_more(times_s, shares, worth, settings)
        choices.append(chosen)
    delays_s: list[float] = []
    place = 0
    for chosen in reversed(choices):
        place = chosen[place]
        if not place:
            break
        delays_s.append(times_s[place])
    return expected(delays_s, curve)


def _one_more(
    times_s: Sequence[float],
    shares: Sequence[float],
    later: Sequence[float],
    settings: LearnSettings,
) -> tuple[list[float], list[int]]:
    """Allow one more retry: the step of the dynamic programming in `best_plan`.

    Args:
        times_s: Delay of each index in seconds; index 0 is the failure itself.
        shares: Share of the failures that have ended by each delay.
        later: For each index, the value of the best plan after a retry at that time, with one retry
            less than now.
        settings: Costs.

    Returns:
        For each index, the value of the best plan after an attempt at that time, and the index of
        that plan's first retry. Both are 0 if no further retry is worth its cost.
    """
    best = [0.0] * len(times_s)
    chosen = [0] * len(times_s)
    for before, before_s in enumerate(times_s):
        left = 1 - shares[before]
        for place in range(before + 1, len(times_s)):
            waited_s = times_s[place] - before_s
            cost = left * (settings.try_cost + settings.wait_cost_per_s * waited_s)
            value = shares[place] - shares[before] - cost + later[place]
            if value > best[before]:
                best[before], chosen[before] = value, place
    return best, chosen


class RetryPlanner:
    """Plans the retries of calls to one service.

    In a sidecar it counts what calls observed, and sends it to the registry by `take`. The registry
    merges the counts of all sidecars in a planner of its own. Its plan comes back through `adopt`,
    and replaces the one that the sidecar made. `observe` and `schedule` are O(1). `turn` is slow,
    and must be called by a timer.

    Args:
        settings: Costs and limits.
    """

    __slots__ = ("_adopted", "_fresh", "_own", "_sums", "_turned_s", "settings")

    def __init__(self, settings: LearnSettings) -> None:
        self.settings = settings
        self._fresh = Recoveries()
        self._sums = Recoveries()
        self._own: Plan | None = None
        self._adopted: Plan | None = None
        self._turned_s: float | None = None

    @property
    def plan(self) -> Plan | None:
        """The plan of the registry, otherwise the own one; None: exponential backoff."""
        return self._adopted or self._own

    @property
    def failures(self) -> float:
        """Number of failures. Old ones count less."""
        return self._sums.weight

    def observe(self, failed_s: float | None, succeeded_s: float | None) -> None:
        """Count the failure of a call. See `Recoveries.observe`."""
        self._fresh.observe(failed_s, succeeded_s)
        self._sums.observe(failed_s, succeeded_s)

    def merge(self, other: Recoveries) -> None:
        """Add the counts of a sidecar."""
        self._sums.merge(other)

    def take(self) -> Recoveries:
        """Return the counts since the last call of this method, for the registry."""
        taken, self._fresh = self._fresh, Recoveries()
        return taken

    def adopt(self, plan: Plan | None) -> None:
        """Use the registry's plan; None: the registry has none.

        Delays beyond the own limits are left out.
        """
        if plan is not None:
            limit_s = self.settings.horizon_s
            delays_s = [at_s for at_s in plan.delays_s if 0 <= at_s <= limit_s]
            kept = tuple(sorted(delays_s))[: self.settings.retries_max]
            plan = msgspec.structs.replace(plan, delays_s=kept)
        self._adopted = plan

    def turn(self, now_s: float) -> None:
        """Let old failures decay and make a new plan, once a window has passed.

        Makes no plan while there is one of the registry. Planning takes 10 to 50 ms.

        Args:
            now_s: Monotonic time in seconds.
        """
        if self._turned_s is None:
            self._turned_s = now_s
        passed_s = now_s - self._turned_s
        if passed_s < self.settings.window_s:
            return
        self._turned_s = now_s
        self._sums.decay(0.5 ** (passed_s / self.settings.half_life_s))
        wanted = self._adopted is None and self._sums.weight >= self.settings.failures_min
        self._own = best_plan(self._sums.curve(), self.settings) if wanted else None

    def schedule(self, rng: Randomness) -> tuple[float, ...] | None:
        """Return the times of retries for a call that failed now; None: exponential backoff.

        Args:
            rng: Decides which calls explore, and extends the delays.

        Returns:
            Seconds after the failure.
        """
        if rng.random() < self.settings.explore_share:
            return self._explore(rng)
        if (plan := self.plan) is None:
            return None
        spread = 1 + self.settings.jitter * rng.random()
        return tuple(at_s * spread for at_s in plan.delays_s)

    def _explore(self, rng: Randomness) -> tuple[float, ...]:
        """Return random times, spread evenly over the orders of magnitude up to the horizon."""
        span = math.log(self.settings.horizon_s / DELAY_MIN_S)
        draws = (rng.random() for _ in range(self.settings.retries_max))
        return tuple(sorted(DELAY_MIN_S * math.exp(draw * span) for draw in draws))

    def statistics(self, service: str, backoff: BackoffSettings) -> LearnedJson:
        """Return the measured failures and the present plan for display.

        Takes 10 to 50 ms, like `turn`.

        Args:
            service: Name of the service.
            backoff: Exponential backoff whose expected result is shown beside that of the plan.
        """
        known = bool(self._sums.weights)
        curve = self._sums.curve()
        default: list[float] = []
        for retry in range(self.settings.retries_max):
            default.append((default[-1] if default else 0.0) + backoff_bound_s(backoff, retry) / 2)
        points = [
            CurvePointJson(DelayMs=milliseconds(delay_s(place)), RecoveredShare=round(share, 4))
            for place, share in enumerate(curve)
            if delay_s(place) <= self.settings.horizon_s
        ]
        return LearnedJson(
            Service=service,
            Failures=round(self.failures, 1),
            FailuresMin=self.settings.failures_min,
            Plan=None if self.plan is None else _plan_json(self.plan),
            Default=_plan_json(expected(default, curve)) if known else None,
            Curve=points if known else [],
        )


def _plan_json(plan: Plan) -> PlanJson:
    return PlanJson(
        DelaysMs=[milliseconds(at_s) for at_s in plan.delays_s],
        RecoveredShare=round(plan.recovered_share, 4),
        RepeatsExpected=round(plan.repeats_expected, 3),
        WaitExpectedMs=milliseconds(plan.wait_expected_s),
    )
