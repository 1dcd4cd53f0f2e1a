"""Metrics under the names of Consul, for dashboards and alerts made for it.

https://developer.hashicorp.com/consul/docs/agent/telemetry. The tables below map each name of
Consul to the metric of raftreg with the same meaning. Names without a counterpart are left out.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from itertools import chain, groupby
from math import inf, nan
from typing import NamedTuple

from prometheus_client.core import Metric
from prometheus_client.samples import Sample
from prometheus_client.utils import floatToGoString

from raftreg.http.metrics.exposition import label

QUANTILES = (0.5, 0.9, 0.99)
#: Shortest period that quantiles cover; the length of Consul's interval.
RECENT_S = 10.0

Labels = Mapping[str, str]


class Number(NamedTuple):
    """A single value.

    Attributes:
        name: Consul's name, with dots.
        kind: "gauge", "counter", or "summary" for the number of events whose durations Consul
            measures.
    """

    name: str
    kind: str
    value: float


class Timer(NamedTuple):
    """Durations of events since the start of the process.

    Attributes:
        counts: Cumulative counts by upper bound of the bucket, in seconds. The last bound is inf.
        is_present: The counts are a snapshot of this moment, not sums since the start.
    """

    name: str
    labels: Labels
    counts: tuple[tuple[float, float], ...]
    sum_s: float
    is_present: bool = False

    @property
    def events(self) -> float:
        """Number of events."""
        return self.counts[-1][1]


_CONTACT = "raftreg_raft_contact_age_seconds"
_ROWS = "raftreg_registry_rows"
_GAUGES: dict[str, tuple[str, Labels]] = {
    "consul.agent.tls.cert.expiry": ("raftreg_https_certificate_left_seconds", {}),
    "consul.autopilot.healthy": ("raftreg_autopilot_healthy", {}),
    "consul.autopilot.failure_tolerance": ("raftreg_autopilot_failure_tolerance", {}),
    "consul.members.servers": ("raftreg_members", {"role": "server"}),
    "consul.members.clients": ("raftreg_members", {"role": "client"}),
    "consul.mesh.active-root-ca.expiry": ("raftreg_connect_root_left_seconds", {}),
    "consul.raft.applied_index": ("raftreg_raft_applied_index", {}),
    "consul.raft.last_index": ("raftreg_raft_last_log_index", {}),
    "consul.raft.peers": ("raftreg_raft_servers", {}),
    "consul.rpc.queries_blocking": ("raftreg_watches", {}),
    "consul.runtime.alloc_bytes": ("process_resident_memory_bytes", {}),
    "consul.runtime.heap_objects": ("raftreg_runtime_memory_blocks", {}),
    "consul.runtime.num_goroutines": ("raftreg_runtime_tasks", {}),
    "consul.runtime.sys_bytes": ("process_virtual_memory_bytes", {}),
    "consul.runtime.total_gc_runs": ("raftreg_runtime_gc_runs_total", {}),
    "consul.server.isLeader": ("raftreg_raft_role", {"role": "leader"}),
    "consul.session_ttl.active": ("raftreg_leases", {"kind": "session"}),
    "consul.state.config_entries": (_ROWS, {"table": "config"}),
    "consul.state.kv_entries": (_ROWS, {"table": "kv"}),
    "consul.state.nodes": (_ROWS, {"table": "nodes"}),
    "consul.state.service_instances": (_ROWS, {"table": "services"}),
    "consul.state.services": ("raftreg_service_names", {}),
}
_COUNTERS: dict[str, tuple[str, Labels]] = {
    "consul.raft.apply": ("raftreg_raft_batches_total", {}),
    "consul.rpc.request": ("raftreg_http_requests_total", {}),
    "consul.serf.member.failed": ("raftreg_leases_expired_total", {"kind": "node"}),
}


def _requests(*requests: str) -> list[tuple[str, Labels]]:
    """Return the sources for the durations of requests, each given as "METHOD ROUTE"."""
    pairs = (request.split(" ") for request in requests)
    return [(_DURATIONS, {"method": method, "route": route}) for method, route in pairs]


_DURATIONS = "raftreg_http_request_duration_seconds"
_SUMMARIES: dict[str, tuple[str, Labels]] = {
    "consul.dns.domain_query": ("raftreg_dns_queries_total", {}),
}
_NUMBERS = {"gauge": _GAUGES, "counter": _COUNTERS, "summary": _SUMMARIES}
_INTERNAL = "/v1/internal/"  #: requests between raftreg processes; Consul has no such routes
_TIMERS: dict[str, list[tuple[str, Labels]]] = {
    "consul.catalog.deregister": _requests("PUT /v1/catalog/deregister"),
    "consul.catalog.register": _requests(
        "PUT /v1/catalog/register",
        "PUT /v1/internal/node-sync",  # from agents
    ),
    "consul.kvs.apply": _requests("PUT /v1/kv/{key}", "DELETE /v1/kv/{key}"),
    "consul.prepared-query.apply": _requests(
        "POST /v1/query", "PUT /v1/query/{id}", "DELETE /v1/query/{id}"
    ),
    "consul.prepared-query.execute": _requests("GET /v1/query/{id}/execute"),
    "consul.raft.commitTime": [("raftreg_raft_proposal_seconds", {})],
    "consul.raft.leader.dispatchLog": [("raftreg_raft_fsync_seconds", {})],
    "consul.session.apply": _requests("PUT /v1/session/create", "PUT /v1/session/destroy/{id}"),
    "consul.session.renew": _requests("PUT /v1/session/renew/{id}"),
    "consul.txn.apply": _requests("PUT /v1/txn"),
}


def translated(families: Iterable[Metric]) -> tuple[list[Number], list[Timer]]:
    """Convert metrics to those of Consul.

    Args:
        families: All metrics of the process.

    Returns:
        The single values, and the durations.
    """
    samples: list[Sample] = []
    histograms: list[Timer] = []
    for family in families:
        if family.type == "histogram":
            histograms += _histograms(family)
        else:
            samples += family.samples
    return list(_numbers(samples)), [*_timers(histograms), *_contacts(samples)]


def _numbers(samples: list[Sample]) -> Iterator[Number]:
    """Yield the single values. One without a sample in this process is left out."""
    for kind, table in _NUMBERS.items():
        for name, (source, labels) in table.items():
            values = [
                sample.value
                for sample in samples
                if sample.name == source and labels.items() <= sample.labels.items()
            ]
            if values:
                yield Number(name, kind, sum(values))


def _timers(histograms: list[Timer]) -> Iterator[Timer]:
    """Yield the durations in `_TIMERS`, and those of all requests by method and path."""
    for name, sources in _TIMERS.items():
        found = [
            each
            for each in histograms
            for source, labels in sources
            if each.name == source and labels.items() <= each.labels.items()
        ]
        if found:
            yield _summed(name, {}, found)
    by_path: dict[tuple[str, str], list[Timer]] = defaultdict(list)
    for each in histograms:
        if each.name == _DURATIONS and not each.labels["route"].startswith(_INTERNAL):
            by_path[each.labels["method"], _path_label(each.labels["route"])].append(each)
    for (method, path), found in by_path.items():
        yield _summed("consul.api.http", {"method": method, "path": path}, found)


def _contacts(samples: list[Sample]) -> Iterator[Timer]:
    """Return the ages of the leader's last contact with each follower.

    Each age is a bucket with one event.
    """
    ages_s = sorted(each.value for each in samples if each.name == _CONTACT)
    if ages_s:
        counts = [(age_s, number) for number, age_s in enumerate(ages_s, 1)]
        counts.append((inf, len(ages_s)))
        yield Timer("consul.raft.leader.lastContact", {}, tuple(counts), sum(ages_s), True)


def _path_label(route: str) -> str:
    """Return the path as Consul writes it in labels: "v1_kv_" for `/v1/kv/{key}`."""
    return route.partition("{")[0].strip().removeprefix("/").replace("/", "_")


def _histograms(family: Metric) -> list[Timer]:
    """Convert a histogram to a timer for each set of labels."""
    counts: dict[frozenset[tuple[str, str]], list[tuple[float, float]]] = defaultdict(list)
    sums: dict[frozenset[tuple[str, str]], float] = {}
    for sample in family.samples:
        labels = frozenset((k, v) for k, v in sample.labels.items() if k != "le")
        if sample.name.endswith("_bucket"):
            counts[labels].append((float(sample.labels["le"]), sample.value))
        elif sample.name.endswith("_sum"):
            sums[labels] = sample.value
    return [
        Timer(family.name, dict(labels), tuple(buckets), sums[labels])
        for labels, buckets in counts.items()
    ]


def _summed(name: str, labels: Labels, timers: list[Timer]) -> Timer:
    """Return the sum of several timers with the same buckets."""
    columns = zip(*(timer.counts for timer in timers), strict=True)
    counts = tuple((column[0][0], sum(count for _, count in column)) for column in columns)
    return Timer(name, labels, counts, sum(timer.sum_s for timer in timers))


class Recent:
    """Keeps the timers of earlier pages, since quantiles cover only the last seconds."""

    def __init__(self) -> None:
        self._before: dict[str, Timer] = {}
        self._last: dict[str, Timer] = {}
        self._last_s = -inf

    def quantiles(self, timers: Iterable[Timer], now_s: float) -> dict[str, list[float]]:
        """Estimate the quantiles of recent durations.

        They cover the time since a page that is at least `RECENT_S` old. Without one, they cover
        the time since the start of the process.

        Args:
            timers: Current timers.
            now_s: Monotonic seconds.

        Returns:
            A value in seconds for each of `QUANTILES`, by `series`. NaN if there were no events.
        """
        present = {series(timer): timer for timer in timers}
        if now_s - self._last_s >= RECENT_S:
            self._before, self._last, self._last_s = self._last, present, now_s
        return {
            key: [_quantile(_since(timer, self._before.get(key)), q) for q in QUANTILES]
            for key, timer in present.items()
        }


def _since(timer: Timer, before: Timer | None) -> list[tuple[float, float]]:
    """Return the counts since an earlier page; all counts if there is none."""
    if before is None or timer.is_present:
        return list(timer.counts)
    pairs = zip(timer.counts, before.counts, strict=True)
    return [(bound_s, count - old) for (bound_s, count), (_, old) in pairs]


def _quantile(counts: list[tuple[float, float]], share: float) -> float:
    """Estimate a quantile as PromQL's `histogram_quantile` does.

    It interpolates linearly in the bucket of the quantile.
    """
    rank, low_s, below = share * counts[-1][1], 0.0, 0.0
    if not rank:
        return nan
    for bound_s, count in counts:
        if count >= rank:
            if bound_s == inf:
                return low_s
            return low_s + (bound_s - low_s) * (rank - below) / (count - below)
        low_s, below = bound_s, count
    raise AssertionError("the last bucket holds everything")


def series(figure: Number | Timer, **labels: str) -> str:
    """Return the name and labels in Prometheus's text format."""
    if isinstance(figure, Timer):
        labels = {**figure.labels, **labels}
    name = figure.name.replace(".", "_").replace("-", "_")
    inner = ",".join(label(*each) for each in labels.items())
    return f"{name}{{{inner}}}" if inner else name


