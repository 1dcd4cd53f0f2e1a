"""/v1/mesh/config on a real server: versions, restores, several entries at once."""

import asyncio
from typing import Any
from urllib.parse import quote

import pytest

from tests.server.conftest import Running

ANN = {"X-Raftreg-Author": "ann@host", "X-Raftreg-Message": quote("für später")}
DEFAULTS, SPLITTER = ("/v1/mesh/config/service-" + kind for kind in ("defaults", "splitter"))


async def write(api: Running, **body: Any) -> int:
    """Writes an entry as Ann does; gives its index."""
    status, text, answer = await api.ask("PUT", "/v1/config", json=body, headers=ANN)
    assert (status, text) == (200, True)
    return int(answer.headers["X-Consul-Index"])


async def batch(api: Running, *operations: Any, query: str = "") -> tuple[int, Any]:
    """Sends a batch; gives status and answer."""
    body = {"Operations": list(operations)}
    status, answer, _ = await api.ask("PUT", f"/v1/mesh/config{query}", json=body, headers=ANN)
    return status, answer


def split(weight: int, **more: Any) -> dict[str, Any]:
    """A splitter that sends so many percent to the subset v2."""
    splits = [
        {"Weight": 100 - weight, "ServiceSubset": "v1"},
        {"Weight": weight, "ServiceSubset": "v2"},
    ]
    return {"Kind": "service-splitter", "Name": "web", "Splits": splits, **more}


HTTP = {"Kind": "service-defaults", "Name": "web", "Protocol": "http"}
SUBSETS = {"Kind": "service-resolver", "Name": "web", "Subsets": {"v1": {}, "v2": {}}}


async def test_versions_have_author_time_and_reason(api: Running) -> None:
    """Author and message come from the request, the time from the server's clock."""
    first = await write(api, **HTTP)
    second = await write(api, **HTTP, Meta={"a": "b"})
    await api.json("DELETE", "/v1/config/service-defaults/web")
    deleted, newer, older = await api.json("GET", f"{DEFAULTS}/web/versions")
    assert (deleted["Change"], deleted["Author"], deleted["Message"]) == ("deleted", "", "")
    assert (newer["Revision"], newer["Change"], newer["Fields"]) == (second, "changed", ["Meta"])
    assert older.pop("Time").startswith("20")
    assert older == {
        "Revision": first,
        "CreateIndex": first,
        "Change": "created",
        "Fields": [],
        "Author": "ann@host",
        "Address": "127.0.0.1",
        "Message": "für später",
    }
    found = await api.json("GET", f"{DEFAULTS}/web/versions/{second}")
    assert found["Entry"]["Meta"] == {"a": "b"}
    assert (await api.json("GET", f"{DEFAULTS}/web/versions/{second + 1}"))["Entry"] is None
    for revision in (first - 1, 10**9):
        status, text, _ = await api.ask("GET", f"{DEFAULTS}/web/versions/{revision}")
        assert (status, f"the oldest known is {first}" in text) == (404, True)
    assert await api.json("GET", f"{DEFAULTS}/{quote('a/b', safe='')}/versions") == []


async def test_the_newest_changes_of_all_entries(api: Running) -> None:
    """With kind and name, deletions too. A new one wakes a blocking query."""
    changes = "/v1/mesh/config/versions"
    assert await api.json("GET", changes) == []
    first = await write(api, **HTTP)
    second = await write(api, Kind="service-resolver", Name="api")
    newer, older = await api.json("GET", changes)
    assert (newer["Revision"], newer["Kind"], newer["Name"]) == (second, "service-resolver", "api")
    assert (older["Revision"], older["Author"]) == (first, "ann@host")
    async with asyncio.TaskGroup() as tasks:
        query = f"{changes}?index={second}&wait=60s&limit=1"
        waiting = tasks.create_task(api.json("GET", query))
        await api.waiting(1)
        await api.json("DELETE", "/v1/config/service-resolver/api")
    (newest,) = waiting.result()
    assert (newest["Name"], newest["Change"]) == ("api", "deleted")
    (one,) = await api.json("GET", f"{changes}?name=web")
    assert (one["Name"], one["Revision"]) == ("web", first)
    for limit in ("0", "1001", "x"):
        assert (await api.ask("GET", f"{changes}?limit={limit}"))[0] == 400


async def test_a_new_version_wakes_watchers(api: Running) -> None:
    """A blocking query on the versions returns when the entry changes."""
    await write(api, **HTTP)
    path = f"{DEFAULTS}/web/versions"
    index = await api.index(path)
    async with asyncio.TaskGroup() as tasks:
        waiting = tasks.create_task(api.json("GET", f"{path}?index={index}&wait=60s"))
        await api.waiting(1)
        await write(api, **HTTP, Meta={"a": "b"})
    assert len(waiting.result()) == 2


