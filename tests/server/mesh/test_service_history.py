"""The last 15 minutes of a service: calls and healthy instances, with gaps for the unknown."""

import tracemalloc
from typing import Any

import pytest

from raftreg.mesh.stats import history
from raftreg.mesh.stats.history import STEP_S, STEPS, CallHistory, HealthHistory
from raftreg.raft.api import Role
from raftreg.runtime.clock import ManualClock
from tests.mesh.report_stand import BAD, OK, Proxy
from tests.server.access_rig import by, token, turn_on
from tests.server.catalog.test_sidecar_health import shop, sidecar
from tests.server.conftest import Running
from tests.server.mesh.test_call_records import REPORT

UNKNOWN = (None, None, None, None)


async def last(api: Running, count: int, **given: Any) -> list[tuple[int | None, ...]]:
    found = (await api.json("GET", "/v1/mesh/history/api", **given))["Points"]
    assert len(found) == STEPS
    return [(p["Calls"], p["Errors"], p["Healthy"], p["Instances"]) for p in found[-count:]]


async def test_steps_have_calls_and_health(timed: Running) -> None:
    api, clock = timed, timed.clock
    assert isinstance(clock, ManualClock)
    await shop(api)
    await api.server.mesh.history.sample()
    clock.advance(STEP_S)
    await api.json("PUT", REPORT, data=Proxy().report({"api": [OK, OK, BAD]}).encode())
    clock.advance(STEP_S)
    for status in ("critical", "passing"):
        await sidecar(api, "n2", "api", status, LocalServicePort=80)
        await api.server.mesh.history.sample()
    clock.advance(2 * STEP_S)
    found = (await api.json("GET", "/v1/mesh/history/api"))["Points"]
    mean_ms = round((2 * OK.duration_s + BAD.duration_s) * 1000 / 3, 1)
    assert [point["MeanMs"] for point in found[-4:]] == [None, mean_ms, None, None]
    assert await last(api, 4) == [UNKNOWN, (3, 1, 2, 3), (0, 0, 1, 3), (0, 0, 2, 3)]

    api.become(Role.LEADER)
    clock.advance(STEP_S)
    assert await last(api, 4) == [UNKNOWN] * 4


async def test_a_token_needs_the_service_and_for_health_all_nodes(timed: Running) -> None:
    api, clock = timed, timed.clock
    assert isinstance(clock, ManualClock)
    await shop(api)
    await api.server.mesh.history.sample()
    clock.advance(2 * STEP_S)
    await turn_on(api)
    rules = 'service "api" { policy = "read" } '
    assert await last(api, 1, **by(await token(api, rules, "a"))) == [(0, 0, None, None)]
    secret = await token(api, rules + 'node_prefix "" { policy = "read" }', "b")
    assert await last(api, 1, **by(secret)) == [(0, 0, 2, 3)]
    assert (await api.ask("GET", "/v1/mesh/history/web", **by(secret)))[0] == 403


def rows(*services: str) -> Any:
    return Proxy().report({name: [OK] for name in services}).traffic.rows


@pytest.mark.parametrize("pause", [1, STEPS - 1, STEPS, STEPS + 1, STEPS + 2, 5 * STEPS])
def test_old_steps_do_not_return(pause: int) -> None:
    calls = CallHistory(-1e6)
    for step in (7, 7 + pause):
        calls.add(rows("api"), step * STEP_S)
    found = calls.series("api", (8 + pause) * STEP_S)
    assert (found[-1], found.count((0,) * 5)) == ((1, 0, 0, 1, 100), STEPS - 1 - (pause < STEPS))


def test_a_service_without_room_has_gaps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(history, "SERVICES_MAX", 1)
    calls, health = CallHistory(-1e6), HealthHistory(-1e6)
    calls.add(rows("a", "b"), 0.0)
    assert [calls.series(name, STEP_S)[-1] for name in "ab"] == [(1, 0, 0, 1, 100), None]
    later_s = (STEPS + 1) * STEP_S
    calls.add(rows("b"), later_s)  # "a" has become idle
    assert calls.series("b", later_s + STEP_S)[-1] == (1, 0, 0, 1, 100)
    for name in "ab":
        health.note(name, 1, 1, 0.0)
    assert [health.series(name, later_s)[-1] for name in "ab"] == [(1, 1), None]


def test_5000_services_take_little_memory() -> None:
    reported = [rows(f"service-{n}") for n in range(5000)]
    tracemalloc.start()
    try:
        calls, health = CallHistory(0.0), HealthHistory(0.0)
        for each in reported:
            calls.add(each, 1.0)
            health.note(each[0].key.destination, 3, 3, 1.0)
        size_bytes = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert size_bytes < 12 * 1024 * 1024
