"""Traffic between services: counts of a time window, which a sidecar sends to the registry.

Calls are counted by source, destination, route and class of status. There can be many routes and
sources (even made-up ones), so only the largest keys are kept. The table holds up to twice as many
keys as it keeps. When it is full, the smaller half is summed into one key for each class, with "*"
for all names. So totals are complete, a key that grows later still gets its own row, and a call
costs O(1), amortised over these sums.
"""

import enum
import heapq
from collections.abc import Iterable, Iterator
from typing import Final

import msgspec

from raftreg.core.config.entries.settings import within
from raftreg.errors import InvalidRequest
from raftreg.mesh import histogram
from raftreg.mesh.histogram import COUNT_MAX, Histogram, WireHistogram
from raftreg.mesh.types import REMOTE_KEY, Outcome, Reason

NAME_CHARS_MAX: Final = 256
KEYS_MAX: Final = 1000
WINDOW_S_MAX: Final = 3600.0
_VERSION: Final = 1
#: Name of the keys into which small ones are summed.
OTHERS: Final = "*"


class CodeClass(enum.Enum):
    """Classes of results."""

    INFORMATIONAL = "1xx"
    SUCCESSFUL = "2xx"
    REDIRECTION = "3xx"
    CLIENT_ERROR = "4xx"
    SERVER_ERROR = "5xx"
    FAILED = "failed"  #: no response, or an invalid status
    TCP = "tcp"  #: a TCP connection without an error


_BY_HUNDREDS: Final = (
    CodeClass.TCP,
    CodeClass.INFORMATIONAL,
    CodeClass.SUCCESSFUL,
    CodeClass.REDIRECTION,
    CodeClass.CLIENT_ERROR,
    CodeClass.SERVER_ERROR,
)


def code_class(outcome: Outcome) -> CodeClass:
    """Return the class of a result."""
    hundreds = outcome.status // 100
    if outcome.failure is not None or not 0 <= hundreds < len(_BY_HUNDREDS):
        return CodeClass.FAILED
    return _BY_HUNDREDS[hundreds]


class Key(msgspec.Struct, frozen=True, array_like=True):
    """Properties by which calls are counted.

    Attributes:
        source: Calling service, or a `remote_source`; "": unknown.
        destination: Called service.
        route: Name of the route; "": none.
        code: Class of the result.
    """

    source: str
    destination: str
    route: str
    code: CodeClass

    @property
    def caller(self) -> str:
        """The calling service of this datacenter; "" for others, which the called proxy reports."""
        return "" if self.source.startswith(REMOTE_KEY) else self.source


def remote_source(datacenter: str, service: str) -> str:
    """Return the `Key.source` of a service in another datacenter: `@west/web`."""
    return f"{REMOTE_KEY}{datacenter}/{service}"


class Sums:
    """Counts of the calls with one key.

    Attributes:
        count: Number of calls.
        errors: Calls that failed or had a 5xx response.
        retries: Number of retries.
        latency: Histogram of their durations.
        denied, limited: Calls that an intention or a rate limit has blocked. They can come in
            another report than their `count`: only the called sidecar knows why it has closed a
            TCP connection.
    """

    __slots__ = ("count", "denied", "errors", "latency", "limited", "retries")

    def __init__(self) -> None:
        self.count = 0
        self.errors = 0
        self.retries = 0
        self.latency = Histogram()
        self.denied = 0
        self.limited = 0

    @property
    def blocked(self) -> int:
        """Calls that are denied or limited."""
        return self.denied + self.limited

    @property
    def calls(self) -> int:
        """Number of calls, with blocked ones that no caller has reported."""
        return max(self.count, self.blocked)

    def block(self, reason: Reason | None, count: int = 1) -> None:
        """Count calls as blocked, if the reason is an intention or a rate limit."""
        self.denied += count if reason is Reason.DENIED else 0
        self.limited += count if reason is Reason.RATE_LIMIT else 0

    def add(self, outcome: Outcome, retries: int) -> None:
        """Count a call."""
        self.count += 1
        self.errors += outcome.failed
        self.retries += retries
        self.latency.observe(outcome.duration_s)

    def merge(self, other: Sums) -> None:
        """Add the counts of another object."""
        self.count += other.count
        self.errors += other.errors
        self.retries += other.retries
        self.latency.merge(other.latency)
        self.denied += other.denied
        self.limited += other.limited


