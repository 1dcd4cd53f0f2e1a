"""The list of problems in a real browser."""

import pytest

from raftreg.errors import InvalidRequest
from raftreg.problems import Problem
from raftreg.problems.json import EarlierChangeJson
from tests.server.access_rig import token, turn_on
from tests.server.conftest import Running
from tests.ui.browser import Browser
from tests.ui.test_services import MARKUP, register

COMMAND = "raftreg mesh top 'a`b'"
FOUND = (
    Problem("broken", f"Calls fail: {MARKUP}.", f"Run `{COMMAND}`.", subject="service API"),
    Problem("expiring", "The CA expires soon.", MARKUP, warning=True),
    Problem("restarting", "It is silent.", "", subject="service cart", settles=True),
)


async def test_each_view_shows_its_problems(
    api: Running, browser: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Although all checks pass. A problem that is settling raises no alarm."""
    monkeypatch.setattr("raftreg.server.problems.ledger.SETTLE_S", 3600)
    monkeypatch.setattr("raftreg.server.problems.ledger.LOOK_EVERY_S", 0)
    api.server.context.own_problems.add_source(lambda: FOUND)
    for name in ("api", "cart"):
        await register(api, name, "n1", "passing")
    await browser.open(f"{api.url}/ui/")
    await browser.shows("1 problem, 1 warning", "h1")
    text = await browser.text(".problems")
    assert (text.count(MARKUP), "service API since " in text) == (2, True)
    assert ("1 new finding" in text, "silent" in text) == (True, False)
    assert await browser.text(".problems code") == COMMAND
    assert await browser.js("document.querySelector('main img')") is None
    rows = await browser.text("[aria-label='Needs attention']")
    assert ("has a problem" in rows, "cart" in rows) == (True, False)
    await browser.click(".problems a")
    await browser.until(lambda text: "Calls fail" in text and "CA" not in text, ".problems")
    assert await browser.js("document.querySelector('.verdict .critical')")
    await browser.click("a[href='#/cluster']")
    await browser.until(lambda text: text == "1 warning", "h1")


async def test_a_change_is_shown_as_text(
    api: Running, browser: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    time, undo = "2027-01-01T00:00:00Z", f"`{COMMAND}`"
    change = EarlierChangeJson(
        index=1, time=time, text=MARKUP, by=MARKUP, values=(MARKUP,), undo=undo
    )
    monkeypatch.setattr("raftreg.server.problems.routes.shown_changes", lambda *_: [change])
    api.server.context.own_problems.add_source(lambda: [Problem("broken", "It fails.", "")])
    await browser.open(f"{api.url}/ui/")
    await browser.shows(f"To go back: {COMMAND}", ".problems")
    assert (await browser.text(".problems")).count(MARKUP) == 3


async def _claims_no_health(browser: Browser, reason: str) -> None:
    await browser.shows(reason, ".problems")
    assert "healthy" not in (await browser.text("main")).lower()
    await browser.click("tbody a")
    await browser.shows("1 of 1", ".verdict")
    await browser.shows(reason, ".problems")
    assert await browser.js("document.querySelector('.verdict .unknown')")


async def test_without_a_list_no_health_is_claimed(
    api: Running, browser: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def refuse(*_: object, **__: object) -> None:
        raise InvalidRequest("it was refused")

    monkeypatch.setattr(api.server.problems, "listing", refuse)
    await register(api, "api", "n1", "passing")
    await browser.open(f"{api.url}/ui/")
    await _claims_no_health(browser, "not available: it was refused")


async def test_a_narrow_token_is_told_of_hidden_problems(api: Running, browser: Browser) -> None:
    await register(api, "api", "n1", "passing")
    await turn_on(api)
    secret = await token(api, 'service "api" { policy = "read" } node "n1" { policy = "read" }')
    await browser.open(f"{api.url}/ui/")
    await browser.js("sessionStorage.setItem('raftreg-token', arguments[0])", secret)
    await browser.send("refresh")
    await _claims_no_health(browser, "Some problems may not be visible with this token")
    await browser.js("sessionStorage.clear()")
