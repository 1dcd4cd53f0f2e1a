"""Envoy's counts become the same sums that our own sidecar tells of."""

import re
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftreg.mesh.stats.traffic import CodeClass
from raftreg_cli.envoy.call_statistics import QUERY, EnvoyCallStatistics, Stats

HTTP = "http.outbound/api.downstream_rq_"
DB = "db/db.default.default.dc1"


def stats(counts: dict[str, int], **lengths: dict[int, int]) -> Stats:
    """Return Envoy's statistics.

    Args:
        counts: Counters by name.
        lengths: For each histogram the number of values by milliseconds.
    """
    details = [
        {
            "name": name,
            "totals": [{"lower_bound": ms, "width": 0.1, "count": n} for ms, n in each.items()],
        }
        for name, each in lengths.items()
    ]
    body: list[dict[str, Any]] = [{"name": name, "value": n} for name, n in counts.items()]
    body.append({"histograms": {"supported_percentiles": [50], "details": details}})
    return msgspec.convert({"stats": body}, Stats)


def rows(calls: EnvoyCallStatistics) -> dict[tuple[str, str, str], int]:
    """Return the calls by source, destination and class. Check that agents accept the report."""
    report = calls.take().traffic.report(1, 2.0)
    found = list(report.sums())
    return {(key.source, key.destination, key.code.value): sums.count for key, sums in found}


def test_what_is_new_is_told_once_by_who_calls_whom() -> None:
    """Each window has what came since the one before, also after Envoy's counts began anew."""
    calls = EnvoyCallStatistics("web")
    first = {f"{HTTP}2xx": 8, f"{HTTP}5xx": 2, "http.strangers.downstream_rq_4xx": 1}
    took = {f"{HTTP}time": {0: 5, 20: 5}, "http.strangers.downstream_rq_time": {1: 1}}
    calls.update(stats(first, **took))
    assert rows(calls) == {
        ("web", "api", "2xx"): 8,
        ("web", "api", "5xx"): 2,
        ("", "web", "4xx"): 1,
    }
    calls.update(stats(first, **took))
    assert rows(calls) == {}
    calls.update(stats({f"{HTTP}2xx": 3}, **{f"{HTTP}time": {0: 3}}))
    assert rows(calls) == {("web", "api", "2xx"): 3}


def test_a_call_is_told_of_once_its_duration_is_known() -> None:
    """Long answers wait; errors that came meanwhile don't."""
    calls = EnvoyCallStatistics("web")
    calls.update(stats({f"{HTTP}2xx": 5}))
    assert (rows(calls), calls.waiting) == ({}, True)
    calls.update(stats({f"{HTTP}2xx": 5, f"{HTTP}5xx": 1}, **{f"{HTTP}time": {7: 1}}))
    assert rows(calls) == {("web", "api", "5xx"): 1}
    calls.update(stats({f"{HTTP}2xx": 5, f"{HTTP}5xx": 1}, **{f"{HTTP}time": {7: 1, 9000: 5}}))
    assert (rows(calls), calls.waiting) == ({("web", "api", "2xx"): 5}, False)


def test_connections_are_calls_where_tcp_is_spoken() -> None:
    """A connection fails only with its last attempt; connections that carry HTTP are not calls."""
    calls = EnvoyCallStatistics("web")
    counts = {
        f"tcp.{DB}.downstream_cx_total": 3,
        f"cluster.{DB}.upstream_cx_total": 8,
        f"cluster.{DB}.upstream_cx_connect_fail": 6,
        f"cluster.{DB}.upstream_cx_connect_attempts_exceeded": 1,
        f"cluster.{DB}.upstream_cx_none_healthy": 4,
        "cluster.api/api.default.default.dc1.upstream_cx_total": 9,
        "cluster.api/api.default.default.dc1.upstream_rq_retry": 2,
        f"{HTTP}2xx": 1,
    }
    lengths = {f"cluster.{DB}.upstream_cx_length_ms": {1: 6, 300: 2}, f"{HTTP}time": {1: 1}}
    calls.update(stats(counts, **lengths))
    found = {(key.destination, key.code): sums for key, sums in calls.take().traffic}
    assert {key: sums.count for key, sums in found.items()} == {
        ("db", CodeClass.TCP): 2,
        ("db", CodeClass.FAILED): 5,
        ("api", CodeClass.SUCCESSFUL): 1,
    }
    assert found["api", CodeClass.SUCCESSFUL].retries == 2
    assert found["db", CodeClass.FAILED].retries == 5


@pytest.mark.parametrize(
    "counter",
    [
        "ssl.fail_verify_error",
        "ssl.fail_verify_san",
        "ssl.connection_error",
        "client_ssl_socket_factory.upstream_context_secrets_not_ready",
    ],
)
def test_failed_handshakes_are_told_from_other_failed_connections(counter: str) -> None:
    """An error of TLS on an established connection is no failure to connect."""
    calls, name = EnvoyCallStatistics("web"), f"cluster.{DB}/a5b4.{counter}"
    assert re.match(QUERY["filter"], name)
    for failed, of_tls, causes in ((5, 4, {"tls": 4, "connect": 1}), (5, 9, {})):
        calls.update(stats({name: of_tls, f"cluster.{DB}/a5b4.upstream_cx_connect_fail": failed}))
        assert {row.cause: row.count for row in calls.take().causes} == causes


@given(st.dictionaries(st.integers(0, 5000), st.integers(1, 50), min_size=1), st.data())
def test_durations_are_dealt_out_whole(lengths: dict[int, int], data: st.DataObject) -> None:
    """All classes together have all durations."""
    total = sum(lengths.values())
    bad = data.draw(st.integers(0, total))
    calls = EnvoyCallStatistics("web")
    counts = {f"{HTTP}5xx": bad, f"{HTTP}2xx": total - bad}
    calls.update(stats(counts, **{f"{HTTP}time": lengths}))
    found = {key.code: sums for key, sums in calls.take().traffic}
    assert sum(sums.latency.count for sums in found.values()) == total
    assert sum(sums.errors for sums in found.values()) == bad
    assert not calls.waiting
