"""Builds histories for the tests of checkers: by hand, or from a serial execution."""

from collections.abc import Callable, Sequence
from typing import Any

import msgspec
from hypothesis import strategies as st

from jepsen_like.history import NEMESIS, Event, Type

S = 1_000_000_000


class Open:
    """An operation that has begun."""

    def __init__(self, script: Script, process: int, f: str, key: str | None, node: str | None):
        self._script = script
        self._fields = {"process": process, "f": f, "key": key, "node": node}
        self.start = len(script.events) - 1

    def ok(self, value: Any = None, raft_index: int | None = None) -> int:
        """End it as acknowledged; return the index of the event."""
        return self._end(Type.OK, value, raft_index)

    def fail(self) -> int:
        """End it as definitely failed."""
        return self._end(Type.FAIL, None, None)

    def info(self) -> int:
        """End it with an unknown outcome."""
        return self._end(Type.INFO, None, None)

    def _end(self, type_: Type, value: Any, raft_index: int | None) -> int:
        return self._script.add(type=type_, value=value, raft_index=raft_index, **self._fields)


class Script:
    """A history under construction. Events are a second apart, unless `at` sets the time."""

    def __init__(self) -> None:
        self.events: list[Event] = []
        self._now_ns = 0
        self._processes = 0

    def at(self, time_s: float) -> None:
        """Set the time of the next event."""
        self._now_ns = int(time_s * S) - S

    def add(self, **fields: Any) -> int:
        """Add an event; return its index."""
        self._now_ns += S
        event = Event(index=len(self.events), time_ns=self._now_ns, **fields)
        self.events.append(event)
        return event.index

    def begin(
        self, f: str, value: Any = None, key: str | None = None, node: str | None = None
    ) -> Open:
        """Begin an operation in a new process."""
        self._processes += 1
        process = self._processes
        self.add(process=process, type=Type.INVOKE, f=f, key=key, value=value, node=node)
        return Open(self, process, f, key, node)

    def ok(
        self,
        f: str,
        value: Any = None,
        result: Any = None,
        *,
        key: str | None = None,
        node: str | None = None,
        raft_index: int | None = None,
    ) -> int:
        """Add an acknowledged operation; if `result` is None, the result is `value`."""
        opened = self.begin(f, value, key, node)
        return opened.ok(value if result is None else result, raft_index)

    def nemesis(self, f: str, value: Any = None) -> int:
        """Add an event of the nemesis."""
        return self.add(process=NEMESIS, type=Type.INFO, f=f, value=value)


class Atom(msgspec.Struct):
    """An operation of a serial execution, with its extent around the moment of its effect.

    Attributes:
        f, key, value: Fields of the invocation.
        result: Value of the completion.
        before, after: Time from its invocation to its effect, and from there to its completion.
        type: Its outcome.
        raft_index: Index in its response.
        node: Server that got the request.
    """

    f: str
    value: Any
    result: Any
    key: str | None = None
    before: int = 0
    after: int = 0
    type: Type = Type.OK
    raft_index: int | None = None
    node: str | None = None


def overlapped(atoms: Sequence[Atom]) -> list[Event]:
    """Return the history of a serial execution whose operations overlap.

    The effects of the operations are 10 apart; each operation has a process of its own.
    """
    moments: list[tuple[float, int, Type, Atom]] = []
    for number, atom in enumerate(atoms):
        moment = number * 10
        moments.append((moment - 0.1 - atom.before, number, Type.INVOKE, atom))
        moments.append((moment + 0.1 + atom.after, number, atom.type, atom))
    moments.sort(key=lambda item: (item[0], item[1]))
    return [
        Event(
            index=index,
            time_ns=(index + 1) * 1_000_000,
            process=number,
            type=type_,
            f=atom.f,
            key=atom.key,
            value=atom.result if type_ is Type.OK else atom.value,
            node=atom.node,
            raft_index=atom.raft_index if type_ is Type.OK else None,
        )
        for index, (_, number, type_, atom) in enumerate(moments)
    ]


def spreads() -> st.SearchStrategy[int]:
    """Return a strategy for the extent of operations: mostly small, sometimes large."""
    return st.one_of(st.integers(0, 15), st.integers(0, 60))


def renumbered(events: Sequence[Event]) -> list[Event]:
    """Return the events with indexes that match their positions."""
    return [msgspec.structs.replace(e, index=index) for index, e in enumerate(events)]


def changed(events: Sequence[Event], at: int, change: Callable[[Any], Any]) -> list[Event]:
    """Return a copy in which the value of one event is changed."""
    event = msgspec.structs.replace(events[at], value=change(events[at].value))
    return [*events[:at], event, *events[at + 1 :]]
