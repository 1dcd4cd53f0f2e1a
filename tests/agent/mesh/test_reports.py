"""Reports of proxies on their way: agent, server, leader, and back with what was learned."""

import socket
from contextlib import ExitStack
from random import Random
from typing import Any

import aiohttp
import msgspec
import pytest
from aiohttp import web
from prometheus_client.parser import text_string_to_metric_families

from raftreg.client.api import RegistryClient
from raftreg.dataplane.agent_client import AgentClient
from raftreg.dataplane.reporter import Reporter
from raftreg.http.reply import AGENT_HEADER
from raftreg.listening import AppRunner
from raftreg.mesh.events import VersionCalled
from raftreg.mesh.proxy_config import ConfigRequest
from raftreg.mesh.resilience.breaker import State
from raftreg.mesh.rollout.legs import Leg
from raftreg.mesh.stats.report import SERVICES_MAX, decode_report
from raftreg.runtime.clock import SystemClock
from raftreg_agent.mesh import proxy_metrics
from raftreg_agent.mesh.proxy_metrics import ProxyMetrics, admin_addresses
from raftreg_agent.mesh.reports import ReportForwarder
from raftreg_agent.mesh.roster import KnownProxy
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running as agent_running
from tests.dataplane.mesh_stand import OK, RESET, Stand
from tests.mesh.report_stand import Proxy, breaker
from tests.server.conftest import running as server_running


async def test_calls_of_a_proxy_are_seen_at_any_agent() -> None:
    """Through the agent's and the server's own ports."""
    stand = Stand()
    async with (
        registry() as found,
        agent_running(agent_of(found)) as app,
        AgentClient(app.http_address) as client,
    ):
        reporter = Reporter(client, stand.telemetry, SystemClock(), Random(1), service="web")
        stand.call(OK)
        stand.call(RESET, OK)
        assert await reporter.send()
        await app.local.reports.forward()
        traffic = (await client.ask("GET", "/v1/mesh/traffic")).json()
        (edge,) = traffic["Edges"]
        told = [edge[name] for name in ("Source", "Destination", "Count", "Retries", "ErrorShare")]
        assert told == ["web", "api", 2, 1, 0.0]
        attempts = {row["Instance"]: row["Count"] for row in traffic["Instances"]}
        assert attempts.keys() <= {"n1/api", "n2/api"}
        assert sum(attempts.values()) == 3
        traffic = (await client.ask("GET", "/v1/mesh/traffic?service=db")).json()
        assert not any(traffic.values())
        learned = (await client.ask("GET", "/v1/mesh/retries/api")).json()
        assert learned["Failures"] == 1


async def test_a_leader_that_is_new_hears_what_the_old_one_did_not() -> None:
    """Reports wait at the agent while there is none."""
    clock = SystemClock()
    async with server_running(clock) as first:
        client = RegistryClient([first.url])
        reports, proxy = ReportForwarder(client, clock, Random(1)), Proxy()
        reports.take(proxy.report({"api": [OK]}))
        await reports.forward()
        assert (await first.json("GET", "/v1/mesh/traffic"))["Edges"][0]["Count"] == 1
    report, empty = proxy.report({"api": [OK, OK]}), proxy.report({})
    for each in (report, empty, report, empty):  # requests can arrive twice
        reports.take(each)
    async with server_running(clock) as second:
        client.add(second.url)
        await reports.forward()
        assert (await second.json("GET", "/v1/mesh/traffic"))["Edges"][0]["Count"] == 2
    await client.close()


async def test_versions_in_a_rollout_are_counted_on_the_way() -> None:
    """The agent adds up the calls of all proxies, and the leader shows them."""
    clock, stand = SystemClock(), Stand()
    for version, outcome in ((Leg.OLD, OK), (Leg.NEW, OK), (Leg.NEW, RESET)):
        stand.telemetry.outbound.tell(VersionCalled("api", "/", "web", version, outcome))
    rows = stand.telemetry.take().legs
    assert stand.telemetry.take().legs == ()
    async with server_running(clock) as server, RegistryClient([server.url]) as client:
        reports = ReportForwarder(client, clock, Random(1))
        for life in ("one", "two"):
            report = msgspec.structs.replace(Proxy(life).report(), legs=rows)
            reports.take(decode_report(report.encode()))
        await reports.forward()
        legs = (await server.json("GET", "/v1/mesh/traffic"))["Legs"]
    told = [[leg[name] for name in ("Source", "Leg", "Count", "ErrorShare")] for leg in legs]
    assert told == [["web", "new", 4, 0.5], ["web", "old", 2, 0.0]]


