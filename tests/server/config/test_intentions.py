"""/v1/connect/intentions on a real server."""

import asyncio
from datetime import UTC, datetime, timedelta
from typing import Any

from tests.server.conftest import Running

PATH = "/v1/connect/intentions"


async def allow(api: Running, source: str, destination: str, action: str = "allow") -> None:
    """Writes an intention of a pair."""
    pair = f"source={source}&destination={destination}"
    assert await api.json("PUT", f"{PATH}/exact?{pair}", json={"Action": action}) is True


async def allowed(api: Running, source: str, destination: str) -> bool:
    """Asks for one pair."""
    answer = await api.json("GET", f"{PATH}/check?source={source}&destination={destination}")
    return bool(answer["Allowed"])


async def test_the_most_exact_intention_decides(api: Running) -> None:
    """Precedence goes by destination first; without any intention a call is allowed."""
    assert await allowed(api, "web", "db")
    steps = [("*", "*", "deny"), ("web", "*", "allow"), ("*", "db", "deny"), ("web", "db", "allow")]
    for source, destination, action in steps:
        await allow(api, source, destination, action)
        assert await allowed(api, "web", "db") is (action == "allow")
    rows = await api.json("GET", PATH)
    assert [(row["SourceName"], row["Precedence"]) for row in rows] == [
        ("web", 9),
        ("*", 8),
        ("web", 6),
        ("*", 5),
    ]


async def test_intentions_by_id(api: Running) -> None:
    """Created, read, changed and deleted, as clients of the older API do."""
    body = {
        "SourceName": "web",
        "DestinationName": "db",
        "SourceType": "consul",
        "Action": "allow",
        "Description": "why",
        "Meta": {"a": "b"},
    }
    made = (await api.json("POST", PATH, json=body))["ID"]
    found = await api.json("GET", f"{PATH}/{made}")
    assert found.items() >= (body | {"ID": made, "Precedence": 9, "SourceNS": "default"}).items()
    assert found["CreatedAt"] == found["UpdatedAt"]
    created = datetime.fromisoformat(found["CreatedAt"])
    assert abs(datetime.now(UTC) - created) < timedelta(hours=1)
    status, text, _ = await api.ask("POST", PATH, json=body)
    assert (status, text) == (400, "duplicate intention found: web => db")
    assert await api.json("PUT", f"{PATH}/{made}", json=found | {"Action": "deny"}) == {"ID": made}
    changed = await api.json("GET", f"{PATH}/{made}")
    assert (changed["Action"], changed["CreatedAt"]) == ("deny", found["CreatedAt"])
    status, _, _ = await api.ask("DELETE", f"{PATH}/{made}")
    assert status == 200
    status, text, _ = await api.ask("GET", f"{PATH}/{made}")
    assert (status, text) == (404, "Intention not found")
    assert await api.json("GET", "/v1/config/service-intentions") == []


async def test_every_namespace_is_the_only_one(api: Running) -> None:
    """Programs for Consul name namespaces also where there are none."""
    body = {
        "SourceNS": "eng",
        "SourcePartition": "x",
        "SourceName": "web",
        "DestinationNS": "eng",
        "DestinationName": "db",
        "Action": "deny",
    }
    made = (await api.json("POST", PATH, json=body))["ID"]
    assert not await allowed(api, "web", "db")
    assert not await allowed(api, "eng/web", "x/eng/db")
    found = await api.json("GET", f"{PATH}/match?by=source&name=eng/web")
    assert [row["SourceNS"] for row in found["eng/web"]] == ["default"]
    assert await api.json("DELETE", f"{PATH}/{made}") is True


async def test_letter_case_of_names_opens_no_way_around(api: Running) -> None:
    """Services are found in any letter case, so a deny counts in any."""
    await allow(api, "Web", "Db", "deny")
    assert not await allowed(api, "web", "db")
    for by, name in (("source", "web"), ("destination", "DB")):
        found = await api.json("GET", f"{PATH}/match?by={by}&name={name}")
        assert [row["SourceName"] for row in found[name]] == ["Web"]
    # There is one intention for the pair: the next write replaces it.
    await allow(api, "web", "db", "allow")
    assert await allowed(api, "Web", "Db")
    (only,) = await api.json("GET", PATH)
    assert (only["SourceName"], only["DestinationName"], only["Action"]) == ("Web", "Db", "allow")
    assert await api.json("DELETE", f"{PATH}/exact?source=WEB&destination=DB") is True
    assert await api.json("GET", PATH) == []


async def test_an_entry_has_one_source_for_a_name_in_any_letter_case(api: Running) -> None:
    sources = [{"Name": "Web", "Action": "deny"}, {"Name": "web", "Action": "allow"}]
    entry = {"Kind": "service-intentions", "Name": "db", "Sources": sources}
    status, text, _ = await api.ask("PUT", "/v1/config", json=entry)
    assert (status, "more than once" in text) == (400, True)


