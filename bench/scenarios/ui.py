"""Measures the web page in Chromium: time to the first rows, and CPU time of an open page."""

import asyncio
import os
import shutil
import tempfile
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import aiohttp
import psutil

from bench.cluster import cluster
from bench.generator.jobs import Job
from bench.measurement import RunSettings
from bench.report import Goal, Row
from tests.ui.browser import Browser, chromium

INSTANCES = 10_000
PER_SERVICE = 10
LOADS = 5
IDLE_S = 30.0
#: Pause after the last load, in which the page loads its other views.
SETTLE_S = 5.0
#: Time of the first rows since the begin of the load, in ms; null before.
_SHOWN = "performance.getEntriesByName('shown')[0]?.startTime ?? null"


async def run(settings: RunSettings) -> list[Row]:
    """Open the first screen several times without a cache, then leave it open."""
    if not (shutil.which("chromium") and shutil.which("chromedriver")):
        settings.say("Chromium is not installed here, so the page is left out")
        return []
    load_average = os.getloadavg()[0]
    async with cluster(settings.directory) as servers, _browser() as browser:
        leader = await servers.leader()
        url = f"http://{servers.servers[leader].http}/ui/"
        settings.say("registering services")
        fill = Job(
            kind="fill-catalog",
            address=servers.servers[leader].http,
            connections=1,  # see `catalog_fill`
            instances=INSTANCES,
            per_service=PER_SERVICE,
        )
        await servers.load(fill)
        settings.say("loading the page")
        loads_ms = [await _load(browser, url) for _ in range(1 if settings.quick else LOADS)]
        seconds = 2.0 if settings.quick else IDLE_S
        settings.say("leaving the page open")
        await asyncio.sleep(0 if settings.quick else SETTLE_S)
        page, server = await _shares(seconds, lambda: servers.cpu_s(leader))
        await browser.send("url", url="about:blank")
        empty, alone = await _shares(seconds, lambda: servers.cpu_s(leader))
    size = f"{INSTANCES // PER_SERVICE:,} services with {INSTANCES:,} instances"
    rows = [
        Row(name=f"web page, {size}: first rows", unit="ms", samples=loads_ms, goal=Goal(1000)),
        Row(
            name="web page, open and idle: CPU time of the browser",
            unit="% of a core",
            samples=[page],
            goal=Goal(0.5),
            note=f"{empty:.2f} with an empty page",
        ),
        Row(
            name="web page, open and idle: CPU time of the leader",
            unit="% of a core",
            samples=[server],
            note=f"{alone:.2f} without a page",
        ),
    ]
    return [row.under(load_average, None) for row in rows]


@asynccontextmanager
async def _browser() -> AsyncIterator[Browser]:
    """Run Chromium."""
    with tempfile.TemporaryDirectory() as profile, chromium(Path(profile)) as session:
        async with aiohttp.ClientSession() as http:
            browser = Browser(http, session)
            await browser.resize(1280)
            yield browser


async def _load(browser: Browser, url: str) -> float:
    """Load the page without a cache. Return the milliseconds to its first rows."""
    await browser.cdp("Network.clearBrowserCache")
    await browser.open(url)
    async with asyncio.timeout(60):
        while (shown_ms := await browser.js(_SHOWN)) is None:  # noqa: ASYNC110 - in the browser
            await asyncio.sleep(0.05)
    return float(shown_ms)


async def _shares(seconds: float, server_s: Callable[[], float]) -> tuple[float, float]:
    """Return the shares of a core that the browser and a server use, in percent."""
    before = _browser_s(), server_s()
    await asyncio.sleep(seconds)
    after = _browser_s(), server_s()
    browser, server = (100 * (b - a) / seconds for a, b in zip(before, after, strict=True))
    return browser, server


def _browser_s() -> float:
    """Return the CPU seconds of all processes of the browser."""
    own = psutil.Process().children(recursive=True)
    times = [each.cpu_times() for each in own if each.name().startswith("chrom")]
    return sum(each.user + each.system for each in times)
