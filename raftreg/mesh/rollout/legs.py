"""Counts of the two legs of a rollout: the old and the new version of a service.

A call belongs to the leg that the split chose for it, whatever happened afterwards: retries,
failovers and fallbacks hide failures, so they do not count. Only splits of a rollout name their
legs (`Split.Raftreg.Leg`), so other services have no such counts.
"""

import enum
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

import msgspec

from raftreg.errors import InvalidRequest
from raftreg.mesh import histogram
from raftreg.mesh.histogram import BUCKETS, COUNT_MAX, WireHistogram
from raftreg.mesh.stats.traffic import NAME_CHARS_MAX

#: Routes of one caller and service that are counted separately; the others have the name "*".
ROUTES_MAX: Final = 20
#: Rows in a report of an agent, which adds up the proxies of its host.
ROWS_MAX: Final = 10_000
#: Numbers of sticky values; see `LegRow.values`.
STICKY_NUMBERS: Final = 1 << 20
#: Sticky values in a report. Further ones are not counted in it.
STICKY_MAX: Final = 1000
#: Results of calls that were not successful, in `LegRow.values`.
BAD: Final = -1
REFUSED: Final = -2
CLIENT_ERROR: Final = -3


class Leg(enum.Enum):
    """The two versions that a rollout compares."""

    OLD = "old"  #: all targets of the split but the new version
    NEW = "new"


class LegRow(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """Calls of one caller to one leg by one route, since the last report.

    Each call is exactly one of: bad, client error, or successful.

    Attributes:
        caller: Calling service; "": unknown.
        service: The service in the rollout, whose splitter chose the leg.
        route: Name of the route; "": none; "*": all routes beyond `ROUTES_MAX`.
        leg: The leg that the split chose.
        calls: Number of calls.
        bad: Calls whose first attempt failed or had a 5xx response, and those that the leg could
            not take: no instance, open breaker, full bulkhead.
        refused: Those of `bad` that were not sent because the leg's circuit breaker was open.
        client_errors: Calls whose first attempt had a 4xx response.
        latency: Durations of the first attempts of all other calls. If the caller left before the
            response, the time until then.
        values: Results of the first call of each sticky value, by the number of the value: `BAD`,
            `REFUSED`, `CLIENT_ERROR`, or the bucket of the duration. None: the service has no
            `Sticky`, so that each call is independent of the others.
    """

    caller: str
    service: str
    route: str
    leg: Leg
    calls: int
    bad: int
    refused: int
    client_errors: int
    latency: WireHistogram
    values: Mapping[int, int] | None = None

    @property
    def key(self) -> tuple[str, str, str, Leg]:
        """Properties by which calls are counted. A report has one row for each."""
        return self.caller, self.service, self.route, self.leg


def check(rows: Sequence[LegRow]) -> None:
    """Check the decoded rows of a report.

    Raises:
        InvalidRequest: A number or a name is out of range, or a key is there twice.
    """
    if len(rows) > ROWS_MAX:
        raise InvalidRequest(f"legs: {len(rows)} rows; at most {ROWS_MAX}")
    if len({row.key for row in rows}) < len(rows):
        raise InvalidRequest("legs: a key is there twice")
    if sum(len(row.values or ()) for row in rows) > STICKY_MAX:
        raise InvalidRequest(f"legs: more than {STICKY_MAX} sticky values")
    for row in rows:
        _check_names((row.caller, row.service, row.route))
        _check_counts(row)


def _check_names(names: Iterable[str]) -> None:
    if any(len(name) > NAME_CHARS_MAX for name in names):
        raise InvalidRequest(f"legs: a name has more than {NAME_CHARS_MAX} characters")


def _check_counts(row: LegRow) -> None:
    counts = (row.calls, row.bad, row.refused, row.client_errors)
    if not all(0 <= count <= COUNT_MAX for count in counts) or row.refused > row.bad:
        raise InvalidRequest(f"legs: counts {counts}")
    timed = histogram.from_wire(row.latency).count
    if row.bad + row.client_errors + timed != row.calls:
        raise InvalidRequest(f"legs: counts {counts} with {timed} durations")
    for number, result in (row.values or {}).items():
        if not (0 <= number < STICKY_NUMBERS and CLIENT_ERROR <= result < BUCKETS):
            raise InvalidRequest(f"legs: sticky value {number} with result {result}")
