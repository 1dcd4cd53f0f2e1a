"""Metrics of HTTP requests.

The counts are plain numbers, converted to Prometheus's form on demand. The counters of
`prometheus_client` take a lock and two lookups for each event, which is too slow for requests of 40
µs.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterator

from prometheus_client.core import CounterMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from raftreg.http.metrics.exposition import BUCKETS_S
from raftreg.http.reads.lookups import HttpLookups


class _Counts:
    """Numbers and durations of the responses for one route and method."""

    __slots__ = ("buckets", "by_status", "sum_s")

    def __init__(self) -> None:
        self.by_status: defaultdict[int, int] = defaultdict(int)
        self.buckets = [0] * (len(BUCKETS_S) + 1)
        self.sum_s = 0.0


class HttpMeter(Collector):
    """Counts responses by route, method and status, and durations by route and method.

    The middleware and the fast path report to it; /v1/agent/metrics collects from it.

    Attributes:
        lookups: The services that requests have looked up.
    """

    def __init__(self, now: Callable[[], float]) -> None:
        self.lookups = HttpLookups(now)
        self._counts: defaultdict[tuple[str, str], _Counts] = defaultdict(_Counts)

    def observe(self, route: str, method: str, status: int, seconds: float) -> None:
        """Count a response; see `RequestMeter.observe`."""
        counts = self._counts[route, method]
        counts.by_status[status] += 1
        counts.buckets[bisect_left(BUCKETS_S, seconds)] += 1
        counts.sum_s += seconds

    def collect(self) -> Iterator[Metric]:
        """Return the two metric families."""
        answers = CounterMetricFamily(
            "raftreg_http_requests",
            "HTTP requests answered, by route, method and code",
            labels=("route", "method", "code"),
        )
        for labels, counts in self._counts.items():
            for status, count in counts.by_status.items():
                answers.add_metric((*labels, str(status)), count)
        yield answers
        duration = HistogramMetricFamily(
            "raftreg_http_request_duration_seconds",
            "Time from the parsed head to the response, without the waits of blocking queries",
            labels=("route", "method"),
        )
        for labels, counts in self._counts.items():
            duration.add_metric(labels, _cumulated(counts.buckets), counts.sum_s)
        yield duration


def _cumulated(buckets: list[int]) -> list[tuple[str, float]]:
    """Return the number of values up to each bound, as the exposition format requires."""
    total, out = 0, []
    for bound, count in zip((*BUCKETS_S, float("inf")), buckets, strict=True):
        total += count
        out.append(("+Inf" if bound == float("inf") else repr(bound), float(total)))
    return out
