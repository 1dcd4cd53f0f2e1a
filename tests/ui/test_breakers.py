"""The view of breakers in a real browser: the worst first, and calm when all is well."""

from msgspec.structs import replace

from raftreg.http.reply import AGENT_HEADER
from raftreg.mesh.resilience.breaker import State
from tests.mesh.report_stand import Proxy, breaker
from tests.server.conftest import Running
from tests.ui.browser import Browser
from tests.ui.test_services import MARKUP

REPORT = "/v1/internal/mesh/report"


async def tell(api: Running, *rows: object, node: str = "n1") -> None:
    """Report the states of the breakers of a host."""
    report = Proxy(node).report(breakers=rows)  # type: ignore[arg-type]
    await api.json("PUT", REPORT, data=report.encode(), headers={AGENT_HEADER: node})


async def test_open_breakers_are_one_click_away(api: Running, browser: Browser) -> None:
    """With the services, the hosts and the time; hosts with the same problem share a row."""
    failing = breaker(State.OPEN, age_s=190.0, ejected=1, ejected_keys=("n3/api-sidecar-proxy",))
    full = breaker(service="db", in_flight=100, waiting=7)
    for node in ("n1", "n2"):
        own = replace(failing, instance=f"web-{node}")
        await tell(api, own, full, breaker(service="mail"), node=node)
    await browser.open(f"{api.url}/ui/")
    await browser.shows("Breakers", "header nav")
    await browser.click("a[href='#/breakers']")
    await browser.shows("Breakers for api are open", "h1")
    assert "6 breakers: 2 open, 4 closed" in await browser.text(".verdict")
    first = await browser.text("tbody tr")
    for text in ("Breaker open", ", 3 min", "1 of 2 instances ejected: api on n3"):
        assert text in first
    assert "web-n1 on n1" in first
    assert "web-n2 on n2" in first
    second = await browser.text("tbody tr:nth-child(2)")
    assert "100 of 100 calls in progress, 7 waiting" in second
    await browser.click("tbody tr a[href='#/services/api']")
    await browser.shows("not registered", ".verdict")


async def test_the_cause_comes_first(api: Running, browser: Browser) -> None:
    """If a service is cut off from another one, its callers are cut off from it, too."""
    await tell(
        api,
        breaker(State.OPEN, "web", caller="shop"),
        breaker(State.OPEN, "api"),
        breaker(State.HALF_OPEN, "stock", caller="api"),
        breaker(service="mail", ejected=1, ejected_keys=("n1/mail",)),
    )
    await browser.open(f"{api.url}/ui/#/breakers")
    await browser.shows("Breakers for stock are open", "h1")
    assert "stock" in await browser.text("tbody tr th")
    assert "api itself has an open breaker for stock" in await browser.text("tbody")
    assert "mail" in await browser.text("tbody tr:last-child")


async def test_a_calm_mesh(api: Running, browser: Browser) -> None:
    """One sentence says that all is well; without proxies the page says how to begin."""
    await browser.open(f"{api.url}/ui/#/breakers")
    await browser.shows("No proxy reports breakers", "main")
    await tell(api, breaker(), breaker(service=MARKUP, in_flight=25))
    await browser.open(f"{api.url}/ui/#/breakers")
    await browser.shows("All 2 breakers are closed", "h1")
    assert "Needs attention" not in await browser.text("main")
    assert "25 of 100 calls" in await browser.text("tbody")
    assert await browser.js("document.querySelector('main img')") is None
