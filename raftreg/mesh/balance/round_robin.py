"""Weighted round robin, interleaved: the turns of a heavy instance are spread over the round.

nginx's smooth weighted round robin looks at every instance for each call. This one is a heap of
deadlines with O(log n), like Envoy's EDF scheduler: the next turn of an instance comes 1/weight
after its last one, on a clock that only choices advance (stride scheduling: Waldspurger and Weihl,
MIT/LCS/TM-528, 1995). First turns are spaced by the golden ratio, so that many light instances do
not come in a row between the turns of a heavy one. The first position is random, so that callers
that start together do not all begin with the same instance.
"""

import heapq
from collections.abc import Sequence
from typing import Final

from raftreg.core.config.entries.mesh_settings import SlowStart
from raftreg.mesh.balance.base import Unmeasured
from raftreg.mesh.balance.slow_start import Ramp
from raftreg.mesh.types import Call, Instance, Randomness

_GOLDEN: Final = 0.6180339887498949

#: Time of a turn, a rank that breaks ties, and the instance.
_Turn = tuple[float, int, Instance]


class RoundRobin(Unmeasured):
    """Gives each instance turns in proportion to its weight.

    Args:
        slow_start: Increase of the weight of a new instance; None: full weight at once.
        rng: Source of one random number, for the start of the first round.
    """

    def __init__(self, slow_start: SlowStart | None, rng: Randomness) -> None:
        self._ramp = Ramp(slow_start)
        self._phase = rng.random()
        self._turns: list[_Turn] = []
        self._reached = 0.0

    def update(self, instances: Sequence[Instance], now_s: float) -> None:
        """Replace the instances.

        An instance that stays keeps its remaining time until its next turn, scaled to its new
        weight.
        """
        self._ramp.update(instances)
        before = {turn[2].key: turn for turn in self._turns}
        turns: list[_Turn] = []
        for rank, instance in enumerate(sorted(instances, key=lambda each: each.key)):
            known = before.get(instance.key)
            if known is None:
                ahead = (self._phase + rank * _GOLDEN) % 1.0 / self._weight(instance, now_s)
            else:
                ahead = (known[0] - self._reached) * known[2].weight / instance.weight
            turns.append((ahead, rank, instance))
        heapq.heapify(turns)
        self._turns = turns
        self._reached = 0.0

    def choose(self, call: Call, now_s: float) -> Instance | None:
        """Choose the instance with the next turn. Return None if the set is empty."""
        turns = self._turns
        if not turns:
            return None
        at, rank, instance = turns[0]
        self._reached = at
        heapq.heapreplace(turns, (at + 1.0 / self._weight(instance, now_s), rank, instance))
        return instance

    def _weight(self, instance: Instance, now_s: float) -> float:
        """Return the present weight of an instance, including slow start."""
        return instance.weight * self._ramp.share(instance, now_s)
