"""Telemetry: what calls do is on the page and in the windows, once, in bounded series."""

import math

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from prometheus_client.parser import text_string_to_metric_families

from raftreg.dataplane.telemetry.calls import CELLS_MAX, IDLE_S, TALLY_MAX, CallMeter, Tally
from raftreg.dataplane.telemetry.families import PoolUse
from raftreg.dataplane.telemetry.telemetry import Telemetry
from raftreg.mesh.events import CallEnded, Result
from raftreg.mesh.histogram import Histogram
from raftreg.mesh.resilience.retry_planner import Plan
from raftreg.mesh.stats.traffic import OTHERS, CodeClass
from raftreg.mesh.types import Call, Outcome, Reason
from tests.dataplane.mesh_stand import BAD, OK, RESET, Stand, config

PLAN = Plan(delays_s=(0.2,), recovered_share=0.9, repeats_expected=1.0, wait_expected_s=0.2)


def value(telemetry: Telemetry, name: str, **labels: str) -> float:
    """The sum of all samples of a name with these labels."""
    found = [
        sample.value
        for family in telemetry.collect()
        for sample in family.samples
        if sample.name == f"raftreg_mesh_{name}" and labels.items() <= sample.labels.items()
    ]
    assert found, f"no {name} {labels}"
    return math.fsum(found)


def ended(
    source: str = "web", route: str = "", status: int = 200, took_s: float = 0.01
) -> CallEnded:
    """A call to "api" that was answered."""
    return CallEnded("api", route, source, Result.ANSWERED, None, status, 1, took_s)


def test_calls_are_shown_by_who_calls_whom_and_what_they_got() -> None:
    """A call that was repeated counts once, and its repeat too."""
    stand = Stand()
    stand.call(OK)
    stand.call(RESET, OK)
    stand.call(Outcome(status=404, duration_s=0.3))
    stand.serve(OK, source="shop")
    tell = stand.telemetry
    out = {"direction": "outbound", "source": "web", "destination": "api"}
    assert value(tell, "requests_total", **out, code="200") == 2
    assert value(tell, "requests_total", **out, code="404") == 1
    assert value(tell, "requests_total", direction="inbound", source="shop", code="200") == 1
    assert value(tell, "retries_total", destination="api") == 1
    assert value(tell, "attempt_failures_total", failure="reset") == 1
    assert value(tell, "request_duration_seconds_count", **out) == 3
    assert value(tell, "request_duration_seconds_bucket", **out, le="0.25") == 2
    assert value(tell, "request_duration_seconds_sum", **out) >= 0.33


def test_breakers_ejections_and_bulkheads_are_shown() -> None:
    """The metrics show everything that can keep calls from an upstream."""
    stand = Stand()
    for _ in range(12):
        stand.call(BAD, BAD, BAD, call=Call(method="POST", source="web"))
    tell = stand.telemetry
    assert value(tell, "breaker_state", destination="api", state="open") == 1
    assert value(tell, "breaker_transitions_total", state="open", scope="target") == 1
    assert value(tell, "refusals_total", direction="outbound", reason="circuit-open") > 0
    assert value(tell, "requests_total", destination="api", code="503") == 12
    assert value(tell, "instances", destination="api") == 2
    assert value(tell, "bulkhead_in_flight", destination="api") == 0
    assert value(tell, "bulkhead_streams", destination="api") == 0
    assert value(tell, "bulkhead_limit", destination="api") > 0


async def test_the_page_can_be_scraped(monkeypatch: pytest.MonkeyPatch) -> None:
    """Another program reads from it what was counted, also when it was written in parts."""
    monkeypatch.setattr("raftreg.dataplane.telemetry.families.HISTOGRAMS_MAX", 1)
    stand = Stand()
    stand.call(OK)
    stand.serve(OK, source='a "quoted\\" name')
    page = (await stand.telemetry.page()).decode()
    read = {family.name: family for family in text_string_to_metric_families(page)}
    assert {family.name for family in stand.telemetry.collect()} == read.keys()
    samples = read["raftreg_mesh_requests"].samples
    assert {each.labels["code"] for each in samples} == {"200"}
    assert {each.labels["source"] for each in samples} == {"web", 'a "quoted\\" name'}
    buckets = read["raftreg_mesh_request_duration_seconds"].samples
    assert [each.labels["le"] for each in buckets if "le" in each.labels][-1] == "+Inf"


def test_pools_are_shown() -> None:
    """The owner of connection pools provides their use."""
    tell = Telemetry()
    tell.pools = lambda: [PoolUse(address="10.0.0.1:80", idle=3, opened=9)]
    assert value(tell, "pool_idle", address="10.0.0.1:80") == 3
    assert value(tell, "pool_opened_total", address="10.0.0.1:80") == 9


