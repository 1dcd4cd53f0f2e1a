"""Records of calls: reports go to the leader, who tells of traffic and learned waits."""

import asyncio
from typing import Any

import msgspec
import pytest

from raftreg.mesh.events import AttemptEnded
from raftreg.mesh.resilience.breaker import State
from raftreg.mesh.stats.instance_calls import InstanceCalls
from raftreg.mesh.stats.path_calls import Durations, PathRow
from raftreg.raft.api import Role
from raftreg.runtime.clock import ManualClock
from tests.mesh.report_stand import BAD, OK, Proxy, breaker
from tests.server.access_rig import by, token, turn_on
from tests.server.conftest import Running

REPORT = "/v1/internal/mesh/report"
NO_TRAFFIC: dict[str, list[Any]] = {"Edges": [], "Rows": [], "Legs": [], "Instances": []}


async def test_reports_are_shown_as_traffic(api: Running) -> None:
    """The pair in one row, and by class of code."""
    told = Proxy().report({"api": [OK, BAD, BAD]}, wanted=["api"])
    assert await api.json("PUT", REPORT, data=told.encode()) == {"Plans": {}}
    found = await api.json("GET", "/v1/mesh/traffic")
    (edge,) = found["Edges"]
    assert (edge["Source"], edge["Destination"], edge["Count"]) == ("web", "api", 3)
    assert 450 < edge["P99Ms"] < 550
    assert [(row["Code"], row["Count"]) for row in found["Rows"]] == [("5xx", 2), ("2xx", 1)]
    _, text, _ = await api.ask("GET", "/v1/mesh/traffic?pretty")
    assert text == found


async def test_breakers_of_readable_services_are_shown(api: Running) -> None:
    """Without names of nodes that the token may not read."""
    told = [
        breaker(State.OPEN, ejected=2, ejected_keys=("n1/a", "n2/a"), instance="web-1"),
        breaker(service="db"),
    ]
    await api.json("PUT", REPORT, data=Proxy().report(breakers=told).encode())
    found = await api.json("GET", "/v1/mesh/breakers")
    assert found["Rows"][0]["SourceInstance"] == "web-1"
    assert [(row["Destination"], row["Node"]) for row in found["Rows"]] == [
        ("api", "s1"),
        ("db", "s1"),
    ]
    await turn_on(api)
    rules = 'service "web" { policy = "read" } service "api" { policy = "read" } '
    secret = await token(api, rules + 'node "n1" { policy = "read" }', "reads-api")
    _, found, answer = await api.ask("GET", "/v1/mesh/breakers", **by(secret))
    (edge,), (row,) = found["Edges"], found["Rows"]
    assert (edge["Destination"], edge["Open"]) == ("api", 1)
    assert (row["Node"], row["Ejected"], row["EjectedInstances"]) == ("", 2, ["n1/a"])
    assert row["SourceInstance"] == ""
    assert answer.headers["X-Consul-Results-Filtered-By-ACLs"] == "true"


async def test_instances_on_hidden_nodes_have_no_name(api: Running) -> None:
    """Their calls are in the sums all the same."""
    calls = InstanceCalls(10)
    for name in ("n1/a", "n2/a"):
        calls.count(AttemptEnded("api", "api.default.default.dc1", name, OK))
    report = msgspec.structs.replace(Proxy().report(), instances=calls.rows())
    await api.json("PUT", REPORT, data=report.encode())
    await turn_on(api)
    rules = 'service "api" { policy = "read" } node "n1" { policy = "read" }'
    secret = await token(api, rules, "reads-n1")
    _, found, _ = await api.ask("GET", "/v1/mesh/traffic?service=api", **by(secret))
    assert [row["Instance"] for row in found["Instances"]] == ["n1/a", "*"]


