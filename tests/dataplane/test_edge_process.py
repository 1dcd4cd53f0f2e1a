"""An edge with a real agent: its ports, its registration, its admin port and its shutdown."""

import asyncio
import socket
from random import Random

import msgspec
import pytest

from raftreg.dataplane.certificates import ServiceCertificates
from raftreg.dataplane.edge.app import Edge
from raftreg.dataplane.edge.settings import EdgeSettings
from raftreg.dataplane.http.edge_policy import Front
from raftreg.errors import ConfigurationError
from raftreg.mesh.edge import READY_PATH
from raftreg.problems import SETTLE_S
from raftreg.runtime.clock import SystemClock
from raftreg_agent.mesh.problems import ProxyProblems
from tests.envoy.environment import connected, environment
from tests.mesh.report_stand import Proxy
from tests.support.ports import free_port
from tests.support.waiting import eventually, until


@pytest.fixture
async def env():
    async with environment() as found, asyncio.TaskGroup() as found.tasks:
        found.edges = []
        await found.configure("service-defaults", "web", Protocol="http")
        found.web = await found.instance("web")
        yield found
        for each in found.edges:
            each.stop()


def start(env, **settings) -> tuple[Edge, asyncio.Task]:
    settings = {"admin_port": free_port(), "notice_s": 0.01, "drain_s": 0.1, **settings}
    edge = Edge(
        EdgeSettings(http_addr=env.agent.http_address, **settings), SystemClock(), Random(1)
    )
    env.edges.append(edge)
    return edge, env.tasks.create_task(edge.run(lambda: None))


def http(port: int, *hosts: str) -> dict:
    return {"Port": port, "Protocol": "http", "Services": [{"Name": "web", "Hosts": hosts}]}


def tcp(port: int) -> dict:
    return {"Port": port, "Protocol": "tcp", "Services": [{"Name": "db"}]}


async def listen(env, *listeners: dict) -> None:
    await env.configure("ingress-gateway", "edge", Listeners=listeners)


async def status(env, place: str | int, path: str = "/", host: str = "") -> int:
    url = f"http://127.0.0.1:{place}{path}" if isinstance(place, int) else f"http://{place}{path}"
    async with env.http.get(url, headers={"Host": host} if host else {}) as response:
        return response.status


async def check(env, edge: Edge, wanted: str, output: str = "") -> None:
    async def holds() -> bool:
        found = (await env.ask("GET", "/v1/agent/checks")).get(f"raftreg-edge:{edge.instance}", {})
        assert (found.get("Status"), output in found.get("Output", "")) == (wanted, True), found
        return True

    await until("the check", holds)


def is_open(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


async def exchange(streams, host: str = "a.test") -> bytes:
    """Send a request on an open connection; return the status line, or b"" at its end."""
    reader, writer = streams
    writer.write(f"HEAD / HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
    try:
        return (await reader.readuntil(b"\r\n\r\n"))[:12]
    except ConnectionError, asyncio.IncompleteReadError:
        return b""


async def test_ports_follow_the_entry_and_connections_stay(env) -> None:
    first, second = free_port(), free_port()
    await env.instance("db")
    edge, _ = start(env)
    await check(env, edge, "critical", "raftreg edge add HOST SERVICE")
    await listen(env, http(first, "a.test"))
    await check(env, edge, "passing")
    kept = await asyncio.open_connection("127.0.0.1", first)
    assert await exchange(kept, "b.test") == b"HTTP/1.1 404"

    await listen(env, http(first, "a.test", "b.test"), tcp(second))
    await connected(second)
    raw = await asyncio.open_connection("127.0.0.1", second)
    assert await exchange(kept, "b.test") == await exchange(raw) == b"HTTP/1.1 200"
    await listen(env, http(first, "a.test"))
    await eventually(lambda: not is_open(second))
    assert await exchange(kept) == b"HTTP/1.1 200"
    for _, writer in (kept, raw):
        writer.close()


async def test_caddy_may_order_certificates_for_exact_names_only(env) -> None:
    await listen(env, http(free_port(), "a.test", "*.b.test"))
    edge, _ = start(env)
    await check(env, edge, "passing")
    queries = {"domain=a.test": 200, "domain=A.test.": 200, "domain=x.b.test": 404, "": 404}
    queries |= {"domain=*.b.test": 404, "domain=%ff": 404}
    assert {each: await status(env, edge.admin, f"/host?{each}") for each in queries} == queries


async def test_a_taken_port_is_reported_and_harms_no_other(env) -> None:
    port, taken = free_port(), free_port()
    with socket.create_server(("127.0.0.1", taken)):
        await listen(env, http(port, "a.test"), http(taken, "b.test"))
        edge, _ = start(env)
        await check(env, edge, "warning", f"127.0.0.1:{taken}: Address already in use")
        assert await status(env, edge.admin, "/ready") == 503
        assert await status(env, port, READY_PATH) == 200
    await check(env, edge, "passing")


async def test_untrusted_peers_are_refused(env, monkeypatch) -> None:
    monkeypatch.setattr(Front, "trusts", lambda _, address: address == "127.0.0.1")
    ports = free_port(), free_port()
    db = await env.instance("db")
    await listen(env, http(ports[0], "a.test"), tcp(ports[1]))
    await check(env, start(env)[0], "passing")
    for port in ports:
        for peer, wanted in (("127.0.0.2", b""), ("127.0.0.1", b"HTTP/1.1 200")):
            streams = await asyncio.open_connection("127.0.0.1", port, local_addr=(peer, 0))
            assert await exchange(streams) == wanted
            streams[1].close()
    assert len(db.asked) == len(env.web.asked) == 1


async def test_the_registration_returns_and_outlasts_a_stop(env) -> None:
    port = free_port()
    await listen(env, http(port, "a.test"))
    edge, running = start(env)
    await check(env, edge, "passing")
    await env.ask("PUT", f"/v1/agent/service/deregister/{edge.instance}")
    await check(env, edge, "passing")
    (found,) = await until("the catalog", lambda: env.ask("GET", "/v1/health/ingress/web"))
    assert (found["Service"]["Service"], found["Service"]["Port"]) == ("edge", port)

    def kept_s() -> float:
        checks = env.agent.local.state.checks
        return checks[f"raftreg-edge:{edge.instance}"].definition.deregister_after_s

    assert kept_s() == 1800
    edge.stop()
    await running
    await check(env, edge, "critical", "asked to stop")
    assert kept_s() == 60


async def test_ports_stay_closed_while_another_service_has_the_id(env) -> None:
    port, admin_port = free_port(), free_port()
    await listen(env, http(port, "a.test"))
    await env.instance("other", f"edge-{admin_port}")
    edge, _ = start(env, admin_port=admin_port)
    await eventually(lambda: "not as an edge" in edge.not_ready())
    assert not is_open(port)
    await env.ask("PUT", f"/v1/agent/service/deregister/{edge.instance}")
    await connected(port)


async def test_ports_stay_closed_without_a_certificate(env, monkeypatch) -> None:
    follow, allowed, port = ServiceCertificates.run, asyncio.Event(), free_port()

    async def follow_late(certificates: ServiceCertificates) -> None:
        await allowed.wait()
        await follow(certificates)

    monkeypatch.setattr(ServiceCertificates, "run", follow_late)
    await listen(env, http(port, "a.test"))
    await check(env, start(env)[0], "critical", "no certificate")
    assert not is_open(port)
    allowed.set()
    await connected(port)


async def test_readiness_fails_first_and_open_requests_end(env) -> None:
    port = free_port()
    await listen(env, http(port, "a.test"))
    edge, running = start(env, notice_s=2.0, drain_s=30.0)
    await check(env, edge, "passing")
    env.web.open.clear()
    edge.stop()
    assert await status(env, port, READY_PATH) == 503
    slow = env.tasks.create_task(status(env, port, host="a.test"))
    await eventually(lambda: not is_open(port))
    env.web.open.set()
    assert await slow == 200
    await running


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"bind": "0.0.0.0"}, "needs --trust"),
        ({"bind": "example.test", "trust": ("10.0.0.0/8",)}, "no IP address"),
        ({"trust": ("front",)}, "no network"),
        ({"trust": ("::/0",)}, "forge"),
    ],
)
def test_unsafe_settings_are_refused(settings, message) -> None:
    with pytest.raises(ConfigurationError, match=message):
        EdgeSettings(**settings).trusted()


