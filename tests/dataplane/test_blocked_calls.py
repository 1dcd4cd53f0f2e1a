"""Calls that an intention or a rate limit blocks are counted as such, and as nothing else."""

import pytest
from aiohttp import web
from msgspec.structs import replace

from raftreg.core.catalog.table import Catalog
from raftreg.core.config.entry_table import ConfigTable
from raftreg.dataplane.client import MeshClient
from raftreg.dataplane.telemetry.calls import CallMeter
from raftreg.mesh.chaos.measure import ServiceCalls
from raftreg.mesh.events import CallEnded, VersionCalled
from raftreg.mesh.rollout.legs import Leg
from raftreg.mesh.stats.call_statistics import CallStatistics
from raftreg.mesh.stats.own_rows import own_rows
from raftreg.mesh.stats.report import MeshReport, ReportBuffer, decode_report
from raftreg.mesh.types import Call, Instance, Outcome, Reason
from raftreg.runtime.steps import at_once
from raftreg_cli.mesh.top import NONE_ARRIVED, instance_table, table
from tests.dataplane.agent_stand import document
from tests.dataplane.authority_stand import authority_stand
from tests.dataplane.client.test_agent import Proven, at, proven
from tests.dataplane.mesh_stand import GET, Stand, config
from tests.mesh.decide_rig import Rig

DENIED = {"x-raftreg-reason": "denied-by-intention", "x-raftreg-unbegun": "1"}
LIMITED = {"x-raftreg-reason": "rate-limit", "x-raftreg-unbegun": "1"}
#: A response that the service has got for a call of its own. Its sidecar removes the other header.
FORWARDED = {"x-raftreg-reason": "denied-by-intention"}
SIDECAR = Instance(key="n1/api", address="127.0.0.1", port=1, secure=True)


def caller(*responses: tuple[int, dict[str, str]], call: Call = GET) -> Stand:
    """Return the proxy of "web" after calls to the sidecar of "api"."""
    stand = Stand()
    stand.engine.outbound.update(next(iter(config("api").endpoints)), [SIDECAR], 0.0)
    for status, headers in responses:
        machine = stand.engine.outbound.begin("api", call, 0.0)
        machine.finished(Outcome(status=status), 0.0, headers=headers)
        machine.close(0.0)
    return stand


def callee(protocol: str, count: int) -> Stand:
    """Return the sidecar of "api" after it has denied calls of "web"."""
    stand, given = Stand(), config("api", revision="r2")
    assert given.inbound is not None
    inbound = replace(given.inbound, service="api", protocol=protocol, default_allow=False)
    stand.engine.apply(replace(given, inbound=inbound))
    for _ in range(count):
        stand.engine.inbound.begin("api", Call(source="web"), 0.0)
    return stand


def report(stand: Stand) -> MeshReport:
    unsent, window = ReportBuffer(str(id(stand)), 0.0), stand.telemetry.take()
    unsent.add(window.traffic, (), window.legs, window.instances)
    return decode_report(unsent.report(1.0, ()).encode())


def shown(*stands: Stand) -> tuple[tuple[int, int, int], int]:
    """Return the calls, denied and limited ones of the only edge, and the calls to instances."""
    statistics = CallStatistics(0.0)
    for stand in stands:
        statistics.take(report(stand), 1.0)
    found = statistics.traffic(1.0)
    (edge,) = found["Edges"]
    served = sum(row["Count"] for row in found["Instances"])
    return (edge["Count"], edge["Denied"], edge["Limited"]), served


def test_blocked_requests_count_once_and_reach_no_instance() -> None:
    web = caller((403, DENIED), (403, DENIED), (429, LIMITED), (403, FORWARDED), (200, {}))
    assert shown(web, callee("http", 2)) == ((5, 2, 1), 2)


async def test_a_mesh_client_knows_them_too(monkeypatch: pytest.MonkeyPatch) -> None:
    async def deny(*_: object) -> web.Response:
        return web.Response(status=403, headers={k.title(): v for k, v in DENIED.items()})

    ended: list[CallEnded] = []
    monkeypatch.setattr(Proven, "answer", deny)
    monkeypatch.setattr(CallMeter, "_count_call", lambda _, event: ended.append(event))
    async with authority_stand() as stand, proven(stand, "api") as api:
        await stand.give(document("r1", {"api": at(api.address, secure=True)}))
        async with MeshClient("web", agent=stand.address) as mesh:
            assert (await mesh.get("http://api/")).status == 403
    assert [event.reason for event in ended] == [Reason.DENIED]


def test_the_called_sidecar_reports_the_connections_that_it_closes() -> None:
    web = caller(*[(0, {})] * 3, call=Call(source="web"))
    assert shown(web, callee("tcp", 3)) == ((3, 3, 0), 0)
    assert shown(callee("tcp", 3)) == ((3, 3, 0), 0)  # a caller that does not report


@pytest.mark.parametrize(("speaker", "rows"), [("api", 1), ("other", 0)])
def test_a_sidecar_reports_only_its_own_denials(speaker: str, rows: int) -> None:
    steps = own_rows(report(callee("tcp", 1)), speaker.__eq__, Catalog(), ConfigTable([]))
    assert len(at_once(steps).traffic.rows) == rows


@pytest.mark.parametrize(("headers", "counted"), [(DENIED, 0), (LIMITED, 0), (FORWARDED, 1)])
def test_they_say_nothing_about_a_version(headers: dict[str, str], counted: int) -> None:
    rig = Rig()
    rig.mesh.update("api", [SIDECAR], 0.0)
    leg = rig.mesh.upstreams["api"].only
    assert leg is not None
    rig.mesh.upstreams["api"].only = replace(leg, routed=replace(leg.routed, version=Leg.NEW))
    rig.begin().finished(Outcome(status=403), 1.0, headers=headers)
    assert len(rig.told(VersionCalled)) == counted


def test_they_are_no_measurements_of_an_experiment() -> None:
    calls = ServiceCalls()
    for key, sums in report(caller(*[(403, DENIED)] * 9)).traffic.sums():
        calls.add(key.source, sums, 1.0)
    assert (calls.last_minute(10.0).calls, calls.heard_s) == (0, float("-inf"))


def test_top_has_a_column_only_while_calls_are_denied() -> None:
    statistics = CallStatistics(0.0)
    statistics.take(report(caller((200, {}))), 1.0)
    assert "DENIED" not in table(statistics.traffic(1.0)).headers
    statistics.take(replace(report(caller((403, DENIED))), reporter="next"), 2.0)
    found = table(statistics.traffic(2.0))
    assert (found.headers[-1], found.rows[0][-1]) == ("DENIED", "50 %")


def test_top_tells_why_no_instance_has_calls() -> None:
    statistics = CallStatistics(0.0)
    statistics.take(report(caller((403, DENIED))), 1.0)
    assert instance_table(statistics.traffic(1.0)).empty == NONE_ARRIVED
