"""Tables for the search: operations, numbered states and actions, and open operations."""

import sys
from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import Final

import msgspec

from jepsen_like.checkers.models import (
    ANY,
    IMPOSSIBLE,
    UNSEEN,
    Action,
    Add,
    Append,
    Cas,
    Mismatch,
    Read,
    State,
    Write,
    fold,
)

NOWHERE: Final = -1  #: no state
ENDLESS: Final = sys.maxsize  #: later than any position


class Op(msgspec.Struct, frozen=True):
    """An operation on one object.

    Attributes:
        action: The operation with its observed result.
        call: Position of its invocation in the history; no other event has it.
        ret: Position of its return, after `call`; None if its outcome is unknown.
        index: Log index in the response, if any.
    """

    action: Action
    call: int
    ret: int | None
    index: int | None = None


class Table:
    """Numbers for states and actions, and the steps between states.

    The search works on these numbers, which are faster to compare than values. All steps are
    computed once.

    Args:
        ops: All operations.
        initial: First state; it gets the number 0.
    """

    def __init__(self, ops: Sequence[Op], initial: State) -> None:
        self._values: list[State] = []
        self._steps: list[dict[int, int]] = []
        self._states: dict[State, int] = {}
        self._actions: dict[Action, int] = {}
        self._fold = fold({op.action for op in ops})
        for op in ops:
            self._actions.setdefault(self._as_seen(op.action), len(self._actions))
        self._by_number = list(self._actions)
        self.state(initial)
        self.unseen = self.state(UNSEEN)
        self.needs = [self._known(action.needs) for action in self._by_number]
        self.gives = [self._known(action.gives) for action in self._by_number]
        self._named = named_texts([op.action for op in ops], initial)
        self.sinks = self._find_sinks()
        self.seen = self._find_seen()
        grow = (Read, Add) if initial == frozenset() else ()
        #: True if no state can return after it was left
        self.one_way = self._named is not None or all(isinstance(op.action, grow) for op in ops)
        #: True if no action's result depends on the state before
        self.is_plain = not any(isinstance(a, (Append, Add)) for a in self._by_number)

    def action(self, op: Op) -> int:
        """Return the number of an operation's action; indistinguishable actions have the
        same one.
        """
        return self._actions[self._as_seen(op.action)]

    def _as_seen(self, action: Action) -> Action:
        """Return the action with UNSEEN as its new state, if no operation can observe that
        state.
        """
        match action:
            case Write(value) if self._fold(value) is UNSEEN:
                return Write(UNSEEN)
            case Cas(expected, new) if self._fold(new) is UNSEEN:
                return Cas(expected, UNSEEN)
            case _:
                return action

    def state(self, state: State) -> int:
        """Return the number of a state; indistinguishable states have the same one."""
        state = self._fold(state)
        found = self._states.setdefault(state, len(self._values))
        if found == len(self._values):
            self._values.append(state)
            self._steps.append({})
        return found

    def step(self, state: int, action: int) -> int:
        """Return the state after an action; NOWHERE if no linearization can contain this step."""
        known = self._steps[state]
        after = known.get(action)
        if after is None:
            value = self._by_number[action].step(self._values[state])
            after = NOWHERE if value is IMPOSSIBLE else self.state(value)
            if after == self.unseen and action in self.seen:
                after = NOWHERE
            known[action] = after
        return after

    def _known(self, state: State) -> int:
        return NOWHERE if state is ANY else self.state(state)

    def _find_sinks(self) -> frozenset[int]:
        """Return the actions that lead to UNSEEN from every state; none if there is a
        `Mismatch`.
        """
        if any(isinstance(action, Mismatch) for action in self._by_number):
            return frozenset()
        asked = [action.needs for action in self._by_number]
        elements = {one for state in asked if isinstance(state, frozenset) for one in state}

        def is_sink(number: int, action: Action) -> bool:
            match action:
                case Write():
                    return self.gives[number] == self.unseen
                case Append(text):
                    return self._named is not None and text not in self._named
                case Add(element):
                    return element not in elements
                case _:
                    return False

        return frozenset(n for n, action in enumerate(self._by_number) if is_sink(n, action))

    def _find_seen(self) -> frozenset[int]:
        """Return the actions that can't lead to UNSEEN, because the result of a read names them."""
        if self._named is None:
            return frozenset()
        return frozenset(
            n
            for n, action in enumerate(self._by_number)
            if isinstance(action, Append) and action.text in self._named
        )


