"""Buttons that follow the token's permissions, and the name of the user, in a real browser."""

import pytest

from raftreg.core.access.records import Mode
from tests.server.access_rig import MANAGEMENT, by, let_anonymous, token, turn_on
from tests.server.conftest import Running
from tests.ui.browser import ENTER, Browser
from tests.ui.test_services import MARKUP

READ = """
service_prefix "" { policy = "read", intentions = "read" }
key_prefix "" { policy = "read" }
node_prefix "" { policy = "read" }
operator = "read"
"""
ENTRY = {"Kind": "service-defaults", "Name": "api", "Protocol": "http"}
DISABLED = "[...document.querySelectorAll('main button:disabled')].map((one) => one.textContent)"
AUTHOR = "input[name=author]"


async def sign_in(browser: Browser, secret: str) -> None:
    """Use a token from now on, as the page's own field does."""
    script = "import(new URL('api.js', document.querySelector('script').src))"
    await browser.js(f"{script}.then(({{ token }}) => token.set(arguments[0]))", secret)


async def test_a_button_names_the_missing_permission(api: Running, browser: Browser) -> None:
    """In each view that writes. A token that may write can use the same buttons."""
    await turn_on(api)
    await api.json("PUT", "/v1/config", json=ENTRY, **by(MANAGEMENT))
    start = {"New": "v2", "Filter": 'Service.Meta.version == "v2"'}
    await api.json("PUT", "/v1/mesh/rollouts/api", json=start, **by(MANAGEMENT))
    await api.json("PUT", "/v1/kv/limit", data="10", **by(MANAGEMENT))
    index = (await api.json("GET", "/v1/config/service-defaults/api", **by(MANAGEMENT)))[
        "ModifyIndex"
    ]
    reader = await token(api, READ)
    views = {
        f"changes/service-defaults/api/{index}": (
            "needs service:write for api",
            "Undo this change",
        ),
        "services/api": ("needs service:write for api", "Change the split"),
        "rollouts/api": ("needs service:write for api", "Pause"),
        "keys/limit": ("needs key:write for limit", "Delete…"),
        "intentions?source=web&destination=api": ("needs intention:write for api", "Deny"),
    }
    await browser.open(f"{api.url}/ui/")
    await sign_in(browser, reader)
    for view, (text, button) in views.items():
        await browser.js("location.hash = arguments[0]", f"#/{view}")
        await browser.shows(button, "main")
        await browser.shows(text, "main")
        assert any(button in one for one in await browser.js(DISABLED)), view
    await browser.js("location.hash = '#/rollouts/api'")
    await browser.shows("needs service:write for api", "main")
    await sign_in(browser, MANAGEMENT)
    await browser.until(lambda shown: "Pause" in shown and "needs" not in shown, "main")
    assert await browser.js(DISABLED) == []
    await browser.click("main .row button")
    await browser.shows("paused", "h1")


@pytest.mark.parametrize("rules", ["", READ])
async def test_the_first_screen_says_how_to_sign_in(
    api: Running, browser: Browser, rules: str
) -> None:
    """Also if look-ups need no token. Empty lists name the token as a possible cause."""
    await turn_on(api)
    await let_anonymous(api, rules)
    service = {"Node": "h", "Address": "127.0.0.1", "Service": {"Service": "shop"}}
    await api.json("PUT", "/v1/catalog/register", json=service, **by(MANAGEMENT))
    body = {"TemplatedPolicies": [{"TemplateName": "builtin/dns"}]}
    made = await api.json("PUT", "/v1/acl/token", json=body, **by(MANAGEMENT))
    await browser.open(f"{api.url}/ui/")
    await browser.shows("shop" if rules else "No service is visible", "main")
    await browser.shows("sudo raftreg invite --user NAME", "main")
    await sign_in(browser, made["SecretID"])
    await browser.js("location.hash = '#/keys'")
    await browser.shows("No key is visible", "main")
    await sign_in(browser, MANAGEMENT)
    await browser.js("location.hash = '#/tokens'")
    await browser.shows("builtin/dns", "main")


async def test_the_page_asks_once_who_writes(api: Running, browser: Browser) -> None:
    """Before the first change that has a history. Without an answer nothing is written."""
    await browser.open(f"{api.url}/ui/#/intentions?source=web&destination=api")
    await browser.js("localStorage.removeItem('raftreg-author')")
    await browser.shows("web may call api", ".answer")
    await browser.click(".answer + .row button")
    await browser.shows("Who is making this change?", "dialog")
    await browser.type("\ue00c")  # Escape
    await browser.shows("Not saved: You cancelled the change", ".card")
    assert await api.json("GET", "/v1/connect/intentions") == []
    await browser.click(".answer + .row button")
    await browser.shows("Who is making this change?", "dialog")
    await browser.click(AUTHOR)
    await browser.type(MARKUP + ENTER)
    await browser.shows("web may not call api", ".answer")
    await browser.click(".answer + .row button")
    await browser.shows("web may call api", ".answer")
    versions = await api.json("GET", "/v1/mesh/config/versions")
    assert [one["Author"] for one in versions] == [MARKUP, MARKUP]
    await browser.click("a[href='#/changes']")
    assert MARKUP in await browser.shows("service-intentions", "tbody")
    assert await browser.js("document.querySelector('main img')") is None


async def test_audit_mode_disables_nothing(api: Running, browser: Browser) -> None:
    """The registry only counts missing permissions then."""
    await turn_on(api, Mode.AUDIT)
    await api.json("PUT", "/v1/kv/limit", data="10", **by(MANAGEMENT))
    await browser.open(f"{api.url}/ui/#/keys/limit")
    await sign_in(browser, await token(api, READ))
    await browser.shows("2 bytes", ".editor")
    await browser.click("textarea")
    await browser.type("0")
    await browser.click("button.main:enabled")
    await browser.shows("Saved", ".editor")


async def test_signing_in_and_out(api: Running, browser: Browser) -> None:
    """The menu names the token. The list of tokens has no secret, not even the user's own."""
    await turn_on(api)
    wanted = {"Description": MARKUP, "Policies": [{"Name": "global-management"}]}
    made = await api.json("PUT", "/v1/acl/token", json=wanted, **by(MANAGEMENT))
    await browser.open(f"{api.url}/ui/#/tokens")
    await browser.shows("This view is not visible without a token", "main")
    await browser.click(".account button")
    await browser.click(".account input")
    await browser.type(made["SecretID"] + ENTER)
    await browser.shows(f"Signed in as {MARKUP}", ".account")
    assert "policy global-management" in await browser.shows(MARKUP, "tbody")
    assert made["SecretID"] not in await browser.js("document.body.innerHTML")
    await browser.click(".account button")
    await browser.shows("Not signed in", ".account")
    await browser.shows("This view is not visible without a token", "main")
    assert await browser.js("sessionStorage.getItem('raftreg-token')") is None
    await sign_in(browser, "unknown")
    await browser.shows("Signed out", ".ended")


async def test_sessions_and_no_tokens(api: Running, browser: Browser) -> None:
    """Without access control, nobody is asked to sign in."""
    await api.register("n1")
    session = {"Name": "backup", "Node": "n1", "TTL": "600s", "Checks": []}
    await api.json("PUT", "/v1/session/create", json=session)
    await browser.open(f"{api.url}/ui/#/sessions")
    assert "after 10 min without a renewal" in await browser.shows("backup", "tbody")
    await browser.click("a[href='#/tokens']")
    await browser.shows("Access control is off", "main")
    assert await browser.text(".account") == ""
