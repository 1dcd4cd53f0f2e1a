"""The first screen in a real browser: is anything wrong, and does it stay live?"""

from collections.abc import Mapping, Sequence
from typing import Any

import pytest

from raftreg.mesh.stats.report import ReportBuffer
from raftreg.mesh.stats.traffic import Key, Sums, code_class
from raftreg.mesh.types import Outcome, Reason
from tests.server.conftest import Running
from tests.ui.browser import Browser

MARKUP = "<img src=x onerror=alert(1)>"
DENIED = Outcome(status=403, blocked=Reason.DENIED)
#: Types a letter and leaves the view. When the list is gone, it sends a scroll event, fires the
#: timer of the search if that is still set, and returns the address.
_LEAVE_WHILE_TYPING = """
const [done, field, timers] = [arguments[0], document.getElementById("search"), new Map()];
const [set, clear] = [setTimeout, clearTimeout];
window.clearTimeout = (id) => timers.delete(id) || clear(id);
window.setTimeout = (run, ms) => {
  if (ms !== 150) return set(run, ms); // TYPING_MS of parts.js
  const id = Symbol();
  timers.set(id, run);
  if (field.value) location.hash = "#/sessions";
  return id;
};
new MutationObserver((_, observer) => {
  if (field.isConnected) return;
  observer.disconnect();
  dispatchEvent(new Event("scroll"));
  timers.forEach((run) => run());
  done(location.hash);
}).observe(document.body, { childList: true, subtree: true });
field.value = "a";
field.dispatchEvent(new Event("input"));
"""


async def register(api: Running, service: str, node: str, status: str, **fields: Any) -> None:
    """Register an instance with a check."""
    check = {"CheckID": f"service:{service}", "ServiceID": service, "Status": status}
    check["Output"] = "no database"
    await api.register(node, service, Service={"ID": service, **fields}, Checks=[check])


async def register_sidecar(api: Running, service: str, node: str, status: str) -> None:
    """Register the sidecar of an instance, with a check."""
    proxy = {"DestinationServiceName": service, "DestinationServiceID": service}
    await register(api, f"{service}-sidecar-proxy", node, status, Kind="connect-proxy", Proxy=proxy)


async def report(api: Running, caller: str, calls: Mapping[str, Sequence[Outcome]]) -> None:
    """Report calls of a service, as its proxy does."""
    unsent = ReportBuffer(f"life of {caller}", 0.0)
    for service, outcomes in calls.items():
        for outcome in outcomes:
            sums = Sums()
            sums.add(outcome, 0)
            sums.block(outcome.blocked)
            unsent.add([(Key(caller, service, "", code_class(outcome)), sums)], ())
    await api.json("PUT", "/v1/internal/mesh/report", data=unsent.report(1.0, ()).encode())


async def test_the_first_screen_says_what_is_wrong(api: Running, browser: Browser) -> None:
    """One failing instance of two is no outage. A change appears without a reload."""
    await register(api, "api", "n1", "passing")
    await register(api, "api", "n2", "passing")
    await browser.open(f"{api.url}/")
    await browser.shows("All services are healthy", "h1")
    await register(api, "api", "n2", "critical")
    await browser.shows("1 service degraded", "h1")
    await register(api, "api", "n1", "critical")
    await browser.shows("1 service critical", "h1")
    assert "2 critical" in await browser.text("tbody tr")
    await register(api, "api", "n1", "passing")
    await register(api, "api", "n2", "passing")
    await browser.shows("All services are healthy", "h1")


async def test_a_dead_sidecar_belongs_to_its_instance(api: Running, browser: Browser) -> None:
    """The sidecar is no service of its own, and the view of the service names it."""
    for node, status in (("n1", "critical"), ("n2", "passing")):
        await register(api, "api", node, "passing")
        await register_sidecar(api, "api", node, status)
    await browser.open(f"{api.url}/ui/")
    await browser.shows("1 service degraded", "h1")
    assert "sidecar" not in await browser.text("main")
    await browser.click("tbody a")
    await browser.shows("1 of 2 instances healthy", ".verdict")
    assert "Sidecar: " in await browser.text(".checks tbody tr")
    assert "No calls in the last 20 seconds" in await browser.text("main")


async def test_calls_that_are_not_served_need_attention(api: Running, browser: Browser) -> None:
    """Although all checks pass. A denied call leads to its intention."""
    await register(api, "api", "n1", "passing")
    await report(api, "web", {"api": [DENIED] * 9})
    await browser.open(f"{api.url}/ui/#/services/api")
    await browser.shows("100 % of the calls are denied", ".verdict")
    assert await browser.js("document.querySelector('.verdict .passing')") is None
    assert "9 calls denied" in await browser.text("section > .columns")
    assert await browser.text(".columns td.critical") == "100 % denied"
    await browser.click(".columns a.bad")
    await browser.shows("call api", ".answer")


