"""The editor of keys in a real browser: it never overwrites what somebody else has written."""

from base64 import b64decode

from tests.server.conftest import Running
from tests.ui.browser import ENTER, ESCAPE, Browser
from tests.ui.test_services import MARKUP

SAVE = "button.main:enabled"


async def value_of(api: Running, key: str) -> str:
    """Return the value of a key."""
    (entry,) = await api.json("GET", f"/v1/kv/{key}")
    return b64decode(entry["Value"]).decode()


async def test_flags_and_ttl_survive_a_change(api: Running, browser: Browser) -> None:
    """From the first screen over the folder to the key."""
    await api.json("PUT", "/v1/kv/config/limit?flags=42&ttl=1h", data="10")
    await browser.open(f"{api.url}/ui/")
    await browser.shows("Keys", "header nav")
    await browser.click("a[href='#/keys']")
    await browser.shows("config/", ".list")
    await browser.click(".list a")
    await browser.shows("limit", ".list")
    await browser.click(".list a")
    await browser.shows("flags 42 · deleted 1h", ".editor")
    await browser.click("textarea")
    assert await browser.js("document.activeElement.spellcheck") is False  # it may use a service
    await browser.type("0")
    await browser.click(SAVE)
    await browser.shows("Saved", ".editor")
    (entry,) = await api.json("GET", "/v1/kv/config/limit")
    assert (entry["Value"], entry["Flags"], entry["TTL"]) == ("MTAw", 42, "1h0m0s")


async def test_the_flags_of_a_lock_survive_a_change(api: Running, browser: Browser) -> None:
    """Clients of Consul refuse a lock with others. JavaScript has no exact number for them."""
    flags = 0x2DDCCBC058A50C18
    await api.json("PUT", f"/v1/kv/lock?flags={flags}", data="1")
    await browser.open(f"{api.url}/ui/#/keys/lock")
    await browser.shows(f"flags {flags}", ".editor")
    await browser.click("textarea")
    await browser.type("0")
    await browser.click(SAVE)
    await browser.shows("Saved", ".editor")
    (entry,) = await api.json("GET", "/v1/kv/lock")
    assert (entry["Value"], entry["Flags"]) == ("MTA=", flags)


async def test_a_newer_value_is_not_overwritten(api: Running, browser: Browser) -> None:
    """The editor keeps the text, shows the newer value beside it, and lets the user decide."""
    await api.json("PUT", "/v1/kv/k", data="old")
    await browser.open(f"{api.url}/ui/#/keys/k")
    await browser.shows("3 bytes", ".editor")
    await browser.click("textarea")
    await browser.type("er")
    await api.json("PUT", "/v1/kv/k", data=MARKUP)
    shown = await browser.shows("Somebody has changed this key", "[role=alert]")
    assert MARKUP in shown
    assert await browser.js("document.querySelector('textarea').value") == "older"
    assert await browser.js(f"document.querySelector('{SAVE}')") is None
    assert await value_of(api, "k") == MARKUP
    await browser.click("[role=alert] button")
    await browser.click(SAVE)
    await browser.shows("Saved", ".editor")
    assert await value_of(api, "k") == "older"


async def test_text_that_is_typed_during_a_write_stays(api: Running, browser: Browser) -> None:
    """The answer can take seconds, for example without a leader."""
    await api.json("PUT", "/v1/kv/k", data="1")
    await browser.open(f"{api.url}/ui/#/keys/k")
    await browser.shows("1 byte", ".editor")
    await browser.js(
        "((send) => { window.fetch = (to, how) => how.method !== 'PUT' ? send(to, how)"
        " : new Promise((resolve) => { window.go = () => resolve(send(to, how)); }); })(fetch)"
    )
    await browser.click("textarea")
    await browser.type("2")
    await browser.click(SAVE)
    await browser.click("textarea")
    await browser.type("3")
    await browser.js("window.go()")
    await browser.shows("Saved", ".editor")
    assert await browser.js("document.querySelector('textarea').value") == "123"
    assert await value_of(api, "k") == "12"


