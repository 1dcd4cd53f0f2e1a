"""The problem of a service that clients still look up, although it has left discovery. Pure."""

from collections.abc import Callable, Hashable, Iterable, Iterator
from shlex import quote
from typing import Final, NamedTuple

from raftreg.core.access.visible import unnoted
from raftreg.core.catalog.reserved_checks import is_maintenance
from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import fold
from raftreg.problems import SETTLE_S, Problem
from raftreg.problems.thresholds import Failures

#: Names of each kind that are remembered.
REMEMBERED_MAX: Final = 1000
#: Lookups of each kind that are noted between two looks.
SAMPLE_MAX: Final = 200
LISTED_MAX: Final = 5


class Asked(NamedTuple):
    """A lookup in this datacenter, in lower case. `is_passing`: it wants only healthy instances."""

    service: str
    tag: str = ""
    is_passing: bool = True


def remember[K: Hashable](known: dict[K, None], keys: Iterable[K]) -> None:
    """Add keys to an ordered set, and drop the oldest ones beyond `REMEMBERED_MAX`."""
    for key in keys:
        known[key] = known.pop(key, None)
        if len(known) > REMEMBERED_MAX:
            del known[next(iter(known))]


class MissedServices:
    """Services whose lookups keep failing. A name that never existed is a client's own mistake.

    Failing checks and silent hosts are problems already, so they don't count here.

    Args:
        protocol: "DNS" or "HTTP".
        now: Returns monotonic seconds.

    Attributes:
        present: The spellings of each service at the last look, by its name in lower case.
    """

    def __init__(self, protocol: str, now: Callable[[], float]) -> None:
        self.present: dict[str, list[str]] = {}
        self._version: tuple[Catalog, int] | None = None  # of `present`
        self._protocol = protocol
        self._gone: dict[str, None] = {}
        self._tagged: dict[Asked, None] = {}
        self._failures = Failures[Asked](now, SETTLE_S)

    def look(self, view: Catalog, asked: set[Asked]) -> None:
        """Judge the lookups since the last look by the present catalog."""
        version, view = (view, view.last_change([("services", "")])), unnoted(view)
        if version != self._version:
            self._version, before, self.present = version, self.present, {}
            for name in view.service_names():
                self.present.setdefault(fold(name), []).append(name)
            remember(self._gone, sorted(before.keys() - self.present.keys()))
        by_service: dict[str, list[Asked]] = {}
        for each in asked | self._failures.lasting().keys():
            by_service.setdefault(each.service, []).append(each)
        for service, lookups in by_service.items():
            for each, cause in zip(lookups, self._causes(view, service, lookups), strict=True):
                if not cause or each in asked:
                    self._failures.note(each, cause)

    def problems(self) -> Iterator[Problem]:
        """Yield the first of these services."""
        causes = {each.service: cause for each, cause in sorted(self._failures.lasting().items())}
        for name, cause in list(causes.items())[:LISTED_MAX]:
            yield Problem(
                "lookups_failing",
                f"Clients keep looking up {name} by {self._protocol}, and find nothing: {cause}.",
                f"Bring it back, or change the clients. `raftreg why {quote(name)}` tells more.",
                subject=f"service {name}",
                part=self._protocol,
            )

    def _causes(self, view: Catalog, service: str, lookups: list[Asked]) -> Iterator[str]:
        """Yield why each lookup of a service fails, or "". Remember the tags that are found."""
        names = self.present.get(service, ())
        tags = {fold(tag) for name in names for tag in view.tags_of(name)}
        remember(self._tagged, (each for each in lookups if each.tag and each.tag in tags))
        is_paused = all(
            any(is_maintenance(check.check_id) for check in view.health_checks(row))
            for row in view.iter_instances(service)
        )
        for each in lookups:
            if not names:
                yield "this host sees no instance of it any more" if service in self._gone else ""
            elif each in self._tagged and each.tag not in tags:
                yield f"no instance has the tag {each.tag} any more"
            else:
                yield "all instances are in maintenance" if is_paused and each.is_passing else ""
