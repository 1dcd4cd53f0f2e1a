"""The registrar between a stand-in for the engine and a real agent."""

import asyncio
import errno
import json
import secrets
import signal
from contextlib import aclosing, asynccontextmanager
from datetime import UTC, datetime
from unittest.mock import AsyncMock

import pytest
from structlog.testing import capture_logs

from raftreg.client.agent import AgentAPI
from raftreg.client.api import RegistryClient
from raftreg.errors import Unreachable
from raftreg.runtime.clock import ManualClock
from raftreg_cli.containers import engine as engine_module
from raftreg_cli.containers.engine import Engine
from raftreg_cli.containers.instances import Rules
from raftreg_cli.containers.registrar import Registrar
from tests.cli.conftest import command_line
from tests.cli.containers.engine import StandIn, described
from tests.support.waiting import eventually

pytestmark = pytest.mark.system
OFTEN_S, NEVER_S = 0.05, 3600


class Host:
    """An engine, and the registrar's connection to the agent, which a test can watch and cut."""

    def __init__(self, engine, client):
        self.engine, self.client = engine, client
        self.service = f"web-{secrets.token_hex(3)}"
        self.clock = ManualClock()
        self.is_cut, self.token = False, ""
        self.writes = []
        self.attempts = 0

    async def request(self, method, path, **options):
        """Pass a request of the registrar to the agent."""
        self.attempts += path == "/v1/agent/self"
        if self.is_cut:
            raise Unreachable("cut")
        if method != "GET":
            self.writes.append(path)
        return await self.client.request(method, path, **options)

    def run(self, name, engine=None, **more):
        """Start a container whose health depends only on the engine."""
        labels = {"SERVICE_NAME": self.service, "SERVICE_ID": name, "SERVICE_CHECK_TCP": "false"}
        (engine or self.engine).run(described(name, **labels | more))

    @asynccontextmanager
    async def registrar(self, every_s, stand_in=None, **rules):
        """Run a registrar, by default for the engine of this host."""
        async with aclosing(Engine((stand_in or self.engine).host)) as engine:
            info = await engine.info()
            registrar = Registrar(
                engine,
                info,
                AgentAPI(self),
                Rules(**rules),
                self.clock,
                every_s,
                lambda: self.token,
            )
            async with asyncio.TaskGroup() as group:
                running = group.create_task(registrar.run())
                yield
                running.cancel()

    async def statuses(self):
        """Return the status of each instance in the catalog."""
        checks = (await self.client.request("GET", f"/v1/health/checks/{self.service}")).json()
        return {check["ServiceID"]: check["Status"] for check in checks}

    async def shows(self, **expected):
        """Wait until the catalog has these instances, with these statuses."""

        async def holds():
            return await self.statuses() == expected

        await eventually(holds)

    async def compares_again(self):
        """Wait until a whole comparison has been tried from now on."""
        before = self.attempts
        await eventually(lambda: self.attempts >= before + 2)


@asynccontextmanager
async def stand_in(tmp_path_factory):
    engine = StandIn(tmp_path_factory.mktemp("e") / "s")
    await engine.start()
    try:
        yield engine
    finally:
        await engine.stop()


@pytest.fixture
async def host(dev, tmp_path_factory):
    async with stand_in(tmp_path_factory) as engine, RegistryClient([dev.http]) as client:
        yield (host := Host(engine, client))
        for key in await host.statuses():
            await client.agent.deregister_service(key)


async def test_instances_are_registered_once_with_each_new_token(host):
    host.run("a")
    async with host.registrar(OFTEN_S):
        await host.shows(a="passing")
        await host.client.agent.service_maintenance("a", enable=True)
        await host.compares_again()
        host.token, host.writes = "new", []
        await host.compares_again()
        await host.compares_again()
        assert host.writes == ["/v1/agent/service/register"]
        checks = (await host.client.agent.checks()).values()
        assert sorted(c.status.value for c in checks if c.service_id == "a") == [
            "critical",
            "passing",
        ]


async def test_events_alone_follow_a_container_and_inspect_no_other(host):
    engine = host.engine
    host.run("b")
    async with host.registrar(NEVER_S):
        await host.shows(b="passing")
        engine.requests.clear()
        host.run("a")
        engine.change("a", "", Health={"Status": "starting"})
        await host.shows(a="critical", b="passing")
        for action, state, expected in (
            ("health_status: healthy", {"Health": {"Status": "healthy"}}, "passing"),
            ("pause", {"Status": "paused"}, "critical"),
            ("unpause", {"Status": "running"}, "passing"),
            ("health_status: unhealthy", {"Health": {"Status": "unhealthy"}}, "critical"),
        ):
            engine.change("a", action, **state)
            await host.shows(a=expected, b="passing")
        engine.change("a", "die", Status="exited")
        await host.shows(b="passing")
    assert not [path for path in engine.requests if "id-of-b" in path]


