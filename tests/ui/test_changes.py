"""The view of changes in a real browser: values before and after, and undo of any change."""

from typing import Any

from tests.server.conftest import Running
from tests.ui.browser import Browser
from tests.ui.test_services import MARKUP

PATH = "/v1/config/service-defaults/web"
UNDO = "section .row button"


async def write(api: Running, **fields: Any) -> None:
    """Write the entry."""
    entry = {"Kind": "service-defaults", "Name": "web", **fields}
    headers = {"X-Raftreg-Author": "ann"}
    assert await api.json("PUT", "/v1/config", json=entry, headers=headers) is True


async def settings(api: Running) -> Any:
    """Return the settings that the tests change; None without the entry."""
    status, entry, _ = await api.ask("GET", PATH)
    return (entry["Protocol"], entry.get("Meta", {}).get("note")) if status == 200 else None


async def undo(browser: Browser, change: int) -> None:
    """From the list to a change, and take it back. 1 is the newest change."""
    await browser.click(f"tbody tr:nth-child({change}) a")
    await browser.shows("Undo this change")
    await browser.click(UNDO)
    await browser.click(".asking .danger")
    await browser.shows("Undone", "section [role=status]")
    await browser.click("a[href='#/changes']")


async def test_a_change_is_undone(api: Running, browser: Browser) -> None:
    """A changed entry gets its old content, a deleted one comes back, and a new one goes."""
    await write(api, Protocol="http")
    await write(api, Protocol="grpc")
    await browser.open(f"{api.url}/ui/#/changes")
    assert "ann" in await browser.shows("Protocol", "tbody tr")
    await browser.click("tbody a")
    row = await browser.shows("Protocol", "table.difference tbody")
    assert row.split() == ["Protocol", "http", "grpc"]
    await browser.click("a[href='#/changes']")
    await undo(browser, 1)
    assert await settings(api) == ("http", None)
    shown = await browser.shows("restored", "tbody tr")
    assert "tester" in shown
    assert "Undo of revision" in shown
    await api.json("DELETE", PATH)
    await browser.shows("deleted", "tbody tr")
    await undo(browser, 1)
    assert await settings(api) == ("http", None)


async def test_an_older_change_is_undone_alone(api: Running, browser: Browser) -> None:
    """Later changes of other fields stay. Later ones of the same field must be undone first."""
    await write(api, Protocol="http")
    await write(api, Protocol="grpc")
    await write(api, Protocol="grpc", Meta={"note": MARKUP})
    await browser.open(f"{api.url}/ui/#/changes")
    await browser.shows("Meta", "tbody tr")
    await undo(browser, 2)
    assert await settings(api) == ("http", MARKUP)
    await browser.shows("changed Protocol", "tbody tr")
    await browser.click("tbody tr:nth-child(4) a")  # the one that has made the entry
    await browser.shows("Undo the later changes first", "main")
    assert await browser.js(f"document.querySelector('{UNDO}').disabled") is True


async def test_sources_of_intentions_are_undone_by_name(api: Running, browser: Browser) -> None:
    """The order of their list is that of the registry."""
    for source in ("web", "shop"):
        path = f"/v1/connect/intentions/exact?source={source}&destination=api"
        await api.json("PUT", path, json={"Action": "deny"})
    await api.json("PUT", f"{path.replace('shop', 'cart')}", json={"Action": "allow"})
    await browser.open(f"{api.url}/ui/#/changes")
    await browser.shows("service-intentions", "tbody tr")
    await undo(browser, 2)
    entry = await api.json("GET", "/v1/config/service-intentions/api")
    assert {one["Name"] for one in entry["Sources"]} == {"web", "cart"}


async def test_search(api: Running, browser: Browser) -> None:
    """By service, author or field."""
    await write(api, Protocol="http")
    await browser.open(f"{api.url}/ui/#/changes")
    await browser.shows("created", "tbody")
    await browser.type("/ANN")
    await browser.shows("created", "tbody")
    await browser.type("x")
    await browser.shows("No change matches this search")


async def test_the_question_before_deny_by_default_goes(api: Running, browser: Browser) -> None:
    entry = {"Kind": "service-intentions", "Name": "*", "Meta": {"raftreg-owner": "platform"}}
    await api.json("PUT", "/v1/config", json=entry | {"Sources": [{"Name": "*", "Action": "deny"}]})
    await browser.open(f"{api.url}/ui/#/changes/service-intentions/*/{api.machine.state.index}")
    await browser.press("Undo this change…")
    question = await browser.shows("Delete service-intentions *?", ".asking")
    assert "calls that no rule matches are allowed" in question
    await browser.shows("is kept in the files of platform")
    assert len(await api.json("GET", "/v1/connect/intentions")) == 1
    await browser.press("Undo it")
    await browser.shows("Undone", ".outcome")
    assert await api.json("GET", "/v1/connect/intentions") == []
