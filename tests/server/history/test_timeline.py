import asyncio
from random import Random

import pytest

from raftreg.core.commands import Txn
from raftreg.runtime.clock import ManualClock
from raftreg.server.history import timeline
from tests.server.access_rig import MANAGEMENT, by, token, turn_on
from tests.server.conftest import running
from tests.server.history.rig import (
    catalog_command,
    changes,
    delete_tree,
    key_command,
    on_disk,
    put,
    texts,
)

RULES = """
key_prefix "a" { policy = "write" }
service "web" { policy = "read" }
node "n1" { policy = "read" }
"""


async def test_pages_and_steps_of_any_size_give_the_same_changes(api, monkeypatch):
    rng = Random(2)
    for _ in range(80):
        await api.server.write(rng.choice((key_command, catalog_command))(rng))
    filters = ("", "key=a/b", "prefix=a/", "service=WEB", "node=n1", "since=20&until=50")
    whole = {each: await changes(api, f"{each}&limit=1000") for each in filters}
    assert whole["node=n1"] == [each for each in whole[""] if each["Node"] == "n1"]
    assert whole[filters[-1]] == [each for each in whole[""] if 20 < each["Index"] <= 50]
    monkeypatch.setattr(timeline, "STEP_RECORDS", 3)
    monkeypatch.setattr(timeline, "WINDOW_RECORDS", 5)
    for query, expected in whole.items():
        assert expected
        assert await changes(api, f"{query}&limit=7") == expected
        assert await changes(api, f"{query}&limit=4&oldest") == expected[::-1]


async def test_hidden_rows_change_no_response(api, tmp_path):
    async def responses(server, with_hidden):
        rng, hidden, indexes = Random(3), Random(4), []
        await turn_on(server)
        narrow = by(await token(server, RULES))
        for _ in range(30):
            await server.server.write(catalog_command(rng, ("n1",), ("web",)))
            if with_hidden:
                await server.server.write(catalog_command(hidden, ("n2",)))
                await server.server.write(key_command(hidden, ("b", "b/c")))
                if "n1" in server.machine.state.catalog.nodes:
                    await server.server.write(
                        catalog_command(hidden, ("n1",), ("db", "proxy"), "h")
                    )
            command = delete_tree("") if rng.random() < 0.2 else key_command(rng, ("a", "a/b"))
            await server.server.write(command)
            indexes.append(server.machine.state.index)
        paths = ["?limit=1000", "?limit=3", "?service=web", "?service=db", "?node=n2", "?key=b"]
        paths += ["/why/web", "/why/db", *(f"/undo/{index}" for index in indexes)]
        return [plain(await server.json("GET", f"/v1/history{each}", **narrow)) for each in paths]

    def plain(value):
        if isinstance(value, dict):
            indexes = ("Index", "Cursor", "Cas")
            return {k: bool(v) if k in indexes else plain(v) for k, v in value.items()}
        return list(map(plain, value)) if isinstance(value, list) else value

    async with running(ManualClock(), tmp_path / "bare") as bare:
        assert await responses(api, True) == await responses(bare, False)


async def test_a_tree_is_one_change_unless_the_caller_sees_only_a_part(api):
    for start in range(0, 1200, 100):
        await api.server.write(Txn(operations=tuple(put(f"c/{start + n}") for n in range(100))))
    since = f"since={api.machine.state.index}"
    await api.json("DELETE", "/v1/kv/c/?recurse")
    assert await texts(api, since) == ["deleted 1,200 keys below c/"]
    assert await texts(api, f"{since}&prefix=c/999") == [
        "deleted key c/999 (deleted with 1,200 keys below c/)"
    ]
    await turn_on(api)
    narrow = by(await token(api, 'key "c/7" { policy = "read" }'))
    assert await texts(api, since, **narrow) == ["deleted key c/7 (deleted with all keys below c/)"]


