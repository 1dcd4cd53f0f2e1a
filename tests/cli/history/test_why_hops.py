"""`status` and `why` name the hop at which calls fail, with real sidecars."""

import asyncio
import contextlib
import json
import socket
from random import Random

import pytest
from structlog.testing import capture_logs

from raftreg.dataplane.sidecar.app import Sidecar
from raftreg.dataplane.sidecar.settings import SidecarSettings
from raftreg.problems import Problem
from raftreg.runtime.clock import SystemClock
from raftreg_cli.history import dialing, hops
from tests.cli.access.test_commands import Shell
from tests.envoy.environment import Instance, OwnSidecar, environment
from tests.server.access_rig import token, turn_on
from tests.support.ports import free_port
from tests.support.streams import stream_server
from tests.support.waiting import eventually


@pytest.fixture(autouse=True)
def unprobed(monkeypatch):
    """Replaces the fixture of the folder: all addresses here are ports of the test."""
    for name, seconds in {
        "raftreg.dataplane.reporter.REPORT_EVERY_S": 0.05,
        "raftreg.dataplane.sidecar.registration.INTERVAL_S": 0.1,
        "raftreg.dataplane.sidecar.app.NOTICE_S": 0,
        "raftreg.dataplane.sidecar.app.QUIET_S": 0,
        "raftreg.mesh.stats.failing_calls.LASTING_S": 0,
        "raftreg.mesh.stats.failing_calls._REFRESH_S": 0,
        "raftreg_agent.mesh.reports.FORWARD_S": 0.05,
        "raftreg_agent.mesh.problems.SETTLE_S": 0,
        "raftreg_cli.history.dialing.ANSWER_S": 30,
    }.items():
        monkeypatch.setattr(name, seconds)


class Site:
    """A host on which web calls api."""

    def __init__(self, env, shell):
        self.env, self.shell, self.web = env, shell, OwnSidecar(env, "web")
        self.web.ports = {"api": free_port()}

    @contextlib.asynccontextmanager
    async def sidecar(self, service="api", **given):
        """Run a sidecar that registers itself."""
        address = self.env.agent.http_address
        settings = SidecarSettings(
            service=service, http_addr=address, proxy_port=-1, drain_s=0.1, **given
        )
        sidecar = Sidecar(settings, SystemClock(), Random(1))
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(sidecar.run(lambda: None))
            try:
                yield sidecar
            finally:
                sidecar.stop()

    async def secured(self, service="api"):
        """Wait until callers dial the sidecar of a service; return its port."""

        async def port():
            rows = await self.env.ask("GET", f"/v1/health/connect/{service}?passing")
            ready = [it["Service"] for it in rows if "steps_aside" not in str(it)]
            return ready and ready[0]["Port"]

        await eventually(port)
        return await port()

    async def failing(self, words=""):
        """Call api until `status` lists that with these words; return the fact."""
        facts = []

        async def is_listed():
            await self.web.call("api")
            rows = (await self.env.ask("GET", "/v1/problems"))["Problems"]
            facts[:] = (it["Fact"] for it in rows if it["Code"] == "calls_failing")
            return facts and words in facts[0]

        await eventually(is_listed)
        status = " ".join((await self.shell.run("status")).out.split())
        assert (words in status, "firewall" in status) == (True, False)
        return facts[0]

    async def why(self, *words, service="api"):
        """Return the first failure, and the hops to the first instance."""
        found = (await self.shell.row("why", service, *words))["Probes"]
        return found["FirstFailure"], found["Instances"][0]["Hops"]


@pytest.fixture
async def site(tmp_path):
    with capture_logs():  # or they would end up in the output of commands
        async with environment() as env:
            await env.configure("proxy-defaults", "global", Config={"protocol": "http"})
            yield Site(env, Shell(f"http://{env.agent.http_address}", tmp_path))


def works(found):
    return {each["Hop"]: each["Works"] for each in found}


async def test_a_probe_of_a_healthy_way_is_no_call(site):
    api = await site.env.instance("api")
    async with site.sidecar() as sidecar:
        await site.secured()
        first, found = await site.why()
        assert (first, works(found)) == (None, {"port": True, "tls": True, "program": True})
        assert (api.asked, sidecar._telemetry.inbound.ended) == ([], 0)
        assert "TLS with a valid certificate of api" in (await site.shell.run("why", "api")).out
        assert (await site.why("--request", "/health"))[1][-1]["Seen"] == "GET /health: status 200"
        assert (await site.shell.row("why", "api", "--no-probe"))["Probes"] is None


