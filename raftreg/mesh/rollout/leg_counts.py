"""Counts the calls to both versions of services in a rollout, until the next report. Pure."""

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Final

from raftreg.mesh.events import VersionCalled
from raftreg.mesh.histogram import COUNT_MAX, Histogram, bucket_of, from_wire
from raftreg.mesh.rollout.legs import (
    BAD,
    CLIENT_ERROR,
    REFUSED,
    ROUTES_MAX,
    STICKY_MAX,
    Leg,
    LegRow,
)
from raftreg.mesh.stats.traffic import NAME_CHARS_MAX, OTHERS

#: Rows that are counted until the next report. Calls that need a further row are not counted.
COUNTED_MAX: Final = 4000

_Key = tuple[str, str, str, Leg]


class _Sums:
    """Counts of one row; see `LegRow`."""

    __slots__ = ("bad", "client_errors", "latency", "refused", "values")

    def __init__(self) -> None:
        self.bad = 0
        self.refused = 0
        self.client_errors = 0
        self.latency = Histogram()
        self.values: dict[int, int] | None = None

    @property
    def calls(self) -> int:
        return self.bad + self.client_errors + self.latency.count

    def merge(self, bad: int, refused: int, client_errors: int, latency: Histogram) -> None:
        """Add counts, unless the sum would be too great for a report."""
        if self.calls + bad + client_errors + latency.count > COUNT_MAX:
            return
        self.bad += bad
        self.refused += refused
        self.client_errors += client_errors
        self.latency.merge(latency)


class LegCounts:
    """Counts by caller, service, route and version."""

    __slots__ = ("_sums", "_values")

    def __init__(self) -> None:
        self._sums: dict[_Key, _Sums] = {}
        #: Service and number of the sticky values that have been counted.
        self._values: set[tuple[str, int]] = set()

    def __bool__(self) -> bool:
        return bool(self._sums)

    def count(self, event: VersionCalled) -> None:
        """Count a call. Names are cut to 256 characters."""
        names = (
            event.source[:NAME_CHARS_MAX],
            event.service[:NAME_CHARS_MAX],
            event.route[:NAME_CHARS_MAX],
        )
        sums, outcome = self._of((*names, event.version)), event.outcome
        if outcome is None or outcome.failed:
            sums.bad += 1
            sums.refused += event.refused
            result = REFUSED if event.refused else BAD
        elif outcome.status >= 400:
            sums.client_errors += 1
            result = CLIENT_ERROR
        else:
            sums.latency.observe(outcome.duration_s)
            result = bucket_of(outcome.duration_s)
        if event.sticky is not None:
            fits = len(self._values) < STICKY_MAX
            self._add_values(sums, event.service, {event.sticky: result} if fits else {})

    def merge(self, rows: Iterable[LegRow]) -> None:
        """Add the checked rows of a report.

        If its sticky values are too many, they are all left out. A choice that depends on the
        version would make the comparison unfair.
        """
        rows = tuple(rows)
        fits = len(self._values) + sum(len(row.values or ()) for row in rows) <= STICKY_MAX
        for row in rows:
            sums = self._of(row.key)
            sums.merge(row.bad, row.refused, row.client_errors, from_wire(row.latency))
            if row.values is not None:
                self._add_values(sums, row.service, row.values if fits else {})

    def _add_values(self, sums: _Sums, service: str, values: Mapping[int, int]) -> None:
        """Add the results of sticky values that were not counted yet."""
        if sums.values is None:
            sums.values = {}
        for number, result in values.items():
            if (service, number) not in self._values:
                self._values.add((service, number))
                sums.values[number] = result

    def rows(self) -> tuple[LegRow, ...]:
        """Return the counts as rows of a report.

        For each caller and service, the `ROUTES_MAX` routes with the most calls have their own
        rows. The others are added up under "*".
        """
        kept = self._largest_routes()
        folded: dict[_Key, _Sums] = {}
        for (caller, service, route, leg), sums in self._sums.items():
            name = route if (caller, service, route) in kept else OTHERS
            total = folded.setdefault((caller, service, name, leg), _Sums())
            total.merge(sums.bad, sums.refused, sums.client_errors, sums.latency)
            if sums.values is not None:
                total.values = (total.values or {}) | sums.values
        return tuple(
            LegRow(
                caller=caller,
                service=service,
                route=route,
                leg=leg,
                calls=sums.calls,
                bad=sums.bad,
                refused=sums.refused,
                client_errors=sums.client_errors,
                latency=sums.latency.to_wire(),
                values=sums.values,
            )
            for (caller, service, route, leg), sums in folded.items()
        )

    def _largest_routes(self) -> set[tuple[str, str, str]]:
        """Return caller, service and route of the counts that are reported separately."""
        routes: dict[tuple[str, str], Counter[str]] = {}
        for (caller, service, route, _), sums in self._sums.items():
            if route != OTHERS:
                routes.setdefault((caller, service), Counter())[route] += sums.calls
        return {
            (*pair, route)
            for pair, calls in routes.items()
            for route, _ in calls.most_common(ROUTES_MAX)
        }

    def _of(self, key: _Key) -> _Sums:
        sums = self._sums.get(key)
        if sums is None:
            sums = _Sums()
            if len(self._sums) < COUNTED_MAX:
                self._sums[key] = sums
        return sums
