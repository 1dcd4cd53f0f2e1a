"""Reports count for the services of their sender only, at an agent and at a server."""

import asyncio
import math
import threading

import aiohttp
import pytest
from msgspec.structs import replace

from raftreg.errors import NoLeader
from raftreg.http.reply import AGENT_HEADER
from raftreg.mesh.resilience.recovery import Recoveries
from raftreg.mesh.stats import report as reports
from raftreg.mesh.stats.instance_calls import InstanceRow
from raftreg.mesh.stats.report import PROXY_REPORT_BYTES_MAX, REPORT_PATH, ReportBuffer
from raftreg.mesh.stats.traffic import OTHERS
from raftreg.server.mesh.call_records import WAITING_BYTES_MAX
from raftreg_agent.mesh import routes as mesh_routes
from raftreg_agent.mesh.reports import PATH
from tests.agent.registry import registry
from tests.mesh.report_stand import BAD, Proxy, breaker
from tests.mesh.rollout.leg_rows import new, old
from tests.server.access_rig import MANAGEMENT, token, turn_on

pytestmark = pytest.mark.usefixtures("virtual_time")

V2 = {"New": "v2", "Filter": 'Service.Meta.version == "v2"', "Limits": {"WarmUp": "0s"}}
ALL_KINDS = {"Edges", "Legs", "Instances", "Breakers", "Failures"}


class Mesh:
    """A server with its agent. `shop` is on the host n1, `blog` on n2, and `pay` on n3."""

    def __init__(self, found, http):
        self.found = found
        self.http = http
        self.reports = 0

    async def ask(self, method, path, secret=MANAGEMENT, node="", status=200, **options):
        """Send a request that must get this status; return its JSON, or the text of an error."""
        headers = {"X-Consul-Token": secret, AGENT_HEADER: node}
        async with self.http.request(method, path, headers=headers, **options) as response:
            assert response.status == status, await response.text()
            return await response.json() if status == 200 else await response.text()

    def report(self, caller, called="pay"):
        """Return a report with rows of each kind: all calls to the new version fail."""
        self.reports += 1
        row = InstanceRow(service=called, target="t", instance="i", calls=1, errors=1, busy_us=1)
        made = Proxy(str(self.reports), caller).report(
            {called: [BAD]}, {called: 1}, breakers=[breaker(service=called, caller=caller)]
        )
        legs = (
            replace(leg, caller=caller, service=called) for leg in (old(500), new(500, bad=500))
        )
        return replace(made, legs=tuple(legs), instances=(row,))

    async def from_proxy(self, service, report):
        """Send a report with the token of a service, and let the agent forward it."""
        secret = await token(self.found, f'service "{service}" {{ policy = "write" }}', service)
        await self.ask("POST", REPORT_PATH, secret, data=replace(report, service=service).encode())
        await self.found.local.reports.forward()

    async def from_agent(self, node, report, rules=""):
        """Send a report with the token of a host."""
        secret = await token(self.found, f'node "{node}" {{ policy = "write" }} {rules}', node)
        await self.ask("PUT", PATH, secret, node, data=report.encode())

    async def allow_only(self, source):
        """Write intentions that deny the calls of all other services."""
        sources = [{"Name": source, "Action": "allow"}, {"Name": "*", "Action": "deny"}]
        entry = {"Kind": "service-intentions", "Name": "*", "Sources": sources}
        await self.ask("PUT", "/v1/config", json=entry)

    async def counted(self, called="pay"):
        """Return the kinds of rows that the leader has."""
        found = await self.ask("GET", "/v1/mesh/traffic")
        found["Breakers"] = (await self.ask("GET", "/v1/mesh/breakers"))["Rows"]
        found["Failures"] = (await self.ask("GET", f"/v1/mesh/retries/{called}"))["Failures"]
        return {kind for kind in ALL_KINDS if found.get(kind)}


@pytest.fixture
async def cluster(monkeypatch):
    monkeypatch.setattr("raftreg.server.rollout.leader.TICK_S", math.inf)
    monkeypatch.setattr("raftreg_agent.mesh.reports.FORWARD_S", math.inf)
    async with registry() as found, aiohttp.ClientSession(f"http://{found.address}") as http:
        await turn_on(found)
        made = Mesh(found, http)
        for node, name in (("n1", "Shop"), ("n2", "blog"), ("n3", "pay")):
            service = {"Service": name, "Port": 80, "Meta": {"version": "v2"}}
            body = {"Node": node, "Address": "10.0.0.1", "Service": service}
            await made.ask("PUT", "/v1/catalog/register", json=body)
        yield made