async def test_another_host_has_the_report_of_the_sidecar(site, monkeypatch):
    async def from_afar(*words):
        return (await dialing.dial(*words))[0], False

    monkeypatch.setattr(hops, "dial", from_afar)
    api = await site.env.instance("api")
    async with site.sidecar():
        await site.secured()
        first, found = await site.why("--request", "/")
    assert works(found) == {"port": True, "tls": True, "program": None, "request": None}
    assert (first, api.asked, f"port {api.port}" in found[2]["Seen"]) == (None, [], True)


async def test_a_program_that_answers_500_is_named_with_its_own_port(site):
    api = await site.env.instance("api", "api-1")
    api.status = 500
    async with site.sidecar():
        public = await site.secured()
        await site.web.start()
        fact = await site.failing(f"api-1 on n1 (port {api.port}) responds with status 5xx")
        assert str(public) not in fact
        first, found = await site.why("--request", "/")
    assert (first["Hop"], f"(port {api.port})" in first["Seen"]) == ("call", True)
    assert found[-1]["Seen"] == "GET /: status 500"


@pytest.mark.parametrize("phase", ["connect", "response"])
async def test_a_timeout_of_5ms_is_a_timeout_in_each_phase(site, phase):
    async def silent(reader, writer):
        with contextlib.suppress(OSError), contextlib.closing(writer):
            await reader.read()

    await site.env.configure("service-defaults", "api", Raftreg={"Timeouts": {"Request": "5ms"}})
    async with stream_server(silent) as port:
        native = {"Native": phase == "connect"}  # the TLS handshake never ends
        await site.env.register("api", Instance("api", port), Connect=native)
        await site.web.start()
        fact = await site.failing()
        assert f"api on n1 (port {port}) reaches the callers. Set: Timeouts.Request 5ms in" in fact
        assert "Timeouts.Request 5ms" in (await site.shell.run("why", "api", "--no-probe")).out


async def test_a_sidecar_that_restarts_with_a_wrong_port_names_that_port(site):
    api, wrong = await site.env.serving(Instance("api")), free_port()
    await site.env.register("api", api, Address="127.0.0.2")  # it listens only for its sidecar
    async with site.sidecar():
        await site.secured()
    await site.web.start()
    async with site.sidecar(local_port=wrong):
        fact = await site.failing(f"port {wrong} is closed")
        first, _ = await site.why()
    assert str(api.port) not in fact
    assert (first["Hop"], first["By"]) == ("program", "the check of its sidecar")
    assert first["Seen"].startswith("api on n1")
    assert f"port {wrong} is closed" in first["Seen"]


async def test_a_lost_address_leads_the_calls_that_fail(site):
    await site.env.register("api", Instance("api", free_port()))
    await site.web.start()
    await site.failing("Connections are refused at")
    lost = Problem("address_lost", "The host no longer has the address 127.0.0.1.", "Mend it.")
    site.env.agent.local.problems.add_source(lambda: [lost])

    async def leads():
        await site.web.call("api")
        rows = (await site.env.ask("GET", "/v1/problems"))["Problems"]
        return [each["Code"] for each in rows][:2] == ["address_lost", "calls_failing"]

    await eventually(leads)
    first, _ = await site.why()
    assert (first["Seen"], first["By"]) == (lost.fact, "n1")


async def test_a_closed_port_without_a_sidecar_is_found_and_raises_no_problem(site):
    await site.env.register("api", Instance("api", port := free_port()))
    ran = await site.shell.run("why", "api")
    seen = f"seen from {socket.gethostname()}: the port. api on n1: 127.0.0.1:{port}: the TCP port"
    assert (ran.code, seen in ran.out) == (0, True)
    assert "api" not in str(await site.env.ask("GET", "/v1/problems"))


async def test_a_failed_probe_is_no_cause_while_calls_succeed(site, monkeypatch):
    await site.env.instance("api")
    await site.web.start()

    async def is_counted():
        await site.web.call("api")
        return (await site.env.ask("GET", "/v1/mesh/traffic?service=api")).get("Instances")

    await eventually(is_counted)
    monkeypatch.setattr(hops, "dial", lambda *_: dialing.dial("127.0.0.1", free_port()))
    first, found = await site.why()
    assert (first, works(found)) == (None, {"port": False})
    assert "Calls of the mesh succeed" in (await site.shell.run("why", "api")).out


