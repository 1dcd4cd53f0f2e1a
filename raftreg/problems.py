"""Problems: lasting faults with their remedies. `raftreg.server.problems` keeps the whole list."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Final

import msgspec

#: A permission to read: resource and name. The name "" stands for all names.
Read = tuple[str, str]
OPERATOR: Final[Read] = ("operator", "")
#: A restart, an election or the start of an instance is over within this time.
SETTLE_S: Final = 20.0


class Problem(msgspec.Struct, frozen=True, omit_defaults=True):
    """A lasting fault. No text of it may hold a secret.

    Attributes:
        code: Kind of the fault, for programs, such as "reload_refused".
        fact: What is wrong and what follows from it, in whole sentences.
        remedy: The next step, in whole sentences; "" if it is the effect of the problem before it.
        warning: It does no harm yet, so it does not change the exit code of a command.
        public: Callers of its host need no permission to read it: it says why their requests fail.
        subject: Kind and name of the faulty part, such as "service web", "host a1" or "server s1".
            "" stands for the host that reports it, or for the cluster.
        reads: Permissions that a reader needs: one for each name in its texts. A problem that a
            host reports needs `agent` read for that host instead.
        after_s: The leader lists it once a rule has found its code and subject for this long.
        settles: Ordinary work causes it for a moment, and scripts wait for its end. It is listed
            at once, but raises no alarm for `SETTLE_S`.
    """

    code: str
    fact: str
    remedy: str
    warning: bool = False
    public: bool = False
    subject: str = ""
    reads: tuple[Read, ...] = (OPERATOR,)
    after_s: float = 0.0
    settles: bool = False

    def __str__(self) -> str:
        return f"{self.fact} {self.remedy}".rstrip()

    @property
    def key(self) -> tuple[str, str]:
        """Identity of the fault while it lasts; its texts may change."""
        return self.code, self.subject


#: Result of a rule. A long rule yields None after each row, so that it runs in slices.
Found = Iterator[Problem | None]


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