class _Kind(msgspec.Struct):
    """Open operations with the same action: consecutive numbers, ascending by call."""

    action: int
    first: int
    mask: int
    calls: list[int]
    needs: int
    blind: bool

    def next(self, before: int, used: int) -> tuple[int, int] | None:
        """Return number and action of the first unused operation, if it was called before a
        position; else None.
        """
        at = (used >> self.first & self.mask).bit_length()
        if at < len(self.calls) and self.calls[at] < before:
            return self.first + at, self.action
        return None


class OpenOps:
    """Operations without a return, numbered by action and call.

    Args:
        ops: The operations.
        table: Numbers for states and actions.
    """

    def __init__(self, ops: Sequence[Op], table: Table) -> None:
        by_action: dict[int, list[Op]] = {}
        for op in sorted(ops, key=lambda op: op.call):
            by_action.setdefault(table.action(op), []).append(op)
        self.ops: list[Op] = []
        self._kinds: list[_Kind] = []
        self._giving: dict[int, list[_Kind]] = {}
        for action, same in by_action.items():
            if action in table.sinks:
                continue  # never useful; see rule 4 of `linear_search`
            calls = [op.call for op in same]
            needs, gives = table.needs[action], table.gives[action]
            blind = needs == NOWHERE != gives
            kind = _Kind(action, len(self.ops), (1 << len(same)) - 1, calls, needs, blind)
            self.ops.extend(same)
            self._kinds.append(kind)
            self._giving.setdefault(gives, []).append(kind)

    def available(self, before: int, used: int) -> list[tuple[int, int]]:
        """Return the first unused operation of each kind, as number and action, if called before a
        position.
        """
        found = []
        for kind in self._kinds:  # ascending by first call
            if kind.calls[0] >= before:
                break
            if one := kind.next(before, used):
                found.append(one)
        return found

    def leading_to(self, wanted: set[int], before: int, used: int) -> list[tuple[int, int]]:
        """Return those of `available` that lead to a wanted state, directly or through other open
        operations.

        All of `available` are returned if the result of some action depends on the state before.
        """
        if NOWHERE in self._giving:
            return self.available(before, used)
        found, closed, waiting = [], set(wanted), list(wanted)
        while waiting:
            for kind in self._giving.get(waiting.pop(), ()):
                one = kind.next(before, used)
                if one is None:
                    continue
                found.append(one)
                if kind.needs != NOWHERE and kind.needs not in closed:
                    closed.add(kind.needs)
                    waiting.append(kind.needs)
        return sorted(found)

    def may_make(self, state: int, used: int) -> bool:
        """Return whether an unused operation, called at any time, leads to a state."""
        return any(kind.next(ENDLESS, used) for kind in self._giving.get(state, ()))

    def may_write(self, before: int, used: int) -> bool:
        """Return whether an unused write was called before a position."""
        return any(kind.blind and kind.next(before, used) for kind in self._kinds)


# -- strings that identify their operations --------------------------------------------------------
#
# If a string is a concatenation of parts, each used at most once and none a prefix of another (a
# prefix code), it can be split in only one way. A read of it then names the operations that
# produced it, in their order.


def named_texts(actions: Sequence[Action], initial: object) -> frozenset[str] | None:
    """Return the written and appended strings that are part of a read result.

    Args:
        actions: The action of each operation.
        initial: First state of the object.

    Returns:
        The strings; None if read results can't be split unambiguously.
    """
    if initial != "" or not all(isinstance(a, (Read, Write, Append)) for a in actions):
        return None
    parts = sorted(_changed(actions))
    if "" in parts or any(later.startswith(earlier) for earlier, later in pairwise(parts)):
        return None
    known, sizes = frozenset(parts), sorted({len(part) for part in parts})
    found: set[str] = set()
    for text in longest(a.value for a in actions if isinstance(a, Read)):
        found.update(_taken_apart(text, known, sizes))
    return frozenset(found)


def _changed(actions: Iterable[Action]) -> list[str]:
    """Return the strings of writes and appends; "" for a value that is not a string."""
    texts: list[str] = []
    for action in actions:
        match action:
            case Append(text):
                texts.append(text)
            case Write(value):
                texts.append(value if isinstance(value, str) else "")
            case _:
                pass
    return texts


def _taken_apart(text: str, known: frozenset[str], sizes: Sequence[int]) -> list[str]:
    """Return the parts of a string, up to the first position where no known part follows."""
    parts: list[str] = []
    at = 0
    while at < len(text):
        part = next((p for size in sizes if (p := text[at : at + size]) in known), None)
        if part is None:
            break
        parts.append(part)
        at += len(part)
    return parts


def longest(states: Iterable[object]) -> list[str]:
    """Return the strings among some states that are not a prefix of another one."""
    kept: list[str] = []
    for text in sorted({state for state in states if isinstance(state, str)}, reverse=True):
        if not kept or not kept[-1].startswith(text):
            kept.append(text)
    return kept
