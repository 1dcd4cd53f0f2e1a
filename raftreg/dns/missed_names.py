"""The problem of a service that clients still look up, although it has left discovery. Pure."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from shlex import quote
from typing import Final

import dns.exception
import dns.name

from raftreg.core.catalog.reserved_checks import is_maintenance
from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import fold
from raftreg.dns.question import ServiceName, read_name
from raftreg.problems import SETTLE_S, Problem
from raftreg.problems.thresholds import Failures

#: Different questions that are kept between two looks, and former services that are remembered.
QUESTIONS_MAX: Final = 200
GONE_MAX: Final = 1000
_LISTED_MAX: Final = 5
_USUAL: Final = dns.name.from_text("consul")


class MissedNames:
    """Services whose lookups keep failing. A name that never existed is a client's own mistake.

    Failing checks and silent hosts are problems already, so they don't count here.
    """

    def __init__(self, now: Callable[[], float]) -> None:
        self._present: set[str] = set()
        self._gone: dict[str, None] = {}
        self._failures = Failures[str](now, SETTLE_S)
        self._of_domain = Failures[None](now, SETTLE_S)

    def look(self, view: Catalog, questions: Collection[bytes], domains: Sequence[str]) -> None:
        """Count the questions, in wire format, that have failed since the last look."""
        before, self._present = self._present, set(map(fold, view.service_names()))
        gone = [*self._gone, *sorted(before - self._present)][-GONE_MAX:]
        self._gone = dict.fromkeys(name for name in gone if name not in self._present)
        served = [dns.name.from_text(each) for each in domains if each]
        missed = set(_services(questions, served))
        if _USUAL not in served and self._present.intersection(_services(questions, [_USUAL])):
            self._of_domain.note(None, domains[0])
        for name in missed | self._failures.lasting().keys():
            if not (cause := self._cause(view, name)) or name in missed:
                self._failures.note(name, cause)

    def problems(self) -> Iterator[Problem]:
        """Yield the first of these services, and lookups in a domain that is not served."""
        for domain in self._of_domain.lasting().values():
            yield Problem(
                "lookups_failing",
                f"Clients keep asking DNS for services below .consul, but its domain is {domain}.",
                'Set dns.alt_domain = "consul" and restart the process, or change the clients.',
            )
        for name, cause in sorted(self._failures.lasting().items())[:_LISTED_MAX]:
            yield Problem(
                "lookups_failing",
                f"Clients keep asking DNS for the service {name}, and get NXDOMAIN: {cause}.",
                f"Bring it back, or change the clients. `raftreg why {quote(name)}` tells more.",
                subject=f"service {name}",
            )

    def _cause(self, view: Catalog, name: str) -> str:
        if name in self._gone:
            return "it was deregistered or renamed, or the DNS token may no longer read it"
        is_paused = name in self._present and all(
            any(is_maintenance(check.check_id) for check in view.health_checks(row))
            for row in view.instances(name)
        )
        return "all its instances are in maintenance" if is_paused else ""


def _services(questions: Iterable[bytes], domains: list[dns.name.Name]) -> Iterator[str]:
    for question in questions:
        with suppress(dns.exception.DNSException):
            name, _ = dns.name.from_wire(question, 0)
            for domain in domains:
                lookup, datacenter = read_name(name, domain)
                if isinstance(lookup, ServiceName) and not datacenter:
                    yield fold(lookup.name)
