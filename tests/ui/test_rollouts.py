"""The views of rollouts in a real browser."""

from collections.abc import AsyncIterator

import pytest

from raftreg.runtime.clock import ManualClock
from tests.mesh.rollout.leg_rows import new, old
from tests.server.conftest import running
from tests.server.rollout.test_rollouts import START, Service
from tests.ui.browser import ENTER, Browser
from tests.ui.test_services import MARKUP


@pytest.fixture
async def service() -> AsyncIterator[Service]:
    """The service `api` with a rollout, on a server whose clock is moved by hand."""
    async with running(ManualClock()) as server:
        found = Service(server)
        await found.configure("defaults", Protocol="http")
        await found.add_instance()
        await found.ask("PUT", json=START, headers={"X-Raftreg-Message": MARKUP})
        yield found


async def press(browser: Browser, text: str) -> None:
    """Press the button with a text."""
    await browser.shows(text, "section")
    find = "[...document.querySelectorAll('main button')].find((one) => one.textContent === '{}')"
    await browser.js(f"{find.format(text)}.click()")


async def test_a_person_leads_a_rollout(service: Service, browser: Browser) -> None:
    """From the list to the commands. What can't be taken back needs a second click."""
    await browser.open(f"{service.server.url}/ui/#/rollouts")
    await browser.shows("1 rollout running", "h1")
    await browser.click("tbody a")
    await browser.shows("v2 has 1 % of the calls", "h1")
    await press(browser, "Pause")
    await browser.shows("paused, v2 has 1 %", "h1")
    await press(browser, "Resume")
    await browser.shows("api: v2 has 1 %", "h1")
    await press(browser, "Promote to 5 %")
    await browser.shows("v2 has 5 %", "h1")
    # The second click of a double click was not meant for the new text. Nor is a key held down.
    again = "new MouseEvent('click', {bubbles: true, detail: 2})"
    await browser.js(
        f"document.querySelector('main .steps + .row button:nth-child(2)').dispatchEvent({again})"
    )
    options = "{key: 'Enter', repeat: true, bubbles: true, cancelable: true}"
    held = f"new KeyboardEvent('keydown', {options})"
    assert await browser.js(f"document.querySelector('main button').dispatchEvent({held})") is False
    await press(browser, "Undo…")
    assert (await service.ask("GET"))["State"] == "judging"
    await press(browser, "Undo now")
    await browser.shows("v2 was undone at 5 %", "h1")
    assert await service.shares() == {"others": 100, "v2": 0}
    history = await browser.shows(MARKUP, "section:last-child tbody")
    assert "tester" in history
    assert await browser.js("document.querySelector('main img')") is None


# Lists the page's writes in `written`, and holds their responses back until `respond()`.
SLOW_WRITES = """(() => {
  const send = fetch;
  const released = new Promise((resolve) => { window.respond = resolve; });
  window.written = [];
  window.fetch = async (url, options) => {
    if (options.method !== "PUT") return send(url, options);
    written.push(url.pathname.split("/").pop());
    return (await Promise.all([send(url, options), released]))[0];
  };
})()"""


async def test_commands_wait_for_a_slow_response(service: Service, browser: Browser) -> None:
    """They are sent in the order of the clicks. A repeated click counts once."""
    await browser.open(f"{service.server.url}/ui/#/rollouts/api")
    await browser.js(SLOW_WRITES)
    await press(browser, "Pause")
    for text in ("Resume", "Resume", "Undo…", "Undo now"):
        await press(browser, text)
    assert await browser.js("written") == ["pause"]
    await browser.js("respond()")
    await browser.shows("v2 has no share of the calls any more", "section")
    assert await browser.js("written") == ["pause", "resume", "undo"]
    assert await service.shares() == {"others": 100, "v2": 0}


async def test_a_worse_version_says_why(service: Service, browser: Browser) -> None:
    """With both versions side by side, and their course until the end."""
    await browser.open(f"{service.server.url}/ui/#/rollouts/api")
    await browser.shows("v2 has 1 %", "h1")
    await service.report(old(80), new(20), times=13)
    assert "others" in await browser.shows(" ms", ".numbers tbody")
    text = await browser.shows("Inconclusive so far", "main")
    assert "v2 may have 1 % more errors than the others, and be 20 % slower (twice that" in text
    assert "It is rolled back if it exceeds a limit, unless chance" in text
    await service.report(old(80), new(20, bad=10), times=20)
    shown = await browser.shows("v2 was undone at 1 %", ".verdict")
    assert "v2 is worse" in shown
    await browser.click("summary")
    assert " %" in await browser.shows("Errors", ".figures table")
    assert await browser.js("document.querySelectorAll('path.new:not(.area)').length") == 3


async def test_a_rollout_is_planned_and_started(service: Service, browser: Browser) -> None:
    """The plan tells what will happen. The registry's refusals are shown."""
    entry = {"Kind": "service-defaults", "Name": "web", "Protocol": "http"}
    await service.server.json("PUT", "/v1/config", json=entry)
    meta = {"Service": "web", "Meta": {"version": '2.0 "beta"'}}
    await service.server.register("n1", "web", Service=meta)
    await browser.open(f"{service.server.url}/ui/#/rollouts")
    await browser.click("input[name=service]")
    await browser.type("web" + ENTER)
    await browser.shows("No rollout yet", ".verdict")
    await browser.click("input[name=version]")
    await browser.type('2.0 "beta"' + ENTER)
    await browser.shows("There are no calls at the moment", ".card")
    status, _, _ = await service.server.ask("GET", "/v1/mesh/rollouts/web")
    assert status == 404
    await browser.click(".card button.main")
    await browser.shows("web: 2-0-beta has 1 % of the calls", "h1")
    found = await service.server.json("GET", "/v1/config/service-resolver/web")
    assert found["Subsets"]["2-0-beta"]["Filter"] == 'Service.Meta.version == "2.0 \\"beta\\""'
    await browser.open(f"{service.server.url}/ui/#/rollouts/other")
    await browser.click("input[name=version]")
    await browser.type("v2" + ENTER)
    await browser.shows("speaks tcp by its configuration", "section")
