"""/v1/agent/metrics of servers and agents: Prometheus's text format, or Consul's JSON.

https://developer.hashicorp.com/consul/api-docs/agent#view-metrics. Consul's values cover the last
ten seconds. Here they cover the time since the start of the process, as Prometheus expects, so
`Rate` and `Stddev` are 0. The names are the same in both formats.
"""

import asyncio
import gc
import sys
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from math import inf, isfinite
from typing import Literal, TypedDict

from aiohttp import web
from prometheus_client import (
    CONTENT_TYPE_PLAIN_0_0_4,
    CollectorRegistry,
    ProcessCollector,
    generate_latest,
)
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector
from prometheus_client.samples import Sample

from raftreg import caches
from raftreg.core.access.rights import Level, Resource
from raftreg.errors import InvalidRequest, RaftregError
from raftreg.http.access.authorizer import WaitingCaller
from raftreg.http.access.permissions import OWN_NODE, Need
from raftreg.http.metrics.consul_metrics import Recent, translated
from raftreg.http.metrics.consul_metrics import text as consul_text
from raftreg.http.middleware import BEGUN, UNTIMED
from raftreg.http.operation import PLAIN, Flag, Param, route
from raftreg.http.reads.watch import WatchHub
from raftreg.http.reply import Reply, json_reply
from raftreg.http.request_options import query_of
from raftreg.runtime import stderr
from raftreg.runtime.clock import Clock
from raftreg.schema.json import dumps

_TEXT = CONTENT_TYPE_PLAIN_0_0_4.encode()
#: Pause between the summaries of a stream: Consul's interval.
STREAM_INTERVAL_S = 10.0


class GaugeJson(TypedDict):
    """A value that can rise and fall."""

    Name: str
    Value: float
    Labels: dict[str, str]


class PointJson(TypedDict):
    """Always empty: raftreg keeps no points."""

    Name: str
    Points: list[float]


class SampledJson(TypedDict):
    """A counter, or the summary of measured values."""

    Name: str
    Count: int
    Rate: float
    Sum: float
    Min: float
    Max: float
    Mean: float
    Stddev: float
    Labels: dict[str, str]


class MetricsJson(TypedDict):
    """All metrics of a process."""

    Timestamp: str
    Gauges: list[GaugeJson]
    Points: list[PointJson]
    Counters: list[SampledJson]
    Samples: list[SampledJson]


class _Collected(Collector):
    """Collector for families that were collected already."""

    def __init__(self, families: list[Metric]) -> None:
        self._families = families

    def collect(self) -> list[Metric]:
        """Return the families."""
        return self._families


class RuntimeCollector(Collector):
    """Metrics of the process itself: memory, file descriptors, tasks, garbage collection.

    The metrics with standard names (`process_…`) need /proc, and are missing on other systems.
    """

    def __init__(self) -> None:
        self._process = ProcessCollector(registry=None)

    def collect(self) -> Iterator[Metric]:
        """Return all families. Must run on the event loop of the process."""
        yield from self._process.collect()
        yield CounterMetricFamily(
            "raftreg_log_lines_dropped",
            "Log lines that could not be written",
            stderr.dropped_total(),
        )
        yield GaugeMetricFamily(
            "raftreg_runtime_tasks", "Tasks of the event loop", len(asyncio.all_tasks())
        )
        yield GaugeMetricFamily(
            "raftreg_runtime_memory_blocks",
            "Blocks of memory that the interpreter has in use",
            sys.getallocatedblocks(),
        )
        yield CounterMetricFamily(
            "raftreg_runtime_gc_runs",
            "Runs of the garbage collector",
            sum(generation["collections"] for generation in gc.get_stats()),
        )
        cached = GaugeMetricFamily(
            "raftreg_cache_bytes", "Estimated memory of caches", labels=("cache",)
        )
        for name, size_bytes in sorted(caches.sizes_bytes().items()):
            cached.add_metric((name,), size_bytes)
        yield cached


class MetricsPage:
    """The metrics endpoints.

    Args:
        registry: All collectors of the process.
        clock: Provides the timestamp of the JSON format.
        hub: Limits the number of streams together with other waiting requests, and ends them when
            the process stops.
    """

    def __init__(self, registry: CollectorRegistry, clock: Clock, hub: WatchHub) -> None:
        self._registry = registry
        self._clock = clock
        self._hub = hub
        self._runtime = RuntimeCollector()
        self._recent = Recent()

    @route(
        "GET /v1/agent/metrics",
        needs=Need(Resource.AGENT, Level.READ, OWN_NODE),
        query=[
            Param(
                "format",
                "`prometheus` for its text format instead of JSON",
                Literal["", "prometheus"],
            ),
            Param("pretty", "indent the JSON", Flag),
        ],
        answer=(MetricsJson, PLAIN),
    )
    async def show(self, request: web.Request) -> Reply:
        """Returns the metrics of this process."""
        params = query_of(request)
        match params.get("format", ""):
            case "prometheus":
                return Reply(self.text(), kind=_TEXT)
            case "":
                return json_reply(request, self._json(pretty="pretty" in params))
            case other:
                raise InvalidRequest(f"Unknown format {other[:32]!r}: only prometheus is known")

    @route(
        "GET /v1/agent/metrics/stream",
        needs=Need(Resource.AGENT, Level.READ, OWN_NODE),
        answer=MetricsJson,
        head=False,
    )
    async def stream(self, request: web.Request) -> web.StreamResponse:
        """Streams the metrics of this process.

        A line of JSON at once and every 10 seconds, until the client disconnects or the process
        stops. Each line has the form of `/v1/agent/metrics`.
        """
        response = web.StreamResponse()
        response.content_type = "application/json"
        request[UNTIMED] = True
        caller = WaitingCaller(request)
        await response.prepare(request)
        request[BEGUN] = response
        # The process stops, too many requests wait, or the caller's rights have changed.
        with suppress(RaftregError):
            while True:
                caller.check_stream()
                await response.write(self._json() + b"\n")
                await self._hub.wait((), STREAM_INTERVAL_S)
        await response.write_eof()
        return response

    def _json(self, *, pretty: bool = False) -> bytes:
        return dumps(metrics_json(self._families(), self._clock.wall()), pretty=pretty)

    def _families(self) -> list[Metric]:
        return [*self._registry.collect(), *self._runtime.collect()]

    def text(self) -> bytes:
        """Return the page in Prometheus's format: own names first, then Consul's.

        Each page remembers its timers, since quantiles cover the time since an earlier page.
        """
        families = self._families()
        numbers, timers = translated(families)
        quantiles = self._recent.quantiles(timers, self._clock.monotonic())
        page = CollectorRegistry()
        page.register(_Collected(families))
        return generate_latest(page) + consul_text(numbers, timers, quantiles).encode()


