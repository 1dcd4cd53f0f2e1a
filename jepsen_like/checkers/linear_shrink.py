"""Finds and explains a smallest part of a history that is not linearizable.

Removing an operation that another one depends on would create a new violation. So operations are
not removed but *relaxed*: a pure operation is removed, which only drops a constraint; any other
becomes open, so that it may take effect at any time after its call, or never. If a relaxed history
is not linearizable, neither is the whole one. The result is a smallest set of operations such that
the history, with all others relaxed, is still not linearizable. It also fails alone, because an
open operation never has to take effect.

First the shortest prefix that fails is found, unless the history is too long for that. (Prefixes of
linearizable histories are linearizable: an operation that has not returned yet is open.) Then the
set is found by bisection, since more constraints never make a history linearizable (Junker's
QuickXplain, 2004, one element at a time): with the operations in an order, the shortest leading
part that fails ends with an operation that must be kept. The order puts preferred operations first:
the last return, without which the prefix would not fail; then near operations; among those, writes,
which explain more than reads.
"""

from collections.abc import Callable, Sequence
from typing import Final

from jepsen_like.checkers.linear_search import Op, Search
from jepsen_like.checkers.models import ANY, IMPOSSIBLE, State

STEPS_MAX: Final = 400_000
TRIAL_STEPS_MAX: Final = 20_000
RELAXED_A_STEP: Final = 4
PREFIX_OPS_MAX: Final = 5_000
NAMED_MAX: Final = 8


def smallest_part(ops: Sequence[Op], initial: State, *, farthest: int = 0) -> list[Op] | None:
    """Return a smallest set of operations that shows that a history is not linearizable.

    Args:
        ops: The operations on one object, known not to be linearizable.
        initial: First state of the object.
        farthest: Approximate number of operations, in the order of returns, before the violation
            (see `Search.farthest`).

    Returns:
        The operations, by call. They fail alone, and none can be removed. None if the budget of
        this module was used up.
    """
    trials = _Trials(ops, initial)
    returns = sorted((op for op in ops if op.ret is not None), key=lambda op: op.ret or 0)
    if len(returns) <= PREFIX_OPS_MAX:
        size = _shortest(len(returns), lambda n: trials.fails(returns[:n]), guess=farthest + 1)
        *before, last = returns[:size]
        part = _reduced(trials, [last, *_preferred(before, len(before))])
    else:
        part = _reduced(trials, _preferred(returns, farthest))
    return None if part is None else sorted(part, key=lambda op: op.call)


def _reduced(trials: _Trials, rest: Sequence[Op]) -> list[Op] | None:
    """Return a minimal part that fails, with operations from the start of `rest` preferred; None if
    none is found.
    """
    kept: list[Op] = []
    while trials.left > 0:
        run = _shortest(len(rest), lambda n: trials.fails([*kept, *rest[:n]]))  # noqa: B023
        if run == len(rest) and not trials.fails([*kept, *rest]):
            return None
        kept.append(rest[run - 1])
        rest = rest[: run - 1]
        if trials.fails(kept):
            return kept
    return None


def _preferred(ops: Sequence[Op], at: int) -> list[Op]:
    """Return the operations nearest to a position first; at a similar distance, writes, then the
    latest.
    """
    order = sorted(
        range(len(ops)),
        key=lambda n: (abs(n - at).bit_length(), ops[n].action.pure, -n),
    )
    return [ops[n] for n in order]


def _shortest(size: int, fails: Callable[[int], bool], guess: int = 1) -> int:
    """Return the least n up to `size` with fails(n), for a monotone `fails` that holds at `size`.

    The search starts at a guess, continues upwards in growing steps, and then bisects.
    """
    low, high, stride = 0, max(1, min(guess, size)), 1
    while high < size and not fails(high):
        low, high, stride = high, min(high + stride, size), 2 * stride
    while high - low > 1:
        middle = (low + high) // 2
        if fails(middle):
            high = middle
        else:
            low = middle
    return high


class _Trials:
    """Searches in relaxed versions of a history, with a common budget."""

    def __init__(self, ops: Sequence[Op], initial: State) -> None:
        self._ops = ops
        self._initial = initial
        self.left = STEPS_MAX

    def fails(self, kept: Sequence[Op]) -> bool:
        """Return whether the history is certainly not linearizable when all other operations are
        relaxed.
        """
        if not kept or self.left <= 0:
            return False
        until = max(op.ret or 0 for op in kept)
        calls = {op.call for op in kept}
        relaxed = [
            op if op.call in calls else Op(op.action, op.call, None)
            for op in self._ops
            if op.call in calls or (op.call < until and not op.action.pure)
        ]
        search = Search(relaxed, self._initial)
        failed = search.run(min(TRIAL_STEPS_MAX, self.left)) is False
        self.left -= search.steps + len(relaxed) // RELAXED_A_STEP
        return failed


def explain(
    part: Sequence[Op], ops: Sequence[Op], initial: State, describe: Callable[[Op], str]
) -> str:
    """Return a sentence that says why a part of a history is not linearizable.

    Args:
        part: A smallest part that fails, by call; all completed.
        ops: All operations on the object.
        initial: First state of the object.
        describe: Returns a short description of an operation.
    """
    last = max(part, key=lambda op: op.ret or 0)
    wanted = last.action.needs
    if wanted is ANY or any(_unclear(op) for op in ops):
        return _in_general(part, describe)
    sources = [op for op in ops if op.action.gives == wanted and op is not last]
    if wanted != initial and not sources:
        return f"{describe(last)}: nothing ever led to {_show(wanted)}"
    if wanted != initial and all(op.call > (last.ret or 0) for op in sources):
        return f"{describe(last)}: {_show(wanted)} was written only afterwards"
    for other in part:
        if _replaced(other, sources, last):
            return (
                f"{describe(last)} began after {describe(other)} was acknowledged; "
                f"{_show(wanted)} had been overwritten"
            )
    return _in_general(part, describe)


def _unclear(op: Op) -> bool:
    """Return whether the state after an operation depends on the state before."""
    return not op.action.pure and op.action.gives is ANY


def _replaced(other: Op, sources: Sequence[Op], last: Op) -> bool:
    """Return whether an operation certainly came after all that produce the wanted state, and
    before `last`.
    """
    if other.ret is None or other.ret > last.call or other.action.pure:
        return False
    before = all(op.ret is not None and op.ret < other.call for op in sources)
    wanted = last.action.needs
    return before and other.action.gives != wanted and other.action.step(wanted) is not IMPOSSIBLE


def _show(state: State) -> str:
    return "absence" if state is None else str(state)


def _in_general(part: Sequence[Op], describe: Callable[[Op], str]) -> str:
    named = "; ".join(describe(op) for op in part[:NAMED_MAX])
    if len(part) > NAMED_MAX:
        named += f"; and {len(part) - NAMED_MAX} more"
    if len(part) == 1:
        return f"nothing explains {named}"
    return f"no order of these {len(part)} operations explains them all: {named}"
