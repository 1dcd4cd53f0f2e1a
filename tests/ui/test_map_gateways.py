"""Edges and outside services on the map, in a real browser."""

from typing import Any

from tests.mesh.report_stand import OK
from tests.server.conftest import Running
from tests.ui.browser import Browser
from tests.ui.test_services import MARKUP, register, report


async def write(api: Running, kind: str, name: str, **body: Any) -> None:
    """Write an entry."""
    await api.json("PUT", "/v1/config", json={"Kind": kind, "Name": name, **body})


async def shop(api: Running) -> None:
    """Write an edge with two sites, an entry that nobody runs, and two outside services."""
    await write(api, "proxy-defaults", "global", Config={"protocol": "http"})
    sites = [
        {"Name": "web", "Hosts": ["shop.example.com", "www.example.com"]},
        {"Name": "blog", "Hosts": [MARKUP]},
    ]
    listeners = [{"Port": 8480, "Protocol": "http", "Services": sites}]
    await write(api, "ingress-gateway", "edge", Listeners=listeners, Meta={"raftreg-edge": "true"})
    await write(api, "ingress-gateway", "former", Listeners=listeners)
    listed = [{"Name": "pay", "SNI": "api.pay.example"}, {"Name": "db"}]
    await write(api, "terminating-gateway", "external", Services=listed)


async def test_an_edge_is_drawn_without_calls(api: Running, browser: Browser) -> None:
    """An entry of another origin counts only while its edge is registered."""
    await shop(api)
    await browser.open(f"{api.url}/ui/#/map")
    box = await browser.shows("shop.example.com", ".box.ingress[title=edge]")
    assert "+2" in box
    assert await browser.js("document.querySelectorAll('.map path.silent').length") == 2
    tables = await browser.text("#gateways")
    assert MARKUP in tables
    assert "verifies api.pay.example" in tables
    assert await browser.js("document.querySelector('main img')") is None
    assert "former" not in await browser.text("main")
    await register(api, "former", "n1", "passing", Kind="ingress-gateway")
    await browser.shows("former", "#gateways")


async def test_calls_lead_from_the_edge_to_the_outside(api: Running, browser: Browser) -> None:
    """The map of one service has only its own sites."""
    await shop(api)
    await register(api, "edge", "n1", "passing", Kind="ingress-gateway")
    for service in ("web", "pay"):
        await register(api, service, "n2", "passing")
    await report(api, "edge", {"web": [OK] * 20})
    await report(api, "web", {"pay": [OK] * 5, "db": [OK] * 30})
    await browser.open(f"{api.url}/ui/#/map")
    assert "1 of 1 healthy" in await browser.shows("outside", ".box.outside[title=pay]")
    assert await browser.js("document.querySelectorAll('.map path.silent').length") == 1
    await browser.click(".map a[title=web]")
    await browser.shows("Called by", ".map")
    tables = await browser.text("#gateways")
    assert ("www.example.com" in tables, "blog" in tables) == (True, False)