def metrics_json(families: list[Metric], wall_s: float) -> MetricsJson:
    """Convert metrics to Consul's JSON.

    Args:
        families: The metrics.
        wall_s: Time in seconds since the Unix epoch.
    """
    moment = datetime.fromtimestamp(wall_s, UTC)
    out: MetricsJson = {
        # The format of Go, which clients parse.
        "Timestamp": moment.strftime("%Y-%m-%d %H:%M:%S +0000 UTC"),
        "Gauges": [],
        "Points": [],
        "Counters": [],
        "Samples": [],
    }
    for family in families:
        match family.type:
            case "counter":
                out["Counters"] += [
                    _counter(sample) for sample in family.samples if sample.name.endswith("_total")
                ]
            case "histogram":
                out["Samples"] += _histograms(family)
            case _:
                out["Gauges"] += [_gauge(sample) for sample in family.samples]
    _add_consul(out, families)
    return out


def _add_consul(out: MetricsJson, families: list[Metric]) -> None:
    """Add the metrics under Consul's names. Their times are in milliseconds."""
    numbers, timers = translated(families)
    for number in numbers:
        if number.kind == "gauge":
            out["Gauges"].append({"Name": number.name, "Value": number.value, "Labels": {}})
        else:
            counted = _sampled(number.name, {}, int(number.value), number.value, (0.0, 0.0))
            out["Counters"].append(counted)
    for timer in timers:
        low_s, high_s = _range(list(timer.counts))
        bounds = (low_s * 1000, high_s * 1000)
        labels, sum_ms = dict(timer.labels), timer.sum_s * 1000
        out["Samples"].append(_sampled(timer.name, labels, int(timer.events), sum_ms, bounds))


def _gauge(sample: Sample) -> GaugeJson:
    # JSON has no NaN, so unknown values are 0.
    value = sample.value if isfinite(sample.value) else 0.0
    return {"Name": sample.name, "Value": value, "Labels": dict(sample.labels)}


def _counter(sample: Sample) -> SampledJson:
    return _sampled(sample.name, dict(sample.labels), int(sample.value), sample.value, (0.0, 0.0))


def _histograms(family: Metric) -> list[SampledJson]:
    """Return a summary for each set of labels. `Min` and `Max` are bounds of buckets."""
    buckets: dict[tuple[tuple[str, str], ...], list[tuple[float, float]]] = {}
    sums: dict[tuple[tuple[str, str], ...], float] = {}
    for sample in family.samples:
        labels = tuple((k, v) for k, v in sorted(sample.labels.items()) if k != "le")
        if sample.name.endswith("_bucket"):
            buckets.setdefault(labels, []).append((float(sample.labels["le"]), sample.value))
        elif sample.name.endswith("_sum"):
            sums[labels] = sample.value
    return [
        _sampled(
            family.name,
            dict(labels),
            int(max(count for _, count in counted)),
            sums.get(labels, 0.0),
            _range(sorted(counted)),
        )
        for labels, counted in buckets.items()
    ]


def _range(counted: list[tuple[float, float]]) -> tuple[float, float]:
    """Return the lower bound of the first used bucket, and the upper bound of the last one.

    If the last one has no finite upper bound, return its lower bound.
    """
    lowest = highest = below = 0.0
    before, found = 0.0, False
    for bound, count in counted:
        if count > before:
            lowest = lowest if found else below
            highest = below if bound == inf else bound
            found = True
        below, before = bound, count
    return lowest, highest


def _sampled(
    name: str, labels: dict[str, str], count: int, total: float, bounds: tuple[float, float]
) -> SampledJson:
    """Return a counter or summary.

    `total` is the sum of the values, `bounds` the smallest and largest.
    """
    return {
        "Name": name,
        "Count": count,
        "Rate": 0.0,
        "Sum": total,
        "Min": bounds[0],
        "Max": bounds[1],
        "Mean": total / count if count else 0.0,
        "Stddev": 0.0,
        "Labels": labels,
    }