def text(
    numbers: Iterable[Number], timers: Iterable[Timer], quantiles: Mapping[str, list[float]]
) -> str:
    """Format metrics as Consul does for Prometheus: counters without `_total`, times in ms."""
    return "".join(f"{line}\n" for line in _lines(numbers, timers, quantiles))


def _lines(
    numbers: Iterable[Number], timers: Iterable[Timer], quantiles: Mapping[str, list[float]]
) -> Iterator[str]:
    """Yield the lines of a page; see `text`. The timers of one name must follow each other."""
    for number in numbers:
        name = series(number)
        yield f"# TYPE {name} {number.kind}"
        yield f"{name}{'_count' if number.kind == 'summary' else ''} {_written(number.value)}"
    for name, group in groupby(timers, lambda timer: timer.name):
        yield f"# TYPE {series(Number(name, 'summary', 0))} summary"
        yield from chain.from_iterable(_timer_lines(timer, quantiles) for timer in group)


def _timer_lines(timer: Timer, quantiles: Mapping[str, list[float]]) -> Iterator[str]:
    """Yield the quantiles, sum and number of a timer, in milliseconds."""
    for share, value_s in zip(QUANTILES, quantiles[series(timer)], strict=True):
        yield f"{series(timer, quantile=str(share))} {_written(value_s * 1000)}"
    for suffix, value in (("_sum", timer.sum_s * 1000), ("_count", timer.events)):
        yield f"{series(timer._replace(name=timer.name + suffix))} {_written(value)}"


def _written(value: float) -> str:
    found: str = floatToGoString(value)  # type: ignore[no-untyped-call]
    return found
