"""Finds slow calls, by the durations of the old version's calls. Pure.

A call is slow if it takes longer than a threshold: the median, or the 90th percentile, of the old
version's calls by the same route. Thresholds are fixed before the calls that they judge.

Hosts differ in speed, and all calls to an instance share its host. So for that difference the
evidence is the number of instances, not of calls: see `slower_by_hosts`.
"""

import math
from typing import Final

import msgspec

from raftreg.mesh.histogram import GAMMA, Histogram
from raftreg.mesh.rollout.measure import Calls

#: Calls of the old version by a route before its thresholds are fixed.
CALLS_MIN: Final = 100
#: Routes with thresholds of their own. Further routes share theirs.
ROUTES_MAX: Final = 64
#: Assumed standard deviation of the hosts' speeds. A limit below twice this value says that the
#: hosts differ less: by half of the limit.
HOST_SPREAD: Final = 0.1
#: Standard deviations that the hosts of two versions differ by in 1 of 200 rollouts.
HOST_DEVIATIONS: Final = 2.6
_OTHERS: Final = "*"


class Thresholds(msgspec.Struct, frozen=True):
    """The longest durations that are not slow, as buckets of `raftreg.mesh.histogram`."""

    p50: int
    p90: int


class ThresholdTable:
    """Thresholds by route, learned from the first calls of the old version."""

    def __init__(self) -> None:
        self._known: dict[str, Thresholds | Histogram] = {}

    def get(self, route: str) -> Thresholds | None:
        """Return the thresholds of a route; None until there were enough calls."""
        found = self._known.get(self._key(route))
        return found if isinstance(found, Thresholds) else None

    def learn(self, route: str, old: Histogram) -> None:
        """Add calls of the old version. They have no effect after the thresholds are fixed."""
        key = self._key(route)
        known = self._known.setdefault(key, Histogram())
        if isinstance(known, Thresholds):
            return
        known.merge(old)
        if known.count >= CALLS_MIN:
            self._known[key] = Thresholds(_bucket_at(known, 0.5), _bucket_at(known, 0.9))

    def _key(self, route: str) -> str:
        return route if route in self._known or len(self._known) < ROUTES_MAX else _OTHERS


def slow_calls(calls: Histogram, threshold: int, limit: float) -> Calls:
    """Count the slow calls, and those that would be slow if each call took longer by a limit.

    Args:
        calls: Durations.
        threshold: Last bucket that is not slow.
        limit: Relative increase of all durations.
    """
    longer = math.log1p(limit) / math.log(GAMMA)  # in buckets
    slow, nearly_slow = 0, 0.0
    for bucket, count in calls.counts.items():
        if bucket > threshold:
            slow += count
        elif bucket + longer > threshold:
            # Durations are taken as evenly spread within a bucket.
            nearly_slow += count * min(bucket + longer - threshold, 1.0)
    return Calls(calls.count, slow, slow + nearly_slow)


def slow_beyond(calls: Histogram, threshold: int, limit: float, wider: float) -> Calls:
    """Count the calls that exceed a threshold by more than a relative limit.

    Those within the `wider` limit are excused.
    """
    slow, slower = (_count_beyond(calls, threshold, each) for each in (limit, wider))
    return Calls(calls.count, slow, excused=max(slow - slower, 0.0))


def _count_beyond(calls: Histogram, threshold: int, limit: float) -> float:
    edge = threshold + math.log1p(limit) / math.log(GAMMA)  # in buckets
    return sum(
        count * min(bucket - edge, 1.0) for bucket, count in calls.counts.items() if bucket > edge
    )


def slower_by_hosts(limit: float, old: int, new: int) -> float:
    """Return the relative increase of latency that the hosts of a version can cause alone.

    Args:
        limit: Relative increase of latency that is too much.
        old: Number of instances of the old version.
        new: Number of instances of the new version.
    """
    spread = min(HOST_SPREAD, limit / 2) * math.sqrt(1 / max(old, 1) + 1 / max(new, 1))
    return math.expm1(HOST_DEVIATIONS * spread)


def _bucket_at(calls: Histogram, share: float) -> int:
    """Return the bucket that a share of the calls does not exceed."""
    rank, seen = share * calls.count, 0
    for bucket in sorted(calls.counts):
        seen += calls.counts[bucket]
        if seen >= rank:
            return bucket
    return 0
