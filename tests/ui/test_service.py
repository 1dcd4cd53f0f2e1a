"""The view of one service in a real browser: checks, traffic, and data without a server."""

from typing import Any
from urllib.parse import quote

from msgspec.structs import replace

from raftreg.mesh.resilience.breaker import State
from raftreg.mesh.stats.instance_calls import InstanceRow
from raftreg.runtime.clock import SystemClock
from tests.mesh.report_stand import BAD, OK, Proxy, breaker
from tests.server.access_rig import MANAGEMENT, turn_on
from tests.server.conftest import Running, running
from tests.ui.browser import ENTER, TAB, Browser
from tests.ui.test_services import MARKUP, register

UNDO = ".routing .row > button:nth-of-type(2)"


async def test_why_an_instance_is_critical(api: Running, browser: Browser) -> None:
    """The output of the failing check is one click away, also by keyboard alone."""
    await register(api, "api", "n1", "passing")
    await register(api, "api", "n2", "critical")
    await browser.open(f"{api.url}/ui/")
    await browser.shows("1 service degraded")
    while await browser.js("document.activeElement.textContent") != "api":
        await browser.type(TAB)
    await browser.type(ENTER)
    first = await browser.shows("no database", ".checks tbody tr")
    assert "n2" in first
    await register(api, "api", "n2", "passing")
    await browser.shows("2 of 2 instances healthy", ".verdict")
    await api.json("PUT", "/v1/catalog/deregister", json={"Node": "n1"})
    await api.json("PUT", "/v1/catalog/deregister", json={"Node": "n2"})
    await browser.shows("not registered", ".verdict")


async def test_who_calls_a_service(api: Running, browser: Browser) -> None:
    """Rates, errors and durations have units. A service without instances is shown by its calls."""
    report = Proxy().report({"api": [OK] * 9 + [BAD], MARKUP: [OK]})
    await api.json("PUT", "/v1/internal/mesh/report", data=report.encode())
    await browser.open(f"{api.url}/ui/#/services/api")
    row = await browser.shows("web", ".columns tbody")
    assert "/s" in row
    assert "10 %" in row
    assert " ms" in row
    assert "called, but without an instance" in await browser.text(".verdict")
    await browser.click(".columns a")
    await browser.shows(MARKUP, ".columns tbody")


async def test_data_without_a_server(browser: Browser) -> None:
    """The page says since when the data is old, and is live again without a reload."""
    async with running(SystemClock()) as api:
        port = api.server.port
        for number in range(5):  # so that indexes of the next server, which is empty, are lower
            await api.json("PUT", f"/v1/kv/{number}")
        await register(api, "api", "n1", "critical")
        await browser.open(f"{api.url}/ui/#/services/api")
        await browser.shows("no database")
    await browser.shows("No contact with the registry since", "[role=alert]")
    assert "no database" in await browser.text(".checks")
    async with running(SystemClock(), http_port=port) as api:
        await register(api, "api", "n1", "passing")
        await browser.shows("1 of 1 instance healthy", ".verdict")
        assert await browser.text("[role=alert]") == ""


async def test_a_token_is_asked_for_once(api: Running, browser: Browser) -> None:
    """Without one, hidden rows are no empty registry. The token stays out of the address."""
    await register(api, "api", "n1", "passing")
    await turn_on(api)
    await browser.open(f"{api.url}/ui/")
    await browser.shows("No service is visible", "h1")
    await browser.click("input[type=password]")
    await browser.type(MANAGEMENT + ENTER)
    await browser.shows("All services are healthy", "h1")
    await browser.click("tbody a")
    await browser.shows("1 check passes", ".checks")
    assert MANAGEMENT not in await browser.js("location.href")
    assert await browser.js("document.querySelector('input[type=password]')") is None


def split(weight: int) -> dict[str, Any]:
    """A split between two versions; `weight` is the share of v2 in percent."""
    shares = {"v1": 100 - weight, "v2": weight}
    splits = [{"ServiceSubset": name, "Weight": share} for name, share in shares.items()]
    return {"Kind": "service-splitter", "Name": "api", "Splits": splits}