async def test_a_stop_needs_no_answer_of_the_engine_and_ends_with_a_restart(host):
    host.run("a")
    host.run("b")
    async with host.registrar(NEVER_S):
        await host.shows(a="passing", b="passing")
        host.engine.broken = {"a"}
        host.engine.send("kill", "b", signal="1")
        host.engine.send("kill", "a", signal="15")
        await host.shows(a="critical", b="passing")
        host.engine.broken = set()
        host.engine.change("a", "start", StartedAt=datetime.now(UTC).isoformat())
        await host.shows(a="passing", b="passing")


async def test_a_restart_writes_nothing_and_a_survivor_returns(host):
    for name in "abc":
        host.run(name)
    async with host.registrar(OFTEN_S):
        await host.shows(a="passing", b="passing", c="passing")
    host.writes.clear()
    host.engine.broken = {"c"}
    async with host.registrar(OFTEN_S):
        await host.compares_again()
        assert host.writes == []
        host.engine.send("kill", "a", signal="15")
        await host.shows(a="critical", b="passing", c="passing")
        host.clock.advance(31)
        await host.shows(a="passing", b="passing", c="passing")


async def test_a_stop_in_podman_is_noticed_without_an_event(host):
    host.engine.info["BuildahVersion"] = "1.28.2"
    host.run("a")
    async with host.registrar(NEVER_S):
        await host.shows(a="passing")
        host.engine.requests.clear()
        host.engine.change("a", "", Status="stopping")
        await host.shows()
    assert set(host.engine.requests) == {"/v4.0.0/libpod/containers/json"}


async def test_a_container_that_has_ended_is_no_mistake(host):
    host.run("a")
    with capture_logs() as log:
        async with host.registrar(NEVER_S):
            await host.shows(a="passing")
            host.engine.broken = {"json"}  # no list comes first
            host.engine.containers["a"]["NetworkSettings"]["Ports"] = {}
            host.engine.change("a", "die", Status="exited")
            await host.shows()
    assert [line for line in log if line["log_level"] == "warning"] == []


async def test_an_id_of_dots_can_be_removed(host):
    host.run("a", SERVICE_ID="..")
    async with host.registrar(NEVER_S):
        await host.shows(**{"..": "passing"})
        host.engine.change("a", "die", Status="exited")
        await host.shows()


async def test_outages_delete_nothing_and_are_logged_once(host):
    host.run("a")
    host.run("b")
    with capture_logs() as log:
        async with host.registrar(OFTEN_S):
            await host.shows(a="passing", b="passing")
            host.writes.clear()
            await host.engine.stop()
            del host.engine.containers["b"]
            host.engine.broken = {"json", "b"}  # a list before the stop makes an inspection due
            await host.engine.start()
            host.engine.requests.clear()
            await eventually(lambda: "/containers/json" in host.engine.requests)
            await host.compares_again()
            assert host.writes == []
            host.engine.broken = set()
            await host.shows(a="passing")

            host.is_cut = True
            await host.compares_again()
            await host.client.agent.deregister_service("a")  # the agent has lost its state
            host.is_cut = False
            await host.shows(a="passing")
    assert [line["to"] for line in log if line["event"] == "connection_failed"] == [
        "engine",
        "agent",
    ]


async def test_a_failed_list_is_repeated(host):
    host.run("a")
    with capture_logs() as log:
        async with host.registrar(OFTEN_S):
            await host.shows(a="passing")
            host.engine.broken = {"json"}
            await eventually(lambda: "connection_failed" in str(log))
            host.engine.broken = set()
            host.engine.change("a", "", Status="exited")
            await host.shows()


async def test_a_failed_write_is_repeated(host, monkeypatch):
    failing = AsyncMock(side_effect=Unreachable("cut"))
    host.run("a")
    async with host.registrar(OFTEN_S):
        with monkeypatch.context() as patch:
            patch.setattr(AgentAPI, "register_service", failing)
            await eventually(lambda: failing.call_count > 2)
        await host.shows(a="passing")


async def test_mistakes_and_refusals_are_logged_once_and_stop_nothing(host):
    host.run("wrong", SERVICE_CHECK_TTL="soon")
    host.run("refused", **{f"SERVICE_K{number}": "v" for number in range(64)})
    host.run("a")
    with capture_logs() as log:
        async with host.registrar(OFTEN_S):
            await host.shows(a="passing")
            await host.compares_again()
    found = {line["object"]: line["reason"] for line in log if "reason" in line}
    assert len([line for line in log if line["log_level"] == "warning"]) == 2
    assert found["container wrong"].startswith("SERVICE_CHECK_TTL must be a duration")
    assert found["container refused"].startswith("the agent refuses it: Invalid Service Meta")


