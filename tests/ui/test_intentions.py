"""The view of intentions in a real browser."""

from tests.server.conftest import Running
from tests.ui.browser import ENTER, TAB, Browser


async def test_may_web_call_api(api: Running, browser: Browser) -> None:
    """The answer and the list follow a change at once. Other rules of the called service stay."""
    other = {"Name": "shop", "Action": "allow", "Description": "for orders"}
    entry = {"Kind": "service-intentions", "Name": "api", "Sources": [other]}
    assert await api.json("PUT", "/v1/config", json=entry) is True
    await browser.open(f"{api.url}/ui/#/intentions")
    await browser.shows("for orders", "tbody")
    await browser.click("input[name=source]")
    await browser.type("we")
    entry["Sources"] = [other | {"Description": "for carts"}]
    assert await api.json("PUT", "/v1/config", json=entry) is True
    await browser.shows("for carts", "tbody")  # what was typed stays
    await browser.type("b" + TAB + "api" + ENTER)
    await browser.shows("web may call api", ".answer")
    await browser.click(".answer + .row button")
    await browser.shows("web may not call api", ".answer")
    await browser.shows("denied", "tbody")
    found = await api.json("GET", "/v1/config/service-intentions/api")
    assert {one["Name"]: one["Action"] for one in found["Sources"]} == {
        "shop": "allow",
        "web": "deny",
    }
    await browser.click(".answer + .row button:last-child")
    await browser.shows("web may call api", ".answer")
    found = await api.json("GET", "/v1/config/service-intentions/api")
    assert [one["Description"] for one in found["Sources"]] == ["for carts"]


async def test_the_rule_of_one_datacenter_leaves_those_of_others(
    api: Running, browser: Browser
) -> None:
    async def actions() -> dict[str, str]:
        found = await api.json("GET", "/v1/config/service-intentions/api")
        return {one.get("Peer", ""): one["Action"] for one in found["Sources"]}

    sources = [{"Name": "web", "Peer": "east", "Action": "deny"}]
    entry = {"Kind": "service-intentions", "Name": "api", "Sources": sources}
    assert await api.json("PUT", "/v1/config", json=entry) is True
    await browser.open(f"{api.url}/ui/#/intentions?source=web&destination=api")
    await browser.shows("web in east", "tbody")
    await browser.shows("web may call api", ".answer")
    await browser.click(".answer + .row button")
    await browser.shows("web may not call api", ".answer")
    assert await actions() == {"east": "deny", "": "deny"}
    await browser.click("input[name=peer]")
    await browser.type("local" + ENTER)
    await browser.shows("web in this datacenter may not call api", ".answer")
    await browser.click(".answer + .row button")
    await browser.shows("web in this datacenter may call api", ".answer")
    assert await actions() == {"east": "deny", "": "deny", "local": "allow"}
    await browser.click("tbody a")
    await browser.shows("east is not joined", ".answer")
    await browser.click(".answer + .row button")
    await browser.shows("web in this datacenter", "tbody tr:first-child")
    assert await actions() == {"": "deny", "local": "allow"}


async def test_a_name_in_another_letter_case(api: Running, browser: Browser) -> None:
    """The stored rule is changed, and keeps its spelling."""
    sources = [{"Name": "Foo", "Action": "deny"}]
    entry = {"Kind": "service-intentions", "Name": "Bar", "Sources": sources}
    assert await api.json("PUT", "/v1/config", json=entry) is True
    await browser.open(f"{api.url}/ui/#/intentions?source=foo&destination=bar")
    await browser.press("Allow these calls")
    await browser.shows("foo may call bar", ".answer")
    await browser.shows("Saved", ".outcome")
    (rule,) = await api.json("GET", "/v1/connect/intentions")
    assert (rule["SourceName"], rule["DestinationName"], rule["Action"]) == ("Foo", "Bar", "allow")


async def test_a_mistyped_name_is_pointed_out(api: Running, browser: Browser) -> None:
    await api.register("n1", "api")
    await browser.open(f"{api.url}/ui/#/intentions?source=wbe&destination=API")
    await browser.shows("No service wbe is registered", ".missing")
    assert await browser.js("document.querySelectorAll('.missing').length") == 1


async def test_an_answer_for_a_wildcard_names_its_exceptions(
    api: Running, browser: Browser
) -> None:
    """A rule that agrees is no exception, nor is one that an earlier rule overrides."""
    for source, destination, action in (
        ("web", "api", "allow"),
        ("cart", "api", "deny"),
        ("*", "api", "deny"),
        ("*", "db", "deny"),
        ("shop", "*", "allow"),
    ):
        path = f"/v1/connect/intentions/exact?source={source}&destination={destination}"
        await api.json("PUT", path, json={"Action": action})
    await browser.open(f"{api.url}/ui/#/intentions")
    await browser.shows("Rules")
    for pair, answer in (
        ("source=*&destination=api", "* may not call api, but web may call api."),
        ("source=web&destination=*", "web may call *, but web may not call db."),
        ("source=shop&destination=api", "shop may not call api."),
    ):
        await browser.go(f"intentions?{pair}")
        await browser.shows(answer, ".answer")
