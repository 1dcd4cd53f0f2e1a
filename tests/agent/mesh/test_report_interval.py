"""The agents of a large fleet report calls at the pace that the leader sets."""

from collections.abc import Callable
from random import Random
from typing import Any

import msgspec

from raftreg.client.http import Response
from raftreg.mesh.events import VersionCalled
from raftreg.mesh.resilience.breaker import State
from raftreg.mesh.rollout.legs import Leg, LegRow
from raftreg.mesh.stats.call_statistics import CallStatistics
from raftreg.mesh.stats.report import MeshReport, decode_report
from raftreg.runtime.clock import ManualClock
from raftreg_agent.mesh.reports import FORWARD_S, LEGS_S_MAX, ReportForwarder
from tests.dataplane.mesh_stand import OK as CALLED
from tests.dataplane.mesh_stand import Stand
from tests.mesh.report_stand import OK, Proxy, breaker


class Fleet:
    """Agents with one proxy each, which calls `api` once in `FORWARD_S`, and their leader.

    Attributes:
        received: The reports of the last `run`.
    """

    def __init__(self, hosts: int) -> None:
        self.clock = ManualClock()
        self.leader = CallStatistics(self.clock.monotonic())
        self.received: list[MeshReport] = []
        self._hosts = [
            (Proxy(), ReportForwarder(self, self.clock, Random(number))) for number in range(hosts)
        ]

    async def request(self, *_: str, data: bytes, **__: Any) -> Response:
        """Take a report, in place of a client."""
        self.received.append(decode_report(data))
        plans = self.leader.take(self.received[-1], self.clock.monotonic())
        return Response(status=200, headers={}, body=plans.encode())

    async def run(self, seconds: float, more: Callable[[int], dict] = lambda _: {}) -> None:
        """Let time pass. `more` returns further fields for the report of a host's proxy."""
        self.received.clear()
        for _ in range(round(seconds / FORWARD_S)):
            for number, (proxy, agent) in enumerate(self._hosts):
                self.clock.advance(FORWARD_S / len(self._hosts))
                report = proxy.report({"api": [OK]}, breakers=[breaker()])
                agent.take(msgspec.structs.replace(report, **more(number)))
                if agent.is_due():
                    await agent.forward()


def legs() -> tuple[LegRow, ...]:
    """Return one call to a service in a rollout."""
    stand = Stand()
    stand.telemetry.outbound.tell(VersionCalled("api", "/", "web", Leg.NEW, CALLED))
    return stand.telemetry.take().legs


async def settled(monkeypatch: Any) -> Fleet:
    """Return a fleet with 40 seconds between the reports of a host."""
    monkeypatch.setattr("raftreg.mesh.stats.call_statistics.ROUTINE_PER_S", 2)
    monkeypatch.setattr("raftreg.mesh.stats.call_statistics.URGENT_PER_S", 2)
    fleet = Fleet(80)
    await fleet.run(120)
    return fleet


async def test_a_small_fleet_reports_every_two_seconds() -> None:
    fleet = Fleet(250)
    await fleet.run(10)
    assert len(fleet.received) == 250 * 5


async def test_a_large_fleet_is_shown_whole_with_few_reports(monkeypatch: Any) -> None:
    fleet = await settled(monkeypatch)
    await fleet.run(80)
    assert len(fleet.received) <= 2 * 80 * 1.05
    now_s = fleet.clock.monotonic()
    (edge,) = fleet.leader.traffic(now_s)["Edges"]
    assert 0.9 < edge["PerSecond"] / (80 / FORWARD_S) < 1.1
    assert edge["Count"] > 0.9 * 80 * 40 / FORWARD_S
    assert len(fleet.leader.breakers(now_s, 0.0)["Rows"]) == 80


async def test_rollouts_and_open_breakers_do_not_wait(monkeypatch: Any) -> None:
    fleet = await settled(monkeypatch)
    urgent = {0: {"legs": legs()}, 1: {"breakers": (breaker(State.OPEN),)}}
    await fleet.run(12, lambda number: urgent.get(number, {}))
    await fleet.run(10, lambda number: urgent.get(number, {}))
    assert sum(bool(report.legs) for report in fleet.received) == 5
    assert sum(report.breakers[0].is_tripped for report in fleet.received) == 5


async def test_a_rollout_with_many_callers_gets_only_recent_calls(monkeypatch: Any) -> None:
    fleet, rows = await settled(monkeypatch), legs()
    await fleet.run(80, lambda _: {"legs": rows})
    await fleet.run(80, lambda _: {"legs": rows})
    calls = [row.calls for report in fleet.received for row in report.legs]
    assert 0 < len(calls) <= 4 * 80 * 1.05
    assert max(calls) <= LEGS_S_MAX / FORWARD_S + 2
    assert max(calls) * FORWARD_S < fleet.leader.legs_age_s(fleet.clock.monotonic())
