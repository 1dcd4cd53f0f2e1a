"""The history in a real browser: timeline, reasons, the past of a service, versions and undo."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from raftreg.runtime.clock import SystemClock
from tests.server.access_rig import token, turn_on
from tests.server.conftest import Running, running
from tests.ui.browser import ENTER, Browser
from tests.ui.test_rights import DISABLED, READ, sign_in
from tests.ui.test_services import MARKUP, register

FLAGS = 2**64 - 3


@pytest.fixture
async def api(tmp_path: Path) -> AsyncIterator[Running]:
    """A server whose history keeps former values."""
    async with running(SystemClock(), history_dir=tmp_path) as server:
        await server.json("PUT", "/v1/history/settings", json={"KeepsValues": True})
        yield server


async def test_a_change_shows_its_old_and_new_values(api: Running, browser: Browser) -> None:
    for protocol in ("http", "grpc"):
        entry = {"Kind": "service-defaults", "Name": "web", "Protocol": protocol}
        await api.json("PUT", "/v1/config", json=entry)
    await browser.open(f"{api.url}/ui/#/changes")
    assert 'none → "http"' in await browser.shows('Protocol: "http" → "grpc"', "tbody")
    await browser.open(f"{api.url}/ui/#/changes?by=bob")
    await browser.shows('nobody with the name "bob"', "main")


async def test_a_deleted_tree_is_found_and_restored(api: Running, browser: Browser) -> None:
    """Large values and flags come back exactly. A newer key stays, also in a repeated undo."""
    for number in range(110):
        value = "x" * (512 * 1024 if number < 3 else number)
        await api.json("PUT", f"/v1/kv/app/{number}?flags={FLAGS}", data=value)
    keys = api.machine.state.kv
    before = {key: (row.value, row.flags) for key, row in keys.rows.items()}
    await browser.open(f"{api.url}/ui/#/changes?prefix=app/")
    assert "app/0" not in await browser.shows("app/109", "tbody")
    await browser.click(".after button")
    await browser.shows("app/0", "tbody")
    await browser.click(".hint button")
    await api.json("DELETE", "/v1/kv/app/?recurse")
    await api.json("PUT", "/v1/kv/app/7", data="newer")
    await browser.shows("app/7", "tbody tr")
    await browser.click("a.undo")
    for result in ("Restored 109 keys. Skipped 1 key.", "Restored 0 keys. Skipped 110 keys."):
        await browser.click(".editor .row button")
        await browser.shows("110 keys?", ".asking")
        await browser.click(".danger")
        assert "app/7" in await browser.shows(result, "main")
    after = {key: (row.value, row.flags) for key, row in keys.rows.items()}
    assert after == before | {"app/7": (b"newer", 0)}


async def test_a_key_shows_its_versions(api: Running, browser: Browser) -> None:
    """Its undo leaves other keys alone. A reader gets neither undo nor former values."""
    for key in ("a", "b"):
        await api.json("PUT", f"/v1/kv/app/{key}", data=MARKUP)
    await api.json("DELETE", "/v1/kv/app/?recurse")
    await browser.open(f"{api.url}/ui/#/keys/app/a")
    await browser.click(".key-versions summary")
    await browser.shows(MARKUP, ".key-versions")
    await browser.click(".key-versions button")
    await browser.click(".danger")
    await browser.shows("Undone", ".key-versions")
    assert await api.json("GET", "/v1/kv/app/?keys") == ["app/a"]
    await turn_on(api)
    await sign_in(browser, await token(api, READ))
    assert "Value before" not in await browser.shows("needs key:write", ".key-versions")
    assert "Undo the last change…" in await browser.js(DISABLED)


async def test_a_service_shows_reasons_and_its_past(api: Running, browser: Browser) -> None:
    for node in ("n1", "n2"):
        await register(api, "api", node, "passing")
    index = api.machine.state.index
    await register(api, "api", "n1", "critical")
    await api.json("PUT", "/v1/catalog/deregister", json={"Node": "n2", "ServiceID": "api"})
    await api.json("PUT", f"/v1/kv/{MARKUP}")
    await browser.open(f"{api.url}/ui/#/changes")
    await browser.shows("<img", "tbody")
    await browser.type(f"/api{ENTER}")
    await browser.until(lambda text: text and "<img" not in text, "tbody")
    await browser.click("tbody a")
    shown = await browser.shows("removed", ".reasons")
    assert "no database" in shown
    assert "since" in shown
    await browser.js("document.querySelector('[name=at]').value = '2001-01-01T12:03'")
    await browser.click("form.small button")
    assert "1 Jan 2001, 12:03:00 " in await browser.shows("history begins at", "main")
    await browser.js(f"location.hash = '#/services/api?at={index}'")
    shown = await browser.shows("2 of 2 instances healthy at that time", "main")
    assert "This is the past" in shown
    assert "Maintenance" not in shown
