"""Sequential models: the effect of each operation on one object, as small immutable classes.

An *action* is an operation together with its observed result. `step` returns the state after it, or
IMPOSSIBLE if it can't take effect in a state. For the search it also has properties that hold in
every state:

* `pure`: it never changes the state;
* `needs`: the only state in which it can take effect or matter; `ANY` if there are several;
* `gives`: the state that it always leads to; `ANY` if that depends on the state before.

A `Write` is *blind*: it is possible in every state and always leads to the same one.

There are four models: a compare-and-set register that is absent at first, an integer register that
is 0 at first, a string with put, append and get, and a set. A map is one string per key, since
linearizability is a local property (Herlihy and Wing 1990, "Linearizability: a correctness
condition for concurrent objects", theorem 1).
"""

import enum
from bisect import bisect_left
from collections.abc import Callable, Hashable, Iterable
from typing import Final

import msgspec

type State = Hashable


class Mark(enum.Enum):
    """Special values in place of a state."""

    ANY = "any"
    IMPOSSIBLE = "impossible"
    UNSEEN = "unseen"


ANY: Final = Mark.ANY
IMPOSSIBLE: Final = Mark.IMPOSSIBLE
UNSEEN: Final = Mark.UNSEEN  #: stands for all indistinguishable states, see `fold`


class Read(msgspec.Struct, frozen=True):
    """The whole state was read."""

    value: State

    pure = True

    @property
    def needs(self) -> State:
        """The value that was read."""
        return self.value

    @property
    def gives(self) -> State:
        """`ANY`: the state stays as it was."""
        return ANY

    def step(self, state: State) -> State:
        """Return the state after it, or IMPOSSIBLE."""
        return state if state == self.value else IMPOSSIBLE


class Write(msgspec.Struct, frozen=True):
    """The state was replaced."""

    value: State

    pure = False

    @property
    def needs(self) -> State:
        """`ANY`: it is possible in every state."""
        return ANY

    @property
    def gives(self) -> State:
        """The written value."""
        return self.value

    def step(self, state: State) -> State:
        """Return the state after it."""
        del state
        return self.value


class Cas(msgspec.Struct, frozen=True):
    """A compare-and-set that found the expected state and replaced it.

    An open one has the same action: in another state it changes nothing, and so need not take
    effect at all.
    """

    expected: State
    new: State

    pure = False

    @property
    def needs(self) -> State:
        """The expected value."""
        return self.expected

    @property
    def gives(self) -> State:
        """The new value."""
        return self.new

    def step(self, state: State) -> State:
        """Return the state after it, or IMPOSSIBLE."""
        return self.new if state == self.expected else IMPOSSIBLE


class Mismatch(msgspec.Struct, frozen=True):
    """A compare-and-set that found another state than expected."""

    expected: State

    pure = True

    @property
    def needs(self) -> State:
        """`ANY`: it is possible in every state but one."""
        return ANY

    @property
    def gives(self) -> State:
        """`ANY`: the state stays as it was."""
        return ANY

    def step(self, state: State) -> State:
        """Return the state after it, or IMPOSSIBLE."""
        return state if state != self.expected else IMPOSSIBLE


class Append(msgspec.Struct, frozen=True):
    """A string was appended to a string."""

    text: str

    pure = False

    @property
    def needs(self) -> State:
        """`ANY`: it is possible in every state."""
        return ANY

    @property
    def gives(self) -> State:
        """`ANY`: the result depends on the state before."""
        return ANY

    def step(self, state: State) -> State:
        """Return the state after it; IMPOSSIBLE if the state is not a string."""
        if state is UNSEEN:
            return UNSEEN
        return state + self.text if isinstance(state, str) else IMPOSSIBLE


class Add(msgspec.Struct, frozen=True):
    """An element was added to a set."""

    element: Hashable

    pure = False

    @property
    def needs(self) -> State:
        """`ANY`: it is possible in every state."""
        return ANY

    @property
    def gives(self) -> State:
        """`ANY`: the result depends on the state before."""
        return ANY

    def step(self, state: State) -> State:
        """Return the state after it; IMPOSSIBLE if the state is not a set."""
        if state is UNSEEN:
            return UNSEEN
        return state | {self.element} if isinstance(state, frozenset) else IMPOSSIBLE


type Action = Read | Write | Cas | Mismatch | Append | Add


class Model(msgspec.Struct, frozen=True):
    """A kind of object.

    Attributes:
        name: Name in verdicts.
        initial: First state.
    """

    name: str
    initial: State


CAS_REGISTER: Final = Model("cas-register", None)
REGISTER: Final = Model("register", 0)
TEXT: Final = Model("text", "")
SET: Final = Model("set", frozenset())


def fold(actions: Iterable[Action]) -> Callable[[State], State]:
    """Return a function that maps every state that none of the actions can distinguish to UNSEEN.

    Distinguishable are the states that an action names (the result of a read, or the expected value
    of a compare-and-set), and those that can grow into one by appends or additions. In any other
    state no read is possible until it is replaced, and every compare-and-set fails; the same holds
    for all states that additions lead to from it. So all these states behave alike.

    Args:
        actions: All actions that may be applied to the states.
    """
    actions = tuple(actions)
    kinds = {type(action) for action in actions}
    named = {action.needs for action in actions} - {ANY}
    named |= {action.expected for action in actions if isinstance(action, Mismatch)}
    texts = sorted(state for state in named if isinstance(state, str)) if Append in kinds else []
    sets = [state for state in named if isinstance(state, frozenset)] if Add in kinds else []

    def folded(state: State) -> State:
        if state in named:
            return state
        if isinstance(state, str):
            # the smallest text that is not less than `state` begins with it, if any text does
            at = bisect_left(texts, state)
            return state if at < len(texts) and texts[at].startswith(state) else UNSEEN
        if isinstance(state, frozenset):
            return state if any(state <= larger for larger in sets) else UNSEEN
        return UNSEEN

    return folded
