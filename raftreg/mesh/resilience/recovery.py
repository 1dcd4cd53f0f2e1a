"""Distribution of the time until a failed service recovers, estimated from single calls.

A failed call only sees an interval in which the failure ended: after the last retry that failed
(`low`), and before the first that succeeded (`high`), or never while the call lasted. Counting
`high` as the time of recovery would overestimate it after a long wait, and ignoring calls that
never succeeded would assume that all failures end. So both ends are kept, as counts of intervals on
a fixed grid of delays, which can be added in any order. The share of failures that have ended by
each delay is their nonparametric maximum likelihood estimate, computed by Turnbull's
self-consistency iteration (B. W. Turnbull, "The Empirical Distribution Function with Arbitrarily
Grouped, Censored and Truncated Data", J. R. Statist. Soc. B 38, 1976).
"""

import math
from collections.abc import Mapping
from itertools import accumulate
from typing import Final

import msgspec

from raftreg.errors import InvalidRequest
from raftreg.mesh.histogram import bucket_of, upper_bound_s

DELAY_MIN_S: Final = 0.001
DELAY_MAX_S: Final = 60.0
_FIRST: Final = bucket_of(DELAY_MIN_S)


def delay_of(delay_s: float) -> int:
    """Return the index of a delay on the grid, from 0. A step is two histogram buckets, or 22 %.

    Raises:
        ValueError: The delay is not a number.
    """
    return min(max((bucket_of(delay_s) - _FIRST + 1) // 2, 0), DELAYS - 1)


def delay_s(place: int) -> float:
    """Return the greatest delay, in seconds, at an index of the grid."""
    return upper_bound_s(_FIRST + 2 * place)


DELAYS: Final = 1 + (bucket_of(DELAY_MAX_S) - _FIRST + 1) // 2
#: Index of failures that did not end while the call lasted.
NEVER: Final = DELAYS
#: Number of possible intervals.
INTERVALS_MAX: Final = (DELAYS + 1) * (DELAYS + 2) // 2
WEIGHT_MAX: Final = 1e12
#: Smaller weights are dropped.
_WEIGHT_MIN: Final = 0.01
#: The iteration converges slowly. The error after these rounds is smaller than the noise.
_ROUNDS_MAX: Final = 80
_CHANGE_MIN: Final = 1e-4
_VERSION: Final = 1


class Recoveries:
    """Counts of the intervals in which failures ended. The counts are weights that can decay."""

    __slots__ = ("weights",)

    def __init__(self, weights: Mapping[tuple[int, int], float] | None = None) -> None:
        self.weights: dict[tuple[int, int], float] = dict(weights or {})

    @property
    def weight(self) -> float:
        """Sum of all weights: the number of failures, of which old ones count less."""
        return math.fsum(self.weights.values())

    def observe(self, failed_s: float | None, succeeded_s: float | None) -> None:
        """Count a failure. Without any retry there is nothing to count.

        Args:
            failed_s: Start of the last failed retry, in seconds after the failure; None if none
                failed.
            succeeded_s: Start of the first successful retry, in the same way; None if none
                succeeded.
        """
        if failed_s is None and succeeded_s is None:
            return
        high = NEVER if succeeded_s is None else delay_of(succeeded_s)
        # It still failed at this index, so it ended at a later one. If intervals could overlap, a
        # retry that fails every other time would look like one that always succeeds.
        low = 0 if failed_s is None else min(delay_of(failed_s) + 1, high)
        self.weights[low, high] = self.weights.get((low, high), 0.0) + 1.0

    def merge(self, other: Recoveries) -> None:
        """Add the counts of another object."""
        for interval, weight in other.weights.items():
            total = self.weights.get(interval, 0.0) + weight
            self.weights[interval] = min(total, WEIGHT_MAX)

    def decay(self, factor: float) -> None:
        """Multiply all weights. Intervals with a weight near 0 are dropped.

        Args:
            factor: From 0 to 1.
        """
        decayed = {interval: weight * factor for interval, weight in self.weights.items()}
        self.weights = {key: weight for key, weight in decayed.items() if weight >= _WEIGHT_MIN}

    def curve(self) -> tuple[float, ...]:
        """Return the share of failures that ended by each delay of the grid; all 0 without data.

        Between the delays that calls have tried the estimate is not unique. It then grows evenly,
        so that a plan can try such a delay. O(rounds * intervals): 10 to 50 ms for a full table,
        too slow for the path of a call.
        """
        if not self.weights:
            return (0.0,) * DELAYS
        shares = [1.0 / (DELAYS + 1)] * (DELAYS + 1)
        for _ in range(_ROUNDS_MAX):
            fresh = self._consistent(shares)
            change = max(abs(one - other) for one, other in zip(shares, fresh, strict=True))
            shares = fresh
            if change < _CHANGE_MIN:
                break
        return tuple(min(total, 1.0) for total in accumulate(shares[:DELAYS]))

    def _consistent(self, shares: list[float]) -> list[float]:
        """Run one round: distribute each failure over its interval in proportion to the shares."""
        sums = [0.0, *accumulate(shares)]
        steps = [0.0] * (DELAYS + 2)
        total = 0.0
        for (low, high), weight in self.weights.items():
            inside = sums[high + 1] - sums[low]
            if inside <= 0:  # underflow
                continue
            steps[low] += weight / inside
            steps[high + 1] -= weight / inside
            total += weight
        densities = accumulate(steps[: DELAYS + 1])
        raw = [share * max(density, 0.0) for share, density in zip(shares, densities, strict=True)]
        scale = sum(raw)
        return [share / scale for share in raw] if scale > 0 and total > 0 else shares

    def to_wire(self) -> WireRecoveries:
        """Return the form that reports contain."""
        rows = [(low, high, weight) for (low, high), weight in sorted(self.weights.items())]
        return WireRecoveries(version=_VERSION, rows=tuple(rows))


class WireRecoveries(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """Recoveries in a report.

    Attributes:
        version: 1.
        rows: First and last index of an interval, and its weight.
    """

    version: int
    rows: tuple[tuple[int, int, float], ...]


def from_wire(plain: WireRecoveries) -> Recoveries:
    """Read recoveries from a report.

    Raises:
        InvalidRequest: An interval or a weight is out of range, or there are too many.
    """
    if plain.version != _VERSION:
        raise InvalidRequest(f"recoveries: version {plain.version} is not known")
    if len(plain.rows) > INTERVALS_MAX:
        raise InvalidRequest(f"recoveries: {len(plain.rows)} intervals")
    found = Recoveries()
    for low, high, weight in plain.rows:
        if not (0 <= low <= high <= NEVER and 0 < weight <= WEIGHT_MAX):
            raise InvalidRequest(f"recoveries: interval {low} to {high} with weight {weight}")
        if (low, high) in found.weights:
            raise InvalidRequest(f"recoveries: interval {low} to {high} twice")
        found.weights[low, high] = weight
    return found
