"""Intentions whose source names a datacenter, on a real server."""

from typing import Any

import pytest

from raftreg.core.commands import IntentionSet
from raftreg.core.datacenters.directory import ENTRY, Directory, Peer
from raftreg.core.limits import rules
from raftreg.core.state import State
from raftreg.model import ConfigEntry
from tests.server.config.test_intentions import PATH, allow, allowed
from tests.server.conftest import Running
from tests.support.callers import CALLERS, CASES, source


@pytest.fixture(autouse=True)
def _joined(api: Running) -> None:
    """This is west, and east may call `api`."""
    east = Peer(id="1", setting="dc1", trust_domain="east.consul", services=("api",))
    api.machine.state.config[ENTRY] = Directory(name="west", peers={"east": east}).entry(1)


def entry(*sources: dict[str, Any]) -> dict[str, Any]:
    """Return the entry of `api`."""
    return {"Kind": "service-intentions", "Name": "api", "Sources": list(sources)}


async def test_check_decides_by_name_and_datacenter(api: Running) -> None:
    for sources, admitted in CASES:
        await api.json("PUT", "/v1/config", json=entry(*sources))
        found = {f"{n}@{at}" for n, at in CALLERS if await allowed(api, f"peer:{at}/{n}", "api")}
        assert found == admitted, sources
        for local in ("web", "peer:west/web", "peer:local/default/web"):
            assert await allowed(api, local, "api") is ("web@local" in admitted)


async def test_check_needs_the_grant(api: Running) -> None:
    for peer, reason in (("east", "east has no grant for db"), ("north", "north is not joined")):
        found = await api.json("GET", f"{PATH}/check?source=peer:{peer}/web&destination=db")
        assert found == {"Allowed": False, "Reason": reason}


async def test_each_datacenter_has_its_own_intention_of_a_pair(api: Running) -> None:
    async def rows(path: str = PATH) -> list[tuple[str, str]]:
        found = await api.json("GET", path)
        found = found if isinstance(found, list) else next(iter(found.values()))
        return [(row.get("SourcePeer", ""), row["Action"]) for row in found]

    pair = {"SourceName": "admin", "DestinationName": "api", "Action": "allow"}
    by_id = f"{PATH}/{(await api.json('POST', PATH, json=pair))['ID']}"
    await allow(api, "peer:local/admin", "api")
    await allow(api, "peer:east/admin", "api")
    await allow(api, "peer:EAST/Admin", "api", "deny")
    await api.json("PUT", by_id, json=pair)
    every = [("east", "deny"), ("local", "allow"), ("", "allow")]
    assert await rows() == await rows(f"{PATH}/match?by=destination&name=api&peers") == every
    assert await rows(f"{PATH}/match?by=source&name=peer:west/admin") == every[1:]
    # A client that ignores SourcePeer must not admit east by the first row that it finds.
    assert await rows(f"{PATH}/match?by=destination&name=api") == [("east", "deny"), every[2]]
    exact = f"{PATH}/exact?source=peer:east/admin&destination=api"
    assert (await api.json("GET", exact))["SourcePeer"] == "east"
    await api.json("DELETE", by_id)
    assert await rows() == every[:2]
    await api.json("DELETE", exact)
    assert await rows() == [("local", "allow")]
    assert await rows(f"{PATH}/match?by=destination&name=api") == []
    assert (await api.ask("GET", exact))[0] == 404


async def test_mistakes_are_refused(api: Running) -> None:
    allows = {"Action": "allow"}
    twice = entry(source("web", "east", "allow"), source("web", "East", "deny"))
    for path, body, text in (
        ("/v1/config", twice, "more than once"),
        ("/v1/config", entry(source("web", "*", "deny")), "Sources[0].Peer"),
        (f"{PATH}/exact?source=peer:/web&destination=api", allows, "invalid"),
        (f"{PATH}/exact?source=peer:east/ops/web&destination=api", allows, "no effect"),
        (f"{PATH}/exact?source=web&destination=api", {**allows, "SourcePeer": "east"}, "needs"),
    ):
        status, found, _ = await api.ask("PUT", path, json=body)
        assert (status, text in found) == (400, True), found


async def test_the_writer_is_warned_of_an_unknown_datacenter(api: Running) -> None:
    sources = [source("web", peer, "deny") for peer in ("east", "West", "local", "dc1")]
    _, _, response = await api.ask("PUT", "/v1/config", json=entry(*sources))
    revision = response.headers["X-Consul-Index"]
    (text,) = (await api.json("GET", f"/v1/mesh/config/warnings?revision={revision}"))["Warnings"]
    assert "the Peer dc1 matches no caller" in text


def test_namesakes_do_not_hide_the_growth_of_an_entry(monkeypatch: pytest.MonkeyPatch) -> None:
    state, text = State(), "x" * 500
    sources = [{**source("web", peer, "deny"), "Description": text} for peer in ("a", "b")]
    row = ConfigEntry(kind="service-intentions", name="api", body={"Sources": sources})
    state.config[row.kind, row.name] = row
    monkeypatch.setattr(rules, "INTENTIONS_BYTES_MAX", 1200)
    third = IntentionSet(source="web", peer="c", destination="api", description=text)
    assert rules.intention_refusal(state, third) is not None