async def test_old_content_is_written_anew(api: Running) -> None:
    """Over a change and over a deletion; only at the index that was seen."""
    first = await write(api, **HTTP)
    second = await write(api, **{**HTTP, "Protocol": "tcp"})
    path = f"{DEFAULTS}/web/restore?revision={first}"
    assert await api.json("PUT", f"{path}&cas={first}") is False
    assert await api.json("PUT", f"{path}&cas={second}") is True
    await api.json("DELETE", "/v1/config/service-defaults/web")
    assert await api.json("PUT", f"{path}&cas=0", headers=ANN) is True
    assert (await api.json("GET", "/v1/config/service-defaults/web"))["Protocol"] == "http"
    newest = (await api.json("GET", f"{DEFAULTS}/web/versions"))[0]
    assert (newest["RestoredFrom"], newest["Author"]) == (first, "ann@host")
    for revision, expected in ((0, 400), ("x", 400), ("", 400), (1, 404)):
        status, _, _ = await api.ask("PUT", f"{DEFAULTS}/web/restore?revision={revision}")
        assert status == expected, revision


async def test_a_version_that_no_longer_fits_is_refused_with_the_reason(api: Running) -> None:
    """All rules hold for it as they are now."""
    await write(api, **HTTP)
    await write(api, **SUBSETS)
    at = await write(api, **split(10))
    for kind in ("splitter", "resolver"):
        await api.json("DELETE", f"/v1/config/service-{kind}/web")
    status, text, _ = await api.ask("PUT", f"{SPLITTER}/web/restore?revision={at}")
    assert status == 400
    assert text.startswith(f'revision {at} no longer fits: service-splitter "web": Splits[0')


async def test_restored_intentions_keep_their_ids(api: Running) -> None:
    """Clients that wrote them by id find them again."""
    body = {"SourceName": "shop", "DestinationName": "web", "Action": "allow"}
    made = await api.json("POST", "/v1/connect/intentions", json=body, headers=ANN)
    await api.ask("DELETE", f"/v1/connect/intentions/{made['ID']}")
    path = "/v1/mesh/config/service-intentions/web"
    deleted, created = await api.json("GET", f"{path}/versions")
    assert (deleted["Change"], created["Author"]) == ("deleted", "ann@host")
    assert await api.json("PUT", f"{path}/restore?revision={created['Revision']}") is True
    found = await api.json("GET", f"/v1/connect/intentions/{made['ID']}")
    assert found["SourceName"] == "shop"


async def test_private_keys_are_not_in_the_history(api: Running) -> None:
    """Private keys of earlier versions are neither shown nor restored."""
    secret = "-----BEGIN PRIVATE KEY-----\nsecret"
    entry = {"Kind": "inline-certificate", "Name": "c", "Certificate": "x", "PrivateKey": secret}
    first = await write(api, **entry)
    second = await write(api, **{**entry, "PrivateKey": secret + "2"})
    path = "/v1/mesh/config/inline-certificate/c"
    for revision in (first, second):
        _, found, _ = await api.ask("GET", f"{path}/versions/{revision}")
        assert "secret" not in str(found)
    status, text, _ = await api.ask("PUT", f"{path}/restore?revision={first}")
    assert (status, "PrivateKey of earlier versions is not stored" in text) == (400, True)


async def test_entries_that_need_each_other_are_written_together(api: Running) -> None:
    """Entries of a batch may be in any order. The response lists each change."""
    wanted = [{"Write": each} for each in (split(10), SUBSETS, HTTP)]
    status, answer = await batch(api, *wanted, query="?dry-run")
    assert (status, [each["Change"] for each in answer["Changes"]]) == (200, ["created"] * 3)
    assert await api.json("GET", "/v1/config/service-defaults") == []
    assert (await batch(api, *wanted))[0] == 200
    status, answer = await batch(api, {"Write": split(20)}, {"Write": HTTP})
    assert answer["Changes"] == [
        {
            "Kind": "service-splitter",
            "Name": "web",
            "Change": "changed",
            "Fields": ["Splits[0].Weight", "Splits[1].Weight"],
        },
        {"Kind": "service-defaults", "Name": "web", "Change": "unchanged", "Fields": []},
    ]
    key = {"Kind": "service-splitter", "Name": "web"}
    old = {"Restore": {**key, "Revision": answer["Revision"] - 1}, "Cas": answer["Revision"]}
    assert (await batch(api, old))[0] == 200
    assert (await api.json("GET", "/v1/config/service-splitter/web"))["Splits"][1]["Weight"] == 10
    status, answer = await batch(api, {"Restore": {**key, "Revision": 0}})
    assert answer["Changes"][0]["Change"] == "deleted"


async def undo(api: Running, query: str = "") -> tuple[int, Any]:
    """Undoes the last change of the routing of "web"; gives status and answer."""
    status, answer, _ = await api.ask("PUT", f"/v1/mesh/rollback/web{query}", headers=ANN)
    return status, answer


