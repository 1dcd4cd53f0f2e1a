"""The page says that a change of an owned entry will be undone, and keeps the owner."""

from typing import Any

from raftreg.core.config.owners import OWNER, owner_of
from tests.server.conftest import Running
from tests.ui.browser import Browser
from tests.ui.test_changes import UNDO
from tests.ui.test_service import shares, split, undo, versions

KEPT = "is kept in the files of platform: their next write will undo this change."


async def change(api: Running, kind: str, **fields: Any) -> int:
    """Change an entry of api, give it an owner, and return the revision."""
    status, entry, _ = await api.ask("GET", f"/v1/config/{kind}/api")
    entry = entry if status == 200 else {"Kind": kind, "Name": "api"}
    await api.json("PUT", "/v1/config", json=entry | {"Meta": {OWNER: "platform"}} | fields)
    return api.machine.state.config[kind, "api"].modify_index


def owner(api: Running, kind: str) -> str:
    """Return the owner of an entry of api."""
    return owner_of(api.machine.state.config.body(kind, "api"))


async def test_an_intention(api: Running, browser: Browser) -> None:
    await change(api, "service-intentions", Sources=[{"Name": "shop", "Action": "allow"}])
    await browser.open(f"{api.url}/ui/#/intentions?source=web&destination=api")
    await browser.shows("web may call api", ".answer")
    await browser.shows("service-intentions: the files of platform", ".owner")
    await browser.click(".answer + .row button")
    await browser.shows(f"service-intentions api {KEPT}", ".card")
    assert owner(api, "service-intentions") == "platform"


async def test_a_split_before_it_is_saved_and_its_undo(api: Running, browser: Browser) -> None:
    await versions(api, 10)
    await change(api, "service-splitter", Splits=split(20)["Splits"])
    await browser.open(f"{api.url}/ui/#/services/api")
    await browser.shows("Undo: set", ".routing")
    await browser.shows("service-splitter: the files of platform", ".owner")
    await undo(browser)
    await browser.shows(f"service-splitter api {KEPT}", ".routing")
    await browser.shows("v2 10 %", ".split")
    await browser.click(".routing .row > button")
    await browser.shows("v2", ".shares")
    await browser.click(".shares label:nth-child(2) input")
    await browser.js("document.activeElement.select()")
    await browser.type("40")
    await browser.shows(f"service-splitter api {KEPT}", ".shares")
    assert await shares(api) == [90, 10]
    await browser.click(".shares .main")
    await browser.shows("v2 40 %", ".split")
    assert owner(api, "service-splitter") == "platform"


async def test_a_first_split_gets_the_owner_of_the_resolver(api: Running, browser: Browser) -> None:
    await versions(api)
    await change(api, "service-resolver")
    await browser.open(f"{api.url}/ui/#/services/api")
    await browser.shows("Split the calls", ".routing")
    await browser.click(".routing .row > button")
    await browser.shows("service-splitter api now belongs to platform", ".shares")
    await browser.click(".shares .main")
    await browser.shows("v1 100 %", ".split")
    assert owner(api, "service-splitter") == "platform"


async def test_the_question_before_an_undo(api: Running, browser: Browser) -> None:
    await versions(api)
    await change(api, "service-resolver", ConnectTimeout="3s")
    await browser.open(f"{api.url}/ui/#/services/api")
    await browser.shows("Undo the last change", ".routing")
    await browser.click(".routing .row > button:nth-of-type(2)")
    await browser.shows(f"service-resolver api {KEPT}", ".routing .row")
    await browser.click(".asking .danger")
    await browser.shows("Undone", ".routing")
    assert owner(api, "service-resolver") == "platform"


async def test_the_undo_of_a_change(api: Running, browser: Browser) -> None:
    """The undone change has also set the owner."""
    await change(api, "service-defaults", Protocol="http", Meta={})
    revision = await change(api, "service-defaults", Protocol="grpc")
    await change(api, "service-defaults", MutualTLSMode="strict")
    await browser.open(f"{api.url}/ui/#/changes/service-defaults/api/{revision}")
    await browser.shows("Undo this change")
    await browser.shows("service-defaults: the files of platform", ".owner")
    await browser.click(UNDO)
    await browser.shows(f"service-defaults api {KEPT}")
    assert api.machine.state.config.protocol("api") == "grpc"
    await browser.press("Undo it")
    await browser.shows("Undone", ".outcome")
    assert api.machine.state.config.protocol("api") == "http"
    assert owner(api, "service-defaults") == "platform"
    revision = await change(api, "service-defaults", Meta={OWNER: "others"})
    await browser.open(f"{api.url}/ui/#/changes/service-defaults/api/{revision}")
    await browser.shows("Only the owner was changed")


async def test_the_undo_of_a_first_split_keeps_the_owner(api: Running, browser: Browser) -> None:
    await versions(api)
    await change(api, "service-splitter", Splits=split(30)["Splits"])
    await browser.open(f"{api.url}/ui/#/services/api")
    await undo(browser)
    await browser.shows("v2 0 %", ".split")
    assert owner(api, "service-splitter") == "platform"
