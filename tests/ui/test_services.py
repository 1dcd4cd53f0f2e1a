"""The first screen in a real browser: is anything wrong, and does it stay live?"""

from __future__ import annotations

from typing import Any

import pytest

from tests.server.conftest import Running
from tests.ui.browser import Browser

MARKUP = "<img src=x onerror=alert(1)>"


async def register(api: Running, service: str, node: str, status: str, **fields: Any) -> None:
    """Register an instance with a check."""
    check = {"CheckID": f"service:{service}", "ServiceID": service, "Status": status}
    check["Output"] = "no database"
    await api.register(node, service, Service={"ID": service, **fields}, Checks=[check])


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


async def test_sidecars_are_no_services(api: Running, browser: Browser) -> None:
    """One problem is told once. A sidecar that fails alone is one, too."""
    proxy = {"Kind": "connect-proxy", "Proxy": {"DestinationServiceName": "api"}}
    await register(api, "api", "n1", "critical")
    await register(api, "api-sidecar-proxy", "n1", "critical", **proxy)
    await browser.open(f"{api.url}/ui/")
    await browser.shows("1 service critical", "h1")
    assert "sidecar" not in await browser.text("main")
    await register(api, "api", "n1", "passing")
    await browser.shows("api-sidecar-proxy", "tbody")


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
    await browser.type(' and "x')
    await browser.shows("Failed to create boolean expression evaluator", "[role=alert]")
    assert await browser.text("tbody") == rows
    await browser.open(f"{api.url}/ui/#/services?filter=%22prod%22%20in%20Tags")
    await browser.until(lambda text: "api" in text and "cart" not in text, "tbody")
    await register(api, "cart", "n1", "passing", Tags=["prod"])
    await browser.shows("cart", "tbody")


async def test_a_long_list_is_quick(api: Running, browser: Browser) -> None:
    """Only rows near the visible part exist, also after a jump to the end."""
    for number in range(150):
        await register(api, f"s{number:03}", "n1", "passing", Tags=["a", "b", "c", "d", "e"])
    await browser.open(f"{api.url}/ui/")
    await browser.shows("s000", "tbody")
    assert "s149" not in await browser.text("tbody")
    await browser.js("scrollTo(0, document.body.scrollHeight)")
    await browser.shows("s149", "tbody")
    assert "s000" not in await browser.text("tbody")
    assert await browser.js("document.querySelectorAll('*').length") < 3_000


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
