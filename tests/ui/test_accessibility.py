"""All views in light and dark, on a phone and a desktop, by the rules of axe.

https://github.com/dequelabs/axe-core
"""

import shutil
import subprocess
from pathlib import Path

import pytest

from raftreg.mesh.resilience.breaker import State
from tests.mesh.report_stand import BAD, OK, Proxy, breaker
from tests.server.conftest import Running
from tests.support.tools import find
from tests.ui.browser import ENTER, Browser
from tests.ui.test_history import api
from tests.ui.test_services import DENIED, MARKUP, register, report

__all__ = ["api"]

_NPM = Path(__file__).parent / "npm"
_RUN = """
const done = arguments[0];
axe.run({ resultTypes: ["violations"] }).then(
  (found) => done(found.violations.map((one) => [one.id, one.nodes[0].html])));
"""


@pytest.fixture(scope="session")
def axe(tmp_path_factory: pytest.TempPathFactory) -> str:
    """The script of axe, installed by its pinned version and hash."""
    directory = tmp_path_factory.mktemp("axe")
    for name in ("package.json", "package-lock.json"):
        shutil.copy(_NPM / name, directory)
    command = [find("npm"), "ci", "--no-audit", "--no-fund", "--ignore-scripts"]
    subprocess.run(command, cwd=directory, check=True, timeout=100, capture_output=True)
    return (directory / "node_modules" / "axe-core" / "axe.min.js").read_text()


#: Links from the first screen, and the element that has the answer.
_QUESTIONS = (
    (("api",), ".columns tbody", "10 %"),
    (("Breakers",), "tbody", "Breaker open"),
    (("Nodes", "n1"), "table.checks", "no database"),
    (("Keys", "a"), ".editor", "28 bytes"),
)
#: Go to another view. The word "Live" of the old one is no longer found.
_GO = "(document.querySelector('main .age').className = '', location.hash = arguments[0])"
_LINKS = "[...document.querySelectorAll(arguments[0])].map((link) => link.getAttribute('href'))"


async def _fill(api: Running) -> None:
    """Give each view something to show, with markup wherever users write text."""
    await register(api, "api", "n1", "critical", Tags=[MARKUP], Meta={"version": "v" * 80})
    await register(api, "w" * 100, "n1", "passing")
    await api.json("PUT", "/v1/kv/a", data=MARKUP)
    await api.json("PUT", "/v1/session/create", json={"Name": MARKUP, "Node": "n1", "Checks": []})
    rule = {"Action": "deny", "Description": MARKUP}
    await api.json("PUT", "/v1/connect/intentions/exact?source=web&destination=api", json=rule)
    entry = {"Kind": "service-defaults", "Name": "api", "Protocol": "http"}
    await api.json("PUT", "/v1/config", json=entry, headers={"X-Raftreg-Message": MARKUP})
    rollout = {"New": "v2", "Filter": 'Service.Meta.version == "v2"'}
    await api.json("PUT", "/v1/mesh/rollouts/api", json=rollout)
    api.server.context.own_problems.set("broken", f"{MARKUP} fails.", f"Run `{'x' * 80}`.")
    await _call(api, "life")
    await report(api, "shop", {"api": [DENIED]})


async def _call(api: Running, life: str) -> None:
    """Report calls of `web` to `api`. The registry tells them for 20 seconds."""
    names = tuple(f"n{number}/{'x' * 60}" for number in range(3))
    cut = breaker(State.OPEN, MARKUP, ejected=9, ejected_keys=names)
    calls = {"api": [OK] * 9 + [BAD], MARKUP: [OK]}
    body = Proxy(life).report(calls, breakers=[cut, breaker()])
    await api.json("PUT", "/v1/internal/mesh/report", data=body.encode())


@pytest.mark.parametrize(("width", "dark"), [(1024, False), (360, True)])
async def test_every_view_can_be_used_by_everybody(
    api: Running, browser: Browser, axe: str, width: int, *, dark: bool
) -> None:
    """No violation of the rules of axe, no sideways scrolling, and no markup of users in effect.

    The test follows the menu, and from each view the first link to an object of its own.
    """
    await _fill(api)
    await browser.resize(width, dark=dark)
    await browser.open(f"{api.url}/ui/")
    await browser.shows("Live", "main")
    await browser.send("execute/sync", script=axe, args=[])
    menu = await browser.js(_LINKS, "header nav a")
    places = [*menu, "#/changes?config", "#/intentions?source=web&destination=api"]
    for place in places:
        await browser.js(_GO, place)
        await browser.shows("Live", "main .age")
        assert await browser.send("execute/async", script=_RUN, args=[]) == [], place
        assert await browser.js("document.documentElement.scrollWidth") <= width, place
        assert await browser.js("document.querySelector('main img')") is None, place
        if place in menu:
            links = await browser.js(_LINKS, f"main a[href^='{place}/']")
            places += links[:1]


async def test_the_menu_on_a_phone(api: Running, browser: Browser) -> None:
    """By keyboard: the button opens it, and a choice closes it."""
    await browser.resize(360)
    await browser.open(f"{api.url}/ui/")
    await browser.shows("Services", "button.menu")
    await browser.focus("Services")
    await browser.type(ENTER)
    await browser.focus("Cluster")
    await browser.type(ENTER)
    await browser.shows("The registry is healthy", "h1")
    assert await browser.js("document.querySelector('header nav').offsetHeight") == 0


async def test_questions_by_keyboard(api: Running, browser: Browser) -> None:
    """The answer is behind a link or two. All views of the menu are reached alike."""
    await _fill(api)
    for number, (steps, selector, answer) in enumerate(_QUESTIONS):
        await browser.open(f"{api.url}/ui/")
        await browser.shows("1 service critical", "h1")
        for step in steps:
            await browser.focus(step)
            await browser.type(ENTER)
        await _call(api, f"life-{number}")
        await browser.shows(answer, selector)
