"""Metrics of the limits of tables, and of the quota."""

from collections.abc import Iterator

from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from raftreg.server.cluster.leadership import Leadership
from raftreg.server.gauges import gauge
from raftreg.server.limits.quota import Quota


class LimitCollector(Collector):
    """Collects the use of the tables' limits.

    Attributes:
        shares: Result of the leader's last search for problems.
    """

    def __init__(self, leadership: Leadership) -> None:
        self.shares: dict[str, float] = {}
        self._leadership = leadership

    def collect(self) -> Iterator[Metric]:
        """Yield the used share of each limit."""
        about = "Used share of a table's limit, for its fullest host or service; only on the leader"
        used = GaugeMetricFamily("raftreg_table_used_ratio", about, labels=("table",))
        if self._leadership.term is not None:
            for code, share in self.shares.items():
                used.add_metric((code.removesuffix("_limit"),), share)
        yield used


class QuotaCollector(Collector):
    """Collects size and quota of the store."""

    def __init__(self, quota: Quota) -> None:
        self._quota = quota

    def collect(self) -> Iterator[Metric]:
        """Yield the metrics."""
        usage = self._quota.usage()
        yield gauge("store_bytes", "Size of the store, as its quota counts it", usage.size_bytes)
        yield gauge("store_quota_bytes", "Size up to which the store may grow", usage.quota_bytes)