def test_a_window_holds_what_happened_in_it_whoever_looked_meanwhile() -> None:
    """Windows end when they are taken; the page goes on from the start."""
    stand = Stand()
    stand.call(OK)
    list(stand.telemetry.collect())
    stand.call(RESET, OK)
    window = stand.telemetry.take()
    ((key, sums),) = list(window.traffic)
    assert (key.source, key.destination, key.code) == ("web", "api", CodeClass.SUCCESSFUL)
    assert (sums.count, sums.errors, sums.retries) == (2, 0, 1)
    assert window.recoveries["api"].weights
    again = stand.telemetry.take()
    assert (list(again.traffic), again.recoveries) == ([], {})
    assert value(stand.telemetry, "requests_total", direction="outbound") == 2


def test_only_strangers_calls_are_told_where_they_come_in() -> None:
    """The sidecar of a caller tells of the others already."""
    stand = Stand()
    stand.serve(OK, source="shop")
    stand.serve(BAD)
    ((key, sums),) = list(stand.telemetry.take().traffic)
    assert (key.source, key.destination, sums.errors) == ("", "web", 1)


def test_calls_without_an_answer_are_errors_and_tcp_is_none() -> None:
    """A status of 0 means two things."""
    tell = Telemetry()
    tell.outbound.tell(ended(status=0))
    tell.outbound.tell(CallEnded("api", "", "web", Result.ABANDONED, None, 0, 1, 1.0))
    tell.outbound.tell(CallEnded("api", "", "web", Result.REFUSED, Reason.FAULT, 0, 0, 1.0))
    rows = {key.code: (sums.count, sums.errors) for key, sums in tell.take().traffic}
    assert rows == {CodeClass.TCP: (1, 0), CodeClass.FAILED: (2, 2)}


def test_plans_go_to_the_services_that_they_name() -> None:
    """A service without an entry keeps its plan; None removes it."""
    stand = Stand("api", "db")
    learners = {name: each.learner for name, each in stand.engine.outbound.upstreams.items()}
    assert stand.telemetry.services() == ["api", "db"]
    api, db = learners["api"], learners["db"]
    assert api is not None
    assert db is not None
    stand.telemetry.adopt({"api": PLAN, "db": PLAN, "unknown": PLAN})
    stand.telemetry.adopt({"db": None})
    assert api.plan == PLAN
    assert db.plan is None


def test_a_flood_of_names_makes_no_series_without_end() -> None:
    """No call is lost: those beyond are counted together, by class."""
    tell = Telemetry()
    for number in range(3 * CELLS_MAX):
        tell.inbound.tell(ended(source=f"stranger-{number}", status=200 + number % 500))
    assert len(tell.inbound) <= CELLS_MAX + len(CodeClass)
    assert value(tell, "requests_total", direction="inbound") == 3 * CELLS_MAX
    assert value(tell, "requests_total", source=OTHERS, code="2xx") > 0
    tally = Tally()
    for number in range(2 * TALLY_MAX):
        tally.add(str(number), "x")
    assert (len(tally), sum(tally.values())) == (TALLY_MAX + 1, 2 * TALLY_MAX)


def test_names_that_nobody_uses_make_room() -> None:
    """After a flood, names that matter get their place back.

    All statuses of a route share a histogram, whose sums must never fall: Prometheus would take
    that for a restart, and count all of it again.
    """
    meter = CallMeter()
    meter.tell(ended(source="0", status=404))
    for number in range(CELLS_MAX):
        meter.tell(ended(source=str(number)))
    for now_s in (0, IDLE_S):
        meter.tell(ended(source="0"))
        meter.take()
        meter.end_idle(now_s, {}, "")
    assert {(cell.key.source, cell.label) for cell in meter} == {("0", "200"), ("0", "404")}
    meter.tell(ended(source="late"))
    assert {cell.key.source for cell in meter} == {"0", "late"}


@given(st.lists(st.floats(0, 3600), min_size=1, max_size=50))
@example([2199.5323922224998])  # ends in half a nanosecond
def test_durations_are_counted_as_histograms_do(durations: list[float]) -> None:
    """Buckets are the same as those of `Histogram`, and reports can be decoded."""
    tell, known = Telemetry(), Histogram()
    for duration_s in durations:
        tell.outbound.tell(ended(took_s=duration_s))
        known.observe(duration_s)
    report = tell.take().traffic.report(1, 1.0)
    ((_, sums),) = list(report.sums())
    assert sums.latency.counts == known.counts
    assert sums.latency.max_ns == known.max_ns
    assert math.isclose(sums.latency.sum_s, known.sum_s, rel_tol=1e-6, abs_tol=1e-6)


def test_idle_series_end_with_their_upstream() -> None:
    stand = Stand("api", "preview")
    for name in ("api", "preview"):
        stand.call(RESET, OK, upstream=name)
    stand.serve(OK, source="preview")
    stand.engine.apply(config("api", revision="r2"))

    def names_after(seconds: float, label: str) -> set[str]:
        stand.clock.advance(seconds)
        stand.telemetry.take()
        samples = (each for family in stand.telemetry.collect() for each in family.samples)
        return {each.name for each in samples if label in each.labels.values()}

    lasting = names_after(0, "api")
    assert "raftreg_mesh_attempt_failures_total" in names_after(IDLE_S - 60, "preview")
    assert names_after(61, "preview") == set()
    assert names_after(7 * 86_400, "api") == lasting
    assert "raftreg_mesh_requests_total" not in names_after(86_400, "api")
