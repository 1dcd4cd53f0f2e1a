"""The commonest form of a server's metrics."""

from prometheus_client.core import GaugeMetricFamily, Metric


def gauge(name: str, text: str, value: float) -> Metric:
    """Return a gauge without labels. Its name gets the prefix `raftreg_`."""
    return GaugeMetricFamily(f"raftreg_{name}", text, value=float(value))