async def versions(api: Running, *weights: int) -> None:
    """Define both versions of "api", and write splits one after the other."""
    subsets = {name: {"Filter": f'Service.Meta.version == "{name}"'} for name in ("v1", "v2")}
    defaults = {"Kind": "service-defaults", "Name": "api", "Protocol": "http"}
    resolver = {"Kind": "service-resolver", "Name": "api", "Subsets": subsets}
    for entry in (defaults, resolver, *map(split, weights)):
        headers = {"X-Raftreg-Author": quote(MARKUP)}
        assert await api.json("PUT", "/v1/config", json=entry, headers=headers) is True


async def shares(api: Running) -> list[float]:
    """Return the present shares of v1 and v2."""
    entry = await api.json("GET", "/v1/config/service-splitter/api")
    return [leg["Weight"] for leg in entry["Splits"]]


async def undo(browser: Browser) -> None:
    """Undo the last change of the routing."""
    await browser.click(UNDO)
    await browser.click(".asking .danger")


async def test_a_new_version_is_taken_back(api: Running, browser: Browser) -> None:
    """The button says what it restores. It does not undo a change that the user has not seen."""
    await versions(api, 10, 20)
    await browser.open(f"{api.url}/ui/#/services/api")
    await browser.shows("Undo: set v1 90 %, v2 10 %", ".routing")
    text = await browser.text(".routing")
    assert "v2 20 %" in text
    assert MARKUP in text
    assert "split changed: v1 80 %, v2 20 %" in text
    await undo(browser)
    await browser.shows("v2 10 %", ".split")
    assert await shares(api) == [90, 10]
    await browser.shows("Undo: set v1 100 %, v2 0 %", ".routing")
    await undo(browser)
    await browser.shows("v2 0 %", ".split")
    assert await shares(api) == [100, 0]


async def test_a_first_split_is_not_deleted_from_the_changes(
    api: Running, browser: Browser
) -> None:
    """Without the split the new version would get the calls of all its instances."""
    await versions(api, 10)
    await browser.open(f"{api.url}/ui/#/changes")
    assert "created: v1 90 %, v2 10 %" in await browser.shows("service-splitter", "tbody tr")
    await browser.click("tbody tr a")
    assert "Undo this change" not in await browser.shows("Undo it on the page of api", "main")
    await browser.click("section .row a")
    await browser.shows("Undo: set v1 100 %, v2 0 %", ".routing")


async def test_a_version_that_a_rollout_took_back(api: Running, browser: Browser) -> None:
    """One click must not bring it back: the page leads to the rollout instead."""
    await versions(api)
    await api.json("PUT", "/v1/mesh/rollouts/api", json={"New": "v2"})
    await api.json("PUT", "/v1/mesh/rollouts/api/undo")
    await browser.open(f"{api.url}/ui/#/services/api")
    await browser.shows("A rollout made the last change", ".routing")
    assert "Undo" not in await browser.text(".routing")


async def test_a_split_is_changed(api: Running, browser: Browser) -> None:
    """The other version gets the rest. A newer split is not overwritten."""
    await register(api, "api", "n1", "passing", Meta={"version": "v1"})
    await versions(api, 10)
    await browser.open(f"{api.url}/ui/#/services/api")
    await browser.shows("Change the split", ".routing")
    await browser.click(".routing .row > button")
    form = await browser.shows("no healthy instance", ".shares")
    assert "1 healthy instance" in form
    await browser.click(".shares label:nth-child(2) input")
    await browser.js("document.activeElement.select()")
    await browser.type("40")
    assert await browser.js("document.querySelector('.shares input').value") == "60"
    await api.json("PUT", "/v1/config", json=split(30))
    await browser.shows("Somebody has changed the split meanwhile", ".shares")
    await browser.click(".shares .note button")
    await browser.until(lambda text: "Somebody" not in text and "v2" in text, ".shares")
    await browser.click(".shares label:nth-child(2) input")
    await browser.js("document.activeElement.select()")
    await browser.type("40" + ENTER)
    await browser.shows("v2 40 %", ".split")
    assert await shares(api) == [60, 40]


