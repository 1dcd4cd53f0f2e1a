"""States that all views of the menu share: no server, live again, and not allowed."""

from raftreg.runtime.clock import SystemClock
from tests.server.access_rig import turn_on
from tests.server.conftest import Running, running
from tests.ui.browser import Browser

_MENU = "[...document.querySelectorAll('header nav a')].map((link) => link.getAttribute('href'))"
_LOADED = "performance.getEntriesByType('resource').filter((e) => /views/.test(e.name)).length"


async def test_every_view_without_a_server(browser: Browser) -> None:
    """Each says that it has no data. The last one is live again without a reload."""
    async with running(SystemClock()) as api:
        port = api.server.port
        await browser.open(f"{api.url}/ui/")
        await browser.shows("Live", "main")
        menu = await browser.js(_MENU)
        while await browser.js(_LOADED) < len(menu):
            pass
    for place in menu[1:]:
        await browser.js("location.hash = arguments[0]", place)
        title = await browser.text(f"header nav a[href='{place}']")
        await browser.shows(title, "header nav a[aria-current]")
        await browser.shows("The registry does not respond", "main [role=alert]")
    async with running(SystemClock(), http_port=port):
        await browser.shows("Live", "main .age")
        assert await browser.text("main [role=alert]") == ""


async def test_every_view_without_rights(api: Running, browser: Browser) -> None:
    """An empty list could mean that nothing exists, so each asks for a token."""
    await turn_on(api)
    await browser.open(f"{api.url}/ui/")
    await browser.shows("Token", "main label")
    for place in await browser.js(_MENU):
        await browser.js("location.hash = arguments[0]", place)
        title = await browser.text(f"header nav a[href='{place}']")
        await browser.shows(title, "header nav a[aria-current]")
        await browser.shows("Token", "main form label")
