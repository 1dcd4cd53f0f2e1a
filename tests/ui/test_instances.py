"""The instances of a service in a real browser: their data, their history, and maintenance."""

import aiohttp

from raftreg.mesh.stats.history import STEP_S
from raftreg.runtime.clock import ManualClock
from tests.cli.conftest import Dev
from tests.mesh.report_stand import BAD, OK
from tests.server.conftest import Running, running
from tests.ui.browser import Browser
from tests.ui.test_services import DENIED, MARKUP, register, report

#: The lines of the charts; `left` is in percent of the width.
_LINES = """[...document.querySelectorAll(".plot path:not(.area)")].map((line) => (
  { isDashed: getComputedStyle(line).strokeDasharray !== "none", left: line.getBBox().x }))"""


async def test_an_instance_is_shown_with_all_its_data(api: Running, browser: Browser) -> None:
    """Two instances of a host differ by their ids."""
    tags = [f"tag-{number}" for number in range(6)]
    check = {"CheckID": "disk", "ServiceID": "api-b", "Status": "warning", "Notes": "ask Ann"}
    await api.register("box", "api", Service={"ID": "api-a"})
    own = {"ID": "api-b", "Tags": tags, "Meta": {"zone": MARKUP}}
    await api.register("box", "api", Service=own, Checks=[check])
    await browser.open(f"{api.url}/ui/#/services/api")
    row = await browser.shows("api-b", ".checks tbody tr")
    for text in (*tags, f"zone={MARKUP}", "ask Ann", "10.0.0.1:80 on box"):
        assert text in row
    assert "api-a" in await browser.text(".checks tbody tr:last-child")
    assert "api has no sidecar" in await browser.text("main")


async def test_maintenance_without_an_agent(api: Running, browser: Browser) -> None:
    """Discovery leaves the instance out meanwhile."""
    await register(api, "api", "n1", "passing")
    await browser.open(f"{api.url}/ui/#/services/api")
    await browser.click(".maintenance summary")
    await browser.click(".maintenance button")
    await browser.click(".maintenance .danger")
    await browser.shows("maintenance", ".checks .state")
    assert await api.json("GET", "/v1/health/service/api?passing") == []
    await browser.click(".maintenance button")
    await browser.shows("1 of 1 instance healthy", ".verdict")


async def test_maintenance_of_another_host_is_guarded(api: Running, browser: Browser) -> None:
    """The second host of a service is refused."""
    for node in ("n1", "n2"):
        await api.register(node, "api", Checks=[{"CheckID": "serfHealth", "Status": "passing"}])
    await api.json("PUT", "/v1/drain/n1")
    await browser.open(f"{api.url}/ui/#/nodes/n2")
    await browser.click(".maintenance summary")
    await browser.click(".maintenance button")
    await browser.click(".maintenance .danger")
    await browser.shows("api would have 0 healthy instances, and needs 1.", "details.maintenance")


async def test_maintenance_on_the_host_of_the_page(dev: Dev, browser: Browser) -> None:
    """The agent starts and ends it."""
    async with aiohttp.ClientSession(f"http://{dev.http}", raise_for_status=True) as http:
        await http.put("/v1/agent/service/register", json={"Name": "paused", "ID": "paused/1"})
        await browser.open(f"http://{dev.http}/ui/#/services/paused")
        await browser.click(".maintenance summary")
        await browser.click(".maintenance button")
        await browser.click(".maintenance .danger")
        await browser.shows("maintenance", ".checks .state")
        async with http.get("/v1/agent/checks") as answer:
            assert "_service_maintenance:paused/1" in await answer.json()
        await browser.click(".maintenance button")
        await browser.shows("1 of 1 instance healthy", ".verdict")


async def test_a_host_in_maintenance_is_not_down(api: Running, browser: Browser) -> None:
    """On every screen. A failing instance beside it still counts."""
    await register(api, "api", "n1", "passing")
    await register(api, "web", "n1", "passing")
    await register(api, "web", "n2", "passing")
    await api.register("n1", Checks=[{"CheckID": "_node_maintenance", "Status": "critical"}])
    await report(api, "web", {"api": [OK]})
    await browser.open(f"{api.url}/ui/#/sessions")
    await browser.shows("Live", "main")
    for place, text in {
        "map": "1 up, 1 maintenance",
        "services": "1 maintenance, 1 passing",
        "services/web": "1 of 2 instances healthy, 1 in maintenance",
        "nodes": "2 nodes, 1 in maintenance",
        "nodes/n1": "in maintenance, 2 instances",
    }.items():
        await browser.go(place)
        await browser.shows(text, "main")
        marks = ".state.critical, .state.warning, .checks .critical, .box.critical, .box.warning"
        assert await browser.js(f"document.querySelector('{marks}')") is None, place
    await register(api, "web", "n2", "critical")
    await browser.go("services")
    await browser.shows("1 service critical, 1 in maintenance", "h1")


async def test_maintenance_from_either_page(dev: Dev, browser: Browser) -> None:
    """That of a host at its instance, and that of an instance at its host. By keyboard."""
    async with aiohttp.ClientSession(f"http://{dev.http}", raise_for_status=True) as http:
        await http.put("/v1/agent/service/register", json={"Name": "either"})
        node = (await (await http.get("/v1/agent/self")).json())["Config"]["NodeName"]
        await http.put("/v1/agent/maintenance?enable=true")
        await browser.open(f"http://{dev.http}/ui/#/services/either")
        await browser.shows("maintenance", ".checks .state")
        await browser.press("Maintenance")
        assert "Start" not in await browser.shows("End maintenance", "details.maintenance")
        await browser.press(f"End maintenance of host {node}")
        await browser.shows("1 of 1 instance healthy", ".verdict")
        await browser.shows("Saved", "details.maintenance")
        await http.put("/v1/agent/service/maintenance/either?enable=true")
        await browser.go(f"nodes/{node}")
        await browser.shows("maintenance", ".checks .state")
        await browser.click(".checks .maintenance summary")
        await browser.press("End maintenance of either")
        await browser.shows("passing", ".checks .state")


async def test_the_last_15_minutes(browser: Browser) -> None:
    """The time before the leader began is a gap. Lines of one chart differ by more than colour."""
    async with running(ManualClock()) as api:
        await register(api, "api", "n1", "passing")
        await register(api, "api", "n2", "critical")
        await api.server.mesh.history.sample()
        api.advance(STEP_S)
        await report(api, "web", {"api": [OK] * 21 + [BAD] * 3 + [DENIED] * 6})
        api.advance(STEP_S)
        await browser.open(f"{api.url}/ui/#/services/api")
        charts = await browser.shows("all callers 2/s", ".charts")
        for text in ("failed 10 %", "denied 20 %", "mean ", "healthy 1", "all 2"):
            assert text in charts
        lines = await browser.js(_LINES)
        assert [line["isDashed"] for line in lines] == [False, False, True, False, False, True]
        assert all(line["left"] > 90 for line in lines)
        await browser.click(".figures summary")
        await browser.shows("unknown", ".figures tbody tr:last-child")
