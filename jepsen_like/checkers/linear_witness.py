"""Guesses a linearization from the indexes in the responses, and verifies it.

A response of the registry has the log index up to which it is valid. Sorted by this index, with
writes before the reads of the same index, the operations should already be in a valid order. That
costs a sort instead of a search. The result does not depend on correct indexes: the order is
checked against real time and against the model, which is the definition of a linearization. If the
check fails, the search decides.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from heapq import heappop, heappush
from math import inf

from jepsen_like.checkers.linear_search import Op
from jepsen_like.checkers.models import ANY, IMPOSSIBLE, State


def witness(ops: Sequence[Op], initial: State) -> list[Op] | None:
    """Return an order of all completed operations and some open ones that is a linearization.

    Args:
        ops: The operations on one object.
        initial: First state of the object.

    Returns:
        A linearization; None if a completed write has no index, or the guess is wrong.
    """
    completed = [op for op in ops if op.ret is not None]
    if any(op.index is None and not op.action.pure for op in completed):
        return None
    indexed = [op for op in completed if op.index is not None]
    indexed.sort(key=lambda op: (op.index, op.action.pure, op.call))
    unknown = _Open(op for op in ops if op.ret is None)
    order = _with_open(indexed, unknown, initial)
    if order is None:
        return None
    if len(indexed) < len(completed):
        extra = [op for op in completed if op.index is None]
        order = _with_pure(order, extra, initial, unknown.left())
    return order if is_linearization(order, ops, initial) else None


def is_linearization(order: Sequence[Op], ops: Sequence[Op], initial: State) -> bool:
    """Return whether an order is a linearization of a history, by the definition, in one pass.

    Args:
        order: Operations in the assumed order of their effects.
        ops: All operations on the object. The order must contain each completed one once, and may
            contain open ones.
        initial: First state of the object.
    """
    placed = {op.call for op in order}
    if len(placed) != len(order) or not placed <= {op.call for op in ops}:
        return False
    if any(op.ret is not None and op.call not in placed for op in ops):
        return False
    state, latest_call = initial, -1
    for op in order:
        if op.ret is not None and op.ret < latest_call:
            return False  # an earlier operation in the order was called after this one had returned
        latest_call = max(latest_call, op.call)
        state = op.action.step(state)
        if state is IMPOSSIBLE:
            return False
    return True


class _Open:
    """Operations of unknown outcome, by the state that they lead to."""

    def __init__(self, ops: Iterable[Op]) -> None:
        self._by_state: dict[State, list[Op]] = {}
        for op in sorted(ops, key=lambda op: -op.call):
            if op.action.gives is not ANY:
                self._by_state.setdefault(op.action.gives, []).append(op)

    def path(self, state: State, wanted: State) -> list[Op] | None:
        """Remove and return operations that lead from one state to another; None if there
        are none.
        """
        found: list[Op] = []
        while wanted != state:
            ways = self._by_state.get(wanted)
            if not ways:
                return None
            found.append(ways.pop())
            if found[-1].action.needs is ANY:
                break
            wanted = found[-1].action.needs
        return found[::-1]

    def left(self) -> list[Op]:
        """Return the remaining writes, by call; each is possible in every state."""
        ops = (op for same in self._by_state.values() for op in same)
        return sorted((op for op in ops if op.action.needs is ANY), key=lambda op: op.call)


def _with_open(completed: Sequence[Op], unknown: _Open, initial: State) -> list[Op] | None:
    """Insert operations of unknown outcome where the order is invalid without them; None if that is
    impossible.
    """
    order: list[Op] = []
    state = initial
    for op in completed:
        after = op.action.step(state)
        if after is IMPOSSIBLE:
            path = None if op.action.needs is ANY else unknown.path(state, op.action.needs)
            if path is None:
                return None
            order.extend(path)
            after = op.action.step(op.action.needs)
        order.append(op)
        state = after
    return order


def _with_pure(
    order: Sequence[Op], extra: Sequence[Op], initial: State, unknown: Sequence[Op]
) -> list[Op]:
    """Insert operations without an effect where real time and the state allow them.

    If no state fits, a write of unknown outcome is inserted, which later operations do not see.
    """
    gaps = _Gaps(order, initial, unknown)
    placed: list[tuple[int, int, Op]] = []
    for op in sorted(extra, key=lambda op: op.call):
        placed.extend(gaps.find(op))
    placed.sort(key=lambda entry: entry[:2])  # stable, so by call within a gap
    return _merged(order, placed)


class _Gaps:
    """Positions between the operations of an order; gap g is before order[g]."""

    def __init__(self, order: Sequence[Op], initial: State, unknown: Sequence[Op]) -> None:
        self._order = order
        self._unknown = list(unknown)
        self._states, self._calls = [initial], [-1]
        for op in order:
            self._states.append(op.action.step(self._states[-1]))
            self._calls.append(max(self._calls[-1], op.call))
        self._rets = [op.ret if op.ret is not None else inf for op in order]
        for at in range(len(order) - 2, -1, -1):
            self._rets[at] = min(self._rets[at], self._rets[at + 1])
        self._first = 0
        self._ended: list[tuple[int, int]] = []  # return and gap of the inserted operations
        self._hiding: dict[int, State] = {}  # state after the write inserted into a gap

    def find(self, op: Op) -> list[tuple[int, int, Op]]:
        """Return where to insert an operation: gap, rank in the gap, and operation; first the write
        that it needs, if any.

        If no gap fits, one that does not is returned, and the verification of the order fails.
        Operations of rank 0 come before an inserted write, those of rank 1 after it.
        """
        while self._ended and self._ended[0][0] < op.call:
            self._first = max(self._first, heappop(self._ended)[1])
        # The place is after all operations that returned before the call of `op`.
        self._first = first = max(self._first, bisect_left(self._rets, op.call))
        last = bisect_right(self._calls, op.ret or 0) - 1
        found = self._fitting(op, first, last)
        heappush(self._ended, (op.ret or 0, found[-1][0]))
        return found

    def _fitting(self, op: Op, first: int, last: int) -> list[tuple[int, int, Op]]:
        """Place an operation of unknown position in one of the gaps from `first` to `last`.

        Gaps where it changes nothing come first, then those where a hidden write explains it. If
        none fits, the result is the first gap, and the verification fails later.
        """
        for gap in range(first, last + 1):
            if op.action.step(self._states[gap]) == self._states[gap]:
                return [(gap, 0, op)]
        for gap in range(first, last + 1):
            if gap in self._hiding:
                if op.action.step(self._hiding[gap]) == self._hiding[gap]:
                    return [(gap, 1, op)]
            elif hidden := self._hidden(gap, op):
                self._hiding[gap] = hidden.action.gives
                return [(gap, 1, hidden), (gap, 1, op)]
        return [(first, 0, op)]

    def _hidden(self, gap: int, op: Op) -> Op | None:
        """Remove and return a write that can be inserted into a gap unseen, because another write
        follows; None if there is none.
        """
        if gap < len(self._order) and self._order[gap].action.needs is not ANY:
            return None
        if gap < len(self._order) and self._order[gap].action.pure:
            return None
        limit = min(op.ret or 0, self._rets[gap] if gap < len(self._rets) else inf)
        for at, write in enumerate(self._unknown):
            if write.call > limit:
                return None
            if op.action.step(write.action.gives) == write.action.gives:
                return self._unknown.pop(at)
        return None


def _merged(order: Sequence[Op], placed: Sequence[tuple[int, int, Op]]) -> list[Op]:
    """Insert operations into an order, each at its gap."""
    merged: list[Op] = []
    done = 0
    for gap, _, op in placed:
        merged.extend(order[done:gap])
        merged.append(op)
        done = gap
    merged.extend(order[done:])
    return merged
