"""Problems: lasting faults with their remedies. `raftreg.server.problems` keeps the whole list."""

import traceback
from collections.abc import Callable, Iterable, Iterator
from typing import Final

import msgspec

from raftreg.wording import duration_text

#: A permission to read: resource and name. The name "" stands for all names.
Read = tuple[str, str]
OPERATOR: Final[Read] = ("operator", "")
#: A restart, an election or the start of an instance is over within this time.
SETTLE_S: Final = 20.0
#: Time between two passes over the rules, on the leader and on each host.
LOOK_EVERY_S: Final = 5.0
CLOCK_OFF_S: Final = 5.0
DISK_FREE_MIN: Final = 0.1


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
        part: Tells faults with the same code and subject apart, such as an instance. It is logged.
        reads: Permissions that a reader needs: one for each name in its texts. A problem that a
            host reports needs `agent` read for that host instead.
        after_s: The leader lists it once a rule has found its `key` for this long.
        settles: Ordinary work causes it for a moment, and scripts wait for its end. It is listed
            at once, but raises no alarm for `SETTLE_S`, or for `settle_s` if that is set.
        effect_of: Code of a problem that replaces this symptom, if its subject has that one too.
        why, changes: The consequence, apart from `fact`, and lines about the changes before it.
            Only `raftreg doctor` sets and shows them.
        about: Further things whose changes may explain it, written like subjects: "service web",
            "host a1", "token ACCESSOR", "policy NAME", "auth-method NAME", "key PATH".
        needs_change: It may be normal, so the leader lists it only with a change before it.
    """

    code: str
    fact: str
    remedy: str
    warning: bool = False
    public: bool = False
    subject: str = ""
    part: str = ""
    reads: tuple[Read, ...] = (OPERATOR,)
    after_s: float = 0.0
    settles: bool = False
    settle_s: float = 0.0
    effect_of: str = ""
    why: str = ""
    about: tuple[str, ...] = ()
    changes: tuple[str, ...] = ()
    needs_change: bool = False

    def __str__(self) -> str:
        return f"{self.fact} {self.remedy}".rstrip()

    @property
    def key(self) -> tuple[str, str, str]:
        """Identity of the fault while it lasts; its texts may change."""
        return self.code, self.subject, self.part


#: Result of a rule. A long rule yields None after each row, so that it runs in slices.
Found = Iterator[Problem | None]


class Problems:
    """The problems of this host: those that parts report, and those that follow from a state."""

    def __init__(self) -> None:
        self._reported: dict[str, list[Problem]] = {}
        self._sources: list[Callable[[], Iterable[Problem]]] = []

    def set(self, code: str, fact: str, remedy: str, *, warning: bool = False) -> None:
        """Report a problem until `clear` is called. It replaces one with the same code."""
        self._reported[code] = [Problem(code, fact, remedy, warning)]

    def replace(self, name: str, found: Iterable[Problem]) -> list[Problem]:
        """Report the result of a measurement, and return the last one with this name."""
        before, self._reported[name] = self._reported.get(name, []), list(found)
        return before

    def clear(self, code: str) -> None:
        """Remove a reported problem, if there is one."""
        self._reported.pop(code, None)

    def add_source(self, source: Callable[[], Iterable[Problem]]) -> None:
        """Add a function that returns present problems. It is called for each `all`."""
        self._sources.append(source)

    def all(self) -> list[Problem]:
        """Return the present problems, warnings last. A source that raises hides no other one."""
        found: list[Problem] = []
        for source in self._sources:
            try:
                found += source()
            except Exception as error:  # noqa: BLE001 - it becomes a problem itself
                found.append(_failed(error))
        found += [problem for reported in self._reported.values() for problem in reported]
        return sorted(found, key=lambda problem: problem.warning)


def _failed(error: Exception) -> Problem:
    """Describe an error of a source by its place, since its text could hold a secret."""
    *_, (frame, line) = traceback.walk_tb(error.__traceback__)
    place = f"{type(error).__name__} in {frame.f_globals.get('__name__')}, line {line}"
    fact = f"The process can't check a part of its host, so this list may lack problems: {place}."
    return Problem("rule_failed", fact, "Report this as a bug.", part=place)


def disk_problems(name: str, free: float | None, subject: str = "") -> Iterator[Problem]:
    """Yield a problem if the free share of a host's disk is known and small."""
    if free is not None and free < DISK_FREE_MIN:
        fact = f"The disk of {name} is nearly full: {free:.0%} free."
        remedy = "Make room, or move data_dir to a larger disk."
        yield Problem("disk_nearly_full", fact, remedy, subject=subject)


def clock_problems(name: str, ahead_s: float | None, other: str) -> Iterator[Problem]:
    """Yield a problem if the clock of a host is known to differ from the clock `other`."""
    if ahead_s is not None and abs(ahead_s) > CLOCK_OFF_S:
        fact = f"The clock of {name} is {clock_offset_text(ahead_s)} {other}."
        remedy = "Check NTP on both sides: `chronyc tracking` or `timedatectl`."
        yield Problem("clock_off", fact, remedy, subject=f"host {name}")


def clock_offset_text(ahead_s: float) -> str:
    """Describe the offset of a clock; the name of the other clock must follow."""
    return f"{duration_text(abs(ahead_s))} {'ahead of' if ahead_s > 0 else 'behind'}"
