"""The page with a second datacenter: selector, cut and failover."""

import pytest

from tests.server.datacenters.conftest import site
from tests.ui.test_accessibility import _RUN, axe
from tests.ui.test_services import MARKUP, register, register_sidecar

__all__ = ["axe", "site"]

_FAILOVER = "[aria-label=Failover]"
_OTHERS = "[aria-label='Other datacenters'] tbody"


@pytest.fixture
async def pair(site):
    """West, whose service api fails over to east. There, one of two instances has a sidecar."""
    west, east = await site("west"), await site("east")
    await register(west, "api", "w1", "passing")
    await register(east, "api", "e1", "passing", Address=MARKUP, Tags=[MARKUP])
    await register_sidecar(east, "api", "e1", "passing")
    await register(east, "api", "e2", "passing")
    await west.join(east, Services=["api"])
    rules = {"*": {"Datacenters": ["north", "east"]}}
    resolver = {"Kind": "service-resolver", "Name": "api", "Failover": rules}
    await west.json("PUT", "/v1/config", json=resolver)
    return west, east


async def test_a_single_datacenter_has_no_selector_and_no_data_of_others(api, browser):
    await register(api, "api", "n1", "passing")
    await browser.open(f"{api.url}/ui/?dc=north")
    assert "api" not in await browser.shows("No path to datacenter", "main")
    await browser.click(".datacenter option[value='']")
    await browser.shows("api", "main")
    assert await browser.text(".datacenter") == ""


async def test_another_datacenter_is_read_only_and_shows_no_local_data(pair, browser):
    west, east = pair
    await browser.open(f"{west.url}/ui/#/services/api")
    await browser.shows("west (local)", ".datacenter")
    await browser.click(".datacenter option:nth-child(2)")
    text = await browser.shows("Live from east", "main")
    assert (MARKUP in text, "on e1" in text, "w1" in text) == (True, True, False)
    await register(east, "api", "e2", "critical")
    await browser.shows("1 of 2 instances healthy", "main")
    assert await browser.js("document.querySelector('main :is(button, img)')") is None
    await browser.click("nav a[href='#/keys']")
    await browser.shows("Not available for east", "h1")
    await browser.click("main a[href='#/nodes']")
    assert "w1" not in await browser.shows("e2", "main")
    await browser.open(f"{west.url}/ui/?dc=west#/nodes")
    await browser.until(lambda text: text == "Live", "main .age")


async def test_during_a_cut_the_data_stay_with_their_age(pair, browser):
    west, east = pair
    await browser.open(f"{west.url}/ui/?dc=east")
    await browser.shows("Live from east", "main")
    west.lose(east)
    assert " ago." in await browser.shows("No data from east since", "main [role=alert]")
    await browser.open(f"{west.url}/ui/#/cluster")
    await browser.shows("down", _OTHERS)
    await browser.open(f"{west.url}/ui/#/services/api")
    await browser.shows("east is down: these data are", _FAILOVER)
    for place, text in (("services/api", "e2"), ("nodes/e1", "api"), ("nodes", "e2")):
        await browser.open(f"{west.url}/ui/?dc=east#/{place}")
        assert "Stale data from east" in await browser.shows(text, "main")
    east.relay.mend()
    await browser.shows("Live from east", "main")


async def test_a_service_fails_over_and_comes_back(pair, browser):
    west, _ = pair
    await browser.open(f"{west.url}/ui/")
    await browser.shows("no datacenter north is joined", "main")
    await west.json("PUT", "/v1/catalog/deregister", json={"Node": "w1"})
    await browser.shows("api fails over to east: 1 healthy instance there, none in west")
    await browser.click(".failover a")
    text = await browser.shows("active", _FAILOVER)
    assert 'No path to datacenter "north"' in text
    assert "1 instance without a sidecar" in text
    await register(west, "api", "w1", "passing")
    assert "fails over" not in await browser.shows("api is back in west", "main")


async def test_a_service_that_has_registered_only_its_sidecar_does_not_fail_over(pair, browser):
    west, _ = pair
    await west.json("PUT", "/v1/catalog/deregister", json={"Node": "w1"})
    await register_sidecar(west, "api", "w2", "passing")
    await browser.open(f"{west.url}/ui/#/services/api")
    await browser.shows("api is served in west", _FAILOVER)


async def test_the_views_can_be_used_by_everybody_on_a_phone(pair, browser, axe):
    west, _ = pair
    await register(west, "api", "w1", "critical")
    await browser.resize(360, dark=True)
    views = {"#/services/api": "fails over", "#/cluster": "RTT", "?dc=east#/map": "west (local)"}
    for place, text in views.items():
        await browser.open(f"{west.url}/ui/{place}")
        await browser.shows(text)
        await browser.send("execute/sync", script=axe, args=[])
        assert await browser.send("execute/async", script=_RUN, args=[]) == [], place
        assert await browser.js("document.documentElement.scrollWidth") <= 360, place
        assert await browser.js("document.querySelector('main img')") is None, place