@pytest.mark.parametrize(
    ("route", "own", "other"), [("proxy", "shop", "blog"), ("agent", "n1", "n2")]
)
async def test_only_a_caller_itself_can_undo_a_rollout(cluster, route, own, other, monkeypatch):
    monkeypatch.setattr(cluster.found.server.mesh.records, "legs_age_s", lambda _: 0.0)
    defaults = {"Kind": "service-defaults", "Name": "pay", "Protocol": "http"}
    await cluster.ask("PUT", "/v1/config", json=defaults)
    await cluster.ask("PUT", "/v1/mesh/rollouts/pay", json=V2)
    leader, states = cluster.found.server.rollouts, []
    for sender in (other, own):
        for _ in range(4):
            await getattr(cluster, f"from_{route}")(sender, cluster.report("shop"))
            await leader.tick(cluster.found.server.context.leadership.term)
        states.append((await cluster.ask("GET", "/v1/mesh/rollouts/pay"))["State"])
    assert states == ["judging", "undone"]


@pytest.mark.parametrize(
    ("service", "caller", "counted"),
    [
        ("shop", "SHOP", ALL_KINDS),
        ("blog", "blog", {"Edges", "Breakers"}),  # the intentions deny its calls
        ("blog", "shop", {"Breakers"}),  # which count as those of blog
        ("blog", "", {"Breakers"}),
    ],
)
async def test_rows_of_a_proxy(cluster, service, caller, counted):
    await cluster.allow_only("shop")
    await cluster.from_proxy(service, cluster.report(caller))
    assert await cluster.counted() == counted


@pytest.mark.parametrize(
    ("node", "caller", "rules", "counted"),
    [
        ("n1", "shop", "", ALL_KINDS),
        ("n2", "shop", "", set()),
        ("n2", "shop", 'service "shop" { policy = "write" }', ALL_KINDS),
        ("n2", "blog", "", {"Edges", "Breakers"}),
        ("n2", "not-registered", "", {"Edges", "Breakers"}),
        ("n2", "", "", set()),
        ("n3", "", "", {"Edges", "Breakers"}),  # the sidecar of pay reports unknown callers
    ],
)
async def test_rows_of_an_agent(cluster, node, caller, rules, counted):
    await cluster.allow_only("shop")
    await cluster.from_agent(node, cluster.report(caller), rules)
    assert await cluster.counted() == counted


async def test_a_caller_needs_no_registration(cluster):
    await cluster.from_agent("n2", cluster.report("batch-job"))
    assert await cluster.counted() == ALL_KINDS


async def test_calls_to_a_name_without_instances_need_no_intention(cluster):
    """A resolver redirects them to a service, whose own intentions decide."""
    await cluster.allow_only("shop")
    await cluster.from_proxy("blog", cluster.report("blog", "virtual"))
    assert await cluster.counted("virtual") == ALL_KINDS


async def test_sums_of_small_rows_count(cluster):
    await cluster.from_proxy("blog", Proxy(caller=OTHERS).report({OTHERS: [BAD]}))
    assert await cluster.counted() == {"Edges"}


@pytest.mark.parametrize(
    ("route", "own", "other"), [("proxy", "shop", "blog"), ("agent", "n1", "n2")]
)
async def test_no_sender_uses_up_the_numbers_of_another(cluster, route, own, other):
    report, send = cluster.report("shop"), getattr(cluster, f"from_{route}")
    await send(other, replace(report, traffic=replace(report.traffic, sequence=10**9)))
    await send(own, report)
    assert await cluster.counted() == ALL_KINDS


async def test_a_proxy_gets_no_plans_of_hidden_services(cluster):
    await cluster.from_proxy("blog", Proxy().report(wanted=["pay", "blog"]))
    assert list(cluster.found.local.reports._wanted) == ["blog"]


async def test_a_report_is_checked_only_with_the_permission(cluster, monkeypatch):
    checked = []
    monkeypatch.setattr(mesh_routes, "checked", checked.append)
    await cluster.ask("POST", REPORT_PATH, "", status=403, data=cluster.report("shop").encode())
    assert not checked
    data = b" " * (PROXY_REPORT_BYTES_MAX + 1)
    assert "more than 262144" in await cluster.ask("POST", REPORT_PATH, status=413, data=data)


async def test_reports_that_wait_at_the_leader_are_limited_in_bytes(cluster):
    records, go_on = cluster.found.server.mesh.records, threading.Event()
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(records.in_thread(go_on.wait, WAITING_BYTES_MAX))
        await asyncio.sleep(0)
        try:
            with pytest.raises(NoLeader, match="too many reports wait"):
                await records.in_thread(go_on.wait, 1)
        finally:
            go_on.set()
    await cluster.from_agent("n1", cluster.report("shop"))


def test_the_durations_of_failures_in_a_report_are_limited(monkeypatch):
    monkeypatch.setattr(reports, "INTERVALS_MAX", 3)
    buffer, seen = ReportBuffer("agent", 0.0), Recoveries()
    seen.observe(0.2, 0.4)
    for number in range(5):
        buffer.add((), [(f"s{number}", seen)])
    assert len(buffer.report(1.0, ()).recoveries) == 3