async def test_the_last_change_of_the_routing_is_undone(api: Running) -> None:
    """A dry run tells the content to come. Each undo goes further back, over all three entries."""
    assert (await undo(api))[0] == 404
    await write(api, **HTTP)
    status, first = await batch(api, {"Write": SUBSETS}, {"Write": split(10)})
    assert status == 200
    last = await write(api, **split(50))
    status, trial = await undo(api, "?dry-run")
    assert (status, trial["LastChange"]) == (200, last)
    (change,) = trial["Changes"]
    assert change == {
        "Entry": {"Splits": split(10)["Splits"]},
        "Kind": "service-splitter",
        "Name": "web",
        "Change": "changed",
        "Fields": ["Splits[0].Weight", "Splits[1].Weight"],
    }
    assert await api.index(f"{SPLITTER}/web/versions") == last
    status, done = await undo(api, f"?cas={last}")
    assert (status, done["Changes"]) == (200, trial["Changes"])
    newest = (await api.json("GET", f"{SPLITTER}/web/versions"))[0]
    assert (newest["RestoredFrom"], newest["Author"]) == (first["Revision"], "ann@host")
    status, done = await undo(api)
    assert [each["Entry"] for each in done["Changes"]] == [{"Splits": split(0)["Splits"]}]
    assert (await undo(api))[0] == 404


async def test_an_undo_tells_of_rollouts(api: Running) -> None:
    """So that nobody gives calls to a version again that a rollout has taken back."""
    await write(api, **HTTP)
    await write(api, **SUBSETS)
    assert (await undo(api, "?dry-run"))[1]["IsOfRollout"] is False
    await api.json("PUT", "/v1/mesh/rollouts/web", json={"New": "v2"})
    await api.json("PUT", "/v1/mesh/rollouts/web/undo")
    trial = (await undo(api, "?dry-run"))[1]
    assert (trial["IsOfRollout"], trial["Changes"]) == (True, [])
    status, text = await undo(api)
    assert (status, "its new version gets no calls" in text) == (409, True)


async def test_the_undo_of_a_running_rollout_leaves_the_new_version_no_calls(api: Running) -> None:
    """Also the failover of the rollout goes, by which calls could reach the new version."""
    await write(api, **HTTP)
    await write(api, **SUBSETS)
    await api.json("PUT", "/v1/mesh/rollouts/web", json={"New": "v2"})
    entries = {each["Kind"]: each["Entry"] for each in (await undo(api))[1]["Changes"]}
    assert entries["service-splitter"] == {"Splits": split(0)["Splits"]}
    assert "Failover" not in entries["service-resolver"]


async def test_an_undo_overwrites_no_newer_change(api: Running) -> None:
    """A person undoes the change that the page has shown, or nothing."""
    await write(api, **HTTP)
    await write(api, **SUBSETS)
    await write(api, **split(10))
    seen = await write(api, **split(50))
    newer = await write(api, **{**SUBSETS, "DefaultSubset": "v1"})
    for query in (f"?cas={seen}", f"?dry-run&cas={seen}"):
        status, text = await undo(api, query)
        assert (status, f"changed at index {newer}" in text) == (409, True)
    assert (await undo(api, "?cas=x"))[0] == 400
    assert (await api.json("GET", "/v1/config/service-resolver/web"))["DefaultSubset"] == "v1"


BAD_SPLIT = {"Write": split(10, Splits=[{"Weight": 50}])}


@pytest.mark.parametrize(
    ("operation", "status", "text"),
    [
        (BAD_SPLIT, 400, 'Operations[1]: service-splitter "web": Splits: the sum'),
        ({"Write": {**HTTP, "Protokoll": 1}}, 400, 'Operations[1]: service-defaults "web": Req'),
        ({"Write": SUBSETS, "Cas": 7}, 409, 'Operations[1]: service-resolver "web" is not at'),
        ({"Delete": {"Kind": "k", "Name": "n"}}, 400, "Operations[1]: invalid config entry kind"),
        (
            {"Restore": {"Kind": "service-resolver", "Name": "web", "Revision": 3}},
            404,
            'Operations[1]: service-resolver "web" has no version of revision 3: it has none',
        ),
        ({"Write": SUBSETS, "Delete": {"Kind": "k", "Name": "n"}}, 400, "Operations[1]: give one"),
        ({}, 400, "Operations[1]: give one of Write, Delete and Restore"),
        ({"Rite": {}}, 400, 'unknown field "Rite" in Operations[1]'),
    ],
)
async def test_an_invalid_operation_stops_the_batch(
    api: Running, operation: dict[str, Any], status: int, text: str
) -> None:
    """The error gives the position of the operation, and nothing is written."""
    for query in ("", "?dry-run"):
        found, answer = await batch(api, {"Write": HTTP}, operation, query=query)
        assert (found, text in answer) == (status, True), answer
    assert await api.json("GET", "/v1/config/service-defaults") == []


async def test_author_and_message_are_limited(api: Running) -> None:
    """A longer author or message is refused."""
    headers = {"X-Raftreg-Author": "x" * 200}
    status, text, _ = await api.ask("PUT", "/v1/config", json=HTTP, headers=headers)
    assert (status, "longer than 128" in text) == (400, True)
    status, _ = await batch(api, {"Write": SUBSETS, "Cas": 7})
    assert status == 409
