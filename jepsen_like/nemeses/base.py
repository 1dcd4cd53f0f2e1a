"""Interface of a fault: it is injected, held and healed, and proves that it took effect."""

from abc import ABC, abstractmethod
from random import Random
from typing import Any, ClassVar, Final

import msgspec

from jepsen_like.environment.api import Environment, Need

#: Key in `Evidence.facts` for a broken guarantee that the fault noticed; it makes the run FALSE.
VIOLATION: Final = "violation"


class Evidence(msgspec.Struct, frozen=True):
    """Proof of one fault.

    Attributes:
        acted: The fault is proved to have taken effect.
        facts: The proof: counters before and after, process states, injected errors.
    """

    acted: bool
    facts: dict[str, Any] = {}


class Fault(ABC):
    """A kind of fault. The object lives for a run and may keep state for `heal`.

    Class attributes:
        name: Name on the command line and in the history.
        needs: Capabilities that the machine must have.
        hold_s: Shortest and longest time between injection and healing, in seconds.
        calm_s: Shortest and longest time between healing and the next injection.
        spares: Number of servers that it needs in addition to the cluster's.
        agents: Number of agents that it needs.
        mesh, east: It needs a workload with a mesh, or with a second datacenter.
    """

    name: ClassVar[str]
    needs: ClassVar[frozenset[Need]] = frozenset()
    hold_s: ClassVar[tuple[float, float]] = (2.0, 6.0)
    calm_s: ClassVar[tuple[float, float]] = (2.0, 6.0)
    spares: ClassVar[int] = 0
    agents: ClassVar[int] = 0
    mesh: ClassVar[bool] = False
    east: ClassVar[bool] = False

    @abstractmethod
    async def inject(self, environment: Environment, rng: Random) -> dict[str, Any]:
        """Begin the fault; return the affected hosts and the settings, for the history."""

    @abstractmethod
    async def heal(self, environment: Environment) -> Evidence:
        """End the fault and repair its damage (stopped processes run again); return the proof.

        May be called without an injection, and twice: afterwards the cluster must be whole.
        """
