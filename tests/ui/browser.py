"""Chromium for tests, driven by the W3C WebDriver protocol (https://www.w3.org/TR/webdriver2/)."""

import asyncio
import json
import os
import re
import subprocess
import urllib.request
from base64 import b64decode
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any

import aiohttp

from tests.support.tools import find

_FLAGS = (
    "--headless",
    "--disable-gpu",
    "--hide-scrollbars",
    "--disable-quic",
    "--disable-dev-shm-usage",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    # Chromium would render its own toolbar as web pages, which costs more than the tested page.
    "--disable-features=InitialWebUI,WebUIReloadButton,WebUIOmniboxPopup,WebUIOmniboxAimPopup",
)
_ELEMENT = "element-6066-11e4-a52e-4f735466cecf"
#: Keys that are no characters: https://www.w3.org/TR/webdriver2/#keyboard-actions
TAB, ENTER, ESCAPE = "\ue004", "\ue007", "\ue00c"
#: Delays the responses of `fetch`: most by a few milliseconds, some by up to 0.3 s. The n-th
#: request for a path gets the same delay in each run with a seed, whatever the order of requests.
_DELAYS = """((seed, send, counts) => {
  window.fetch = async (url, options) => {
    const path = new URL(url, location).pathname;
    counts[path] = (counts[path] ?? 0) + 1;
    const mix = (hash, char) => Math.imul(hash ^ char.charCodeAt(0), 16777619);
    const share = ([...`${counts[path]} ${path} ${seed}`].reduce(mix, 1) >>> 0) / 2 ** 32;
    const response = await send(url, options);
    await new Promise((resolve) => setTimeout(resolve, 300 * share ** 4));
    options?.signal?.throwIfAborted();
    return response;
  };
})(%s, fetch, {})"""
#: Discards the next click if it misses an element. The driver computes a position and then clicks
#: there, and a response may move the element in between.
_AIM = """((element) => {
  window.aim?.abort();
  window.aim = new AbortController();
  window.hasMissed = false;
  addEventListener("click", (event) => {
    if (element.contains(event.target)) return;
    window.hasMissed = true;
    event.preventDefault();
    event.stopPropagation();
  }, { capture: true, once: true, signal: aim.signal });
})(arguments[0].closest("select") ?? arguments[0])"""
_AIMS_MAX = 5


class DriverError(AssertionError):
    """The driver has refused a command. Arguments: its error code, and its message."""


@contextmanager
def chromium(profile: Path) -> Iterator[str]:
    """Start Chromium, and yield the address of its WebDriver session."""
    flags = [*_FLAGS, f"--user-data-dir={profile}"]
    if os.geteuid() == 0:
        flags.append("--no-sandbox")  # Chromium does not start as root with it
    options = {"binary": find("chromium"), "args": flags}
    wanted = {
        "goog:chromeOptions": options,
        "goog:loggingPrefs": {"browser": "ALL"},
        "timeouts": {"implicit": 30_000},  # a search for an element waits for it
    }
    driver, port = _driver()
    with driver:
        try:
            url = f"http://127.0.0.1:{port}/session"
            body = json.dumps({"capabilities": {"alwaysMatch": wanted}}).encode()
            with urllib.request.urlopen(urllib.request.Request(url, body), timeout=90) as answer:
                session = f"{url}/{json.load(answer)['value']['sessionId']}"
            yield session
            with urllib.request.urlopen(
                urllib.request.Request(session, method="DELETE"), timeout=30
            ):
                pass
        finally:
            driver.terminate()


def _driver() -> tuple[subprocess.Popen[str], str]:
    """Start the program that drives Chromium. Return it with its port."""
    for _ in range(10):
        driver = subprocess.Popen(
            [find("chromedriver"), "--port=0"], stdout=subprocess.PIPE, text=True
        )
        assert driver.stdout is not None
        for line in driver.stdout:
            if found := re.search(r"successfully on port (\d+)", line):
                return driver, found[1]
        driver.communicate()  # it takes a free port for IPv4, which may be in use for IPv6
    raise AssertionError("chromedriver does not start")