async def test_breakers_of_all_proxies_are_shown() -> None:
    """With the host, and the caller for which the proxy may speak."""
    clock = SystemClock()
    async with server_running(clock) as server, RegistryClient([server.url]) as client:
        client.use_headers({AGENT_HEADER: "n1"})
        reports = ReportForwarder(client, clock, Random(1))
        for life, state in (("one", State.CLOSED), ("two", State.OPEN)):
            report = Proxy(life).report(breakers=[breaker(state, caller="other")])
            reports.take(decode_report(msgspec.structs.replace(report, service=life).encode()))
        for _ in range(2):  # the latest report replaces the one before
            await reports.forward()
        found = await server.json("GET", "/v1/mesh/breakers")
    told = [[row[name] for name in ("Source", "Node", "State")] for row in found["Rows"]]
    assert told == [["two", "n1", "open"], ["one", "n1", "closed"]]
    assert [edge["Closed"] for edge in found["Edges"]] == [0, 1]


async def test_a_flood_of_reporters_and_services_is_bounded() -> None:
    """The agent keeps a limited number of both."""
    async with RegistryClient(["127.0.0.1:1"]) as client:
        reports = ReportForwarder(client, SystemClock(), Random(1))
        for number in range(5):
            wanted = [f"{number}-{name}" for name in range(SERVICES_MAX)]
            reports.take(Proxy(str(number)).report(wanted=wanted))
        assert len(reports._wanted) == SERVICES_MAX


@pytest.mark.parametrize("body", [b"", b"{}", b'{"Reporter":"x","Traffic":[1,1,-5,[]]}'])
async def test_an_agent_refuses_what_is_no_report(body: bytes) -> None:
    """With the reason."""
    async with registry() as found, agent_running(agent_of(found)) as app:
        url = f"http://{app.http_address}/v1/agent/mesh/report"
        async with aiohttp.ClientSession() as http, http.post(url, data=body) as answer:
            assert answer.status == 400
            assert (await answer.text()).startswith(("report: ", "traffic: "))


def proxy(name: str, admin: str, heard_s: float = 2.0) -> KnownProxy:
    """Return a proxy with an admin port."""
    asked = ConfigRequest(service="web", proxy_id=name, instance="i", admin=admin)
    return KnownProxy(request=asked, heard_s=heard_s)


def test_each_process_has_one_name() -> None:
    """By its registration, once it has one; two that share one are told apart."""
    known = [proxy("", "h:1", 1.0), proxy("web-1", "h:1"), proxy("web-1", "h:2"), proxy("x", "")]
    assert admin_addresses(known) == {"web-1": "h:1", "web-1@h:2": "h:2"}


async def test_one_page_has_the_figures_of_all_proxies() -> None:
    """A proxy that is dead, hangs, sends nonsense or is on another host has no effect on others."""
    pages = {"good": "# TYPE x_total counter\nx_total 1\n", "odd": "<html>"}
    runners = []
    admins = {"dead": "127.0.0.1:1", "elsewhere": "192.0.2.1:80", "none": ""}
    for name, text in pages.items():
        app = web.Application()
        app.router.add_get("/metrics", _answering(text))
        runner = AppRunner(app)
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        admins[name] = "{}:{}".format(*runner.addresses[0][:2])
        runners.append(runner)
    proxies = [proxy(name, admin) for name, admin in admins.items()]
    text = await ProxyMetrics(lambda: proxies, "10.0.0.1").page()
    read = {family.name: family for family in text_string_to_metric_families(text)}
    up = {each.labels["proxy"]: each.value for each in read["raftreg_mesh_proxy_up"].samples}
    assert up == {"good": 1, "odd": 0, "dead": 0, "elsewhere": 0}
    (sample,) = read["x"].samples
    assert (sample.labels, sample.value) == ({"proxy": "good"}, 1)
    for runner in runners:
        await runner.cleanup()


async def test_the_page_waits_for_all_proxies_together(monkeypatch: pytest.MonkeyPatch) -> None:
    """More proxies hang than are asked at one time: the page comes when its time is over."""
    monkeypatch.setattr(proxy_metrics, "ALL_S", 0.1)
    monkeypatch.setattr(proxy_metrics, "TIMEOUT_S", 600.0)
    with ExitStack() as open_ports:
        silent = [
            open_ports.enter_context(socket.create_server(("127.0.0.1", 0)))
            for _ in range(proxy_metrics.ASKED_MAX + 1)
        ]
        proxies = [
            proxy(f"p{at}", f"127.0.0.1:{each.getsockname()[1]}") for at, each in enumerate(silent)
        ]
        page = await ProxyMetrics(lambda: proxies, "10.0.0.1").page()
    assert page.count("} 0\n") == len(proxies)


def _answering(text: str) -> Any:
    async def page(request: web.Request) -> web.Response:
        del request
        return web.Response(text=text)

    return page
