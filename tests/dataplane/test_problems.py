"""Failing calls and the troubles of real sidecars reach the lists of problems."""

import asyncio
import contextlib
import errno
import socket
import ssl
from random import Random
from unittest.mock import AsyncMock, Mock

import aiohttp
import pytest
from msgspec.structs import replace

from raftreg.dataplane import connections, own_ports
from raftreg.dataplane.sidecar.app import Sidecar
from raftreg.dataplane.sidecar.settings import SidecarSettings
from raftreg.mesh.proxy_config import ConfigRequest
from raftreg.mesh.stats.report import REPORT_PATH
from raftreg.mesh.types import Cause
from raftreg.problems.installation import Installation
from raftreg.runtime.clock import SystemClock
from raftreg_agent.mesh.problems import ProxyProblems
from raftreg_agent.mesh.roster import KnownProxy
from tests.envoy.environment import Instance, OwnSidecar, environment
from tests.mesh.report_stand import Proxy
from tests.server.access_rig import by, turn_on
from tests.support.ports import free_port
from tests.support.streams import stream_server
from tests.support.waiting import eventually


@pytest.fixture
def _hurried(monkeypatch):
    for name, seconds in {
        "raftreg.dataplane.reporter.REPORT_EVERY_S": 0.05,
        "raftreg.dataplane.sidecar.registration.INTERVAL_S": 0.1,
        "raftreg.mesh.stats.failing_calls.LASTING_S": 0,
        "raftreg.mesh.stats.failing_calls._REFRESH_S": 0,
        "raftreg_agent.mesh.reports.FORWARD_S": 0.05,
        "raftreg_agent.mesh.problems.SETTLE_S": 0,
    }.items():
        monkeypatch.setattr(name, seconds)


def own(env):
    found = env.agent.local.problems.all()
    return {(p.code, p.subject): p.fact for p in found if p.code.startswith("sidecar")}


async def not_http(reader, writer):
    with contextlib.suppress(OSError), contextlib.closing(writer):
        await reader.read(4096)
        writer.write(b"-ERR unknown command\r\n\r\n")


