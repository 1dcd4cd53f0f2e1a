"""Comparison of a share between two versions: how many of their calls are bad, or slow. Pure.

Calls that count as bad or slow are *hits*. The split gives each call to a version at random. If the
versions are alike, a hit is therefore as likely to be at the new version as any other call.

**Worse.** Take a group of N calls, n of them to the new version, with k hits in all, x of them at
the new version. If the versions are alike, x is hypergeometric. The mean of r^x is then at most
that of both binomial distributions with the same mean (W. Hoeffding, "Probability Inequalities for
Sums of Bounded Random Variables", 1963, section 6), so

    r^x / min((1 + (r-1)·n/N)^k, (1 + (r-1)·k/N)^n)

has a mean of at most 1. So has the product over all groups so far, at any time. By Ville's
inequality such a product ever reaches 1/a with a probability of at most a, however often it is
looked at. The mean over several ratios r has the same property, and finds small and great
differences.

**Alike.** The same kind of test against the opposite assumption, that the share of the new version
is greater by a limit: the likelihood of its calls with the old version's share, divided by their
likelihood with the greater one. If the new version's own share is between the two, it takes the
place of the old version's, so that a difference within the limit passes, too.

All this takes calls as independent. `verdict` adds what bursts and slow hosts require.

All products are kept as sums of logarithms.
"""

import math
from collections.abc import Iterable
from typing import Final

import msgspec

from raftreg.mesh.histogram import COUNT_MAX

#: Ratios between the shares of both versions that are tried.
RATIOS: Final = (1.25, 1.5, 2.0, 4.0, 10.0, 30.0)


class Calls(msgspec.Struct, frozen=True):
    """Calls to one version.

    Attributes:
        count: Number of calls.
        hits: Those that are bad or slow. A call whose duration is about the threshold is a part of
            a hit.
        hits_at_limit: Hits that there would be if the version were worse by the limit.
        excused: Hits of the new version that are evidence, but do not count towards the limit.
    """

    count: int
    hits: float
    hits_at_limit: float = 0.0
    excused: float = 0.0


class Measure(msgspec.Struct):
    """Sums of the calls to both versions. They can be stored and continued.

    Attributes:
        old, new: Number of calls to each version.
        old_hits, new_hits: Hits among them.
        hits_at_limit: Hits that the old version would have if it were worse by the limit.
        excused: See `Calls`.
        log_products: Logarithm of the product for "worse", for each of `RATIOS`.
    """

    old: int = 0
    new: int = 0
    # Stored records have whole numbers and fractions.
    old_hits: int | float = 0
    new_hits: int | float = 0
    hits_at_limit: float = 0.0
    excused: float = 0.0
    log_products: list[float] = msgspec.field(default_factory=lambda: [0.0] * len(RATIOS))

    def add(self, old: Calls, new: Calls) -> None:
        """Add a group: calls between which only the version differs, by chance."""
        self.old += old.count
        self.new += new.count
        self.old_hits += old.hits
        self.new_hits += new.hits
        self.hits_at_limit += old.hits_at_limit
        self.excused += new.excused
        calls, hits = old.count + new.count, old.hits + new.hits
        if not (old.count and new.count and hits):
            return  # this group can't tell a difference
        for at, ratio in enumerate(RATIOS):
            divisor = min(
                hits * math.log1p((ratio - 1) * new.count / calls),
                new.count * math.log1p((ratio - 1) * hits / calls),
            )
            self.log_products[at] += new.hits * math.log(ratio) - divisor

    def plus(self, other: Measure) -> Measure:
        """Return the sums over the groups of both."""
        products = zip(self.log_products, other.log_products, strict=True)
        return Measure(
            old=self.old + other.old,
            new=self.new + other.new,
            old_hits=self.old_hits + other.old_hits,
            new_hits=self.new_hits + other.new_hits,
            hits_at_limit=self.hits_at_limit + other.hits_at_limit,
            excused=self.excused + other.excused,
            log_products=[sum(pair) for pair in products],
        )

    def minus(self, part: Measure) -> Measure:
        """Return the sums without some of the groups."""
        old, new = max(self.old - part.old, 0), max(self.new - part.new, 0)
        products = zip(self.log_products, part.log_products, strict=True)
        return Measure(  # rounding errors must not leave the valid ranges
            old=old,
            new=new,
            old_hits=min(max(self.old_hits - part.old_hits, 0), old),
            new_hits=min(max(self.new_hits - part.new_hits, 0), new),
            hits_at_limit=max(self.hits_at_limit - part.hits_at_limit, 0.0),
            excused=max(self.excused - part.excused, 0.0),
            log_products=[whole - other for whole, other in products],
        )

    @property
    def is_valid(self) -> bool:
        """True if the stored sums can be compared."""
        return (
            0 <= self.old_hits <= self.old <= COUNT_MAX
            and 0 <= self.new_hits <= self.new <= COUNT_MAX
            and 0 <= self.hits_at_limit <= 2 * self.old
            and 0 <= self.excused <= COUNT_MAX
            and len(self.log_products) == len(RATIOS)
            and all(abs(each) <= COUNT_MAX for each in self.log_products)
        )

    @property
    def old_share(self) -> float:
        """Share of hits of the old version, with half a hit in one more call.

        So a single hit of the new version beside none of the old one decides nothing.
        """
        return (self.old_hits + 0.5) / (self.old + 1)

    @property
    def new_share(self) -> float:
        """Share of hits of the new version; 0 without calls."""
        return self.new_hits / self.new if self.new else 0.0

    @property
    def limit(self) -> float:
        """Difference of the shares that is too much."""
        return (self.hits_at_limit - self.old_hits) / self.old if self.old else 0.0

    @property
    def is_over_limit(self) -> bool:
        """True if the new version's share exceeds the old one's by more than the limit."""
        return self.new_hits - self.excused > self.new * (self.old_share + self.limit)

    @property
    def log_worse(self) -> float:
        """Logarithm of the evidence that the new version is worse."""
        return log_sum(self.log_products) - math.log(len(RATIOS))

    @property
    def log_alike(self) -> float:
        """Logarithm of the evidence that the new version is not worse by the limit."""
        old, greater = self._shares()
        if greater <= old:
            return 0.0
        within = self.new_share if old < self.new_share < greater else old
        missed = self.new - self.new_hits
        return self.new_hits * math.log(within / greater) + missed * math.log(
            (1 - within) / (1 - greater)
        )

    def calls_until_alike(self, log_needed: float) -> float:
        """Estimate how many more calls an equal version needs until `log_alike` is high enough.

        Infinity if the calls so far do not tell.
        """
        old, greater = self._shares()
        if greater <= old:
            return math.inf
        per_call = old * math.log(old / greater) + (1 - old) * math.log((1 - old) / (1 - greater))
        if per_call <= 0.0:  # the limit is so close that only a rounding error is left
            return math.inf
        return max(log_needed - self.log_alike, 0.0) / per_call

    def _shares(self) -> tuple[float, float]:
        """Return the old version's share, and the share that would be too much.

        If nearly all calls of the old version are hits, there is no room for the limit. Then half
        of the room is too much, so that a version passes only if it is better.
        """
        old = self.old_share
        return old, min(old + self.limit, (1 + old) / 2)


def log_sum(logs: Iterable[float]) -> float:
    """Return the logarithm of a sum of numbers that are given by their logarithms."""
    known = list(logs)
    greatest = max(known, default=-math.inf)
    if math.isinf(greatest):
        return greatest
    return greatest + math.log(math.fsum(math.exp(each - greatest) for each in known))
