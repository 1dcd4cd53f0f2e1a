"""Metrics of leases and their expiry."""

from collections.abc import Iterator

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from raftreg.server.expiry.keys import KeyExpiry
from raftreg.server.expiry.leases import Leases
from raftreg.server.gauges import gauge


class ExpiryCollector(Collector):
    """Collects the number of leases, the hold on their expiry, and signs of overload."""

    def __init__(self, leases: Leases, keys: KeyExpiry) -> None:
        self._leases = leases
        self._keys = keys

    def collect(self) -> Iterator[Metric]:
        """Yield the metrics."""
        leases = GaugeMetricFamily(
            "raftreg_leases", "Leases that this server holds as the leader", labels=("kind",)
        )
        leases.add_metric(("node",), self._leases.node_count)
        leases.add_metric(("session",), self._leases.session_count)
        yield leases
        expired = CounterMetricFamily(
            "raftreg_leases_expired",
            "Leases that expired while this server was the leader",
            labels=("kind",),
        )
        expired.add_metric(("node",), self._leases.expired_nodes)
        expired.add_metric(("session",), self._leases.expired_sessions)
        expired.add_metric(("key",), self._keys.expired_keys)
        yield expired
        yield from self._silence()

    def _silence(self) -> Iterator[Metric]:
        """Yield the silent hosts, the hold on their expiry, and the overload of this server."""
        watch = self._leases.silence
        yield gauge("hosts_silent", "Hosts without a renewal in half a lease", watch.census.silent)
        yield gauge("expiry_delay_seconds", "Delay of expiries by a hold", watch.hold.delay_s)
        yield CounterMetricFamily(
            "raftreg_expiry_holds", "Holds that began at this server", value=watch.holds_total
        )
        is_overloaded = bool(self._leases.overload.reason)
        yield gauge("overloaded", "1 while this server has a sign of overload", int(is_overloaded))
