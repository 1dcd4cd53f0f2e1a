"""Common parts of the readers: the result of reading, and the operations that are still open."""

from typing import Any

import msgspec

from jepsen_like.checkers.linear_search import Op
from jepsen_like.checkers.models import Action, Model


class Unreadable(Exception):
    """A file is not a history, or is damaged; the text has the line and the reason."""


class Recorded(msgspec.Struct):
    """A history as the search needs it: operations by object.

    Attributes:
        model: Model of the objects.
        parts: Operations by object.
    """

    model: Model
    parts: dict[Any, list[Op]] = {}

    def add(
        self, key: Any, action: Action, call: int, ret: int | None, index: int | None = None
    ) -> None:
        """Add an operation on an object; see `Op` for the other arguments."""
        self.parts.setdefault(key, []).append(Op(action, call, ret, index))


class Pending(msgspec.Struct, frozen=True):
    """An invocation without a completion so far."""

    at: int
    f: str
    value: Any
    key: str | None = None


class Clients:
    """The open operation of each process; a process has at most one.

    Args:
        may_abandon: A process may invoke again without a completion; then the earlier operation
            stays open.
    """

    def __init__(self, *, may_abandon: bool = False) -> None:
        self._busy: dict[str, Pending] = {}
        self._abandoned: list[Pending] = []
        self._may_abandon = may_abandon

    def invoke(self, process: str, pending: Pending) -> None:
        """Note that a process begins an operation.

        Raises:
            Unreadable: It has another operation open, and may not abandon it.
        """
        if process in self._busy:
            if not self._may_abandon:
                raise Unreadable(f"line {pending.at + 1}: process {process} has an operation open")
            self._abandoned.append(self._busy[process])
        self._busy[process] = pending

    def end(self, process: str, at: int, f: str) -> Pending:
        """Note that a process ends its operation; return the operation.

        Raises:
            Unreadable: It has no operation open, or a different one.
        """
        pending = self._busy.pop(process, None)
        if pending is None:
            raise Unreadable(f"line {at + 1}: process {process} has no operation open")
        if pending.f != f:
            raise Unreadable(f"line {at + 1}: process {process} ends {f}, but began {pending.f}")
        return pending

    def left(self) -> list[Pending]:
        """Return the operations that never ended."""
        return [*self._abandoned, *self._busy.values()]