async def test_containers_are_listed_before_the_events_open_and_again_after(host):
    host.engine.events_open.clear()
    host.run("a")
    async with host.registrar(NEVER_S):
        await host.shows(a="passing")
        host.run("b")  # its event is lost
        host.engine.events_open.set()
        await host.shows(a="passing", b="passing")


@pytest.mark.parametrize(
    ("broken", "error"), [(set(), "no response in time"), ({"/events"}, "broken")]
)
async def test_lists_replace_events_that_are_silent_or_refused(host, monkeypatch, broken, error):
    if not broken:
        monkeypatch.setattr(engine_module, "_SUBSCRIBE_S", 0.2)
    host.engine.events_open.clear()
    host.engine.broken = broken
    with capture_logs() as log:
        async with host.registrar(OFTEN_S):
            await eventually(lambda: host.engine.requests.count("/events") > 1)
            host.run("a")
            await host.shows(a="passing")
    warnings = [(line["event"], line["error"]) for line in log if line["log_level"] == "warning"]
    assert warnings == [("events_unavailable", error)]


async def test_a_container_that_the_engine_stops_describing_is_logged_and_stays(host):
    host.run("a")
    with capture_logs() as log:
        async with host.registrar(OFTEN_S):
            await host.shows(a="passing")
            host.engine.broken = {"a"}
            await eventually(lambda: "does not describe it" in str(log))
    assert await host.statuses() == {"a": "passing"}


@pytest.mark.parametrize(
    ("driver", "address", "warnings"),
    [("bridge", "10.0.0.21", 1), ("macvlan", "10.0.0.21", 0), ("bridge", "127.0.0.1", 0)],
)
async def test_a_network_that_ends_at_this_host(host, monkeypatch, driver, address, warnings):
    async def member(agent):
        await agent_self(agent)
        return {"Member": {"Name": "host-1", "Addr": address}}

    agent_self = AgentAPI.self
    monkeypatch.setattr(AgentAPI, "self", member)
    host.engine.driver = driver
    host.run("a")
    with capture_logs() as log:
        async with host.registrar(OFTEN_S, network="back"):
            await host.shows(a="passing")
            await host.compares_again()
    assert str(log).count("leave out --network") == warnings


async def test_two_engines_share_an_agent(host, tmp_path_factory):
    async with stand_in(tmp_path_factory) as other:
        host.run("a")
        host.run("b", other)
        async with host.registrar(OFTEN_S), host.registrar(OFTEN_S, other):
            await host.shows(a="passing", b="passing")
            other.change("b", "die", Status="exited")
            await host.shows(a="passing")
    assert [path for path in host.writes if "deregister" in path] == [
        "/v1/agent/service/deregister/b"
    ]


async def test_the_command_ends_on_sigterm_and_leaves_its_instances(host, dev):
    host.run("a", config={"Env": ["SERVICE_PASSWORD=sesame"]})
    process = await asyncio.create_subprocess_exec(
        *command_line("containers", "--log-format", "json"),
        env=dev.environment() | {"DOCKER_HOST": host.engine.host},
        stderr=asyncio.subprocess.PIPE,
    )
    try:
        await host.shows(a="passing")
    finally:
        process.send_signal(signal.SIGTERM)
        _, log = await process.communicate()
    assert process.returncode == 0, log
    assert {json.loads(line)["level"] for line in log.splitlines()} == {"info"}
    assert "sesame" not in f"{log} {await host.client.agent.service('a')}"
    assert await host.statuses() == {"a": "passing"}


def test_an_engine_that_can_not_be_used(raftreg_here, monkeypatch, tmp_path_factory):
    host = f"unix://{tmp_path_factory.mktemp('e')}/none"
    monkeypatch.setenv("DOCKER_HOST", host)
    ran = raftreg_here("containers")
    assert ran.code == 2
    assert f"engine at {host}: no such file or directory. Start it, or name its socket" in ran.err

    async def denied(_engine):  # the tests may run as root, who may open any socket
        raise PermissionError(errno.EACCES, "")

    monkeypatch.setattr(Engine, "info", denied)
    assert "permission denied. Run this as root" in raftreg_here("containers").err
    monkeypatch.setenv("DOCKER_HOST", "ssh://host")
    assert "must begin with unix:// or tcp://" in raftreg_here("containers").err
