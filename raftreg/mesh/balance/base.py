"""Interface of load balancers."""

from collections.abc import Sequence
from typing import Protocol

from raftreg.mesh.types import Call, Instance, Outcome


class Balancer(Protocol):
    """Chooses an instance for each call.

    `update` replaces the set of instances as a whole. Measurements of an instance are kept as long
    as its key is in the set. `choose` is O(1) or O(log n); all other work is in `update`.
    """

    def update(self, instances: Sequence[Instance], now_s: float) -> None:
        """Replace the instances to choose from: those that are healthy and not ejected."""
        ...

    def choose(self, call: Call, now_s: float) -> Instance | None:
        """Choose an instance. Return None if the set is empty."""
        ...

    def began(self, instance: Instance, now_s: float) -> None:
        """Note that a call to an instance began."""
        ...

    def ended(self, instance: Instance, outcome: Outcome, now_s: float) -> None:
        """Note that a call ended.

        Called once for each `began`, even if the instance has left the set since.
        """
        ...


class Unmeasured:
    """Base class of balancers that ignore the beginning and the result of calls."""

    def began(self, instance: Instance, now_s: float) -> None:
        """Do nothing."""

    def ended(self, instance: Instance, outcome: Outcome, now_s: float) -> None:
        """Do nothing."""
