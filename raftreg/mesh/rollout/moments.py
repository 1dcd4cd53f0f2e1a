"""Tells a lasting difference between two versions from a burst. Pure.

An instance that stalls for half a second fails many calls, but that is one event, and it happens to
good versions, too. So the calls are also summed by *moment*, the two seconds between two looks of
the leader. A difference is lasting if it is still there without the new version's worst moments. A
burst falls into one or two moments, so `LEFT_OUT_MAX` of them cover two bursts.

A version that fails all calls does not wait for that: see `Moments.breakdown`.
"""

from typing import Final

import msgspec

from raftreg.mesh.rollout.measure import Measure

#: Worst moments that are left out. Early in a step these are two thirds of all, but at least two.
LEFT_OUT_MAX: Final = 4
LEFT_OUT_MIN: Final = 2
#: A single hit is no burst.
BURST_HITS_MIN: Final = 2


class Moments(msgspec.Struct):
    """The notable moments of a measure. The methods take the measure's present sums as `total`.

    Attributes:
        before: The sums when the present moment began.
        count: Number of the earlier moments with calls to the new version.
        worst: Those with the most evidence against the new version, the worst one first.
        failing: Sum of the last ones in a row in which all calls to the new version were hits.
    """

    before: Measure
    count: int = 0
    worst: list[Measure] = msgspec.field(default_factory=list)
    failing: Measure = msgspec.field(default_factory=Measure)

    def begin(self, total: Measure) -> None:
        """End the present moment, and begin the next one."""
        present = total.minus(self.before)
        self.count += bool(present.new)
        self.worst = self._worst(present)
        self.failing = self.breakdown(total)
        self.before = total.plus(Measure())

    def lasting(self, total: Measure) -> Measure:
        """Return the sums without the worst moments."""
        present = total.minus(self.before)
        left_out = max(2 * (self.count + bool(present.new)) // 3, LEFT_OUT_MIN)
        for moment in self._worst(present)[:left_out]:
            total = total.minus(moment)
        return total

    def breakdown(self, total: Measure) -> Measure:
        """Return the sums since the last moment in which a call to the new version was no hit."""
        present = total.minus(self.before)
        if not present.new:
            return self.failing
        return self.failing.plus(present) if present.new_hits >= present.new else Measure()

    def _worst(self, present: Measure) -> list[Measure]:
        if present.new_hits < BURST_HITS_MIN:
            return self.worst
        return sorted((*self.worst, present), key=lambda each: -each.log_worse)[:LEFT_OUT_MAX]

    @property
    def is_valid(self) -> bool:
        """True if the stored sums can be compared."""
        measures = (self.before, self.failing, *self.worst)
        return len(self.worst) <= LEFT_OUT_MAX and all(each.is_valid for each in measures)