async def test_a_key_is_made_and_deleted(api: Running, browser: Browser) -> None:
    """Its name may have any characters."""
    await browser.open(f"{api.url}/ui/#/keys")
    await browser.shows("No key is stored")
    await browser.click("input[name=name]")
    await browser.type("a b/ü?#%" + ENTER)
    await browser.shows("does not exist yet")
    await browser.click("textarea")
    await browser.type("1")
    await browser.click(SAVE)
    await browser.shows("Saved", ".editor")
    assert await api.json("GET", "/v1/kv/?keys") == ["a b/ü?#%"]
    await browser.shows("Delete…", ".editor")
    await browser.click("form .row button:last-child")
    await browser.click("button.danger")
    await browser.shows("does not exist yet")
    assert await api.json("GET", "/v1/kv/?keys") == []


async def test_binary_data_is_only_shown(api: Running, browser: Browser) -> None:
    """An editor for text would change them."""
    await api.json("PUT", "/v1/kv/k", data=b"\xff\x00")
    await browser.open(f"{api.url}/ui/#/keys/k")
    await browser.shows("ff 00", ".editor")
    assert await browser.js("document.querySelector('textarea')") is None


async def test_search_finds_keys_in_all_folders(api: Running, browser: Browser) -> None:
    """The list also tells the size of each value."""
    for key in ("app/db/Limit", "app/name", "other"):
        await api.json("PUT", f"/v1/kv/{key}", data="123")
    await browser.open(f"{api.url}/ui/#/keys")
    await browser.shows("3 bytes", ".list")
    await browser.type("/limit")
    assert "name" not in await browser.shows("app/db/Limit", ".list")
    assert await browser.js("location.hash") == "#/keys?filter=limit"
    await browser.send("refresh")
    assert "name" not in await browser.shows("app/db/Limit", ".list")
    await browser.type("/x")
    await browser.shows("No key matches this search", "main")


async def test_a_draft_stays(api: Running, browser: Browser) -> None:
    """While the user is in another view. Before a reload the browser asks."""
    asks = "!dispatchEvent(new Event('beforeunload', { cancelable: true }))"
    await browser.open(f"{api.url}/ui/#/keys/k")
    await browser.click("textarea")
    assert not await browser.js(asks)
    await browser.type("draft")
    await browser.go("sessions")
    assert await browser.js(asks)
    await browser.go("keys/k")
    await browser.click(SAVE)
    await browser.shows("Saved", ".outcome")
    assert (await value_of(api, "k"), await browser.js(asks)) == ("draft", False)


async def test_a_newer_value_is_not_deleted(api: Running, browser: Browser) -> None:
    """The question is about the value that the user has seen. Escape gives the focus back."""
    await api.json("PUT", "/v1/kv/k", data="old")
    await browser.open(f"{api.url}/ui/#/keys/k")
    await browser.press("Delete…")
    await browser.type(ESCAPE + ENTER)
    await api.json("PUT", "/v1/kv/k", data="newer")
    await browser.shows("5 bytes", ".editor")
    await browser.press("Delete this key")
    await browser.shows("Not deleted: the key has changed meanwhile", ".outcome")
    assert await value_of(api, "k") == "newer"
    await api.json("PUT", "/v1/kv/k", data="newest")
    await browser.until(lambda text: not text, ".outcome")


async def test_a_key_that_ends_with_a_slash(api: Running, browser: Browser) -> None:
    """Such a key is created, found in its folder, and deleted without the keys below it."""
    await api.json("PUT", "/v1/kv/dir/below")
    await browser.open(f"{api.url}/ui/#/keys")
    await browser.click("input[name=name]")
    await browser.type("dir/" + ENTER)
    await browser.press("Save")
    await browser.shows("Saved", ".outcome")
    assert await api.json("GET", "/v1/kv/?keys") == ["dir/", "dir/below"]
    await browser.go("keys")
    for text in ("dir/", "The key dir/ itself", "Delete…", "Delete this key"):
        await browser.press(text)
    await browser.shows("Deleted", ".outcome")
    assert await api.json("GET", "/v1/kv/?keys") == ["dir/below"]
