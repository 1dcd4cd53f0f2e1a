"""Metrics of a proxy as families of `prometheus_client`, created on request.

Many series take many milliseconds. Large families are therefore returned in parts, so that the
caller can let the event loop run in between.
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import accumulate
from typing import Final

import msgspec
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)

from raftreg.dataplane.engine import MeshEngine
from raftreg.dataplane.telemetry.calls import CallMeter, Cell, Tally
from raftreg.http.metrics.exposition import BUCKETS_S
from raftreg.mesh.histogram import BUCKETS, Histogram, merged, upper_bound_s
from raftreg.mesh.resilience.breaker import State

#: Index in `BUCKETS_S` for each bucket of a `Histogram`, whose buckets are only 10 % wide.
_INDEXES: Final = tuple(
    bisect_left(BUCKETS_S, upper_bound_s(bucket) * (1 - 1e-9)) for bucket in range(BUCKETS)
)
_BOUNDS: Final = (*(f"{bound:g}" for bound in BUCKETS_S), "+Inf")
_PREFIX: Final = "raftreg_mesh_"
#: Series per part; a part takes about a millisecond.
COUNTERS_MAX: Final = 200
HISTOGRAMS_MAX: Final = 10


class PoolUse(msgspec.Struct, frozen=True, kw_only=True):
    """Connections to one instance.

    Attributes:
        address: Address of the instance, "host:port".
        idle: Number of idle connections.
        opened: Number of connections that were made so far.
    """

    address: str
    idle: int
    opened: int


def families(
    outbound: CallMeter, inbound: CallMeter, engine: MeshEngine | None, pools: Iterable[PoolUse]
) -> Iterator[Metric]:
    """Yield all metric families of a proxy; parts of a family follow each other.

    Args:
        outbound: Counts of outbound calls. Call its `take` before, as only totals are shown.
        inbound: Likewise for inbound calls.
        engine: Source of states and limits; None without one.
        pools: Use of the connection pools.
    """
    meters = {"outbound": outbound, "inbound": inbound}
    yield from _requests(meters)
    yield from _durations(meters)
    yield from _tallies(outbound, meters)
    if engine is not None:
        yield from _states(engine)
    yield from _pools(pools)


def _requests(meters: Mapping[str, CallMeter]) -> Iterator[Metric]:
    cells = [(direction, cell) for direction, meter in meters.items() for cell in meter]
    for part in _parts(cells, COUNTERS_MAX):
        family = CounterMetricFamily(
            f"{_PREFIX}requests",
            "Finished calls, by the status that the client got",
            labels=("direction", "source", "destination", "route", "code"),
        )
        for direction, cell in part:
            key = cell.key
            labels = (direction, key.source, key.destination, key.route, cell.label)
            family.add_metric(labels, cell.total.count)
        yield family


def _durations(meters: Mapping[str, CallMeter]) -> Iterator[Metric]:
    """Yield the histograms of durations, in parts. All status classes of a route share one."""
    series: dict[tuple[str, ...], list[Cell]] = {}
    for direction, meter in meters.items():
        for cell in meter:
            key = cell.key
            names = (direction, key.source, key.destination, key.route)
            series.setdefault(names, []).append(cell)
    for part in _parts(list(series.items()), HISTOGRAMS_MAX):
        family = HistogramMetricFamily(
            f"{_PREFIX}request_duration_seconds",
            "Duration of calls, including retries and waits",
            labels=("direction", "source", "destination", "route"),
        )
        for labels, cells in part:
            histogram = merged(cell.total.latency for cell in cells)
            family.add_metric(labels, _buckets(histogram), histogram.sum_s)
        yield family


def _parts[T](rows: Sequence[T], size: int) -> Iterator[Sequence[T]]:
    """Split rows into parts; without rows, yield one empty part."""
    for at in range(0, max(len(rows), 1), size):
        yield rows[at : at + size]


def _buckets(histogram: Histogram) -> list[tuple[str, float]]:
    """Return pairs of upper bound and cumulative count, as Prometheus expects them."""
    counts = [0.0] * len(_BOUNDS)
    for bucket, count in histogram.counts.items():
        counts[_INDEXES[bucket]] += count
    return list(zip(_BOUNDS, accumulate(counts), strict=True))


def _tallies(outbound: CallMeter, meters: Mapping[str, CallMeter]) -> Iterator[Metric]:
    yield _counter("retries", "Retries", ("destination",), outbound.retries)
    yield _counter(
        "retries_forbidden",
        "Failed attempts that were not retried, by what forbade it",
        ("destination", "why"),
        outbound.forbidden_retries,
    )
    yield _counter(
        "attempt_failures",
        "Attempts without a response, by kind of failure",
        ("destination", "target", "failure"),
        outbound.failures,
    )
    yield _counter(
        "breaker_transitions",
        "State changes of the circuit breakers of targets and instances",
        ("destination", "target", "scope", "state", "cause"),
        outbound.transitions,
    )
    yield _counter(
        "ejections",
        "Instances ejected by outlier detection",
        ("destination", "target", "cause"),
        outbound.ejections,
    )
    labels = ("direction", "destination", "reason")
    refusals = _by_direction({each: meter.refusals for each, meter in meters.items()})
    yield _counter("refusals", "Calls that the mesh refused, by reason", labels, refusals)
    fallbacks = _by_direction({each: meter.fallbacks for each, meter in meters.items()})
    yield _counter("fallbacks", "Calls that got a fallback response, by reason", labels, fallbacks)


def _counter(
    name: str, text: str, labels: tuple[str, ...], counts: Mapping[tuple[str, ...], int]
) -> Metric:
    family = CounterMetricFamily(f"{_PREFIX}{name}", text, labels=labels)
    for names, count in counts.items():
        family.add_metric(names, count)
    return family


def _by_direction(tallies: Mapping[str, Tally]) -> dict[tuple[str, ...], int]:
    return {
        (direction, *names): count
        for direction, tally in tallies.items()
        for names, count in tally.items()
    }


def _states(engine: MeshEngine) -> Iterator[Metric]:
    """Yield the current states and limits of all targets."""
    labels = ("destination", "target")
    breakers = GaugeMetricFamily(
        f"{_PREFIX}breaker_state",
        "1 for the current state of a target's circuit breaker, 0 for the others",
        labels=(*labels, "state"),
    )
    gauges = {
        name: GaugeMetricFamily(f"{_PREFIX}{name}", text, labels=labels)
        for name, text in (
            ("instances", "Known instances"),
            ("instances_ejected", "Instances that are ejected by outlier detection"),
            ("instances_open", "Instances whose circuit breakers are open"),
            ("bulkhead_in_flight", "Calls in progress, as the bulkhead counts them"),
            ("bulkhead_waiting", "Calls in the queue of the bulkhead"),
            ("bulkhead_limit", "Limit on calls in progress"),
            ("bulkhead_streams", "Upgraded connections and other streams outside that limit"),
        )
    }
    for state in engine.outbound.targets():
        names = (state.upstream, state.target.id)
        shown = state.snapshot()
        values = (
            shown.instances,
            shown.ejected,
            shown.open_breakers,
            state.bulkhead.in_flight,
            state.bulkhead.waiting,
            state.bulkhead.limit,
            state.bulkhead.streams,
        )
        for family, value in zip(gauges.values(), values, strict=True):
            family.add_metric(names, value)
        if shown.breaker is not None:
            for known in State:
                breakers.add_metric((*names, known.value), float(shown.breaker is known))
    yield breakers
    yield from gauges.values()


def _pools(pools: Iterable[PoolUse]) -> Iterator[Metric]:
    idle = GaugeMetricFamily(
        f"{_PREFIX}pool_idle", "Idle connections to an instance", labels=("address",)
    )
    opened = CounterMetricFamily(
        f"{_PREFIX}pool_opened", "Connections made to an instance", labels=("address",)
    )
    sums: dict[str, tuple[int, int]] = {}
    for pool in pools:  # an instance of several services has a pool for each
        before = sums.get(pool.address, (0, 0))
        sums[pool.address] = before[0] + pool.idle, before[1] + pool.opened
    for address, counts in sums.items():
        idle.add_metric((address,), counts[0])
        opened.add_metric((address,), counts[1])
    yield idle
    yield opened
