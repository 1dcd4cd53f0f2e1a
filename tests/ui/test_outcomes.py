"""The outcome of a change in a real browser: pending, done, refused or unknown."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

import pytest

from raftreg import errors
from tests.server.conftest import Running
from tests.support.waiting import until
from tests.ui.browser import Browser
from tests.ui.test_history import api
from tests.ui.test_keys import SAVE, value_of
from tests.ui.test_service import split, versions
from tests.ui.test_services import register

__all__ = ["api"]

#: Answers writes as a proxy does after its timeout. `deliver()` sends them to the registry.
_IN_DOUBT = """((send, held) => {
  const isWrite = (to, { method = "GET" }) => /PUT|DELETE/.test(method) && !/dry-run/.test(to);
  window.fetch = async (to, how) => {
    if (!isWrite(to, how)) return send(to, how);
    held.push([to, { ...how, signal: null }]);
    return new Response("<h1>Late</h1>", { status: 504, headers: { "Content-Type": "text/html" } });
  };
  window.deliver = () => Promise.all(held.map((each) => (window.fetch = send)(...each)));
})(fetch, [])"""
#: Lets writes wait until `go()`.
_WAITING = """((send) => { window.fetch = (to, how) => how.method !== "PUT" ? send(to, how)
  : new Promise((resolve) => { window.go = () => resolve(send(to, how)); }); })(fetch)"""


@asynccontextmanager
async def in_doubt(browser: Browser) -> AsyncIterator[None]:
    """Let the writes of the page time out, and commit them at the end."""
    await browser.js(_IN_DOUBT)
    yield
    await browser.js("deliver().then(() => null)")


async def test_the_errors_of_the_server_decide(
    api: Running, browser: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    """All have status 500. The page agrees with `definite`, which the Python client follows."""
    await browser.open(f"{api.url}/ui/#/keys/k")
    for kind in (
        errors.UnknownOutcome,
        errors.NoLeader,
        errors.DeadlineExceeded,
        errors.NotProposed,
        errors.ConnectionLost,
        errors.Rejected,
        errors.BadAnswer,
    ):

        async def fail(*_: Any, error: Exception = kind(kind.code), **__: Any) -> None:  # noqa: B008
            raise error

        monkeypatch.setattr(api.replica, "propose", fail)
        await browser.click("textarea")
        await browser.type("1")
        await browser.click(SAVE)
        shown = await browser.shows(kind.code, ".outcome")
        assert shown.startswith("Not saved" if kind.definite else "May not have been saved"), shown
    monkeypatch.setattr(api.replica, "propose", partial(fail, error=errors.NoLeader()))
    await browser.click(SAVE)  # the same text again: the first attempt may still commit
    await browser.shows("May not have been saved: No cluster leader", ".outcome")


async def test_a_key_that_is_saved_late(api: Running, browser: Browser) -> None:
    """The user's own text is no change by somebody else."""
    await browser.open(f"{api.url}/ui/#/keys/k")
    await browser.click("textarea")
    await browser.type("1")
    async with in_doubt(browser):
        await browser.click(SAVE)
        await browser.shows("May not have been saved: HTTP status 504", ".outcome")
    await browser.shows("Saved", ".outcome")
    assert "Somebody" not in await browser.shows("Delete…", ".editor")
    assert await value_of(api, "k") == "1"


async def test_a_pending_write_whose_connection_is_lost(api: Running, browser: Browser) -> None:
    """A value of somebody else does not make it saved."""
    await browser.open(f"{api.url}/ui/#/keys/k")
    await browser.click("textarea")
    await browser.type("1")
    await browser.js(_WAITING)
    await browser.click(SAVE)
    await browser.shows("Waiting for the registry", ".outcome")
    await until("the write is sent", lambda: browser.js("Boolean(window.go)"))
    async with browser.offline():
        await browser.js("go()")
        await browser.shows("May not have been saved: The registry does not respond", ".outcome")
    await api.json("PUT", "/v1/kv/k", data="2")
    await browser.shows("Somebody has changed this key", ".editor")
    assert await browser.text(".outcome") == ""


async def test_each_view_resolves_an_unknown_outcome(api: Running, browser: Browser) -> None:
    await register(api, "api", "n1", "passing")
    await versions(api, 10, 20)
    await api.json("PUT", "/v1/config", json={"Kind": "service-defaults", "Name": "web"})
    created = api.machine.state.index
    await browser.open(f"{api.url}/ui/")
    await browser.shows("Live", "main")
    for place, steps, verb in (
        ("intentions?source=web&destination=api", ["Deny these calls"], "saved"),
        ("services/api", ["Undo: set v1 90 %, v2 10 %…", "Undo it"], "undone"),
        (f"changes/service-defaults/web/{created}", ["Undo this change…", "Undo it"], "undone"),
        ("nodes/n1", ["Maintenance", "Start maintenance of api…", "Start it"], "saved"),
    ):
        await browser.go(place)
        async with in_doubt(browser):
            for step in steps:
                await browser.press(step)
            await browser.shows(f"May not have been {verb}", ".outcome")
        await browser.shows(verb.capitalize(), ".outcome")


async def test_an_outcome_goes_when_its_subject_changes(api: Running, browser: Browser) -> None:
    await api.json("PUT", "/v1/kv/k", data="1")
    await versions(api, 10, 20)
    await browser.open(f"{api.url}/ui/#/keys/k")
    await browser.press("Delete…")
    await browser.press("Delete this key")
    await browser.shows("Deleted", ".editor .outcome")
    await browser.shows("Value before this change", ".key-versions")
    await browser.press("Undo the last change…")
    await browser.press("Undo it")
    await browser.shows("Undone", ".key-versions .outcome")
    await browser.shows("1 byte", ".editor")
    assert await browser.text(".editor .outcome") == ""
    await browser.go("services/api")
    await browser.press("Undo: set v1 90 %, v2 10 %…")
    await browser.press("Undo it")
    await browser.shows("v2 10 %", ".split")
    await browser.shows("Undone", ".routing .outcome")
    await api.json("PUT", "/v1/config", json=split(30))
    await browser.shows("v2 30 %", ".split")
    await browser.until(lambda text: not text, ".routing .outcome")


async def test_no_undo_is_offered_that_would_fail(api: Running, browser: Browser) -> None:
    await api.json("PUT", "/v1/kv/k?ttl=1h", data="1")
    await browser.open(f"{api.url}/ui/#/keys/k")
    await browser.press("Delete…")
    await browser.shows("can't be restored", ".asking")
    await browser.press("Delete this key")
    assert "Undo the" not in await browser.shows("can't be undone: it had a TTL", ".key-versions")
