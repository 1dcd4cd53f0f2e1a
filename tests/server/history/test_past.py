import json
from base64 import b64decode
from random import Random

import pytest

from raftreg.core.commands import KVOp, KVVerb, SessionCreate, Txn
from raftreg.durations import timestamp
from raftreg.model import Session
from tests.server.access_rig import MANAGEMENT, by, token, turn_on
from tests.server.history.rig import catalog_command, delete_tree, key_command, on_disk, put, texts
from tests.support.properties import examples

NARROW = """
key_prefix "a/" { policy = "write" }
key "a/b" { policy = "deny" }
service "web" { policy = "read" }
node "n1" { policy = "read" }
"""
READS = (
    *("kv/a/b?", "kv/a/%00'?", "kv/?recurse", "kv/a/?keys&separator=/", "kv/?keys"),
    *("health/service/WEB?", "health/service/web?sidecars", "health/service/proxy?"),
    "health/service/db?sidecars&passing",
)


@pytest.mark.parametrize("seed", range(examples(3)))
async def test_a_read_of_the_past_equals_the_response_given_then(api, seed):
    await turn_on(api)
    rng, tokens, given = Random(seed), (MANAGEMENT, await token(api, NARROW)), []
    for _ in range(50):
        api.advance(1)
        await api.server.write(rng.choice((key_command, catalog_command))(rng))
        at = rng.choice((api.machine.state.index, timestamp(int(api.clock.wall() * 1000) + 500)))
        for read in READS:
            for secret in tokens:
                then = await api.ask("GET", f"/v1/{read}", **by(secret))
                given.append((f"/v1/{read}&at={at}", secret, then[:2]))
    for path, secret, then in given:
        status, body, response = await api.ask("GET", path, **by(secret))
        assert (status, body) == then, path
        assert "X-Raftreg-History-Gaps" not in response.headers


async def test_the_keys_of_an_undo_lead_to_the_state_before(api):
    rng, rows = Random(1), lambda: {k: row.value for k, row in api.machine.state.kv.rows.items()}
    for _ in range(300):
        before, outcome = rows(), await api.server.write(key_command(rng))
        keys, undone = (await api.json("GET", f"/v1/history/undo/{outcome.index}"))["Keys"], rows()
        assert len({each["Key"] for each in keys}) == len(keys)
        for each in keys:
            assert (undone.pop(each["Key"], None) is None) == (each["Action"] == "deleted")
            if each["Action"] != "created":
                undone[each["Key"]] = b64decode(each["Value"])
        assert undone == before


async def test_an_undo_names_the_keys_that_it_cannot_restore(api):
    await api.register("n1")
    await api.server.write(SessionCreate(session=Session(id="s", node="n1", node_checks=())))
    lock = KVOp(verb=KVVerb.LOCK, key="lock", session="s")
    keys = (lock, put("ttl", ttl_ms=9000), *map(put, ("erased", "vault/a", "read", "hidden", "ok")))
    await api.server.write(Txn(operations=keys))
    index = (await api.server.write(delete_tree(""))).index
    await api.json("DELETE", "/v1/history/values/erased")
    await turn_on(api)
    rules = {"": "write", "read": "read", "hidden": "deny"}
    policy = json.dumps({"key_prefix": {key: {"policy": level} for key, level in rules.items()}})
    found = await api.json("GET", f"/v1/history/undo/{index}", **by(await token(api, policy)))
    assert {each["Key"]: each["Skip"] for each in found["Keys"]} == {
        "erased": "its former value was erased",
        "lock": "it had a lock",
        "ok": "",
        "read": "the token may not write it",
        "ttl": "it had a TTL",
        "vault/a": "its former value was not kept",
    }


async def test_an_undo_reverts_a_write_that_added_a_ttl(api):
    await api.server.write(put("old"))
    keys = put("old", ttl_ms=9000), put("new", ttl_ms=9000)
    index = (await api.server.write(Txn(operations=keys))).index
    found = await api.json("GET", f"/v1/history/undo/{index}")
    assert {each["Key"]: each["Skip"] for each in found["Keys"]} == {"old": "", "new": ""}


async def test_a_reader_learns_no_former_value_and_erases_none(api):
    await turn_on(api)
    reader = by(await token(api, 'key_prefix "" { policy = "read" }'))
    old = (await api.server.write(put("password", b"old"))).index
    assert await api.json("GET", f"/v1/kv/password?raw&at={old}", **reader) == "old"
    await api.server.write(put("password", b"new"))
    for path in ("password?", "?recurse"):
        assert (await api.ask("GET", f"/v1/kv/{path}&at={old}", **reader))[0] == 403
    assert (await api.ask("DELETE", "/v1/history/values/password", **reader))[0] == 403
    undo = await api.json("GET", f"/v1/history/undo/{old + 1}", **reader)
    assert undo["Keys"][0]["Value"] is None


@pytest.mark.parametrize("end", ["erase", "off", "expire"])
async def test_a_value_that_has_ended_is_in_no_file(api, tmp_path, end):
    old = (await api.server.write(put("password", b"hunter2"))).index
    await api.server.write(delete_tree("pass"))
    assert await api.json("GET", f"/v1/kv/password?raw&at={old}") == "hunter2"
    assert b"hunter2" in on_disk(tmp_path / "history")
    if end == "erase":
        await api.json("DELETE", "/v1/history/values/pass?recurse")
    elif end == "off":
        await api.json("PUT", "/v1/history/settings", json={"KeepsValues": False})
    else:
        api.advance(72 * 3600 + 1)
    status, text, _ = await api.ask("GET", f"/v1/kv/password?at={old}")
    assert status == 410
    assert ("has expired" if end == "expire" else "was erased") in text
    assert b"hunter2" not in on_disk(tmp_path / "history")
    assert (await texts(api, "key=password"))[1].startswith("deleted key password")


async def test_the_past_ends_at_a_restore_and_the_timeline_remains(api):
    old = (await api.server.write(put("a", b"1"))).index
    async with api.http.get(api.url + "/v1/snapshot") as response:
        archive = await response.read()
    await api.server.write(put("a", b"2"))
    api.advance(60)
    await api.json("PUT", "/v1/snapshot", data=archive)
    begin = timestamp(int(api.clock.wall() * 1000))
    api.advance(10)
    for path in (f"kv/a?at={old}", "health/service/web?at=30s", f"history/undo/{old + 1}"):
        status, text, _ = await api.ask("GET", f"/v1/{path}")
        assert status == 410
        assert text.startswith(f"history begins at {begin}")
    assert await api.json("GET", "/v1/kv/a?raw&at=5s") == "1"
    assert await texts(api, "key=a") == ["created key a", "changed key a", "restored a snapshot"]


async def test_records_end_after_30_days(api):
    await api.server.write(put("old"))
    assert len(await texts(api, "prefix=")) == 1
    api.advance(29 * 86_400)
    await api.server.write(put("young"))
    assert len(await texts(api, "prefix=")) == 2
    api.advance(2 * 86_400)
    assert await texts(api, "prefix=") == ["created key young"]
    assert (await api.ask("GET", "/v1/kv/?keys&at=730h"))[0] == 410
    assert await api.json("GET", "/v1/kv/?keys&at=710h") == ["old"]


@pytest.mark.parametrize("at", ["", "12:03", "2020-01-01T12:03", "-1h", "9" * 18, "9" * 30, "%ff"])
async def test_an_unclear_or_future_moment_is_refused(api, at):
    assert (await api.ask("GET", f"/v1/kv/a?at={at}"))[0] == 400