@pytest.mark.parametrize("as_upstream", [False, True])
async def test_the_port_of_a_local_service_stays_closed_while_that_restarts(
    env, as_upstream
) -> None:
    port, theirs = free_port(), free_port()
    body = {"Name": "db", "Port": theirs}
    if as_upstream:
        proxy = {"Upstreams": [{"DestinationName": "pay", "LocalBindPort": theirs}]}
        body |= {"Port": free_port(), "Connect": {"SidecarService": {"Proxy": proxy}}}
    await env.ask("PUT", "/v1/agent/service/register", body)
    await listen(env, http(port, "a.test"), tcp(theirs))
    edge, _ = start(env)
    await check(env, edge, "warning", f"port {theirs} belongs to db, so the edge keeps it closed")
    await env.ask("PUT", "/v1/agent/service/deregister/db")
    await eventually(lambda: not any(each.taken_by for each in edge.config().edge))
    assert (is_open(port), is_open(theirs)) == (True, False)
    await listen(env, http(port, "a.test"))
    await check(env, edge, "passing")


async def test_an_open_port_stays_open_and_a_later_owner_is_named(env) -> None:
    port = free_port()
    await listen(env, http(port, "a.test"))
    edge, _ = start(env)
    await check(env, edge, "passing")
    await env.ask("PUT", "/v1/agent/service/register", {"Name": "late", "Port": port})
    clash = f"port {port} belongs to late, but the edge holds it"
    await check(env, edge, "warning", clash)
    await env.ask("PUT", "/v1/agent/service/deregister/late")  # as when it can't start
    await eventually(lambda: not edge.config().edge[0].taken_by)
    assert await status(env, port, host="a.test") == await status(env, edge.admin, "/ready") == 200

    problems = ProxyProblems()
    report = msgspec.structs.replace(Proxy().report(), service="edge", troubles=edge._troubles())
    for now_s in (0.0, SETTLE_S):
        problems.reported(report, now_s)
    (found,) = problems.present((), SETTLE_S)
    assert (found.code, clash in found.fact) == ("edge_port_clash", True)
    assert "restart the edge" in found.remedy
    await listen(env, http(free_port(), "a.test"))
    await check(env, edge, "passing")


async def test_a_bound_edge_also_listens_on_loopback(env, monkeypatch) -> None:
    monkeypatch.setattr("raftreg.dataplane.edge.app.is_loopback", lambda _: False)
    port = free_port()
    await listen(env, http(port, "a.test"))
    await check(env, start(env, bind="127.0.0.2")[0], "passing")
    for address in ("127.0.0.1", "127.0.0.2"):
        assert await status(env, f"{address}:{port}", host="a.test") == 200
