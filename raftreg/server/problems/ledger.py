"""Merges the results of rules with the reports of hosts, and knows the age of each problem. Pure.

Only the leader's ledger counts. Nothing of it is in the Raft log: followers keep a copy of its
entries, and a new leader goes on from its copy.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Final

import msgspec

from raftreg.core.history.records import Record
from raftreg.problems import LOOK_EVERY_S, SETTLE_S, Problem
from raftreg.problems.json import Report
from raftreg.runtime.steps import Steps

#: Hosts whose reports are kept; the oldest report gives way.
HOSTS_MAX: Final = 500
#: Entries of a list, and those with one code.
ENTRIES_MAX: Final = 500
OF_A_CODE_MAX: Final = 50
#: A new leader has counted calls again within this time.
INHERITED_S: Final = 25.0
#: A symptom that is measured outlasts its cause by at most this time.
AFTERMATH_S: Final = 25.0

Key = tuple[str, ...]


class Entry(msgspec.Struct, frozen=True):
    """A problem with its origin and age.

    Attributes:
        host: The host that has reported it; "" for the result of a rule.
        from_memory: See `Rule`.
        since_ms: Unix time at which it was first found.
        age_s: Time since then, by clocks that do not jump.
        changes: Changes just before `since_ms` that concern it.
    """

    problem: Problem
    host: str = ""
    from_memory: bool = False
    since_ms: int = 0
    age_s: float = 0.0
    changes: tuple[Record, ...] = ()

    @property
    def key(self) -> Key:
        """Identity of the problem in the cluster."""
        return self.host, *self.problem.key

    @property
    def is_listed(self) -> bool:
        """True once readers get it."""
        return self.age_s >= self.problem.after_s

    @property
    def is_lasting(self) -> bool:
        """True once it is logged and counted for alerts."""
        settle_s = self.problem.settle_s or SETTLE_S
        return self.is_listed and (self.age_s >= settle_s or not self.problem.settles)


class Ledger:
    """The problems that one leader knows.

    Args:
        inherited: Entries of the leader before it.
        now_s: Monotonic time of its election.
        reports_last_s: Time within which hosts repeat their reports.
    """

    def __init__(self, inherited: Iterable[Entry], now_s: float, reports_last_s: float) -> None:
        #: Monotonic and Unix time at which each problem was first found.
        self._began: dict[Key, tuple[float, int]] = {}
        #: Problems that were listed. They stay so if their rule now asks for a longer time.
        self._listed: set[Key] = set()
        #: End and entries of the report of each host; under "" those of the former leader.
        self._reports: dict[str, tuple[float, list[Entry]]] = {}
        #: Time until which a cause, by code and subject, explains its symptom.
        self._causes: dict[tuple[str, str], float] = {}
        for entry in inherited:
            self._began[entry.key] = now_s - entry.age_s, entry.since_ms
            if entry.host or (entry.from_memory and entry.is_listed):
                end_s = now_s + (reports_last_s if entry.host else INHERITED_S)
                self._reports.setdefault(entry.host, (end_s, []))[1].append(entry)

    def take(self, host: str, report: Report, end_s: float) -> None:
        """Replace the report of a host. It counts until `end_s`."""
        self._reports.pop(host, None)
        if report:
            self._reports[host] = end_s, list(_entries(host, report))
        if len(self._reports) > HOSTS_MAX:
            del self._reports[next(iter(self._reports))]

    def update(self, found: list[Entry], now_s: float, wall_s: float) -> Steps[list[Entry]]:
        """Return the results of the rules and the reports with their ages, the worst first."""
        self._reports = {host: kept for host, kept in self._reports.items() if kept[0] > now_s}
        reported = [entry for _, entries in self._reports.values() for entry in entries]
        began: dict[Key, tuple[float, int]] = {}
        causes = {key: end_s for key, end_s in self._causes.items() if end_s > now_s}
        dated, listed = [], set()
        for at, entry in enumerate((*found, *reported)):
            yield
            key = entry.key
            if at >= len(found) and not entry.host and key in began:
                continue  # inherited, and found again
            first_s, since_ms = began[key] = self._began.get(key, (now_s, int(wall_s * 1000)))
            dated.append(msgspec.structs.replace(entry, since_ms=since_ms, age_s=now_s - first_s))
            if key in self._listed and not dated[-1].is_listed:
                problem = msgspec.structs.replace(entry.problem, after_s=dated[-1].age_s)
                dated[-1] = msgspec.structs.replace(dated[-1], problem=problem)
            listed.update([key] * dated[-1].is_listed)
            if dated[-1].is_listed and not entry.host and not entry.problem.warning:
                causes[entry.problem.code, entry.problem.subject] = now_s + AFTERMATH_S
        self._began, self._causes, self._listed = began, causes, listed
        ranks: dict[tuple[bool, ...], list[Entry]] = {}
        for entry in dated:
            yield
            problem = entry.problem
            if (problem.effect_of, problem.subject) not in causes:
                rank = not entry.is_listed, problem.warning, not entry.is_lasting
                # A host's report can't hide the failing calls that it explains, but it leads them.
                ranks.setdefault((*rank, problem.code != "address_lost"), []).append(entry)
        return [entry for rank in sorted(ranks) for entry in ranks[rank]]


def _entries(host: str, report: Report) -> Iterator[Entry]:
    for each in report:
        fields = msgspec.structs.asdict(each)
        fields["subject"] = each.subject or f"host {host}"
        # Such a fault may have ended before its report arrives, so the next report must confirm it.
        after_s = 3 * LOOK_EVERY_S if each.settles else 0.0
        yield Entry(Problem(**fields, after_s=after_s, reads=(("agent", host),)), host)


class Listing(msgspec.Struct, frozen=True):
    """The first entries, and the number of listed problems beyond them."""

    entries: tuple[Entry, ...] = ()
    omitted: int = 0


def first_of(entries: Iterable[Entry], subject: str = "") -> Steps[Listing]:
    """Cut a list so that a frequent code hides no other one; with `subject`, to that subject."""
    kept: list[Entry] = []
    codes, omitted, subject = Counter[str](), 0, subject.lower()
    for entry in entries:
        yield
        if not subject or subject == (entry.problem.subject.lower() or "cluster"):
            codes[entry.problem.code] += 1
            if codes[entry.problem.code] <= OF_A_CODE_MAX and len(kept) < ENTRIES_MAX:
                kept.append(entry)
            else:
                omitted += entry.is_listed
    return Listing(tuple(kept), omitted)
