"""The list of what is wrong on this host now, which `raftreg status` and `raftreg doctor` show."""

from __future__ import annotations

from collections.abc import Callable, Iterable

import msgspec


class Problem(msgspec.Struct, frozen=True):
    """A lasting fault of this host. No text of it may hold a secret.

    Attributes:
        code: Kind of the fault, for programs, such as "reload_refused".
        fact: What is wrong and what follows from it, in whole sentences.
        remedy: The next step, in whole sentences; "" if it is the effect of the problem before it.
        warning: It does no harm yet, so it does not change the exit code of a command.
        public: Callers without a permission may read it: it says why their requests fail.
    """

    code: str
    fact: str
    remedy: str
    warning: bool = False
    public: bool = False


class Problems:
    """The problems of this host: those that parts report, and those that follow from a state."""

    def __init__(self) -> None:
        self._reported: dict[str, Problem] = {}
        self._sources: list[Callable[[], Iterable[Problem]]] = []

    def set(self, code: str, fact: str, remedy: str, *, warning: bool = False) -> None:
        """Report a problem until `clear` is called. It replaces one with the same code."""
        self._reported[code] = Problem(code, fact, remedy, warning)

    def clear(self, code: str) -> None:
        """Remove a reported problem, if there is one."""
        self._reported.pop(code, None)

    def add_source(self, source: Callable[[], Iterable[Problem]]) -> None:
        """Add a function that returns present problems. It is called for each `all`."""
        self._sources.append(source)

    def all(self) -> list[Problem]:
        """Return the present problems, warnings last."""
        found = [problem for source in self._sources for problem in source()]
        return sorted([*found, *self._reported.values()], key=lambda problem: problem.warning)
