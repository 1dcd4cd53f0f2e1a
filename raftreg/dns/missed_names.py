"""The problem of a name that DNS clients still ask for, although it has ceased to exist. Pure."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final

import dns.exception
import dns.name
import dns.rcode

from raftreg.caches import KIB, memo
from raftreg.core.catalog.missed_services import (
    LISTED_MAX,
    SAMPLE_MAX,
    Asked,
    MissedServices,
    remember,
)
from raftreg.core.catalog.table import Catalog
from raftreg.dns.answer import HEADER_BYTES
from raftreg.dns.question import Lookup, NodeName, QueryName, ServiceName, read_name
from raftreg.problems import SETTLE_S, Problem
from raftreg.problems.thresholds import Failures

_RCODES: Final = tuple(map(int, (dns.rcode.NOERROR, dns.rcode.NXDOMAIN, dns.rcode.REFUSED)))
_NAME_BYTES_MAX: Final = 255
_USUAL: Final = "consul"
#: Causes for the names that the local catalog does not explain.
_CAUSES: Final[Mapping[type, str]] = {
    NodeName: "no host with that name is visible here",
    QueryName: "that prepared query gives the DNS token no instance",
    ServiceName: "that datacenter has no such healthy instance",
}


class NameSample:
    """The names in the first answers since the last look.

    Attributes:
        rcodes: Number of answers that are still wanted, by response code. It is changed in place.
    """

    def __init__(self) -> None:
        self.rcodes = dict.fromkeys(_RCODES, SAMPLE_MAX)
        self._names: dict[bytes, bool] = {}

    def add(self, query: bytes, rcode: int) -> None:
        """Note an answer with one of `rcodes`. A repeated miss takes no room from other names."""
        end = query.find(0, HEADER_BYTES, HEADER_BYTES + _NAME_BYTES_MAX)
        name = query[HEADER_BYTES : end + 1].lower()
        self.rcodes[rcode] -= not rcode or name not in self._names
        self._names[name] = not rcode
        if not self.rcodes[rcode]:
            del self.rcodes[rcode]

    def take(self) -> dict[bytes, bool]:
        """Return the names for `MissedNames.look`, and begin a new sample."""
        self.rcodes |= dict.fromkeys(_RCODES, SAMPLE_MAX)
        names, self._names = self._names, {}
        return names


class MissedNames:
    """Names whose lookups keep failing. A name that never existed is a client's own mistake."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._services = MissedServices("DNS", now)
        self._answered: dict[str, None] = {}
        self._others = Failures[str](now, SETTLE_S)
        self._of_domain = Failures[None](now, SETTLE_S)

    def look(self, view: Catalog, names: Mapping[bytes, bool], domains: Sequence[str]) -> None:
        """Count the names since the last look, in wire format; True if they were found."""
        asked, served = set(), tuple(filter(None, domains))
        for wire, is_found in names.items():
            text, lookup, datacenter = _read(wire, served)
            if isinstance(lookup, ServiceName) and not datacenter:
                asked.add(Asked(lookup.name, lookup.tag))
            elif lookup is None:
                if not is_found and self._is_usual(wire):
                    self._of_domain.note(None, served[0])
            elif is_found or text in self._answered:
                remember(self._answered, [text])
                self._others.note(text, "" if is_found else _CAUSES[type(lookup)])
        self._services.look(view, asked)

    def problems(self) -> Iterator[Problem]:
        """Yield the first of these names, and lookups in a domain that is not served."""
        for domain in self._of_domain.lasting().values():
            yield Problem(
                "lookups_failing",
                f"Clients keep asking DNS for services below .consul, but its domain is {domain}.",
                'Set dns.alt_domain = "consul" and restart the process, or change the clients.',
            )
        yield from self._services.problems()
        for name, cause in sorted(self._others.lasting().items())[:LISTED_MAX]:
            yield Problem(
                "lookups_failing",
                f"Clients keep asking DNS for {name}, which is no longer found: {cause}.",
                "Bring it back, or change the clients. `raftreg history` shows the last changes.",
                part=name,
            )

    def _is_usual(self, wire: bytes) -> bool:
        """Return whether a name would be that of a service in the usual domain."""
        _, lookup, _ = _read(wire, (_USUAL,))
        return isinstance(lookup, ServiceName) and lookup.name in self._services.present


@memo("dns_names", 128 * KIB, lambda given, _: 400 + 3 * len(given[0]))
def _read(wire: bytes, domains: tuple[str, ...]) -> tuple[str, Lookup | None, str]:
    """Return text, lookup and datacenter of a name; no lookup for a kind without a cause."""
    with suppress(dns.exception.DNSException):
        name, _ = dns.name.from_wire(wire, 0)
        for domain in domains:
            lookup, datacenter = read_name(name, dns.name.from_text(domain))
            if type(lookup) in _CAUSES:
                return name.to_text(omit_final_dot=True), lookup, datacenter
    return "", None, ""
