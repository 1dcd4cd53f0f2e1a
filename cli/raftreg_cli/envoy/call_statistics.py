"""Call statistics computed from Envoy's counters. Pure.

Envoy counts responses by status class, and has one histogram of durations for all classes.
Durations are therefore distributed evenly over the classes of a reporting window. Envoy updates its
histograms later than its counters (`stats_flush_interval`), so a call is reported only when its
duration is known. Calls that their callers gave up have no duration, and are not reported.
https://www.envoyproxy.io/docs/envoy/latest/configuration/http/http_conn_man/stats
"""

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

import msgspec

from raftreg.dataplane.telemetry.calls import remote_call
from raftreg.dataplane.telemetry.telemetry import Window
from raftreg.mesh.events import CallEnded, VersionCalled
from raftreg.mesh.histogram import Histogram
from raftreg.mesh.resilience.retry_planner import Plan
from raftreg.mesh.rollout.leg_counts import LegCounts
from raftreg.mesh.stats.causes import CauseCounts
from raftreg.mesh.stats.traffic import CodeClass, Key, Sums, Traffic
from raftreg.mesh.types import BLOCKING, Cause
from raftreg_agent.mesh.xds.resources.messages import STRANGERS
from raftreg_cli.envoy.version_log import Logged

_HTTP: Final = rf"http\.(?:outbound/(.+)|{STRANGERS})\.downstream_rq_(time|[2-5]xx)"
_TCP: Final = r"tcp\.(.+/.+)\.downstream_cx_total"
_CAUSES: Final = {
    "cx_none_healthy": Cause.NO_INSTANCE,
    "cx_protocol_error": Cause.PROTOCOL,
    "rq_timeout": Cause.TIMEOUT,
    "rq_per_try_timeout": Cause.TIMEOUT,
    "rq_pending_overflow": Cause.BULKHEAD,
}
_GIVEN_UP: Final = "cx_connect_attempts_exceeded"
_CLUSTER: Final = (
    rf"cluster\.(.+/.+)\.upstream_(rq_retry|cx_total|cx_length_ms|cx_connect_fail|"
    rf"{_GIVEN_UP}|{'|'.join(_CAUSES)})"
)
#: Failures of TLS. Those before the end of a handshake count as `cx_connect_fail`, too.
_TLS: Final = (
    r"cluster\.([^/]+)/.+\."
    r"(?:ssl\.fail_verify_\w+|ssl\.connection_error|upstream_context_secrets_not_ready)"
)
#: Query for `/stats` that selects the counters used here.
QUERY: Final[Mapping[str, str]] = {
    "format": "json",
    "histogram_buckets": "detailed",
    "usedonly": "",
    "filter": f"^({_HTTP}|{_TCP}|{_CLUSTER}|{_TLS})$",
}
_READ_HTTP, _READ_TCP, _READ_CLUSTER = (re.compile(each) for each in (_HTTP, _TCP, _CLUSTER))
_READ_TLS: Final = re.compile(_TLS)
#: Order in which durations are assigned: errors end early, while successful calls may take long.
_FASTEST_FIRST: Final = (
    CodeClass.FAILED,
    CodeClass.SERVER_ERROR,
    CodeClass.CLIENT_ERROR,
    CodeClass.REDIRECTION,
    CodeClass.SUCCESSFUL,
    CodeClass.TCP,
)


class Bucket(msgspec.Struct, frozen=True):
    """Bucket of a histogram, in whole milliseconds."""

    lower_bound: float
    width: float
    count: int

    @property
    def middle_s(self) -> float:
        """Duration in the middle of the bucket, in seconds."""
        return (self.lower_bound + max(self.width, 1.0) / 2) / 1000


class Durations(msgspec.Struct, frozen=True):
    """A histogram since the start of Envoy."""

    name: str
    totals: tuple[Bucket, ...] = ()


class Histograms(msgspec.Struct, frozen=True):
    """All histograms."""

    details: tuple[Durations, ...] = ()


class Stat(msgspec.Struct, frozen=True):
    """A counter, or all histograms."""

    name: str = ""
    value: int = 0
    histograms: Histograms = Histograms()


class Stats(msgspec.Struct, frozen=True):
    """Response of `/stats`."""

    stats: tuple[Stat, ...] = ()


