"""Searches for a linearization of one object's history.

Wing and Gong ("Testing and verifying concurrent objects", 1993) try operations one after the other
and backtrack. Lowe ("Testing for linearizability", 2017) also remembers failed configurations: the
operations that have taken effect, and the resulting state. This module does the same, and six rules
keep the number of configurations small.

Terms:

* A *completed* operation takes effect between its call and its return. An *open* operation, whose
  outcome is unknown, takes effect at any time after its call, or never.
* An operation is *available* in a configuration when every operation that returned before its call
  has taken effect.
* The *due* operation is the completed one with the earliest return among those that have not taken
  effect. No operation that was called after this return can come before it.
* A *completion* of a configuration is an order of the remaining operations that the model allows.
  It contains all completed operations, and open ones if they are needed.

The rules skip branches. For rules 1 to 4, a completion that begins with a skipped branch can be
turned into one that begins with a kept branch and has no more open operations. So, by induction
over the number of remaining operations, a completion is found whenever there is one. Rules 5 and 6
skip only branches without a completion.

1. *Pure operations come first.* An available operation that never changes the state, and that the
   current state allows, is taken without branching. In any completion it can be moved to the front:
   the state is the same there, and nothing that must precede it remains.
2. *Of equal operations, take the one that returns first.* Let a and b be available, with actions
   that no other operation can distinguish, and let a return no later than b (open: never). In a
   completion that begins with b, exchange them. a is available. An operation that must come after
   b's return was called after a's return too; so it came after a, and now comes after b. If a was
   open and absent, then b, which returns no earlier, is open, and a replaces it.
3. *An open operation must be useful.* Take a completion with the fewest open operations. If it
   begins with an open x that leads from state s to s', then the next operation y has step(s', y) !=
   step(s, y), or x could be omitted; y exists, since the last operation is a completed one. y was
   available before x, because x has no return and so precedes nothing. So y is not blind, and not
   pure with a step from s (rule 1 took those). If y needs one state, that is s'. y is completed, or
   open and useful itself: hence the closure in `leading_to`. Exchanging equal operations (rule 2)
   keeps the number of open ones, so the argument holds for the exchanged completion as well.
4. *Invisible changes come when they can't be seen.* A *sink* leads, from every state, to a state
   that no remaining operation can distinguish from others until it is replaced (`models.fold`).
   Available sinks are taken at once in such a state, and right before a write. A completion with a
   sink at a later position allows, from there to the next write, no operation that needs a
   particular state; without the sink the same operations are possible and lead to that write. (With
   a `Mismatch`, which needs any state but one, that would not hold; if there is one, nothing counts
   as a sink.) For the same reason open sinks are omitted, and a configuration with such a state
   fails if an operation that needs a particular state must come before any write.
5. *More remaining operations are no worse.* A configuration that differs from a failed one only by
   having used more open operations fails, too.
6. *A state that is still needed is not left.* If a completed operation needs the current state, and
   no remaining operation can lead to it again, then an operation that leaves the state fails,
   unless it is the last one that needs it. (`Table.one_way`: sets only grow, and a text that
   identifies the operations that produced it can't be produced twice. `Table.step` rejects a step
   to a text that lacks an operation named by a read, for the same reason: the operation would take
   effect only once, and unseen.)

So an open compare-and-set is never treated as a read because it would change nothing at the moment:
it remains, and may take effect later.

Configurations are small. Completed operations are numbered by return; those before the due one have
all taken effect, so `ahead` needs bits only for the few after it. Open operations are numbered by
action, so the set of used ones is one integer. States are interned, with indistinguishable states
as one, and steps are cached. Only failed configurations are remembered: one in progress can't be
reached again, as every step takes an operation.
"""

from bisect import bisect_left
from collections.abc import Sequence
from typing import Final

import msgspec

from jepsen_like.checkers.linear_table import NOWHERE, Op, OpenOps, Table
from jepsen_like.checkers.models import State

__all__ = ["Op", "Search"]

CHEAP: Final = 16  #: number of scanned entries that count as one step


class _Frame(msgspec.Struct):
    """A configuration on the current path: remaining choices, and the operations taken to
    reach it.
    """

    due: int
    ahead: int
    used: int
    state: int
    choices: list[tuple[int, int]]
    taken: list[int]