async def test_unknown_and_malformed_ids(api: Running) -> None:
    """An unknown id gives 404, a text that is no UUID gives 400."""
    nobody = "11111111-2222-3333-4444-555555555555"
    body = {"SourceName": "a", "DestinationName": "b", "Action": "allow"}
    for method, path, expected in (
        ("GET", nobody, 404),
        ("PUT", nobody, 404),
        ("DELETE", nobody, 200),
        ("GET", "nonsense", 400),
        ("GET", "exact?source=a&destination=b", 404),
        ("DELETE", "exact?source=a&destination=b", 200),
        ("GET", "exact?source=a", 400),
        ("GET", "match?by=source", 400),
        ("GET", "match?by=side&name=a", 400),
        ("GET", "check?source=a&destination=team/b", 200),
    ):
        sent = body if method == "PUT" else None
        status, text, _ = await api.ask(method, f"{PATH}/{path}", json=sent)
        assert status == expected, (method, path, text)


async def test_an_entry_and_its_intentions_are_one(api: Running) -> None:
    """Sources of a service-intentions entry are intentions, and the other way round."""
    sources = [{"Name": "*", "Action": "deny"}, {"Name": "web", "Action": "allow"}]
    entry = {"Kind": "service-intentions", "Name": "db", "Sources": sources, "Meta": {"m": "n"}}
    await api.json("PUT", "/v1/config", json=entry)
    await allow(api, "api", "db")
    rows = (await api.json("GET", "/v1/config/service-intentions/db"))["Sources"]
    assert [(row["Name"], row["Precedence"]) for row in rows] == [("web", 9), ("api", 9), ("*", 8)]
    found = await api.json("GET", f"{PATH}/exact?source=web&destination=default/db")
    assert (found["Action"], found["Meta"], found.get("ID")) == ("allow", {"m": "n"}, None)
    for name in ("web", "api", "*"):
        path = f"{PATH}/exact?source={name}&destination=db"
        assert await api.json("DELETE", path) is True
    status, _, _ = await api.ask("GET", "/v1/config/service-intentions/db")
    assert status == 404


async def test_matches_are_grouped_by_the_name_that_was_asked_for(api: Running) -> None:
    """Each name as it was sent, its intentions with those that decide first."""
    for source, destination in (("web", "db"), ("*", "*"), ("web", "*"), ("api", "db")):
        await allow(api, source, destination)
    found = await api.json("GET", f"{PATH}/match?by=destination&name=db&name=default/cache")
    pairs = {
        name: [(row["SourceName"], row["DestinationName"]) for row in rows]
        for name, rows in found.items()
    }
    everyone = [("web", "*"), ("*", "*")]
    assert pairs == {"db": [("api", "db"), ("web", "db"), *everyone], "default/cache": everyone}
    found = await api.json("GET", f"{PATH}/match?by=source&name=api")
    assert [row["DestinationName"] for row in found["api"]] == ["db", "*"]


async def test_permissions_are_not_decided_by_names(api: Running) -> None:
    """An intention with permissions does not allow the whole connection."""
    await api.json("PUT", "/v1/config", json={**_HTTP, "Name": "db"})
    permission = {"Action": "allow", "HTTP": {"PathPrefix": "/read", "Methods": ["get"]}}
    path = f"{PATH}/exact?source=web&destination=db"
    await api.json("PUT", path, json={"Permissions": [permission]})
    assert not await allowed(api, "web", "db")
    found = await api.json("GET", path)
    assert found["Permissions"][0]["HTTP"]["Methods"] == ["GET"]
    both = {"Permissions": [permission], "Action": "allow"}
    status, text, _ = await api.ask("PUT", path, json=both)
    assert (status, "Action must be omitted" in text) == (400, True)


_HTTP: dict[str, Any] = {"Kind": "service-defaults", "Protocol": "http"}


async def test_an_intention_wakes_watchers(api: Running) -> None:
    """Proxies wait for changes of the intentions for their service."""
    path = f"{PATH}/match?by=destination&name=db"
    index = await api.index(path)
    async with asyncio.TaskGroup() as tasks:
        waiting = tasks.create_task(api.json("GET", f"{path}&index={index}&wait=60s"))
        await api.waiting(1)
        await allow(api, "web", "db")
    assert len(waiting.result()["db"]) == 1


async def test_lists_are_filtered(api: Running) -> None:
    """`filter` selects by the fields of an intention."""
    await allow(api, "web", "db")
    await allow(api, "api", "db", "deny")
    rows = await api.json("GET", PATH, params={"filter": "Action==deny and SourceName==api"})
    assert len(rows) == 1
