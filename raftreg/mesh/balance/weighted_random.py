"""Random choice by weight in O(1): Walker's alias method, with tables built as by Vose (1991).

M. D. Vose, "A linear algorithm for generating random numbers with a given distribution", IEEE
Transactions on Software Engineering 17 (9), 1991.
"""

from collections.abc import Sequence
from typing import Final

from raftreg.core.config.entries.mesh_settings import SlowStart
from raftreg.mesh.balance.base import Unmeasured
from raftreg.mesh.balance.slow_start import Ramp
from raftreg.mesh.types import Call, Instance, Randomness

#: Draws that may hit instances in slow start before one of them is taken in any case.
_DRAWS_MAX: Final = 16


class AliasTable:
    """Draws an index with a probability proportional to its weight.

    Args:
        weights: At least one, each above 0.

    Attributes:
        even: Whether all weights are equal.
    """

    def __init__(self, weights: Sequence[float]) -> None:
        count = len(weights)
        self._count = count
        self._alias = list(range(count))
        mean = sum(weights) / count
        self._keep = [weight / mean for weight in weights]
        self.even = min(weights) == max(weights)
        if not self.even:
            self._fill()

    def _fill(self) -> None:
        """Fill each column below the mean from a column above it."""
        keep = self._keep
        small = [index for index, part in enumerate(keep) if part < 1.0]
        large = [index for index, part in enumerate(keep) if part >= 1.0]
        while small and large:
            poor, rich = small.pop(), large[-1]
            self._alias[poor] = rich
            keep[rich] -= 1.0 - keep[poor]
            if keep[rich] < 1.0:
                small.append(large.pop())
        # The columns that are left differ from 1 by rounding only; their alias is their own index.

    def draw(self, rng: Randomness) -> int:
        """Return a random index. Takes one number from `rng`."""
        scaled = rng.random() * self._count
        column = int(scaled)
        if self.even or scaled - column < self._keep[column]:
            return column
        return self._alias[column]


class WeightedDraw:
    """Draws instances by weight, with slow start.

    An instance in slow start that is drawn is accepted with the probability of its present share;
    otherwise the draw is repeated (rejection sampling). So the table need not be rebuilt while
    weights grow.

    Args:
        slow_start: Increase of the weight of a new instance; None: full weight at once.
        rng: Source of random numbers.

    Attributes:
        even: Whether there are instances, and all are equally likely at all times.
    """

    def __init__(self, slow_start: SlowStart | None, rng: Randomness) -> None:
        self.even = False
        self._warm = slow_start is None
        self._rng = rng
        self._ramp = Ramp(slow_start)
        self._instances: Sequence[Instance] = ()
        self._table: AliasTable | None = None

    def update(self, instances: Sequence[Instance]) -> None:
        """Replace the set of instances."""
        self._instances = instances
        self._ramp.update(instances)
        self._table = AliasTable([each.weight for each in instances]) if instances else None
        self.even = self._warm and self._table is not None and self._table.even

    def draw(self, now_s: float) -> int | None:
        """Return the index of a random instance; None if there are no instances."""
        if self._table is None:
            return None
        for _ in range(_DRAWS_MAX):
            index = self._table.draw(self._rng)
            if self.accepts(index, now_s):
                return index
        return self._table.draw(self._rng)

    def accepts(self, index: int, now_s: float) -> bool:
        """Decide whether a drawn instance is taken. Only instances in slow start can be refused."""
        share = self._ramp.share(self._instances[index], now_s)
        return share >= 1.0 or self._rng.random() < share


class RandomChoice(Unmeasured):
    """Chooses each instance with a probability proportional to its weight, in O(1).

    Args:
        slow_start: Increase of the weight of a new instance; None: full weight at once.
        rng: Source of random numbers.
    """

    def __init__(self, slow_start: SlowStart | None, rng: Randomness) -> None:
        self._draw = WeightedDraw(slow_start, rng)
        self._instances: Sequence[Instance] = ()

    def update(self, instances: Sequence[Instance], now_s: float) -> None:
        """Replace the instances to choose from."""
        self._instances = tuple(instances)
        self._draw.update(self._instances)

    def choose(self, call: Call, now_s: float) -> Instance | None:
        """Choose an instance. Return None if the set is empty."""
        index = self._draw.draw(now_s)
        return None if index is None else self._instances[index]