class Search:
    """Search for a linearization of the operations on one object; it can be paused and continued.

    Args:
        ops: The operations, in any order.
        initial: First state of the object.

    Attributes:
        linearizable: The result; None until it is known.
        steps: Number of configurations tried so far, including the cost of scans.
        farthest: Largest number of completed operations, in the order of their returns, that had
            all taken effect in some configuration. One more operation need not make the prefix
            fail, since rule 6 looks ahead.
    """

    def __init__(self, ops: Sequence[Op], initial: State) -> None:
        self.linearizable: bool | None = None
        self.steps = 0
        self.farthest = 0
        completed = [op for op in ops if op.ret is not None]
        # Open reads have no effect and no result.
        unknown = [op for op in ops if op.ret is None and not op.action.pure]
        self._completed = sorted(completed, key=lambda op: op.ret or 0)
        self._rets = [op.ret or 0 for op in self._completed]
        self._table = Table((*self._completed, *unknown), initial)
        self._open = OpenOps(unknown, self._table)
        self._action = [self._table.action(op) for op in self._completed]
        self._pure = [op.action.pure for op in self._completed]
        needs, gives = self._table.needs, self._table.gives
        self._blind = [needs[a] == NOWHERE != gives[a] for a in self._action]
        self._write_calls = sorted(
            op.call for op, blind in zip(self._completed, self._blind, strict=True) if blind
        )
        self._askers = self._by_state(needs)
        self._makers = self._by_state(gives)
        self._asking = [n for n, action in enumerate(self._action) if needs[action] != NOWHERE]
        self._arrivals: list[list[int]] = [[] for _ in self._completed]
        for number, op in enumerate(self._completed):
            self._arrivals[bisect_left(self._rets, op.call)].append(number)
        self._near: list[list[int]] = []
        self._failed: dict[tuple[int, int, int], list[int]] = {}
        self._stack: list[_Frame] = []
        self._enter(0, 0, 0, self._table.state(initial), [])

    def _by_state(self, of_action: Sequence[int]) -> dict[int, list[int]]:
        found: dict[int, list[int]] = {}
        for number, action in enumerate(self._action):
            if of_action[action] != NOWHERE:
                found.setdefault(of_action[action], []).append(number)
        return found

    def run(self, steps_max: int) -> bool | None:
        """Continue for a number of steps; return the result, None if it is still unknown."""
        last = self.steps + steps_max
        while self.linearizable is None and self.steps < last:
            self._advance()
        return self.linearizable

    def order(self) -> list[Op]:
        """Return the linearization that was found.

        Raises:
            ValueError: None was found (yet).
        """
        if not self.linearizable:
            raise ValueError("no linearization was found")
        completed = len(self._completed)
        return [
            self._completed[number] if number < completed else self._open.ops[number - completed]
            for frame in self._stack
            for number in frame.taken
        ]

    def _advance(self) -> None:
        """Do one step: try the next choice of the last frame.

        A frame without choices is given up.
        """
        if not self._stack:
            self.linearizable = False
            return
        frame = self._stack[-1]
        if not frame.choices:
            self._give_up(self._stack.pop())
            return
        self.steps += 1
        number, state = frame.choices.pop()
        opened = number - len(self._completed)
        if opened >= 0:
            self._enter(frame.due, frame.ahead, frame.used | 1 << opened, state, [number])
            return
        taken: list[int] = []
        ahead = frame.ahead
        if self._blind[number]:
            ahead = self._hide(frame.due, ahead, taken)
        bit = 1 << (number - frame.due)
        if not ahead & bit:
            taken.append(number)
        self._enter(frame.due, ahead | bit, frame.used, state, taken)

    def _enter(self, due: int, ahead: int, used: int, state: int, taken: list[int]) -> None:
        """Go to a configuration, unless it is known to fail."""
        due, ahead = self._settle(due, ahead, state, taken)
        self.farthest = max(self.farthest, due)
        frame = _Frame(due, ahead, used, state, [], taken)
        if due == len(self._completed):
            self.linearizable = True
        else:
            for failed in self._failed.get((due, ahead, state), ()):
                if failed & used == failed:  # rule 5
                    return
            frame.choices = self._choices(frame)
        self._stack.append(frame)

    def _give_up(self, frame: _Frame) -> None:
        known = self._failed.setdefault((frame.due, frame.ahead, frame.state), [])
        known[:] = [used for used in known if frame.used & used != frame.used]
        known.append(frame.used)

    def _settle(self, due: int, ahead: int, state: int, taken: list[int]) -> tuple[int, int]:
        """Take the operations that come at once (rules 1 and 4); return the new `due` and
        `ahead`.
        """
        completed = len(self._completed)
        pure, action, step = self._pure, self._action, self._table.step
        while due < completed:
            for number in self._available(due):
                bit = 1 << (number - due)
                if pure[number] and not ahead & bit and step(state, action[number]) == state:
                    ahead |= bit
                    taken.append(number)
            if state == self._table.unseen:
                ahead = self._hide(due, ahead, taken)
            if not ahead & 1:
                break
            done = (~ahead & (ahead + 1)).bit_length() - 1
            due += done
            ahead >>= done
        return due, ahead

    def _hide(self, due: int, ahead: int, taken: list[int]) -> int:
        """Take the available sinks (rule 4); return the new `ahead`."""
        sinks = self._table.sinks
        if sinks:
            for number in self._available(due):
                bit = 1 << (number - due)
                if not ahead & bit and self._action[number] in sinks:
                    ahead |= bit
                    taken.append(number)
        return ahead

    def _available(self, due: int) -> list[int]:
        """Return the completed operations that were called before the due one returns, and return
        no earlier.
        """
        near = self._near
        while len(near) <= due:
            number = len(near)
            kept = [other for other in near[-1] if other >= number] if near else []
            near.append(sorted(kept + self._arrivals[number]))
            self.steps += len(kept) // CHEAP
        return near[due]

    def _choices(self, frame: _Frame) -> list[tuple[int, int]]:
        """Return the possible next operations with the state after each; the last one is tried
        first.
        """
        due, ahead, state = frame.due, frame.ahead, frame.state
        left = [n for n in self._available(due) if not ahead >> (n - due) & 1]
        if state == self._table.unseen and self._is_lost(frame, left):
            return []
        tried: set[int] = set()
        choices: list[tuple[int, int]] = []
        for number in left:
            action = self._action[number]
            if self._pure[number] or action in tried:  # rule 2: `left` ascends by return
                continue
            tried.add(action)
            after = self._table.step(state, action)
            if after != NOWHERE:
                choices.append((number, after))
        self._add_open(frame, left, tried, choices)
        staying = self._must_stay(frame)
        if staying:
            choices = [
                (number, after)
                for number, after in choices
                if after == state or staying == [number]
            ]
        unseen = self._table.unseen
        choices.reverse()
        choices.sort(
            key=lambda choice: choice[1] != unseen
        )  # states that no operation needs fail more often
        return choices

    def _must_stay(self, frame: _Frame) -> list[int]:
        """Return at most two operations that need the current state, if no operation can restore it
        (rule 6).
        """
        table, state = self._table, frame.state
        asking = self._left(self._askers.get(state, ()), frame, 2)
        if not asking or table.one_way:
            return asking
        if not table.is_plain or self._left(self._makers.get(state, ()), frame, 1):
            return []
        return [] if self._open.may_make(state, frame.used) else asking

    def _left(self, numbers: Sequence[int], frame: _Frame, most: int) -> list[int]:
        """Return the first `most` of some operations that have not taken effect."""
        found: list[int] = []
        for at in range(bisect_left(numbers, frame.due), len(numbers)):
            if not frame.ahead >> (numbers[at] - frame.due) & 1:
                found.append(numbers[at])
                if len(found) == most:
                    break
        return found

    def _is_lost(self, frame: _Frame, left: list[int]) -> bool:
        """Return whether the next operation that needs a particular state comes before any
        write.
        """
        at = bisect_left(self._asking, frame.due)
        while at < len(self._asking) and frame.ahead >> (self._asking[at] - frame.due) & 1:
            at += 1
        if at == len(self._asking) or any(self._blind[number] for number in left):
            return False
        until = self._rets[self._asking[at]]
        calls = self._write_calls
        later = bisect_left(calls, self._rets[frame.due])
        if later < len(calls) and calls[later] < until:
            return False
        return not self._open.may_write(until, frame.used)

    def _add_open(
        self, frame: _Frame, left: list[int], tried: set[int], choices: list[tuple[int, int]]
    ) -> None:
        """Add the open operations that may be useful (rule 3) to the choices."""
        before = self._rets[frame.due]
        wanted = self._wanted(left)
        if wanted is None:
            candidates = self._open.available(before, frame.used)
        else:
            candidates = self._open.leading_to(wanted, before, frame.used)
        self.steps += len(candidates) // CHEAP
        for number, action in candidates:
            after = self._table.step(frame.state, action)
            if after in (NOWHERE, frame.state) or action in tried:
                continue
            choices.append((len(self._completed) + number, after))

    def _wanted(self, left: list[int]) -> set[int] | None:
        """Return the states that available operations need; None if one of them accepts several
        states.
        """
        wanted: set[int] = set()
        for number in left:
            action = self._action[number]
            if self._table.needs[action] != NOWHERE:
                wanted.add(self._table.needs[action])
            elif not self._blind[number]:
                return None
        return wanted
