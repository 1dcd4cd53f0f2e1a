"""The map of calls: its layout under Node.js, and its views in a real browser."""

import shutil
import subprocess
from pathlib import Path

from raftreg.http.ui import routes
from tests.mesh.report_stand import BAD, OK
from tests.server.conftest import Running
from tests.support.tools import find
from tests.ui.browser import ENTER, TAB, Browser
from tests.ui.test_services import DENIED, MARKUP, register, register_sidecar, report

_LAYOUT = Path(routes.__file__).parent / "static" / "layout.js"
_TEST = Path(__file__).with_name("layout_test.mjs")
_SIZES = """arguments[0].map((selector) => document.querySelector(selector).getBoundingClientRect())
  .map(({ width, height }) => [Math.round(width), Math.round(height)])"""


def test_the_layout_of_any_graph(tmp_path: Path) -> None:
    """No box is over another one, and the order of the edges does not matter."""
    shutil.copy(_LAYOUT, tmp_path / "layout.mjs")  # a module for every version of Node.js
    shutil.copy(_TEST, tmp_path)
    command = [find("node"), _TEST.name]
    ran = subprocess.run(
        command, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False
    )
    assert (ran.returncode, ran.stderr) == (0, "")


async def test_what_depends_on_a_service(api: Running, browser: Browser) -> None:
    """Callers are on the left, called services on the right. A click makes another the centre."""
    await register(api, "billing", "n1", "critical")
    await report(api, "web", {"api": [OK] * 30})
    await report(api, MARKUP, {"api": [OK] * 9 + [BAD]})
    await report(api, "api", {"billing": [BAD]})
    await browser.open(f"{api.url}/ui/#/services/api")
    await browser.shows("web", ".columns")
    await browser.click("a[href='#/map/api']")
    text = await browser.shows("billing", ".map")
    assert text.index("Called by") < text.index("web") < text.index("api") < text.index("billing")
    assert "10 % errors" in text
    assert "/s" in text
    assert "critical" in await browser.js("document.querySelector('.map').textContent")
    assert MARKUP in text
    assert await browser.js("document.querySelector('main img')") is None
    assert "billing" in await browser.text("#calls")
    while await browser.js("document.activeElement.title") != "billing":
        await browser.type(TAB)
    await browser.type(ENTER)
    await browser.shows("billing", "h1")
    assert "api" in await browser.shows("Called by", ".map")


async def test_the_map_of_all_services_keeps_its_places(api: Running, browser: Browser) -> None:
    """A new service waits for the user, since it would move the others."""
    await report(api, "web", {"api": [OK]})
    await browser.open(f"{api.url}/ui/#/map")
    await browser.shows("api", ".map")
    await report(api, "api", {"db": [OK], "cart": [OK]})
    await browser.shows("2 new services: redraw", "main")
    assert "db" not in await browser.text(".map")
    assert "db" in await browser.text("#calls")
    await browser.click(".after button")
    await browser.shows("db", ".map")
    await browser.js("document.querySelector('.map a[title=db]').focus()")
    faded = "document.querySelectorAll('.map path.off').length"
    while await browser.js(faded) != 2:  # `db` has one caller
        pass


async def test_a_map_without_calls(api: Running, browser: Browser) -> None:
    """The page says what is missing."""
    await browser.open(f"{api.url}/ui/#/map/api")
    await browser.shows("raftreg proxy --service api", "main")
    await register(api, "api", "n1", "passing")
    await register_sidecar(api, "api", "n1", "passing")
    await browser.shows("No calls in the last 20 seconds", "main")
    await report(api, "web", {"api": [OK]})
    await browser.shows("web", ".map")


async def test_health_versions_and_rates(api: Running, browser: Browser) -> None:
    """A denied edge is marked. A phone shows the same as a list, and a search a part of it."""
    await register(api, "api", "n1", "passing", Meta={"version": "v1"})
    await register(api, "api", "n2", "critical", Meta={"version": "v2"})
    await report(api, "web", {"api": [DENIED]})
    await report(api, "api", {"db": [OK]})
    await browser.open(f"{api.url}/ui/#/map")
    await browser.shows("Calls to api are denied", "h1")
    box = await browser.shows("1 of 2 healthy", ".box[title=api]")
    assert "v1, v2" in box
    assert "only calls others" in await browser.text(".box[title=web]")
    assert "100 % denied" in await browser.text(".edge.level2")
    assert "/s" in await browser.text(".edge.level0")
    assert await browser.js("document.querySelectorAll('.map path.level2').length") == 1
    frame, drawing = await browser.js(_SIZES, [".map > div", ".map > div > svg"])
    assert frame == drawing
    await browser.resize(360)
    await browser.shows("calls db", ".map")
    assert (
        await browser.js(
            "(map => map.scrollWidth - map.clientWidth)(document.querySelector('.map'))"
        )
        == 0
    )
    await browser.type("/DB")
    await browser.until(lambda text: "db" in text and "web" not in text, ".map")


async def test_the_map_keeps_its_calls_without_a_leader(api: Running, browser: Browser) -> None:
    """Calls that can't be read have not ended."""
    await report(api, "web", {"api": [OK] * 9 + [BAD]})
    await browser.open(f"{api.url}/ui/#/map")
    await browser.shows("Calls to api fail", "h1")
    refusal = "new Response('No cluster leader', {status: 500})"
    failing = f"async (url, options) => /traffic/.test(url) ? {refusal} : send(url, options)"
    await browser.js(f"void (send => (window.fetch = {failing}))(fetch)")
    await register(api, "api", "n1", "passing")
    await browser.shows("Stale data", ".age")
    assert await browser.text("h1") == "Last known: Calls to api fail"
    assert "no calls" not in await browser.text(".map")
