"""Finds slow calls, by the durations of the old version's calls. Pure.

A call is slow if it takes longer than a threshold: the median, or the 90th percentile, of the old
version's calls by the same route. Thresholds are fixed before the calls that they judge.
"""

from __future__ import annotations

import math
from typing import Final

import msgspec

from raftreg.mesh.histogram import GAMMA, Histogram
from raftreg.mesh.rollout.measure import Calls

#: Calls of the old version by a route before its thresholds are fixed.
CALLS_MIN: Final = 100
#: Routes with thresholds of their own. Further routes share theirs.
ROUTES_MAX: Final = 64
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


def _bucket_at(calls: Histogram, share: float) -> int:
    """Return the bucket that a share of the calls does not exceed."""
    rank, seen = share * calls.count, 0
    for bucket in sorted(calls.counts):
        seen += calls.counts[bucket]
        if seen >= rank:
            return bucket
    return 0