class Traffic:
    """Counts by key, for at most `2 * keys_max` keys and one more for each class.

    Args:
        keys_max: Number of keys that are certainly kept, the largest ones, 1 to 1,000.

    Raises:
        MeshConfigError: `keys_max` is out of range.
    """

    __slots__ = ("_keys_max", "_rows")

    def __init__(self, keys_max: int = 200) -> None:
        within("keys_max", keys_max, 1, KEYS_MAX)
        self._keys_max = keys_max
        self._rows: dict[Key, Sums] = {}

    def __len__(self) -> int:
        return len(self._rows)

    def __iter__(self) -> Iterator[tuple[Key, Sums]]:
        """Iterate over keys and their counts, in no order."""
        return iter(self._rows.items())

    def count(
        self, source: str, destination: str, route: str, outcome: Outcome, retries: int = 0
    ) -> None:
        """Count a call. Names are cut to 256 characters.

        Args:
            source: Calling service; "": unknown.
            destination: Called service.
            route: Name of the route; "": none.
            outcome: Result of the whole call. Its duration includes retries and waits.
            retries: Number of retries.
        """
        key = Key(
            source[:NAME_CHARS_MAX],
            destination[:NAME_CHARS_MAX],
            route[:NAME_CHARS_MAX],
            code_class(outcome),
        )
        self._sums(key).add(outcome, retries)

    def merge(self, other: Iterable[tuple[Key, Sums]]) -> None:
        """Add the counts of another object."""
        for key, sums in other:
            self._sums(key).merge(sums)

    def largest(self, count: int) -> list[tuple[Key, Sums]]:
        """Return the keys with the most calls, the largest first. Equal ones are sorted by name."""
        return heapq.nsmallest(count, self._rows.items(), key=_rank)

    def report(self, sequence: int, window_s: float) -> Report:
        """Return the counts of a window as a report. Keys beyond `keys_max` are merged before.

        Args:
            sequence: Number of the window, so that a report that arrives twice counts once.
            window_s: Length of the window in seconds.
        """
        self._fold()
        rows = tuple(
            Row(
                key=key,
                count=min(sums.count, COUNT_MAX),
                errors=min(sums.errors, COUNT_MAX),
                retries=min(sums.retries, COUNT_MAX),
                latency=sums.latency.to_wire(),
                denied=min(sums.denied, COUNT_MAX),
                limited=min(sums.limited, COUNT_MAX),
            )
            for key, sums in self.largest(len(self))
        )
        return Report(version=_VERSION, sequence=sequence, window_s=window_s, rows=rows)

    def _sums(self, key: Key) -> Sums:
        """Return the counts of a key, which can be changed. May merge small keys to make room."""
        if (sums := self._rows.get(key)) is not None:
            return sums
        if len(self._rows) >= 2 * self._keys_max + len(CodeClass):
            self._fold()
        return self._rows.setdefault(key, Sums())

    def _fold(self) -> None:
        """Limit the number of keys: keep those with the most calls, and merge the others.

        The merged calls are counted under the key `OTHERS`, separately for each class of results.
        """
        apart = [row for row in self._rows.items() if not _folded(row[0])]
        if len(apart) <= self._keys_max:
            return
        kept = dict(heapq.nsmallest(self._keys_max, apart, key=_rank))
        for key, sums in apart:
            if key not in kept:
                del self._rows[key]
                others = Key(OTHERS, OTHERS, OTHERS, key.code)
                self._rows.setdefault(others, Sums()).merge(sums)


def _folded(key: Key) -> bool:
    """Return whether a key stands for merged calls."""
    return key.source == key.destination == key.route == OTHERS


def _rank(row: tuple[Key, Sums]) -> tuple[int, str, str, str, str]:
    key, sums = row
    return -sums.calls, key.source, key.destination, key.route, key.code.value


class Row(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """Counts of one key in a report; see `Sums`."""

    key: Key
    count: int
    errors: int
    retries: int
    latency: WireHistogram
    denied: int = 0
    limited: int = 0


class Report(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """Counts of a window in a report.

    Attributes:
        version: 1.
        sequence: Number of the window, counted by the sidecar.
        window_s: Length of the window in seconds.
        rows: Counts by key, the largest first.
    """

    version: int
    sequence: int
    window_s: float
    rows: tuple[Row, ...]

    def sums(self) -> Iterator[tuple[Key, Sums]]:
        """Iterate over keys and their counts.

        Raises:
            InvalidRequest: A number or a name is out of range.
        """
        for row in self.rows:
            yield row.key, _sums_of(row)


_ROWS_MAX: Final = KEYS_MAX + len(CodeClass)


def check(report: Report) -> None:
    """Check all of a decoded report, so that `sums` raises no error.

    Raises:
        InvalidRequest: A part of it is out of range; the text names it.
    """
    if report.version != _VERSION:
        raise InvalidRequest(f"traffic: version {report.version} is not known")
    if not 0 < report.window_s <= WINDOW_S_MAX:
        raise InvalidRequest(f"traffic: a window of {report.window_s} s")
    if report.sequence < 0:
        raise InvalidRequest(f"traffic: sequence {report.sequence}")
    if len(report.rows) > _ROWS_MAX:
        raise InvalidRequest(f"traffic: {len(report.rows)} rows; at most {_ROWS_MAX}")
    if len({row.key for row in report.rows}) < len(report.rows):
        raise InvalidRequest("traffic: a key is there twice")
    for row in report.rows:
        _sums_of(row)


def _sums_of(row: Row) -> Sums:
    names = (row.key.source, row.key.destination, row.key.route)
    if any(len(name) > NAME_CHARS_MAX for name in names):
        raise InvalidRequest(f"traffic: a name has more than {NAME_CHARS_MAX} characters")
    counts = (row.count, row.errors, row.retries, row.denied, row.limited)
    if not all(0 <= count <= COUNT_MAX for count in counts) or row.errors > row.count:
        raise InvalidRequest(f"traffic: counts {counts}")
    sums = Sums()
    sums.count, sums.errors, sums.retries, sums.denied, sums.limited = counts
    sums.latency = histogram.from_wire(row.latency)
    if sums.latency.count != row.count:
        raise InvalidRequest(f"traffic: {row.count} calls with {sums.latency.count} durations")
    return sums
