"""What a token may not see, and what goes with a token, in a real browser."""

import re

import pytest

from tests.mesh.report_stand import OK, Proxy, breaker
from tests.server.access_rig import MANAGEMENT, by, token, turn_on
from tests.server.conftest import Running
from tests.ui.browser import ENTER, Browser
from tests.ui.test_history import api
from tests.ui.test_rights import sign_in
from tests.ui.test_service import versions
from tests.ui.test_services import register

__all__ = ["api"]

SECRET = "hush-hush"
_ALL = "document.body.innerHTML + document.title + document.querySelector('textarea')?.value"
#: Sentences that only a user who sees everything may read.
_CLAIMS = re.compile(
    r"healthy|is running|registered|exists|is stored|sidecar|No proxy|No calls|No rollout yet"
    r"|not found|is recorded|Nothing was|does not exist"
)


async def new_token(api: Running, **fields: str) -> dict[str, str]:
    """Create a token that may do everything."""
    body = {"Description": "ann", "Policies": [{"Name": "global-management"}], **fields}
    return await api.json("PUT", "/v1/acl/token", json=body, **by(MANAGEMENT))


async def show_secret(api: Running, browser: Browser, secret: str) -> None:
    """Open a key with a token, and begin a draft."""
    await api.json("PUT", "/v1/kv/k", data=SECRET, **by(MANAGEMENT))
    await browser.open(f"{api.url}/ui/#/keys/k")
    await browser.click("main input[type=password]")
    await browser.type(secret + ENTER)
    await browser.shows("Signed in as ann", ".account")
    await browser.click("textarea")
    await browser.type("!")
    assert f"{SECRET}!" in await browser.js(_ALL)


@pytest.mark.parametrize("rules", [None, 'key "other" { policy = "read" }'])
async def test_no_view_takes_hidden_data_for_none(
    api: Running, browser: Browser, rules: str | None
) -> None:
    await register(api, "api", "n1", "passing")
    await versions(api)
    await api.json("PUT", "/v1/mesh/rollouts/api", json={"New": "v2"})
    await api.json("PUT", "/v1/kv/k")
    await api.json("PUT", "/v1/session/create", json={"Node": "n1", "Checks": []})
    await turn_on(api)
    await browser.open(f"{api.url}/ui/")
    if rules:
        await sign_in(browser, await token(api, rules))
    await browser.shows("Live", "main")
    for place in (
        *("map", "map/api", "services", "services/api", "rollouts", "rollouts/api", "breakers"),
        *("intentions", "experiments", "changes", "changes?config", "keys", "keys/k", "nodes"),
        *("nodes/n1", "sessions", "tokens", "cluster"),
    ):
        calls = Proxy(place).report({"api": [OK]}, breakers=[breaker()]).encode()
        await api.json("PUT", "/v1/internal/mesh/report", data=calls, **by(MANAGEMENT))
        await browser.go(place)
        shown = await browser.shows(
            f"visible {'with this' if rules else 'without a'} token", "main"
        )
        assert not _CLAIMS.search(shown), (place, shown)


@pytest.mark.parametrize("text", [f"“{MANAGEMENT}”", "unknown"])
async def test_a_wrong_token_does_not_sign_in(api: Running, browser: Browser, text: str) -> None:
    await turn_on(api)
    await browser.open(f"{api.url}/ui/")
    await browser.click("main input[type=password]")
    await browser.type(text + ENTER)
    await browser.shows("not a valid token", "main form")
    await browser.shows("Not signed in", ".account")


async def test_all_data_goes_with_the_token(api: Running, browser: Browser) -> None:
    """Also without a network. The next user does not get the draft."""
    await turn_on(api)
    await show_secret(api, browser, (await new_token(api))["SecretID"])
    async with browser.offline():
        await browser.click(".account button")
        assert SECRET not in await browser.js(_ALL)
        assert await browser.js("document.querySelector('main button')") is None
    await sign_in(browser, MANAGEMENT)
    await browser.shows("Delete…", ".editor")
    assert await browser.js("document.querySelector('textarea').value") == SECRET


async def test_going_back_shows_no_data_of_the_old_token(api: Running, browser: Browser) -> None:
    """A browser may keep an earlier document. Chromium does not here, so the test sends events."""
    await turn_on(api)
    await show_secret(api, browser, (await new_token(api))["SecretID"])
    await browser.js("dispatchEvent(new PageTransitionEvent('pagehide', { persisted: true }))")
    await browser.js("sessionStorage.clear()")
    await browser.js("dispatchEvent(new PageTransitionEvent('pageshow', { persisted: true }))")
    assert SECRET not in await browser.js(_ALL)


async def test_a_deleted_token_signs_out(api: Running, browser: Browser) -> None:
    await turn_on(api)
    made = await new_token(api)
    await show_secret(api, browser, made["SecretID"])
    await api.json("DELETE", f"/v1/acl/token/{made['AccessorID']}", **by(MANAGEMENT))
    await browser.shows("Signed out", ".ended")
    assert SECRET not in await browser.js(_ALL)
    assert await browser.js("sessionStorage.getItem('raftreg-token')") is None


async def test_a_token_expires(
    api: Running, browser: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    """By the clock of the registry, and without a network by that of the browser."""
    await turn_on(api)
    await show_secret(api, browser, (await new_token(api, ExpirationTTL="1h"))["SecretID"])
    async with browser.offline():
        await browser.shows("No contact with the registry", "main")
        await browser.js("((now) => { Date.now = () => now() + 3_600_000; })(Date.now)")
        await browser.shows("Signed out: the token has expired", ".ended")
        assert SECRET not in await browser.js(_ALL)
    await show_secret(api, browser, (await new_token(api, ExpirationTTL="1m"))["SecretID"])
    wall = type(api.clock).wall
    monkeypatch.setattr(type(api.clock), "wall", lambda clock: wall(clock) + 61)
    await browser.shows("Signed out: the token has expired", ".ended")
    assert SECRET not in await browser.js(_ALL)