async def test_search_in_instances(api: Running, browser: Browser) -> None:
    """A word finds a version, an address, a node and the id of an instance."""
    own = {"ID": "blue-7", "Address": "10.9.8.7", "Meta": {"version": "v4.2"}}
    await api.register("rack-5", "api", Service=own)
    await api.register("n1", "cart")
    await browser.open(f"{api.url}/ui/")
    for word in ("V4.2", "10.9.8", "rack-5", "blue-7"):
        await browser.shows("cart", "tbody")
        await browser.js("location.hash = arguments[0]", f"#/services?filter={word}")
        await browser.until(lambda text: "api" in text and "cart" not in text, "tbody")
        await browser.js("location.hash = '#/services'")


async def test_tags_stay_legible(api: Running, browser: Browser) -> None:
    """Those that do not fit are counted. The version of Consul's API is none of a service."""
    await register(api, "api", "n1", "passing", Tags=[f"team-{number}" for number in range(6)])
    await register(api, "consul", "n1", "passing", Meta={"version": "1.11.11"})
    await browser.open(f"{api.url}/ui/")
    rows = await browser.shows("servers of the registry", "tbody")
    assert "+4" in rows
    assert "1.11.11" not in rows
    cut = "[...document.querySelectorAll('.label')].map((one) => one.scrollWidth > one.clientWidth)"
    assert await browser.js(cut) == [False, False]


async def test_search(api: Running, browser: Browser) -> None:
    """A word looks in names and tags, a filter in all fields. A refused one changes no rows."""
    for name, tag in (("web", "prod"), ("api", "prod"), ("cart", "test")):
        await register(api, name, "n1", "passing", Tags=[tag])
    await browser.open(f"{api.url}/ui/")
    await browser.shows("cart", "tbody")
    await browser.type("/PROD")
    rows = await browser.until(lambda text: "cart" not in text, "tbody")
    assert "api" in rows
    assert "web" in rows
    await browser.type('"')
    await browser.shows("Failed to create boolean expression evaluator", "[role=alert]")
    assert await browser.text("tbody") == rows
    await browser.open(f"{api.url}/ui/#/services?filter=%22prod%22%20in%20Tags")
    await browser.until(lambda text: "api" in text and "cart" not in text, "tbody")
    await register(api, "cart", "n1", "passing", Tags=["prod"])
    await browser.shows("cart", "tbody")


async def test_a_search_for_several_words(api: Running, browser: Browser) -> None:
    """A service must have each word, in its own fields or in an instance."""
    for name, node, version in (("api", "n1", "v2"), ("api-old", "n2", "v1"), ("web", "n2", "v2")):
        await register(api, name, node, "passing", Meta={"version": version})
    await browser.open(f"{api.url}/ui/")
    names = "[...document.querySelectorAll('tbody a')].map((link) => link.textContent)"
    for words, found in {"api%20v2": "api", "V2%20%20n2": "web"}.items():
        await browser.go(f"services?filter={words}")
        await browser.shows(found, "tbody")
        assert (await browser.js(names), await browser.text("[role=alert]")) == ([found], "")
    await browser.go("services?filter=Passing%20==%201")
    await browser.shows("api-old", "tbody")


async def test_a_long_list_is_quick(api: Running, browser: Browser) -> None:
    """Only rows near the visible part exist, also after a jump to the end."""
    for number in range(150):
        await register(api, f"s{number:03}", "n1", "passing", Tags=["a", "b", "c", "d", "e"])
    await browser.open(f"{api.url}/ui/")
    await browser.shows("s000", "tbody")
    assert "s149" not in await browser.text("tbody")
    row_px = await browser.js("document.querySelector('tbody tr').offsetHeight")
    assert await browser.js("document.querySelector('tbody').offsetHeight") > 140 * row_px
    await browser.js("scrollTo(0, document.body.scrollHeight)")
    await browser.shows("s149", "tbody")
    assert "s000" not in await browser.text("tbody")
    assert await browser.js("document.querySelectorAll('*').length") < 3_000


async def test_a_view_ends_with_its_elements(api: Running, browser: Browser) -> None:
    """After the user has left, the list handles no scrolling, and the search changes no address."""
    await register(api, "api", "n1", "passing")
    await browser.open(f"{api.url}/ui/")
    await browser.shows("api", "tbody")
    assert await browser.send("execute/async", script=_LEAVE_WHILE_TYPING, args=[]) == "#/sessions"


async def test_text_of_users_stays_text(api: Running, browser: Browser) -> None:
    """Markup in names, tags and metadata is shown as it was written."""
    await register(api, "web", "n1", "passing", Tags=[MARKUP], Meta={"version": MARKUP})
    await browser.open(f"{api.url}/ui/")
    assert (await browser.shows(MARKUP, "tbody")).count(MARKUP) == 2
    assert await browser.js("document.querySelectorAll('main img').length") == 0


@pytest.mark.parametrize("width", [360, 1024, 1920])
async def test_no_sideways_scrolling(api: Running, browser: Browser, width: int) -> None:
    """Long names do not widen the page."""
    await register(api, "a" * 120, "n1", "critical", Tags=["t" * 120, MARKUP])
    await browser.resize(width)
    await browser.open(f"{api.url}/ui/")
    await browser.shows("1 service critical")
    assert await browser.js("document.documentElement.scrollWidth") <= width