@pytest.mark.parametrize("query", ["", "?flags=1"], ids=["fast path", "aiohttp"])
async def test_an_actor_outlasts_its_token_and_needs_acl_read(api, tmp_path, query):
    await turn_on(api)
    reader, admin = by(await token(api, RULES)), by(MANAGEMENT)
    body = {"Description": "ci", "Policies": [{"Name": "test"}]}
    made = await api.json("PUT", "/v1/acl/token", json=body, **admin)
    headers = {"X-Consul-Token": made["SecretID"], "X-Forwarded-For": "10.0.0.7"}
    headers["X-Raftreg-Agent"] = "n1"
    await api.json("PUT", f"/v1/kv/a{query}", headers=headers)
    await api.json("DELETE", f"/v1/acl/token/{made['AccessorID']}", **admin)

    (change,) = await changes(api, f"accessor={made['AccessorID']}", **admin)
    assert change["By"]["Text"] == 'token "ci" from 127.0.0.1 (reported: 10.0.0.7)'
    expected = ['created token "ci"', "created key a", 'deleted token "ci"']
    assert (await texts(api, **admin))[-3:] == expected
    assert await changes(api, **reader) == [change | {"By": None}]
    assert (await api.ask("GET", "/v1/history?accessor=x", **reader))[0] == 403
    assert made["SecretID"].encode() not in on_disk(tmp_path / "history")


async def test_other_objects_are_named_and_writes_without_effect_are_not(api):
    await api.register("n1")
    entry = {"Kind": "service-defaults", "Name": "web"}
    for _ in range(2):
        await api.json("PUT", "/v1/config", json=entry)
        await api.json("PUT", "/v1/kv/a?ttl=1s")
    await api.json("PUT", "/v1/kv/a?cas=0")
    await api.server.write(put("raftreg/rollouts/web"))
    await api.json("PUT", "/v1/session/create", json={"Node": "n1", "Name": "job", "Checks": []})
    await api.json("POST", "/v1/query", json={"Name": "near", "Service": {"Service": "web"}})
    await api.advance_until(lambda: "a" not in api.machine.state.kv.rows)
    revision = api.machine.state.config["service-defaults", "web"].modify_index
    assert await texts(api) == [
        "registered host n1",
        f"created service-defaults/web, revision {revision}",
        "created key a",
        'created session "job" on n1',
        'created query "near"',
        "deleted key a (its TTL expired)",
    ]
    assert (await changes(api))[0]["By"]["Text"] == "the servers (TTL expired)"


async def test_a_blocking_query_waits_for_a_change_that_it_selects(api):
    index = await api.index("/v1/history")
    async with asyncio.TaskGroup() as tasks:
        waiting = tasks.create_task(texts(api, f"key=a&since={index}&index={index}"))
        await api.server.write(put("b"))
        await api.waiting(1)
        await api.server.write(put("a"))
    assert await waiting == ["created key a"]


@pytest.mark.parametrize(
    ("number", "meant"),
    [("1798864122", "2027-01-02T04:28:42Z"), ("1798864122000", "2027-01-02T04:28:42Z"),
     ("20270102", "2027-01-02T00:00:00Z"), ("202701021203", "2027-01-02T12:03:00Z")],
)  # fmt: skip
async def test_a_time_in_digits_is_no_index(api, number, meant):
    for path in ("history?since=", "history?index=1&since=", "history?until=", "kv/a?at="):
        status, text, _ = await api.ask("GET", f"/v1/{path}{number}")
        assert (status, meant in text) == (400, True), text


async def test_only_the_end_or_a_follower_may_be_ahead(api):
    """After a recovery, a client that follows the changes has a higher index than the cluster."""
    assert (await api.ask("GET", "/v1/history?since=999999999"))[0] == 400
    for query in ("until=999999999", "until=9999999999", "since=999&cursor=999-0&oldest"):
        await api.json("GET", f"/v1/history?{query}")