async def test_paths_need_write_and_hide_nodes(api: Running) -> None:
    row = PathRow("api", "api", "n2/a", "GET /users/alice", Durations(1, 5, 25))
    await api.json(
        "PUT", REPORT, data=msgspec.structs.replace(Proxy().report(), paths=(row,)).encode()
    )
    assert "Paths" not in await api.json("GET", "/v1/mesh/traffic?service=api")
    assert (await api.ask("GET", "/v1/mesh/traffic?paths"))[0] == 400
    await turn_on(api)
    target = "/v1/mesh/traffic?service=api&paths"
    reader = await token(api, 'service "api" { policy = "read" }', "reader")
    assert (await api.ask("GET", target, **by(reader)))[0] == 403
    owner = await token(api, 'service "api" { policy = "write" }', "owner")
    (found,) = (await api.json("GET", target, **by(owner)))["Paths"]
    assert (found["Path"], found["Instance"]) == ("GET /users/alice", "*")


async def learned(api: Running, service: str) -> Any:
    """Return the learned retries of a service, once there is a plan."""
    while True:
        found = await api.json("GET", f"/v1/mesh/retries/{service}")
        if found["Plan"] is not None:
            return found
        await asyncio.sleep(0.01)


async def test_a_learned_plan_is_returned(timed: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    """The server plans retries by the settings of the service, and returns the plan on request."""
    monkeypatch.setattr("raftreg.server.mesh.call_records.IDLE_S", 0.01)
    settings = {"Learn": {"FailuresMin": 10}}
    entry = {"Kind": "service-defaults", "Name": "api", "Raftreg": settings}
    assert await timed.json("PUT", "/v1/config", json=entry) is True
    empty = await timed.json("GET", "/v1/mesh/retries/api")
    assert (empty["Failures"], empty["FailuresMin"], empty["Curve"]) == (0, 10, [])
    saw = Proxy().report(failures={"api": 20}, wanted=["api"])
    assert await timed.json("PUT", REPORT, data=saw.encode()) == {"Plans": {}}
    assert isinstance(timed.clock, ManualClock)
    timed.clock.advance(11.0)
    found = await learned(timed, "api")
    assert found["Default"] is not None
    assert found["Plan"]["RecoveredShare"] > 0.9
    asked = Proxy("other").report(wanted=["api"])
    answer = await timed.json("PUT", REPORT, data=asked.encode())
    told_s = answer["Plans"]["api"][0]
    assert [round(each * 1000, 3) for each in told_s] == found["Plan"]["DelaysMs"]


async def test_a_new_leader_has_no_statistics(api: Running) -> None:
    """A follower refuses requests for statistics. A new leader starts without any."""
    await api.json("PUT", REPORT, data=Proxy().report({"api": [OK]}).encode())
    api.become(Role.FOLLOWER)
    status, text, _ = await api.ask("GET", "/v1/mesh/traffic")
    assert (status, text) == (500, "No cluster leader")
    api.become(Role.LEADER)
    assert await api.json("GET", "/v1/mesh/traffic") == NO_TRAFFIC


NONSENSE = [b"", b"{}", b"\xff\xfe", b"[" * 10_000]
NONSENSE += [b'{"Reporter":"x","Traffic":[1,-1,5,[]]}']
NONSENSE += [b'{"Reporter":"x","Traffic":[1,1,5,[[["a","b","c","2xx"],-1,0,0,[1,0,0,[]]]]]}']


@pytest.mark.parametrize("data", NONSENSE)
async def test_invalid_reports_are_refused(api: Running, data: bytes) -> None:
    """An invalid report gives status 400 with the reason, and changes no statistics."""
    status, text, _ = await api.ask("PUT", REPORT, data=data)
    assert status == 400
    assert text.startswith(("report: ", "traffic: "))
    assert await api.json("GET", "/v1/mesh/traffic") == NO_TRAFFIC


async def test_a_report_that_is_too_large_is_refused(
    api: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Before it is read."""
    monkeypatch.setattr("raftreg.server.mesh.routes.REPORT_BYTES_MAX", 1000)
    status, _, _ = await api.ask("PUT", REPORT, data=b" " * 1001)
    assert status == 413
