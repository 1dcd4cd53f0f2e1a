"""Decides which states an object may have, given changes that each set its whole state.

A read that runs from s to e may return the state of change W if W began before e, and no other
acknowledged change lies completely between W's end and s. That is Lamport's regular register ("On
interprocess communication", 1986). It is cheaper to check than linearizability, and every violation
of it is one of linearizability, too.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Hashable, Iterable
from typing import Final

import msgspec

NEVER: Final = 1 << 62


class Change(msgspec.Struct, frozen=True):
    """A change of an object's state.

    Attributes:
        start: Index of its invocation.
        end: Index of its completion; `NEVER` if it may take effect at any later time.
        certain: It took effect before `end`.
        states: Possible states after it.
    """

    start: int
    end: int
    certain: bool
    states: tuple[Hashable, ...]


class Latest:
    """The changes of one object, indexed so that `may_be` takes logarithmic time.

    Args:
        changes: All changes that may have taken effect.
        initial: State before the first change.
    """

    def __init__(self, changes: Iterable[Change], initial: Hashable) -> None:
        ordered = sorted(changes, key=lambda change: change.start)
        self._starts: dict[Hashable, list[int]] = defaultdict(list)
        #: By state: for each change, the latest end among itself and the earlier ones.
        self._ends: dict[Hashable, list[int]] = defaultdict(list)
        for change in (Change(-1, -1, True, (initial,)), *ordered):
            for state in change.states:
                ends = self._ends[state]
                self._starts[state].append(change.start)
                ends.append(max(change.end, ends[-1] if ends else -1))
        certain = sorted((c for c in ordered if c.certain), key=lambda change: change.end)
        self._certain_ends = [change.end for change in certain]
        self._latest_starts: list[int] = []
        for change in certain:
            before = self._latest_starts[-1] if self._latest_starts else -1
            self._latest_starts.append(max(before, change.start))

    def may_be(self, state: Hashable, start: int, end: int) -> bool:
        """Return whether a read between two events may return a state.

        Args:
            state: The returned state.
            start: Index of the read's invocation.
            end: Index of its completion.
        """
        done = bisect_left(self._certain_ends, start)
        bound = self._latest_starts[done - 1] if done else -1
        begun = bisect_left(self._starts.get(state, []), end)
        return begun > 0 and self._ends[state][begun - 1] >= bound