async def test_a_silent_peer_is_a_stalled_handshake(monkeypatch):
    async def accepted(protocol, _):
        protocol.connection_made(Mock())

    monkeypatch.setattr(connections, "_connect", accepted)
    identity = Mock(outgoing=lambda _: ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
    target = Mock(sni="api", outside=None)
    identity.wait_for_first = AsyncMock(return_value=0.01)
    with pytest.raises(TimeoutError) as caught:
        await connections.connect(asyncio.Protocol(), Mock(), target, identity, 0.01)
    assert connections.cause_of(caught.value) is Cause.STALLED


@pytest.mark.parametrize(
    ("error", "share", "cause"),
    [
        (OSError(errno.ECONNREFUSED, ""), 0.1, Cause.REFUSED),
        (OSError(errno.EHOSTUNREACH, ""), 1, Cause.UNREACHABLE),
        (socket.gaierror(socket.EAI_NONAME, ""), 1, Cause.UNRESOLVED),
        (TimeoutError(), 1, Cause.UNANSWERED),
        (TimeoutError(), 0.1, Cause.TIMEOUT),
        (connections.HandshakeStalled(), 0.9, Cause.STALLED),
        (connections.HandshakeStalled(), 0.1, Cause.TIMEOUT),
        (OSError(errno.EMFILE, ""), 1, None),
    ],
)
def test_a_failure_to_connect_has_the_cause_that_was_seen(error, share, cause):
    assert connections.connect_cause(error, share) is cause


@pytest.mark.usefixtures("_hurried")
async def test_a_sidecar_without_file_descriptors_says_so(monkeypatch):
    monkeypatch.setattr("raftreg.problems.thresholds.LASTING_S", 0)
    async with environment() as env:
        await env.instance("api")
        web = OwnSidecar(env, "web")
        web.ports = {"api": free_port()}
        await web.start()
        full = AsyncMock(side_effect=OSError(errno.EMFILE, ""))
        monkeypatch.setattr(connections, "resolver", Mock(connect_protocol=full))

        async def is_named():
            with contextlib.suppress(aiohttp.ClientError):
                await web.call("api")
            fact = "web reports: Opening connections keeps failing: Too many open files."
            return any(fact in each.fact for each in env.agent.local.problems.all())

        await eventually(is_named)


@pytest.mark.usefixtures("_hurried")
@pytest.mark.parametrize("protocol", ["tcp", "http"])
async def test_a_sidecar_does_not_connect_to_itself(monkeypatch, protocol):
    monkeypatch.setattr("raftreg.problems.thresholds.LASTING_S", 0)
    async with environment() as env:
        web, port = OwnSidecar(env, "web"), free_port()
        await env.configure("service-defaults", "db", Protocol=protocol)
        await env.register("db", Instance("db", port), Address="localhost")
        web.ports = {"db": port}
        await web.start()
        cause = f"localhost leads to this proxy's own port 127.0.0.1:{port}"
        if protocol == "http":
            found = await web.call("db")
            assert (found.status, found.reason, cause in found.body) == (
                502,
                "upstream-failed",
                True,
            )

        async def is_named():
            with contextlib.suppress(aiohttp.ClientError):
                await web.call("db")
            fact = f"web reports: Connecting to localhost:{port} keeps failing: {cause}."
            return any(fact in each.fact for each in env.agent.local.problems.all())

        await eventually(is_named)
    assert port not in own_ports.OWN_PORTS


@pytest.mark.parametrize(
    ("address", "listener", "is_own"),
    [
        ("127.1.0.2", "127.1.0.2", True),
        ("127.1.0.2", "127.0.0.1", False),
        ("127.1.0.2", "0.0.0.0", True),
        ("0.0.0.0", "127.0.0.1", True),
        ("::ffff:127.0.0.1", "127.0.0.1", True),
        ("::1", "::", True),
        ("::1", "0.0.0.0", False),
        ("203.0.113.1", "0.0.0.0", False),
    ],
)
def test_addresses_that_lead_to_a_listener(address, listener, is_own):
    assert own_ports.leads_to(address, listener) is is_own


@pytest.mark.usefixtures("_hurried")
async def test_the_cause_of_failing_calls_reaches_the_leader():
    async with environment() as env, stream_server(not_http) as other:
        closed = free_port()
        await env.configure("proxy-defaults", "global", Config={"protocol": "http"})
        await env.configure("service-defaults", "db", Protocol="tcp")
        fault = {"Until": "2099-01-01T00:00:00Z", "Abort": {"Status": 503}}
        await env.configure("service-defaults", "tested", Raftreg={"Faults": [fault]})
        (await env.instance("buggy")).status = 500
        for name, port in {"walled": closed, "db": closed, "redis": other, "tested": other}.items():
            await env.register(name, Instance(name, port))
        await env.register("native", Instance("native", other), Connect={"Native": True})
        wanted = {
            "buggy": "status 5xx",
            "walled": f"refused at 127.0.0.1:{closed}, the port of walled on n1",
            "db": f"refused at 127.0.0.1:{closed}, the port of db on n1",
            "redis": "get another protocol",
            "native": "TLS handshake",
            "tested": "fault is injected",
        }
        web = OwnSidecar(env, "web")
        web.ports = {name: free_port() for name in wanted}
        await web.start()
        error = (await web.call("walled")).body
        assert "no connection could be made" in error
        assert f"127.0.0.1:{closed}" in error

        async def all_are_named():
            for name in wanted:
                with contextlib.suppress(aiohttp.ClientError):
                    await web.call(name)
            for row in (await env.ask("GET", "/v1/problems"))["Problems"]:
                if wanted.get(name := row["Subject"].split()[-1], "\0") in row["Fact"]:
                    del wanted[name]
            return not wanted

        await eventually(all_are_named)


@pytest.mark.usefixtures("_hurried")
async def test_a_sidecar_says_why_it_does_not_work():
    async with (
        environment() as env,
        asyncio.TaskGroup() as tasks,
        contextlib.AsyncExitStack() as up,
    ):
        taken = up.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1]
        for name in ("twin-1", "twin-2"):
            await env.instance("twin", name)
        await env.register("dead", dead := Instance("dead", free_port()))
        for name, upstreams in (("twin", ()), ("dead", ()), ("client", (f"api:{taken}",))):
            settings = SidecarSettings(
                service=name, http_addr=env.agent.http_address, upstreams=upstreams, drain_s=0.1
            )
            sidecar = Sidecar(settings, SystemClock(), Random(name))
            tasks.create_task(sidecar.run(lambda: None))
            up.callback(sidecar.stop)

        async def names_the_port():
            listed = str(await env.ask("GET", "/v1/problems"))
            return f"takes no connections at 127.0.0.1:{dead.port}" in listed

        await eventually(names_the_port)
        await eventually(lambda: len(own(env)) == 2)
        assert "--service-id" in own(env)["sidecar_not_registered", "service twin"]
        assert f"{taken}: Address already in" in own(env)["sidecar_port_unusable", "service client"]