async def test_the_undo_moves_no_button(api: Running, browser: Browser) -> None:
    """The undo is loaded after the card."""
    await versions(api, 10)
    await browser.open(f"{api.url}/ui/#/services/api")
    await browser.shows("Undo: set", ".routing")
    left = "document.querySelector('.routing button').offsetLeft"
    with_undo = await browser.js(left)
    await browser.js(f"document.querySelector('{UNDO}').style.display = 'none'")
    assert await browser.js(left) == with_undo


async def test_the_first_split_of_a_service(api: Running, browser: Browser) -> None:
    """Only HTTP calls can be split, so the user must know that the service speaks it."""
    await versions(api)
    await api.json("DELETE", "/v1/config/service-defaults/api")
    await browser.open(f"{api.url}/ui/#/services/api")
    await browser.shows("Split the calls", ".routing")
    await browser.click(".routing .row > button")
    await browser.shows("api speaks HTTP", ".shares")
    await browser.click(".shares input[type=checkbox]")
    await browser.click(".shares .main")
    await browser.shows("v1 100 %", ".split")
    defaults = await api.json("GET", "/v1/config/service-defaults/api")
    assert defaults["Protocol"] == "http"


async def test_a_subset_for_the_first_split(api: Running, browser: Browser) -> None:
    """Its name has no dots, unlike most versions: names of subsets are parts of DNS names."""
    await api.register("n1", "api", Service={"Meta": {"version": "1.2.3"}})
    report = Proxy().report({"api": [OK]})
    await api.json("PUT", "/v1/internal/mesh/report", data=report.encode())
    await browser.open(f"{api.url}/ui/#/services/api")
    await browser.shows("Split the calls", "main")
    await browser.click(".row.spread > span > button")
    command = await browser.shows("raftreg mesh split", ".command")
    subset = """--subset '1-2-3=Service.Meta.version == "1.2.3"'"""
    assert command == f"raftreg mesh split api 1-2-3=10 {subset}"


async def test_versions_become_subsets(api: Running, browser: Browser) -> None:
    """A service without a resolver and without calls is split by keyboard."""
    for node, version in (("n1", "v1"), ("n2", "2.0")):
        await register(api, "api", node, "passing", Meta={"version": version})
    await browser.open(f"{api.url}/ui/#/services/api")
    await browser.press("Split the calls…")
    assert (await browser.shows("defines subsets", ".shares")).count("1 healthy instance") == 2
    await browser.js("document.querySelector('.shares input').select()")
    await browser.type(f"10{TAB}{TAB} {ENTER}")
    await browser.shows("2-0 10 %", ".split")
    await browser.shows("Saved", ".routing .outcome")
    resolver = await api.json("GET", "/v1/config/service-resolver/api")
    assert {name: each["Filter"] for name, each in resolver["Subsets"].items()} == {
        "v1": 'Service.Meta.version == "v1"',
        "2-0": 'Service.Meta.version == "2.0"',
    }


async def test_an_instance_that_is_gone_for_good(api: Running, browser: Browser) -> None:
    """The page asks before it removes the instance, and names the command that does the same."""
    await register(api, "api", "n1", "critical")
    await register(api, "api", "n2", "passing")
    await browser.open(f"{api.url}/ui/#/services/api")
    await browser.shows("Deregister", ".checks")
    await browser.click(".gone summary")
    await browser.shows("raftreg services deregister api --node n1", ".gone")
    await browser.click(".gone button")
    await browser.click(".gone .danger")
    await browser.shows("1 of 1 instance healthy", ".verdict")
    assert "n1" not in await browser.text(".checks")


async def test_an_instance_with_an_agent(api: Running, browser: Browser) -> None:
    """The agent would register it again, so the page names the command for its host."""
    check = {"node": "n1", "check_id": "c", "name": "c", "status": "critical", "service_id": "api"}
    host = {
        "type": "node-sync",
        "node": {"name": "n1", "address": "10.0.0.1", "id": "", "datacenter": "dc1"},
        "services": [{"node": "n1", "id": "api", "name": "api", "port": 80}],
        "checks": [check],
        "full": True,
    }
    assert await api.json("PUT", "/v1/internal/node-sync", json=host) is True
    lease = {"nodes": [{"name": "n1", "digest": "", "ttl_s": 600}], "sessions": []}
    await api.json("PUT", "/v1/internal/renew", json=lease)
    await browser.open(f"{api.url}/ui/#/services/api")
    await browser.shows("Deregister", ".checks")
    await browser.click(".gone summary")
    assert "--node" not in await browser.shows("raftreg services deregister api", ".gone")
    assert await browser.js("document.querySelector('.gone button')") is None


