"""Metrics under the names of Consul: sources, units and periods."""

from math import isnan

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from raftreg.http.metrics.consul_metrics import Recent, text, translated
from raftreg.http.metrics.meter import HttpMeter


def page(families: list[Metric], recent: Recent, now_s: float) -> dict[str, float]:
    """Return the page in Prometheus's format, by series."""
    numbers, timers = translated(families)
    written = text(numbers, timers, recent.quantiles(timers, now_s))
    lines = [line.rsplit(" ", 1) for line in written.splitlines() if not line.startswith("#")]
    return {series: float(value) for series, value in lines}


def test_names_and_their_sources() -> None:
    """Sums over labels where Consul has none; counters without `_total`."""
    rows = GaugeMetricFamily("raftreg_registry_rows", "-", labels=("table",))
    rows.add_metric(("kv",), 7)
    rows.add_metric(("nodes",), 3)
    requests = CounterMetricFamily("raftreg_http_requests", "-", labels=("code",))
    requests.add_metric(("200",), 5)
    requests.add_metric(("404",), 1)
    dns = CounterMetricFamily("raftreg_dns_queries", "-", labels=("rcode",))
    dns.add_metric(("NOERROR",), 9)
    found = page([rows, requests, dns], Recent(), 0.0)
    assert found == {
        "consul_state_kv_entries": 7,
        "consul_state_nodes": 3,
        "consul_rpc_request": 6,
        "consul_dns_domain_query_count": 9,
    }


def test_writes_are_timed_in_milliseconds() -> None:
    """Reads of keys do not count among `kvs.apply`, calls between our own processes nowhere."""
    meter = HttpMeter(lambda: 0.0)
    meter.observe("/v1/kv/{key}", "PUT", 200, 0.004)
    meter.observe("/v1/kv/{key}", "DELETE", 200, 0.002)
    meter.observe("/v1/kv/{key}", "GET", 200, 9.0)
    meter.observe("/v1/internal/ping", "GET", 200, 9.0)
    found = page(list(meter.collect()), Recent(), 0.0)
    assert found["consul_kvs_apply_count"] == 2
    assert found["consul_kvs_apply_sum"] == 6
    assert found['consul_api_http_count{method="PUT",path="v1_kv_"}'] == 1
    assert not [name for name in found if "internal" in name]


def test_quantiles_are_of_the_last_seconds() -> None:
    """Old times don't hide new ones; without any, a quantile is no number."""
    meter, recent, key = HttpMeter(lambda: 0.0), Recent(), 'consul_txn_apply{quantile="0.99"}'
    for _ in range(1000):
        meter.observe("/v1/txn", "PUT", 200, 0.0004)
    assert page(list(meter.collect()), recent, 100.0)[key] <= 0.5
    meter.observe("/v1/txn", "PUT", 200, 0.9)
    assert 500 < page(list(meter.collect()), recent, 115.0)[key] <= 1000
    assert isnan(page(list(meter.collect()), recent, 130.0)[key])


def test_the_leaders_last_contact() -> None:
    """The value is that of this moment, and does not depend on earlier pages."""
    contact = GaugeMetricFamily("raftreg_raft_contact_age_seconds", "-", labels=("server",))
    contact.add_metric(("b",), 0.01)
    contact.add_metric(("c",), 0.02)
    recent = Recent()
    for now_s in (0.0, 20.0):
        found = page([contact], recent, now_s)
        assert found['consul_raft_leader_lastContact{quantile="0.5"}'] == 10
        assert found["consul_raft_leader_lastContact_count"] == 2
