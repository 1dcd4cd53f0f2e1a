"""Decides whether a history of many objects is linearizable.

A history is linearizable if and only if its part about each object is (Herlihy and Wing 1990,
theorem 1), so each object is decided alone (P-compositionality: Horn and Kroening, "Faster
linearizability checking via P-compositionality", 2015). If the indexes in the responses give the
order of an object's operations, no search is needed (`linear_witness`). The other objects are
searched in turns with growing budgets, because one that is hard to decide may come before one that
fails at once; the first that fails decides.

A million operations with indexes need one sort and one pass. A budget of steps limits time and
memory of the search; when it is used up, the result is "unknown".
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from jepsen_like.checkers.linear_search import Op, Search
from jepsen_like.checkers.linear_witness import witness
from jepsen_like.checkers.models import State

#: Default budget: number of configurations, and number of additional ones for each operation.
STEPS_MAX: Final = 1_500_000
STEPS_AN_OP_MAX: Final = 4
#: Budget of each object in the first turn, likewise; enough for most objects.
_TURN_STEPS: Final = 500
_TURN_STEPS_AN_OP: Final = 3


class Outcome(msgspec.Struct, frozen=True):
    """Result of the check of a history.

    Attributes:
        linearizable: The result; None if the budget was used up.
        key: The object that is not linearizable, or was not decided.
        steps: Number of configurations tried.
        objects: Number of objects.
        searched: Number of objects that needed a search.
        farthest: For the object that fails, the number of operations, in the order of their
            returns, that are linearizable together; see `Search.farthest`.
    """

    linearizable: bool | None
    key: Any = None
    steps: int = 0
    objects: int = 0
    searched: int = 0
    farthest: int = 0


def check(
    parts: Mapping[Any, Sequence[Op]], initial: State, *, steps_max: int | None = None
) -> Outcome:
    """Decide whether a history is linearizable.

    Args:
        parts: Operations by object.
        initial: First state of every object.
        steps_max: Number of configurations to try, over all objects. Default: `STEPS_MAX`, and
            `STEPS_AN_OP_MAX` more for each operation.
    """
    if steps_max is None:
        steps_max = STEPS_MAX + STEPS_AN_OP_MAX * sum(map(len, parts.values()))
    turns = _Turns(parts, initial, steps_max)
    hard: list[Any] = [key for key, ops in parts.items() if witness(ops, initial) is None]
    searched, factor = len(hard), 1
    while hard:
        left = []
        for key in hard:
            found = turns.give(key, factor)
            if found:
                continue
            if found is False or turns.steps >= steps_max:
                farthest = turns.farthest(key)
                return Outcome(found, key, turns.steps, len(parts), searched, farthest)
            left.append(key)
        hard, factor = left, 2 * factor
    return Outcome(True, None, turns.steps, len(parts), searched)


class _Turns:
    """The searches of all objects; each is created when first needed and dropped when it
    succeeds.
    """

    def __init__(self, parts: Mapping[Any, Sequence[Op]], initial: State, steps_max: int) -> None:
        self._parts = parts
        self._initial = initial
        self._steps_max = steps_max
        self._searches: dict[Any, Search] = {}
        self.steps = 0

    def give(self, key: Any, factor: int) -> bool | None:
        """Continue the search of one object for one turn; return its result, None if still
        unknown.
        """
        ops = self._parts[key]
        search = self._searches.pop(key, None) or Search(ops, self._initial)
        turn = factor * (_TURN_STEPS + _TURN_STEPS_AN_OP * len(ops))
        before = search.steps
        found = search.run(min(turn, self._steps_max - self.steps))
        self.steps += search.steps - before
        if not found:
            self._searches[key] = search
        return found

    def farthest(self, key: Any) -> int:
        """Return how far the search of an object came; see `Search.farthest`."""
        return self._searches[key].farthest
