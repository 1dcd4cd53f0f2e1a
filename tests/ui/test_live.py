"""Live data in a real browser: hidden pages, many pages, and servers that end."""

from raftreg.runtime.clock import SystemClock
from tests.server.conftest import Running, running
from tests.support.waiting import eventually
from tests.ui.browser import Browser
from tests.ui.test_services import register

_SET_STATE = """(state => {
  Object.defineProperty(document, "visibilityState", { value: state, configurable: true });
  document.dispatchEvent(new Event("visibilitychange"));
})(arguments[0])"""
_IS_GREY = """getComputedStyle(document.querySelector("tbody .mark.passing")).color
  === getComputedStyle(document.querySelector("main .quiet")).color"""


async def test_a_hidden_page_sends_no_request(api: Running, browser: Browser) -> None:
    """When it is shown again, it has what it missed."""
    await register(api, "api", "n1", "passing")
    await browser.open(f"{api.url}/ui/")
    await browser.shows("All services are healthy", "h1")
    assert api.server.context.reads.hub.count == 1
    await browser.js(_SET_STATE, "hidden")
    await eventually(lambda: not api.server.context.reads.hub.count)
    await register(api, "api", "n1", "critical")
    await browser.js(_SET_STATE, "visible")
    await browser.shows("1 service critical", "h1")


async def test_the_seventh_page_loads(api: Running, browser: Browser) -> None:
    """A browser has six connections to a host, so not every page can keep one."""
    await register(api, "api", "n1", "passing")
    first = await browser.send("window", "GET")
    windows = [(await browser.send("window/new", type="window"))["handle"] for _ in range(6)]
    for window in (first, *windows):
        await browser.send("window", handle=window)
        await browser.send("url", url=f"{api.url}/ui/")
    await browser.shows("All services are healthy", "h1")
    await register(api, "api", "n1", "critical")
    await browser.shows("1 service critical", "h1")
    for window in windows:
        await browser.send("window", handle=window)
        await browser.send("window", "DELETE")
    await browser.send("window", handle=first)
    await browser.shows("1 service critical", "h1")


async def test_the_list_lives_on_after_a_restart(browser: Browser) -> None:
    """The page says since when the data is old, also in views that it has not shown before."""
    async with running(SystemClock()) as api:
        port = api.server.port
        for number in range(5):  # so that indexes of the next server, which is empty, are lower
            await api.json("PUT", f"/v1/kv/{number}")
        await register(api, "api", "n1", "critical")
        await register(api, "cart", "n1", "passing")
        await browser.open(f"{api.url}/ui/")
        await browser.shows("1 service critical", "h1")
        assert await browser.js(_IS_GREY) is False
    await browser.shows("No contact with the registry since", "[role=alert]")
    assert await browser.js(_IS_GREY) is True
    assert "api" in await browser.text("tbody")
    async with running(SystemClock(), http_port=port) as api:
        await register(api, "web", "n1", "passing")
        await browser.shows("All services are healthy", "h1")
        rows = await browser.shows("web", "tbody")
        assert "api" not in rows