class Browser:
    """A page in the browser.

    Args:
        http: Sends the commands.
        session: Address of the WebDriver session.
    """

    def __init__(self, http: aiohttp.ClientSession, session: str) -> None:
        self._http = http
        self._session = session

    async def send(self, command: str, method: str = "POST", **fields: Any) -> Any:
        """Send a command and return its value."""
        url = f"{self._session}/{command}"
        body = fields if method == "POST" else None
        async with self._http.request(method, url, json=body) as answer:
            value = (await answer.json())["value"]
            if answer.status != 200:
                raise DriverError(value["error"], value["message"])
            return value

    async def cdp(self, command: str, **params: Any) -> Any:
        """Send a command of Chromium's own protocol."""
        return await self.send("goog/cdp/execute", cmd=command, params=params)

    @asynccontextmanager
    async def slow_responses(self, seed: str) -> AsyncIterator[None]:
        """Delay the responses of all pages that are loaded meanwhile."""
        source = _DELAYS % json.dumps(seed)
        script = await self.cdp("Page.addScriptToEvaluateOnNewDocument", source=source)
        yield
        await self.cdp("Page.removeScriptToEvaluateOnNewDocument", **script)

    async def open(self, url: str) -> None:
        """Load a page anew, as a user who has told a name."""
        await self.send("url", url="about:blank")
        await self.send("url", url=url)
        await self.js("localStorage.setItem('raftreg-author', 'tester')")

    async def js(self, expression: str, *arguments: Any) -> Any:
        """Return the value of an expression in the page."""
        return await self.send("execute/sync", script=f"return {expression}", args=arguments)

    async def text(self, selector: str = "body") -> str:
        """Return the visible text of the first match; "" without a match."""
        return await self.js("document.querySelector(arguments[0])?.innerText ?? ''", selector)

    async def until(self, holds: Callable[[str], object], selector: str = "body") -> str:
        """Return the text of an element as soon as the condition holds for it."""
        text = ""
        try:
            async with asyncio.timeout(60):
                while not holds(text := await self.text(selector)):  # noqa: ASYNC110 - in the browser
                    await asyncio.sleep(0.02)
        except TimeoutError:
            raise AssertionError(f"{selector} still shows: {text}") from None
        return text

    async def shows(self, text: str, selector: str = "body") -> str:
        """Wait until an element contains a text, and return all its text."""
        return await self.until(lambda shown: text in shown, selector)

    async def click(self, selector: str) -> None:
        """Click the first match, also while responses move or replace it."""
        for _ in range(_AIMS_MAX):
            found = await self.send("element", using="css selector", value=selector)
            try:
                await self.js(_AIM, found)
                await self.send(f"element/{found[_ELEMENT]}/click")
            except DriverError as error:
                if error.args[0] not in {"stale element reference", "element click intercepted"}:
                    raise
            else:
                if not await self.js("(window.aim?.abort(), window.hasMissed)"):
                    return
        raise AssertionError(f"{selector} is covered, or keeps moving")

    async def type(self, keys: str) -> None:
        """Press keys, one after the other, in the element that has the focus."""
        actions = [{"type": kind, "value": key} for key in keys for kind in ("keyDown", "keyUp")]
        await self.send("actions", actions=[{"type": "key", "id": "keys", "actions": actions}])

    async def focus(self, text: str) -> None:
        """Press the tabulator until the element with this text has the focus."""
        async with asyncio.timeout(60):
            while await self.js("document.activeElement.textContent.trim()") != text:
                await self.type(TAB)

    async def press(self, text: str) -> None:
        """Press a button or link of the view by keyboard, as soon as it is there."""
        await self.shows(text, "main")
        await self.focus(text)
        await self.type(ENTER)

    async def go(self, place: str) -> None:
        """Go to a place in the page, and wait until the old view is gone."""
        await self.js("window.old = document.querySelector('main .top')")
        await self.js("location.hash = arguments[0]", f"#/{place}")
        while await self.js("old.isConnected"):  # noqa: ASYNC110 - in the browser
            await asyncio.sleep(0.02)

    @asynccontextmanager
    async def offline(self) -> AsyncIterator[None]:
        """Cut the browser's network."""
        free = {"latency": 0, "download_throughput": -1, "upload_throughput": -1}
        await self.send("chromium/network_conditions", network_conditions={"offline": True, **free})
        try:
            yield
        finally:
            await self.send("chromium/network_conditions", "DELETE")

    async def errors(self) -> list[str]:
        """Return and forget the errors of the page's console.

        Refused requests are left out, except for status 401: the page must not use routes of access
        control while that is off.
        """
        return [
            entry["message"]
            for entry in await self.send("se/log", type="browser")
            if entry["level"] == "SEVERE"
            and (entry["source"] != "network" or "status of 401" in entry["message"])
        ]

    async def resize(self, width: int, height: int = 900, *, dark: bool = False) -> None:
        """Set the size of the page, and the colours that its user prefers."""
        await self.cdp(
            "Emulation.setDeviceMetricsOverride",
            width=width,
            height=height,
            deviceScaleFactor=1,
            mobile=False,
        )
        scheme = {"name": "prefers-color-scheme", "value": "dark" if dark else "light"}
        await self.cdp("Emulation.setEmulatedMedia", features=[scheme])

    async def screenshot(self) -> bytes:
        """Return a picture of the whole page, as PNG."""
        shot = await self.cdp("Page.captureScreenshot", captureBeyondViewport=True)
        return b64decode(shot["data"])