async def test_the_certificate_of_another_service_is_named(site):
    await site.env.instance("db")
    async with site.sidecar("db"):
        taken = Instance("api", await site.secured("db"))
        await site.env.register("api", taken, Connect={"Native": True})
        first, _ = await site.why()
    assert first["Seen"] == "api on n1: TLS: the certificate is of db, not of api."


async def test_the_sidecar_of_a_caller_is_the_first_hop(site):
    for name in ("api", "db", "shop"):
        await site.env.instance(name)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        async with site.sidecar("shop", upstreams=(f"api:{taken.getsockname()[1]}",)):

            async def is_named():
                return ((await site.why())[0] or {}).get("Hop") == "caller"

            await eventually(is_named)
            assert (await site.why(service="db"))[0] is None


async def test_a_denial_is_a_failure_of_the_route(site):
    await site.env.instance("api")
    await site.web.start()
    await site.env.configure("service-intentions", "api", Sources=[{"Name": "*", "Action": "deny"}])

    async def is_named():
        await site.web.call("api")
        return ((await site.why())[0] or {}).get("Hop") == "route"

    await eventually(is_named)


async def test_an_outside_service_is_tried_with_its_tls(site):
    url = f"https://127.0.0.1:{(await site.env.serving(Instance('pay'))).port}"
    ran = await site.shell.run("external", "add", "pay", url, "--allow", "web", "--no-check")
    assert ran.code == 0, ran.err
    first, found = await site.why(service="pay")
    assert (first["Hop"], works(found)) == ("tls", {"port": True, "tls": False})


async def test_probes_are_bounded_and_leave_out_maintenance(site, monkeypatch):
    monkeypatch.setattr(hops, "INSTANCES_MAX", 2)
    for name in "abcd":
        await site.env.instance("api", name)
    await site.env.ask("PUT", "/v1/agent/service/maintenance/a?enable=true")

    async def is_left_out():
        found = (await site.shell.row("why", "api"))["Probes"]
        return ([each["ID"] for each in found["Instances"]], found["Omitted"]) == (["b", "c"], 1)

    await eventually(is_left_out)


async def test_a_narrow_token_still_gets_the_probes(site, tmp_path):
    await site.env.register("api", Instance("api", free_port()))
    await turn_on(site.env.registry)
    rules = 'service "api" { policy = "read" } node_prefix "" { policy = "read" }'
    shell = Shell(f"http://{site.env.registry.address}", tmp_path)
    ran = await shell.run(
        "why", "api", "--json", f"--token={await token(site.env.registry, rules)}"
    )
    assert json.loads(ran.out)["Probes"]["FirstFailure"]["Hop"] == "port"
    assert "may not read the whole list" in ran.err


async def test_a_token_that_hides_the_sidecar_gets_no_false_cause(site, tmp_path):
    await site.env.instance("api")
    async with site.sidecar():
        await site.secured()
        await turn_on(site.env.registry)
        rules = 'service "api" { policy = "read" } node_prefix "" { policy = "read" }'
        secret = await token(site.env.registry, rules)
        shell = Shell(f"http://{site.env.registry.address}", tmp_path)
        ran = await shell.run("why", "api", f"--token={secret}")
    assert (ran.code, "First hop" in ran.out) == (0, False)
    assert "not tried: this token may not read all sidecars of api" in ran.err


async def test_an_instance_whose_sidecar_has_stopped_is_tried_directly(site):
    api = await site.env.instance("api")
    async with site.sidecar():
        await site.secured()

    async def is_direct():
        ways = (await site.shell.row("why", "api"))["Probes"]["Instances"]
        return [hop["Seen"] for way in ways for hop in way["Hops"]] == [wanted]

    wanted = f"127.0.0.1:{api.port} accepts connections"
    await eventually(is_direct)


@pytest.mark.parametrize("words", [("health",), ("/a b",), ("/\r\nX: y",), ("/", "--no-probe")])
async def test_a_bad_request_is_refused(site, words):
    assert (await site.shell.run("why", "api", "--request", *words)).code == 2


async def test_silence_ends_and_link_local_addresses_are_not_tried(monkeypatch):
    async def silent(*_):
        await asyncio.Event().wait()

    monkeypatch.setattr("raftreg.runtime.resolver.open_streams", silent)
    monkeypatch.setattr(dialing, "ANSWER_S", 0.01)
    [hop], _ = await dialing.dial("127.0.0.1", 1)
    assert (hop.works, hop.seen) == (False, "127.0.0.1:1: no answer in 0.01s")
    [hop], _ = await dialing.dial("fe80::1", 1)
    assert hop.works is None
