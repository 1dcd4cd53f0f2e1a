"""Histogram of durations in logarithmic buckets, with quantiles accurate to 5 %.

The buckets are those of DDSketch (C. Masson, J. Rim, H. Lee, "DDSketch: A Fast and Fully-Mergeable
Quantile Sketch with Relative-Error Guarantees", VLDB 2019): their limits grow by gamma = (1 +
alpha) / (1 - alpha), and a bucket stands for the value whose relative distance to both limits is
alpha. Here the limits are the same on all hosts and in all versions, and there is a least and a
greatest value. So a histogram has at most `BUCKETS` numbers, and merging gives the same result in
any order.
"""

import math
from collections.abc import Iterable
from typing import Final

import msgspec

from raftreg.errors import InvalidRequest

RELATIVE_ERROR: Final = 0.05
#: All shorter durations are in the first bucket, as no call over a network is that short.
LEAST_S: Final = 10e-6
#: All longer durations are in the last bucket.
GREATEST_S: Final = 3600.0
GAMMA: Final = (1 + RELATIVE_ERROR) / (1 - RELATIVE_ERROR)
_PER_LOG: Final = 1 / math.log(GAMMA)
BUCKETS: Final = 1 + math.ceil(math.log(GREATEST_S / LEAST_S) * _PER_LOG)
#: Greatest count of a bucket in a report: the greatest integer that is exact in all JSON readers.
COUNT_MAX: Final = 2**53 - 1
#: Greatest sum in a report, so that the sum of many reports can still be encoded.
_SUM_NS_MAX: Final = 2**63 - 1
_NS_PER_S: Final = 1_000_000_000
_VERSION: Final = 1


def bucket_of(duration_s: float) -> int:
    """Return the bucket of a duration, from 0 to `BUCKETS` - 1. Negative durations are in bucket 0.

    Raises:
        ValueError: The duration is not a number.
    """
    if duration_s <= LEAST_S:
        return 0
    if duration_s >= GREATEST_S:
        return BUCKETS - 1
    return min(math.ceil(math.log(duration_s / LEAST_S) * _PER_LOG), BUCKETS - 1)


def upper_bound_s(bucket: int) -> float:
    """Return the greatest duration of a bucket in seconds."""
    return LEAST_S * GAMMA**bucket


def value_s(bucket: int) -> float:
    """Return the duration that a bucket stands for, in seconds."""
    return 2 * upper_bound_s(bucket) / (GAMMA + 1)


class Histogram:
    """Counts of durations by bucket.

    Sum and maximum are whole nanoseconds, so that merging is exact in any order, unlike sums of
    floats.
    """

    __slots__ = ("count", "counts", "max_ns", "sum_ns")

    def __init__(self) -> None:
        self.counts: dict[int, int] = {}
        self.count = 0
        self.sum_ns = 0
        self.max_ns = 0

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Histogram):
            return NotImplemented
        return self._parts() == other._parts()

    __hash__ = None  # type: ignore[assignment]  # it changes

    def __repr__(self) -> str:
        return f"Histogram(count={self.count}, p50_s={self.quantile_s(0.5):.4g})"

    def _parts(self) -> tuple[int, int, dict[int, int]]:
        return self.sum_ns, self.max_ns, self.counts

    def observe(self, duration_s: float, count: int = 1) -> None:
        """Count a duration. A negative one counts as 0, one above an hour as an hour.

        Args:
            duration_s: The duration in seconds.
            count: Number of calls with this duration, above 0.

        Raises:
            ValueError: The duration is not a number.
        """
        bucket = bucket_of(duration_s)
        if not 0.0 <= duration_s <= GREATEST_S:
            duration_s = 0.0 if duration_s < 0.0 else GREATEST_S
        duration_ns = int(duration_s * _NS_PER_S + 0.5)
        self.counts[bucket] = self.counts.get(bucket, 0) + count
        self.count += count
        self.sum_ns += duration_ns * count
        self.max_ns = max(self.max_ns, duration_ns)

    def merge(self, other: Histogram) -> None:
        """Add the counts of another histogram."""
        for bucket, count in other.counts.items():
            self.counts[bucket] = self.counts.get(bucket, 0) + count
        self.count += other.count
        self.sum_ns += other.sum_ns
        self.max_ns = max(self.max_ns, other.max_ns)

    def quantile_s(self, share: float) -> float:
        """Return the duration that a share of calls did not exceed, within 5 %; 0 without calls.

        Args:
            share: From 0 to 1. The rank is floor(share * (count - 1)), as in the paper.
        """
        rank = math.floor(share * (self.count - 1))
        seen = 0
        for bucket in sorted(self.counts):
            seen += self.counts[bucket]
            if seen > rank:
                # The bucket can exceed the longest duration, which is known exactly.
                return min(value_s(bucket), self.max_s)
        return 0.0

    @property
    def sum_s(self) -> float:
        """Sum of all durations in seconds."""
        return self.sum_ns / _NS_PER_S

    @property
    def max_s(self) -> float:
        """The longest duration in seconds; 0 if there is none."""
        return self.max_ns / _NS_PER_S

    def to_wire(self) -> WireHistogram:
        """Return the form that reports contain. Numbers above their limit are sent as the limit."""
        steps: list[int] = []
        before = total = 0
        for bucket in sorted(self.counts):
            count = min(self.counts[bucket], COUNT_MAX)
            steps += (bucket - before, count)
            before = bucket
            total += count
        sum_ns = min(self.sum_ns, _SUM_NS_MAX, self.max_ns * total)
        return WireHistogram(
            version=_VERSION, sum_ns=sum_ns, max_ns=self.max_ns, steps=tuple(steps)
        )


class WireHistogram(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """A histogram in a report.

    Attributes:
        version: 1.
        sum_ns, max_ns: Sum and maximum in nanoseconds.
        steps: Alternately the distance to the previous bucket and the count.
    """

    version: int
    sum_ns: int
    max_ns: int
    steps: tuple[int, ...]


def from_wire(plain: WireHistogram) -> Histogram:
    """Read a histogram from a report.

    Raises:
        InvalidRequest: A bucket, a count or a sum is out of range.
    """
    if plain.version != _VERSION:
        raise InvalidRequest(f"histogram: version {plain.version} is not known")
    if len(plain.steps) % 2 or len(plain.steps) > 2 * BUCKETS:
        raise InvalidRequest(f"histogram: {len(plain.steps)} steps")
    found = Histogram()
    bucket = 0
    for step, count in zip(plain.steps[::2], plain.steps[1::2], strict=True):
        bucket += step
        fresh = step > 0 or not found.counts
        if not (fresh and 0 <= bucket < BUCKETS and 0 < count <= COUNT_MAX):
            raise InvalidRequest(f"histogram: bucket {bucket} with count {count}")
        found.counts[bucket] = count
    found.count = sum(found.counts.values())
    found.sum_ns, found.max_ns = _sums(plain, found.count)
    return found


def _sums(plain: WireHistogram, count: int) -> tuple[int, int]:
    most_ns = round(GREATEST_S * _NS_PER_S)
    highest_ns = most_ns if count else 0
    if not 0 <= plain.max_ns <= highest_ns:
        raise InvalidRequest(f"histogram: maximum {plain.max_ns} ns")
    if not plain.max_ns <= plain.sum_ns <= plain.max_ns * count:
        raise InvalidRequest(f"histogram: sum {plain.sum_ns} ns of {count} durations")
    return plain.sum_ns, plain.max_ns


def merged(parts: Iterable[Histogram]) -> Histogram:
    """Return the sum of histograms."""
    total = Histogram()
    for part in parts:
        total.merge(part)
    return total
