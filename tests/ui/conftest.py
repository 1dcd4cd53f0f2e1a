"""A server with data, and one browser for all tests of a process."""

import math
import os
from collections.abc import AsyncIterator, Iterator

import aiohttp
import pytest

from raftreg.mesh.stats import breaker_table
from raftreg.runtime.clock import SystemClock
from tests.cli.conftest import dev
from tests.server.conftest import Running, running
from tests.ui.browser import Browser, chromium

__all__ = ["dev"]


@pytest.fixture
async def api(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Running]:
    """A server on the system's clock. It keeps the states of breakers while a browser is slow."""
    monkeypatch.setattr(breaker_table, "SILENT_S", math.inf)
    async with running(SystemClock()) as server:
        yield server


@pytest.fixture(scope="session")
def browser_session(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Address of the session of a browser."""
    with chromium(tmp_path_factory.mktemp("chromium")) as address:
        yield address


@pytest.fixture
async def browser(browser_session: str, request: pytest.FixtureRequest) -> AsyncIterator[Browser]:
    """The browser. A test must not leave errors in the page's console.

    The test's name and the variable `SEED` choose the delays of responses.
    """
    async with aiohttp.ClientSession() as http:
        page = Browser(http, browser_session)
        await page.resize(1280)
        async with page.slow_responses(os.environ.get("SEED", "") + request.node.name):
            yield page
        errors = await page.errors()
        await page.send("url", url="about:blank")
        assert errors == []
