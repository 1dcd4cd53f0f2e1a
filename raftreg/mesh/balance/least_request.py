"""Least request: of a few random instances the one with the fewest open calls for its weight.

M. Mitzenmacher, "The Power of Two Choices in Randomized Load Balancing", IEEE Transactions on
Parallel and Distributed Systems 12 (10), 2001: the best of two is nearly as good as the best of
all, needs no sorted structure, and does not send all callers to the instance that looks idle.

The first candidate is drawn by weight and wins a tie, so that weights hold even while all instances
are idle. The other candidates are drawn evenly from the rest. `peak_ewma` uses the same choice with
another cost.
"""

from collections.abc import Callable, Sequence
from typing import Annotated

from msgspec import Meta as Limits

from raftreg.core.config.entries.mesh_settings import SlowStart
from raftreg.core.config.entries.settings import Settings
from raftreg.mesh.balance.weighted_random import WeightedDraw
from raftreg.mesh.types import Call, Instance, Outcome, Randomness


class Load:
    """Load of one instance.

    Args:
        instance: The instance.

    Attributes:
        instance: The instance as the registry has it now.
        share: Its weight divided by the mean weight of the set.
        pending: Calls that began and have not ended.
    """

    __slots__ = ("instance", "pending", "share")

    def __init__(self, instance: Instance) -> None:
        self.instance = instance
        self.share = 1.0
        self.pending = 0


class Loads[L: Load]:
    """Loads of a set of instances that is replaced as a whole.

    The load of an instance that left the set is kept until its last call has ended. An instance
    that returns, as after an ejection, then does not look idle.

    Args:
        make: Creates the load of a new instance.

    Attributes:
        entries: Loads of the instances in the set.
    """

    def __init__(self, make: Callable[[Instance], L]) -> None:
        self._make = make
        self._present: dict[str, L] = {}
        self._departed: dict[str, L] = {}
        self.entries: Sequence[L] = ()

    def update(self, instances: Sequence[Instance]) -> None:
        """Replace the set of instances. Those that stay or return keep their loads."""
        before, self._present = self._present, {}
        mean = sum(each.weight for each in instances) / len(instances) if instances else 1.0
        for instance in instances:
            entry = before.pop(instance.key, None) or self._departed.pop(instance.key, None)
            if entry is None:
                entry = self._present.get(instance.key) or self._make(instance)
            entry.instance = instance
            entry.share = instance.weight / mean
            self._present[instance.key] = entry
        self._departed.update((key, entry) for key, entry in before.items() if entry.pending)
        self.entries = tuple(self._present.values())

    def began(self, instance: Instance) -> None:
        """Count a call that began. The instance may have left the set since it was chosen."""
        entry = self._present.get(instance.key) or self._departed.get(instance.key)
        if entry is None:
            entry = self._departed[instance.key] = self._make(instance)
        entry.pending += 1

    def ended(self, instance: Instance) -> L | None:
        """Remove a call that ended. Return the load if the instance is in the set, else None."""
        entry = self._present.get(instance.key)
        if entry is not None:
            if entry.pending:
                entry.pending -= 1
            return entry
        gone = self._departed.get(instance.key)
        if gone is not None:
            gone.pending -= 1
            if gone.pending <= 0:
                del self._departed[instance.key]
        return None


class LeastCost[L: Load]:
    """Chooses the instance with the lowest cost out of a few random candidates, in O(1).

    Args:
        make: Creates the load of a new instance.
        cost: Cost of one more call to an instance at a time, 0 or more.
        choices: Number of candidates, 2 or more.
        slow_start: Increase of the weight of a new instance; None: full weight at once.
        rng: Source of random numbers.
    """

    def __init__(
        self,
        make: Callable[[Instance], L],
        cost: Callable[[L, float], float],
        *,
        choices: int,
        slow_start: SlowStart | None,
        rng: Randomness,
    ) -> None:
        self._cost = cost
        self._rivals = choices - 1
        self._rng = rng
        self._draw = WeightedDraw(slow_start, rng)
        self._loads = Loads(make)

    def update(self, instances: Sequence[Instance], now_s: float) -> None:
        """Replace the instances to choose from."""
        self._loads.update(instances)
        self._draw.update([entry.instance for entry in self._loads.entries])

    def choose(self, call: Call, now_s: float) -> Instance | None:
        """Choose an instance. Return None if the set is empty."""
        entries, even = self._loads.entries, self._draw.even
        # With equal weights a plain random index is the same draw, and faster.
        first = int(self._rng.random() * len(entries)) if even else self._draw.draw(now_s)
        if first is None:
            return None
        best = entries[first]
        others = len(entries) - 1
        if others == 0:
            return best.instance
        best_cost = self._cost(best, now_s)
        for _ in range(self._rivals):
            index = int(self._rng.random() * others)
            index += index >= first
            cost = self._cost(entries[index], now_s)
            if cost < best_cost and (even or self._draw.accepts(index, now_s)):
                best, best_cost = entries[index], cost
        return best.instance

    def began(self, instance: Instance, now_s: float) -> None:
        """Count a call that began."""
        self._loads.began(instance)


class LeastRequestSettings(Settings, frozen=True, kw_only=True, tag="least-request"):
    """Settings of the policy `least_request`.

    Attributes:
        choices: Number of instances that are compared.
    """

    choices: Annotated[int, Limits(ge=2, le=10)] = 2


def pending_by_weight(load: Load, now_s: float) -> float:
    """Return the open calls of an instance divided by its weight, the cost that Envoy compares."""
    return load.pending / load.share


class LeastRequest(LeastCost[Load]):
    """Chooses the instance with the fewest open calls for its weight, out of a few random ones.

    Args:
        settings: Number of instances that are compared.
        slow_start: Increase of the weight of a new instance; None: full weight at once.
        rng: Source of random numbers.
    """

    def __init__(
        self, settings: LeastRequestSettings, slow_start: SlowStart | None, rng: Randomness
    ) -> None:
        super().__init__(
            Load, pending_by_weight, choices=settings.choices, slow_start=slow_start, rng=rng
        )

    def ended(self, instance: Instance, outcome: Outcome, now_s: float) -> None:
        """Remove a call that ended."""
        self._loads.ended(instance)