class _Calls:
    """Calls to one destination that were not reported yet.

    Attributes:
        codes: Number of calls by status class.
        durations_s: Number of calls by duration.
        retries: Number of retries.
        repeated: Number of TCP attempts that were retried. Each has a duration, but is no call.
        unconnected: Number of connections that could not be made.
        tls_errors: Number of failures of TLS.
    """

    def __init__(self) -> None:
        self.codes: Counter[CodeClass] = Counter()
        self.durations_s: Counter[float] = Counter()
        self.retries = self.repeated = self.unconnected = self.tls_errors = 0

    def take_unconnected(self) -> Counter[Cause]:
        """Remove the connections that could not be made, and return their numbers by cause."""
        of_tls = min(self.tls_errors, self.unconnected)
        found = Counter({Cause.TLS: of_tls, Cause.CONNECT: self.unconnected - of_tls})
        self.unconnected = self.tls_errors = 0
        return +found

    def add_of_tcp(self, what: str, duration_s: float, count: int) -> None:
        """Add the increase of a TCP cluster's counter. Only a last attempt is a failed call."""
        if what == "cx_length_ms":
            self.durations_s[duration_s] += count
        elif what == "cx_total":
            self.codes[CodeClass.TCP] += count
        elif what == "cx_connect_fail":
            self.codes[CodeClass.TCP] -= count
            self.repeated += count
        elif what == _GIVEN_UP:
            self.codes[CodeClass.FAILED] += count
            self.repeated -= count
        elif what == "cx_none_healthy":  # no instance to connect to, which takes no time
            self.codes[CodeClass.FAILED] += count
            self.durations_s[0.0] += count

    def take(self) -> Iterator[tuple[CodeClass, Sums]]:
        """Remove and yield the calls whose durations are known."""
        if (count := min(self.repeated, self.durations_s.total())) > 0:
            self.repeated -= count
            self.retries += count
            self._take_durations(count)
        for code in _FASTEST_FIRST:
            count = min(self.codes[code], self.durations_s.total())
            if count > 0:
                self.codes[code] -= count
                yield code, self._sums(code, count)

    def _sums(self, code: CodeClass, count: int) -> Sums:
        """Return the sums of calls with one status class. All retries count for the first class."""
        sums = Sums()
        sums.count = count
        sums.errors = count if code in (CodeClass.FAILED, CodeClass.SERVER_ERROR) else 0
        sums.retries, self.retries = self.retries, 0
        sums.latency = self._take_durations(count)
        return sums

    def _take_durations(self, count: int) -> Histogram:
        """Remove `count` durations, the same share of each length, and return their histogram."""
        found, total = Histogram(), self.durations_s.total()
        seen = taken = 0
        for duration_s in sorted(self.durations_s):
            seen += self.durations_s[duration_s]
            part = seen * count // total - taken
            taken += part
            self.durations_s[duration_s] -= part
            if part:
                found.observe(duration_s, part)
        self.durations_s = +self.durations_s
        return found


class EnvoyCallStatistics:
    """Statistics of the calls through an Envoy (a `raftreg.dataplane.reporter.Statistics`).

    Args:
        service: Service behind this Envoy.
    """

    def __init__(self, service: str) -> None:
        self._service = service
        self._before: dict[tuple[str, float], int] = {}
        self._tcp: set[str] = set()
        self._calls: defaultdict[tuple[str, str], _Calls] = defaultdict(_Calls)
        self._causes = CauseCounts()
        self._versions = LegCounts()
        self._logged: defaultdict[Key, Sums] = defaultdict(Sums)

    @property
    def waiting(self) -> bool:
        """True while there are calls whose durations are not known yet."""
        return any(each.codes.total() for each in self._calls.values())

    def update(self, stats: Stats) -> None:
        """Add the calls since the last update."""
        counts: dict[tuple[str, float], int] = {}
        for stat in stats.stats:
            if stat.name:
                counts[stat.name, 0.0] = stat.value
            for each in stat.histograms.details:
                counts |= {(each.name, bucket.middle_s): bucket.count for bucket in each.totals}
        self._tcp |= {found[1] for name, _ in counts if (found := _READ_TCP.fullmatch(name))}
        for (name, duration_s), count in counts.items():
            before = self._before.get((name, duration_s), 0)
            # A lower count means that Envoy's counters were reset.
            self._add(name, duration_s, count - before if count >= before else count)
        self._before = counts

    def count_logged(self, calls: Iterable[Logged]) -> None:
        """Count calls to services in a rollout by version, and blocked and remote calls."""
        for call in calls:
            if isinstance(call, VersionCalled):
                self._versions.count(call)
            elif isinstance(call, CallEnded):
                key, sums = remote_call(call)
                self._logged[key].merge(sums)
            elif call.reason in BLOCKING:
                key = Key(self._service, call.upstream, "", CodeClass.CLIENT_ERROR)
                self._logged[key].block(BLOCKING[call.reason])

    def take(self) -> Window:
        """End a reporting window and return its calls."""
        traffic = Traffic()
        traffic.merge(self._logged.items())
        self._logged.clear()
        for (source, destination), calls in self._calls.items():
            rows = [(Key(source, destination, "", code), sums) for code, sums in calls.take()]
            traffic.merge(rows)
            for cause, count in calls.take_unconnected().items():
                self._causes.count(destination, "", cause, count)
        versions, self._versions = self._versions, LegCounts()
        return Window(traffic, {}, versions.rows(), causes=self._causes.take())

    def services(self) -> list[str]:
        """Return no services: Envoy does not use learned retry delays."""
        return []

    def adopt(self, plans: Mapping[str, Plan | None]) -> None:
        """Do nothing, for the same reason."""

    def _add(self, name: str, duration_s: float, count: int) -> None:
        """Add the increase of one counter or bucket. Counters of other things are ignored."""
        if not count:
            return
        if found := _READ_HTTP.fullmatch(name):
            upstream, what = found[1], found[2]
            between = (self._service, upstream) if upstream else ("", self._service)
            if what == "time":
                self._calls[between].durations_s[duration_s] += count
            else:
                self._calls[between].codes[CodeClass(what)] += count
        elif found := _READ_CLUSTER.fullmatch(name):
            self._add_of_cluster(found[1], found[2], duration_s, count)
        elif found := _READ_TLS.fullmatch(name):
            self._calls[self._service, found[1]].tls_errors += count

    def _add_of_cluster(self, cluster: str, what: str, duration_s: float, count: int) -> None:
        """Add retries and causes; for TCP services also connections, which count as calls."""
        upstream = cluster.partition("/")[0]
        calls = self._calls[self._service, upstream]
        if what in _CAUSES:
            self._causes.count(upstream, "", _CAUSES[what], count)
        calls.unconnected += count if what == "cx_connect_fail" else 0
        if what == "rq_retry":
            calls.retries += count
        elif cluster in self._tcp:
            calls.add_of_tcp(what, duration_s, count)
