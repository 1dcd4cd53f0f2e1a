"""Durations of the calls to slow paths by instance, as proxies count and report them. Pure.

A proxy *watches* the paths of an upstream that had repeated slow calls. It counts all calls to a
watched path, also quick ones, so that the leader can compare instances on the same path. Other
calls cost a lookup. A path that is called only once never leaves the proxy: such paths are summed
under "*", so invented paths displace no real one.
"""

import heapq
import math
from collections.abc import Iterable
from typing import Annotated, Final

import msgspec
from msgspec import Meta as Limits

from raftreg.mesh.events import AttemptEnded
from raftreg.mesh.histogram import COUNT_MAX
from raftreg.mesh.resilience.failures import PATH_NAME_CHARS_MAX, path_name
from raftreg.mesh.stats.breaker_rows import Name
from raftreg.mesh.stats.traffic import NAME_CHARS_MAX, OTHERS

SLOW_S: Final = 0.1
#: A response after the default timeout, or to a query with such a parameter, is a long poll.
LONG_POLL_S: Final = 15.0
_LONG_POLL_PARAMETERS: Final = frozenset({"wait", "watch", "timeout"})
#: Watched paths of an upstream, and paths with slow calls of all upstreams.
WATCHED_MAX: Final = 10
CANDIDATES_MAX: Final = 1000
#: Rows in the report of a proxy and of an agent. Further calls are left out, which makes a sample.
PROXY_ROWS_MAX: Final = 100
PATH_ROWS_MAX: Final = 400
#: Share of the slow calls that still counts after a report: half of them after about two minutes.
_KEPT: Final = 0.99
_LOG_MAX: Final = 20.0

_Sum = Annotated[float, Limits(ge=0, le=1e18)]
_Path = Annotated[str, Limits(max_length=PATH_NAME_CHARS_MAX, pattern=r"\A[A-Za-z*/._ -]+\Z")]


class Durations(msgspec.Struct, array_like=True, gc=False):
    """Number of calls, and the sums of ln(1 + milliseconds) and of its square.

    Single slow calls hardly move a mean of logarithms, and the squares tell how reliable it is.
    """

    calls: Annotated[int, Limits(ge=0, le=COUNT_MAX)] = 0
    logs: _Sum = 0.0
    squares: _Sum = 0.0

    @classmethod
    def total(cls, parts: Iterable[Durations]) -> Durations:
        """Return the sum of several."""
        total = cls()
        for part in parts:
            total.merge(part)
        return total

    def merge(self, other: Durations) -> None:
        """Add other calls."""
        self.calls += other.calls
        self.logs += other.logs
        self.squares += other.squares

    @property
    def mean_log(self) -> float:
        """Mean of the logarithms; 0 without calls."""
        return min(self.logs / max(self.calls, 1), _LOG_MAX)

    @property
    def typical_s(self) -> float:
        """Geometric mean of the durations."""
        return math.expm1(self.mean_log) / 1000


class PathRow(msgspec.Struct, frozen=True, array_like=True):
    """Attempts at one path of an instance since the last report; see `InstanceRow`."""

    service: Name
    target: Name
    instance: Name
    path: _Path
    durations: Durations


class PathCalls:
    """Durations until the next report. They are sent only once: a slow path is called again."""

    def __init__(self, rows_max: int = PATH_ROWS_MAX) -> None:
        self._rows_max = rows_max
        self._rows: dict[tuple[str, str, str, str], Durations] = {}

    def add(self, key: tuple[str, str, str, str], durations: Durations) -> None:
        """Add calls under the names of a `PathRow`, if there is room. Keeps `durations`."""
        if (known := self._rows.get(key)) is None:
            if len(self._rows) < self._rows_max and max(map(len, key)) <= NAME_CHARS_MAX:
                self._rows[key] = durations
        elif known.calls + durations.calls <= COUNT_MAX:
            known.merge(durations)

    def merge(self, rows: Iterable[PathRow]) -> None:
        """Add the rows of a report."""
        for row in rows:
            if max(row.durations.logs, row.durations.squares) <= row.durations.calls * _LOG_MAX**2:
                self.add((row.service, row.target, row.instance, row.path), row.durations)

    def take(self) -> tuple[PathRow, ...]:
        """Return the rows since the last call of this method."""
        rows, self._rows = self._rows, {}
        return tuple(PathRow(*key, durations) for key, durations in rows.items())


class PathMeter:
    """Chooses the watched paths of a proxy, and counts their calls."""

    def __init__(self) -> None:
        #: Number and seconds of recent slow calls, by upstream and path.
        self._slow: dict[tuple[str, str], tuple[float, float]] = {}
        self._watched: dict[str, set[str]] = {}
        self._calls = PathCalls(PROXY_ROWS_MAX)

    def count(self, event: AttemptEnded) -> None:
        """Count an HTTP attempt that succeeded or timed out: quick errors are no sign of speed."""
        outcome, call, watched = event.outcome, event.call, self._watched.get(event.upstream, ())
        if outcome is None or (outcome.duration_s < SLOW_S and not watched):
            return
        took_s = outcome.duration_s
        if (
            call is None
            or not call.method
            or call.upgrade
            or (call.query and not _LONG_POLL_PARAMETERS.isdisjoint(call.query))
            or not ((0 < outcome.status < 400 and took_s < LONG_POLL_S) or outcome.timed_out)
        ):
            return
        own = path_name(call)
        name = own if own in watched else OTHERS
        if took_s >= SLOW_S:
            for each in {own, name}:
                self._note_slow((event.upstream, each), took_s)
        if name in watched:
            log = math.log1p(took_s * 1000)
            key = (event.upstream, event.target, event.instance, name)
            self._calls.add(key, Durations(1, log, log * log))

    def _note_slow(self, key: tuple[str, str], took_s: float) -> None:
        calls, seconds = self._slow.get(key, (0.0, 0.0))
        self._slow[key] = calls + 1, seconds + took_s
        if len(self._slow) > CANDIDATES_MAX:
            kept = heapq.nlargest(CANDIDATES_MAX // 2, self._slow.items(), key=lambda each: each[1])
            self._slow = dict(kept)

    def take(self) -> tuple[PathRow, ...]:
        """Return the rows for a report, and watch the paths whose slow calls took most time."""
        before, self._slow, self._watched = self._slow, {}, {}
        for key, (calls, seconds) in sorted(before.items(), key=lambda each: -each[1][1]):
            if calls >= 1 / 2:
                self._slow[key] = calls * _KEPT, seconds * _KEPT
            if calls > 2 and len(watched := self._watched.setdefault(key[0], set())) < WATCHED_MAX:
                watched.add(key[1])
        return self._calls.take()