async def test_which_version_and_instance_fails(api: Running, browser: Browser) -> None:
    """Calls are shown by part of the split and by instance, with open breakers of callers."""
    await versions(api, 20)
    await register(api, "api", "n1", "passing")
    await register(api, "api", "n2", "passing")
    report = replace(
        Proxy().report({"api": [OK, BAD]}, breakers=[breaker(State.OPEN)]),
        instances=(
            calls("v1.api.default.default.dc1", "n1/api", errors=0),
            calls("v2.api.default.default.dc1", "n2/api-sidecar-proxy", errors=20),
        ),
    )
    await api.json("PUT", "/v1/internal/mesh/report", data=report.encode())
    await browser.open(f"{api.url}/ui/#/services/api")
    await browser.shows("20 % errors", ".split li:nth-child(2)")
    assert "0 % errors" in await browser.text(".split li:nth-child(1)")
    assert "0 % errors" in await browser.text(".checks tbody tr:nth-child(1)")
    assert "20 % errors" in await browser.text(".checks tbody tr:nth-child(2)")
    assert "1 of 1 breaker open" in await browser.text(".columns tbody")


def calls(target: str, instance: str, *, errors: int) -> InstanceRow:
    """Return 100 calls to an instance."""
    return InstanceRow(
        service="api", target=target, instance=instance, calls=100, errors=errors, busy_us=1000
    )


async def test_an_undo_warns_before_it_cuts_calls_off(api: Running, browser: Browser) -> None:
    await register(api, "api", "n1", "critical", Meta={"version": "v1"})
    await register(api, "api", "n2", "passing", Meta={"version": "v2"})
    await versions(api, 50)
    await browser.open(f"{api.url}/ui/#/services/api")
    await browser.press("Undo: set v1 100 %, v2 0 %…")
    assert "back to" not in await browser.shows("Calls to api would fail", ".routing")
    assert await shares(api) == [50, 50]


async def test_why_a_split_has_no_undo(api: Running, browser: Browser) -> None:
    await versions(api, 100)
    await browser.open(f"{api.url}/ui/#/services/api")
    assert "raftreg mesh split api" in await browser.shows("No undo is available", ".routing")


async def test_a_subset_with_a_failover(api: Running, browser: Browser) -> None:
    await versions(api, 10)
    resolver = await api.json("GET", "/v1/config/service-resolver/api")
    resolver["Failover"] = {"v2": {"ServiceSubset": "v1"}}
    assert await api.json("PUT", "/v1/config", json=resolver) is True
    await browser.open(f"{api.url}/ui/#/services/api")
    await browser.press("Change the split…")
    await browser.shows("its calls go to its failover", ".shares label:nth-child(2)")
    assert (await browser.text(".shares label")).endswith("its calls fail")


async def test_typed_weights_outlive_the_view(api: Running, browser: Browser) -> None:
    """The draft keeps its base, so that it replaces no newer split. Cancel drops the draft."""
    weights = "[...document.querySelectorAll('.shares input')].map((each) => each.value)"
    await versions(api, 10)
    await browser.open(f"{api.url}/ui/#/services/api")
    await browser.press("Change the split…")
    await browser.shows("v2", ".shares")
    await browser.js("document.querySelector('.shares input').select()")
    await browser.type("65")
    await browser.go("nodes")
    await api.json("PUT", "/v1/config", json=split(30))
    await browser.go("services/api")
    await browser.shows("Somebody has changed the split", ".shares")
    assert await browser.js(weights) == ["65", "35"]
    await browser.press("Cancel")
    await browser.press("Change the split…")
    await browser.shows("v2", ".shares")
    assert await browser.js(weights) == ["70", "30"]
