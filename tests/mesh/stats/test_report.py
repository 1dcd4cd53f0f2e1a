"""Reports arrive as they were sent, and invalid ones are refused with a reason."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftreg.errors import InvalidRequest
from raftreg.mesh.resilience.recovery import Recoveries, WireRecoveries
from raftreg.mesh.resilience.retry_planner import Plan
from raftreg.mesh.stats.breaker_rows import AGENT_ROWS_MAX, EJECTED_MAX
from raftreg.mesh.stats.instance_calls import InstanceRow
from raftreg.mesh.stats.report import (
    REPORT_BYTES_MAX,
    SERVICES_MAX,
    MeshPlans,
    MeshReport,
    decode_plans,
    decode_report,
)
from raftreg.mesh.stats.traffic import Traffic
from raftreg.mesh.types import Outcome
from tests.mesh.report_stand import breaker

CALLED = InstanceRow(service="api", target="t", instance="i", calls=2, errors=1, busy_us=9)
PLAN = Plan(delays_s=(0.1, 0.4), recovered_share=0.9, repeats_expected=1.2, wait_expected_s=0.2)


def report(**changes: object) -> MeshReport:
    """Create a report with a call and a failure."""
    traffic = Traffic()
    traffic.count("web", "api", "r", Outcome(status=200, duration_s=0.01))
    seen = Recoveries()
    seen.observe(0.1, 0.4)
    good = MeshReport(
        reporter="life-1",
        traffic=traffic.report(1, 5.0),
        recoveries={"api": seen.to_wire()},
        wanted=("api",),
    )
    return msgspec.structs.replace(good, **changes)


def test_what_is_sent_is_what_is_read() -> None:
    """Both ways."""
    assert decode_report(report().encode()) == report()
    ((service, seen),) = list(decode_report(report().encode()).learned())
    assert (service, sum(seen.weights.values())) == ("api", 1.0)
    plans = MeshPlans(plans={"api": PLAN, "db": None})
    assert decode_plans(plans.encode()) == plans


@pytest.mark.parametrize(
    ("changes", "told"),
    [
        ({"reporter": ""}, "Reporter"),
        ({"reporter": "x" * 257}, "256 characters"),
        ({"admin": "x" * 257}, "256 characters"),
        ({"wanted": ("x",) * (SERVICES_MAX + 1)}, "Wanted"),
        ({"recoveries": {"x" * 300: WireRecoveries(version=1, rows=())}}, "Recoveries"),
        ({"recoveries": {"x": WireRecoveries(version=1, rows=((0, 1, -1.0),))}}, "weight"),
        ({"recoveries": {"x": WireRecoveries(version=9, rows=())}}, "version"),
        ({"traffic": msgspec.structs.replace(report().traffic, window_s=-1.0)}, "window"),
        ({"traffic": msgspec.structs.replace(report().traffic, sequence=-1)}, "sequence"),
        ({"breakers": (breaker(),) * (AGENT_ROWS_MAX + 1)}, r"length <= 1000 .*Breakers"),
        ({"breakers": (breaker(target="x" * 257),)}, "length <= 256"),
        ({"breakers": (breaker(ejected_keys=("x",) * (EJECTED_MAX + 1)),)}, "length <= 10"),
        ({"breakers": (breaker(in_flight=-1),)}, "`int` >= 0"),
        ({"breakers": (breaker(age_s=-1.0),)}, "`float` >= 0"),
        ({"instances": (CALLED,) * 5000}, "length <= 2001"),
        ({"instances": (msgspec.structs.replace(CALLED, errors=-3),)}, "`int` >= 0"),
    ],
)
def test_what_is_out_of_bounds_is_refused(changes: dict[str, object], told: str) -> None:
    """The text says what is wrong."""
    with pytest.raises(InvalidRequest, match=told):
        decode_report(report(**changes).encode())


@pytest.mark.parametrize(
    "data", [b"", b"{}", b"[]", b"\xff", b"[" * 100_000, b" " * (REPORT_BYTES_MAX + 1)]
)
def test_nonsense_is_refused(data: bytes) -> None:
    """Nothing else comes out of it."""
    with pytest.raises(InvalidRequest):
        decode_report(data)
    with pytest.raises(InvalidRequest):
        decode_plans(b"[]" if data == b"{}" else data)


@given(st.integers(0, 400), st.binary(min_size=1, max_size=4))
def test_a_damaged_report_is_refused_or_read(at: int, junk: bytes) -> None:
    """Whatever is read can be added up without an error."""
    data = bytearray(report().encode())
    data[at : at + len(junk)] = junk
    try:
        found = decode_report(bytes(data))
    except InvalidRequest:
        return
    Traffic().merge(found.traffic.sums())
    assert len(dict(found.learned())) == len(found.recoveries)