@pytest.mark.usefixtures("_hurried")
async def test_a_refused_token_counts_only_for_a_known_process_or_service():
    async with environment() as env:

        async def report(service):
            data = replace(Proxy().report(), service=service).encode()
            url = f"http://{env.agent.http_address}{REPORT_PATH}"
            async with env.http.post(url, data=data, **by("deleted")) as response:
                return response.status

        await env.instance("web")
        assert await report("client") == 200
        await turn_on(env.registry)
        await eventually(lambda: env.agent.access.authorizer.is_on)
        assert [await report(name) for name in ("web", "client", "stranger")] == [403] * 3
        assert set(own(env)) == {
            ("sidecar_token_refused", f"service {n}") for n in ("web", "client")
        }


def test_a_rejected_configuration_is_listed_while_it_lasts():
    problems = ProxyProblems()
    proxy = KnownProxy(request=ConfigRequest(service="web", error="bad\nport"), open_requests=1)
    found = [list(problems.present([proxy] * (s < 25), s)) for s in range(0, 35, 5)]
    assert list(map(len, found)) == [0, 0, 0, 1, 1, 1, 0]
    assert found[3][0].fact == "A proxy of web rejects its new configuration: bad port."


@pytest.mark.usefixtures("_hurried")
async def test_an_http_upstream_that_gets_only_other_protocols_is_named(monkeypatch):
    monkeypatch.setattr("raftreg_agent.mesh.problems.UNSEEN_S", 0.5)
    monkeypatch.setattr("raftreg.dataplane.http.proxy._REJECTED_S", 0.5)
    async with environment() as env:
        await env.configure("proxy-defaults", "global", Config={"protocol": "http"})
        web = OwnSidecar(env, "web")
        web.ports = {name: free_port() for name in ("api", "redis")}
        await web.start()
        await web.call("api")

        async def only_redis_is_named():
            for port in web.ports.values():
                reader, writer = await asyncio.open_connection("127.0.0.1", port)
                with contextlib.closing(writer):
                    writer.write(b"*1\r\n$4\r\nPING\r\n")
                    assert b" 400 " in await reader.read()
            return "calls to redis." in own(env).get(("sidecar_protocol_wrong", "service web"), "")

        await eventually(only_redis_is_named)
        await eventually(lambda: not own(env))


@pytest.mark.usefixtures("_hurried")
async def test_an_outdated_sidecar_is_named(tmp_path, monkeypatch):
    monkeypatch.setattr(Installation, "own", Installation(tmp_path / "raftreg"))
    async with environment() as env:
        await OwnSidecar(env, "web").start()
        (tmp_path / "raftreg").touch()
        key = ("process_outdated", "service web", "")
        await eventually(lambda: key in [each.key for each in env.agent.local.problems.all()])
