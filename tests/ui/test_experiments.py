"""The views of chaos experiments in a real browser."""

from collections.abc import AsyncIterator

import pytest

from raftreg.config import ChaosHostSettings
from raftreg.runtime.clock import ManualClock
from tests.server.chaos.test_chaos import Stage
from tests.server.chaos.test_target_selection import called
from tests.server.conftest import running
from tests.ui.browser import Browser
from tests.ui.test_outcomes import in_doubt


@pytest.fixture
async def stage() -> AsyncIterator[Stage]:
    """The service `api` on hosts that agree to faults."""
    settings = ChaosHostSettings(open=True)
    async with running(ManualClock(), chaos=settings, lease_ttl_s=3600) as server:
        found = Stage(server)
        await found.set_up()
        await found.second()
        yield found


async def test_a_fault_is_stopped(stage: Stage, browser: Browser) -> None:
    """From the first view, which shows what callers notice."""
    await browser.open(f"{stage.server.url}/ui/#/experiments")
    await browser.shows("No experiment is running", "h1")
    await browser.shows("This cluster allows experiments", ".verdict")
    await stage.running(For="60s", Instance="api-n2")
    await browser.shows("1 experiment running", "h1")
    assert "api-n2 on n2, taken out of discovery for 60 s" in await browser.text("h2")
    await browser.click("button.danger")
    await browser.shows("No experiment is running", "h1")
    await browser.shows("stopped by tester", "tbody")
    assert await stage.renew() == {}


async def test_a_stop_does_not_wait_for_a_name(stage: Stage, browser: Browser) -> None:
    """The page asks for it before other writes."""
    await browser.open(f"{stage.server.url}/ui/#/experiments")
    await browser.js("localStorage.removeItem('raftreg-author')")
    await stage.running(For="60s")
    await browser.click("button.danger")
    await browser.shows("No experiment is running", "h1")
    await browser.shows("stopped", "tbody")


async def test_a_stop_by_keyboard_whose_response_is_lost(stage: Stage, browser: Browser) -> None:
    """The page claims neither result, until it sees the end of the experiment."""
    await stage.running(For="60s")
    await browser.open(f"{stage.server.url}/ui/#/experiments/1")
    async with in_doubt(browser):
        await browser.press("Stop")
        await browser.shows("May not have been stopped", ".outcome")
    await browser.shows("stopped by tester", ".verdict")
    assert (await browser.text(".outcome"), await stage.renew()) == ("", {})


async def test_a_report(stage: Stage, browser: Browser) -> None:
    """Calls before, during and after the fault, as a table too, and by caller."""
    await stage.running(For="20s")
    await stage.second(85)
    await browser.open(f"{stage.server.url}/ui/#/experiments")
    await browser.click("tbody a")
    await browser.shows("passed", ".verdict")
    assert "web" in await browser.text("section > table")
    await browser.click("summary")
    await browser.shows("Failed calls", ".figures table")
    assert await browser.js("document.querySelectorAll('.figures tbody tr').length") > 10


async def test_an_experiment_that_hit_nothing(stage: Stage, browser: Browser) -> None:
    """The experiment has not passed."""
    called(stage, "n2/api-n2")
    await stage.running(Instance="api-n1")
    await stage.second(22)
    await browser.open(f"{stage.server.url}/ui/#/experiments/1")
    await browser.shows("hit no call", ".verdict")
    assert await browser.js("document.querySelector('main .passing')") is None


async def test_an_unknown_experiment(stage: Stage, browser: Browser) -> None:
    """The page says how many are kept."""
    await browser.open(f"{stage.server.url}/ui/#/experiments/99")
    await browser.shows("The registry keeps the last 500", "main")
