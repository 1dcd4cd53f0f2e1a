"""Rollouts whose callers have Envoy: `raftreg envoy` counts the calls to both versions."""

from pathlib import Path

import msgspec
import pytest

from raftreg.mesh.events import VersionCalled
from raftreg.mesh.rollout.legs import Leg
from raftreg.mesh.types import Outcome
from raftreg.runtime.steps import at_once
from raftreg_agent.mesh.xds.resources.build import Kind, resources
from raftreg_agent.mesh.xds.resources.version_log import NAME
from raftreg_cli.envoy.version_log import VersionLog, events
from tests.envoy.configs import at, config, entry
from tests.envoy.environment import Environment, Sidecar, connected
from tests.envoy.test_command import running
from tests.envoy.test_resources import SOURCE, check
from tests.support.ports import free_port
from tests.support.waiting import eventually

V2 = 'Service.Meta.version == "v2"'
SPLITS = [
    {"Weight": 50, "ServiceSubset": "v1", "Raftreg": {"Leg": "old"}},
    {"Weight": 50, "ServiceSubset": "v2", "Raftreg": {"Leg": "new"}},
]


def line(**fields):
    """Return a line of Envoy's log."""
    given = {"service": "api", "route": "/", "version": "new", "status": 200, "attempts": 1}
    return msgspec.json.encode(given | {"answered_us": 1500, "duration_ms": 3} | fields) + b"\n"


@pytest.mark.parametrize(
    ("fields", "outcome"),
    [
        ({}, Outcome(status=200, duration_s=0.0015)),
        ({"status": 503}, Outcome(status=503, duration_s=0.0015)),
        ({"status": 0, "answered_us": None}, Outcome(duration_s=0.003)),  # the caller left
        ({"attempts": 2}, None),
        ({"stands_in": True}, None),
    ],
)
def test_lines_are_calls(fields, outcome):
    expected = VersionCalled("api", "/", "web", Leg.NEW, outcome)
    assert events(line(**fields), "web") == [expected]


def test_a_denied_call_counts_for_no_version():
    assert events(line(status=403, reason="denied-by-intention"), "web") == []


def test_damaged_lines_are_ignored():
    data = line()[20:] + line(version="other") + b"\xff\n" + b"[" * 100_000 + b"\n" + line()
    assert len(events(data + line()[:20], "web")) == 1


def test_the_end_of_a_long_response_is_no_call_of_the_present_rollout():
    assert events(line(duration_ms=3_600_000), "web") == []
    assert len(events(line(duration_ms=70_000, answered_us=69_000_000), "web")) == 1
    assert len(events(line(duration_ms=70_000, answered_us=None, status=504), "web")) == 1


def test_each_call_is_read_once():
    log = VersionLog("web")
    assert log.read() == []
    with Path(log.open()).open("ab", buffering=0) as file:
        for count in (1, 3):
            file.write(line() * count)
            assert len(log.read()) == count
        assert log.read() == []
    log.close()


def split_config(**defaults):
    """Return the configuration of a caller during a rollout."""
    return config(
        entry("service-defaults", "api", Protocol="http", **defaults),
        entry("service-splitter", "api", Splits=SPLITS),
        entry(
            "service-resolver",
            "api",
            Subsets={"v1": {}, "v2": {}},
            Failover={"v2": {"Targets": [{"ServiceSubset": "v1"}]}},
        ),
        upstreams={"api": 20001},
        endpoints={"v1.api": [at(9001)], "v2.api": [at(9002)]},
    )


def test_only_legs_of_a_rollout_are_logged():
    sticky = {"Sticky": [{"Field": "cookie", "Name": "user"}]}
    for given, path, logged in (
        (split_config(), "/tmp/log", True),
        (split_config(), "", False),
        (split_config(Raftreg=sticky), "/tmp/log", False),  # users' cookies stay out of the log
    ):
        found = at_once(resources(given, None, {}, 0.0, path)).by_kind
        assert (NAME in str(found[Kind.ROUTES])) is logged
        assert (NAME in str(found[Kind.LISTENER])) is bool(path)


def test_envoy_accepts_the_log(tmp_path: Path) -> None:
    check(at_once(resources(split_config(), None, SOURCE, 0.0, str(tmp_path / "log"))), tmp_path)


async def calls_of(env: Environment, service: str) -> dict[str, dict[str, float]]:
    """Return the present calls to both versions of a service."""
    found = await env.ask("GET", "/v1/mesh/traffic")
    return {row["Leg"]: row for row in found["Legs"] if row["Destination"] == service}


async def statuses(env: Environment, port: int) -> set[int]:
    """Call an upstream; return the statuses of the responses."""
    found = set()
    for _ in range(20):
        async with env.http.get(f"http://127.0.0.1:{port}/") as answer:
            found.add(answer.status)
    return found


async def roll_out(env: Environment, service: str, **versions: int) -> None:
    """Start a rollout of v2 of a service, with an instance for each version and its status."""
    for version, status in versions.items():
        made = await env.instance(service, f"{service}-{version}", Meta={"version": version})
        made.status = status
    await env.configure("service-defaults", service, Protocol="http")
    start = {"New": "v2", "Filter": V2, "Steps": [50, 100], "Limits": {"WarmUp": "0s"}}
    await env.ask("PUT", f"/v1/mesh/rollouts/{service}", start)


@pytest.mark.asyncio(loop_scope="session")
async def test_a_worse_version_is_undone_by_the_calls_of_envoy(shared: dict[str, Sidecar]) -> None:
    """Calls that another version has taken over count as bad, too."""
    env, stock, parts = shared["own"].environment, free_port(), free_port()
    await env.instance("buyer")
    await env.configure("service-defaults", "buyer", Protocol="http")
    await roll_out(env, "stock", v1=200, v2=500)
    await roll_out(env, "parts", v1=200)  # without an instance of v2

    async def undone() -> bool:
        await statuses(env, stock)
        return (await env.ask("GET", "/v1/mesh/rollouts/stock"))["State"] == "undone"

    async def taken_over() -> bool:
        assert await statuses(env, parts) == {200}
        return (await calls_of(env, "parts")).keys() == {"old", "new"}

    flags = ("--upstream", f"stock:{stock}", "--upstream", f"parts:{parts}")
    async with running(env, "--service", "buyer", *flags):
        await connected(stock)
        await connected(parts)
        await eventually(undone)
        await eventually(taken_over)
        for service in ("stock", "parts"):
            calls = await calls_of(env, service)
            assert (calls["new"]["Source"], calls["new"]["Route"]) == ("buyer", "/")
            assert (calls["old"]["ErrorShare"], calls["new"]["ErrorShare"]) == (0, 1)
