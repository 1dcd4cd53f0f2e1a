"""Keys with a TTL over a real socket: how they are written, shown, renewed, and how they end."""

import asyncio
from base64 import b64encode
from typing import Any

import pytest

from raftreg.runtime.clock import ManualClock
from tests.server.conftest import Running

TTL = "/v1/kv/k?ttl=30s"
LEFT = "X-Raftreg-Expires-In"


@pytest.fixture(params=[True, False], ids=["fast path", "framework"])
def fast_path(request: pytest.FixtureRequest) -> bool:
    """Run all tests with and without the fast path."""
    return bool(request.param)


async def _gone(timed: Running, key: str) -> bool:
    status, _, _ = await timed.ask("GET", f"/v1/kv/{key}?stale")
    return status == 404


async def _until_gone(timed: Running, key: str) -> None:
    while not await _gone(timed, key):
        timed.advance(0.1)


async def test_a_ttl_is_shown_with_the_remaining_time(timed: Running) -> None:
    """The entry has the TTL, and a header the remaining time. Keys without a TTL have neither."""
    assert await timed.json("PUT", TTL, data=b"v") is True
    timed.advance(10)
    for query in ("", "?stale", "?index=1", "?raw"):
        _, body, answer = await timed.ask("GET", "/v1/kv/k" + query)
        assert answer.headers[LEFT] == "20s", query
        if query != "?raw":
            assert body[0]["TTL"] == "30s", query
    assert (await timed.json("GET", "/v1/kv/?recurse"))[0]["TTL"] == "30s"
    await timed.json("PUT", "/v1/kv/other", data=b"v")
    _, body, answer = await timed.ask("GET", "/v1/kv/other")
    assert LEFT not in answer.headers
    assert "TTL" not in body[0]


async def test_a_key_is_deleted_after_its_ttl(timed: Running) -> None:
    """Watchers then see the same as after a delete: a higher index."""
    await timed.json("PUT", TTL, data=b"v")
    index = await timed.index("/v1/kv/k")
    watch = asyncio.ensure_future(  # noqa: TID251  # one request
        timed.ask("GET", f"/v1/kv/k?index={index}&wait=10m")
    )
    await timed.waiting(1)
    timed.advance(29.9)
    assert not await _gone(timed, "k")
    assert not watch.done()
    timed.advance(0.1)
    await _until_gone(timed, "k")
    status, _, answer = await watch
    assert status == 404
    assert int(answer.headers["X-Consul-Index"]) > index
    page = await timed.ask("GET", "/v1/agent/metrics?format=prometheus")
    assert 'raftreg_leases_expired_total{kind="key"} 1.0' in page[1]


async def test_a_renewal_restarts_the_ttl(timed: Running) -> None:
    """Value and index stay the same, so no watcher wakes."""
    await timed.json("PUT", TTL, data=b"v")
    (before,) = await timed.json("GET", "/v1/kv/k")
    index = await timed.index("/v1/kv/k")
    watch = asyncio.ensure_future(  # noqa: TID251  # one request
        timed.ask("GET", f"/v1/kv/k?index={index}&wait=10m")
    )
    await timed.waiting(1)
    for _ in range(5):
        timed.advance(25)
        status, body, answer = await timed.ask("PUT", "/v1/kv/k?renew")
        assert (status, body) == (200, True)
        assert "X-Consul-Index" not in answer.headers
    assert await timed.json("GET", "/v1/kv/k") == [before]
    assert not watch.done()
    timed.advance(30)
    await _until_gone(timed, "k")
    await watch
    assert await timed.json("PUT", "/v1/kv/k?renew") is False


async def test_a_renewal_can_have_a_condition_and_a_new_ttl(timed: Running) -> None:
    """With `cas` it fails if the key was written since."""
    await timed.json("PUT", TTL, data=b"v")
    index = (await timed.json("GET", "/v1/kv/k"))[0]["ModifyIndex"]
    assert await timed.json("PUT", f"/v1/kv/k?renew&cas={index}") is True
    assert await timed.json("PUT", "/v1/kv/k?renew&ttl=1h") is True
    (entry,) = await timed.json("GET", "/v1/kv/k")
    assert (entry["TTL"], entry["Value"]) == ("1h0m0s", b64encode(b"v").decode())
    assert entry["ModifyIndex"] > index
    assert await timed.json("PUT", f"/v1/kv/k?renew&cas={index}") is False


@pytest.mark.parametrize("query", ["", "?cas={index}", "?acquire={session}"])
async def test_a_write_without_a_ttl_lets_the_key_live(timed: Running, query: str) -> None:
    """Each write decides about the TTL: it starts again, or ends for good."""
    await timed.register("n1", Check={"Name": "x", "CheckID": "serfHealth", "Status": "passing"})
    session = (await timed.json("PUT", "/v1/session/create", json={"Node": "n1"}))["ID"]
    await timed.json("PUT", TTL, data=b"v")
    index = (await timed.json("GET", "/v1/kv/k"))[0]["ModifyIndex"]
    path = "/v1/kv/k" + query.format(index=index, session=session)
    assert await timed.json("PUT", path, data=b"w") is True
    (entry,) = await timed.json("GET", "/v1/kv/k")
    assert "TTL" not in entry
    mark = "&" if "?" in path else "?"
    path = path.replace(f"cas={index}", f"cas={entry['ModifyIndex']}")
    assert await timed.json("PUT", f"{path}{mark}ttl=1m", data=b"w") is True
    assert (await timed.json("GET", "/v1/kv/k"))[0]["TTL"] == "1m0s"


async def test_a_transaction_sets_and_renews(timed: Running) -> None:
    """`TTL` beside `Value`, and the verb renew; a failing one names what could not be renewed."""
    value = b64encode(b"v").decode()

    def kv(verb: str, key: str, **fields: Any) -> dict[str, Any]:
        return {"KV": {"Verb": verb, "Key": key, **fields}}

    body = [kv("set", "a", Value=value, TTL="30s"), kv("set", "b", Value=value, TTL="1h")]
    done = await timed.json("PUT", "/v1/txn", json=body)
    assert [row["KV"]["TTL"] for row in done["Results"]] == ["30s", "1h0m0s"]
    timed.advance(20)
    await timed.json("PUT", "/v1/txn", json=[kv("renew", "a")])
    timed.advance(20)
    assert not await _gone(timed, "a")
    status, answer, _ = await timed.ask(
        "PUT", "/v1/txn", json=[kv("renew", "a"), kv("renew", "none")]
    )
    assert status == 409
    (error,) = answer["Errors"]
    assert error["OpIndex"] == 1
    assert error["What"].startswith('failed to renew key "none"')
    status, text, _ = await timed.ask("PUT", "/v1/txn", json=[kv("set", "a", TTL="1ms")])
    assert (status, text) == (
        400,
        "operation 0: Invalid ttl '1ms': it must be between 1s and 8784h",
    )


async def test_thousands_of_keys_that_end_together_are_all_deleted(timed: Running) -> None:
    """They are deleted by several commands of limited size."""
    operations = [
        {"KV": {"Verb": "set", "Key": f"many/{number}", "TTL": "10s"}} for number in range(1_500)
    ]
    for start in range(0, len(operations), 64):
        await timed.json("PUT", "/v1/txn", json=operations[start : start + 64])
    index = timed.machine.state.index
    timed.advance(10)
    kv = timed.machine.state.kv
    while len(kv):
        timed.advance(0.1)
        await asyncio.sleep(0)
    assert timed.machine.state.index - index <= 1_500 // 256 + 1
    assert timed.server.expiry.keys.expired_keys == 1_500


@pytest.mark.parametrize(
    ("path", "data", "text"),
    [
        ("/v1/kv/k?ttl=", b"", 'time: invalid duration ""'),
        ("/v1/kv/k?ttl=30", b"", 'time: missing unit in duration "30"'),
        ("/v1/kv/k?ttl=0s", b"", "Invalid ttl '0s': it must be between 1s and 8784h"),
        ("/v1/kv/k?ttl=999ms", b"", "Invalid ttl '999ms'"),
        ("/v1/kv/k?ttl=8785h", b"", "Invalid ttl '8785h'"),
        ("/v1/kv/k?ttl=-5s", b"", "Invalid ttl '-5s'"),
        ("/v1/kv/k?renew", b"v", "?renew keeps the value of the key: send no body"),
        ("/v1/kv/k?renew&acquire=s", b"", "Conflicting flags: renew, acquire"),
        ("/v1/kv/k?renew&flags=1", b"", "Conflicting flags: renew, flags"),
        ("/v1/kv/k?renew&cas=0", b"", "?renew with ?cas=0"),
        ("/v1/kv/forever?renew", b"", 'key "forever" has no TTL to renew'),
    ],
)
async def test_invalid_ttls_are_refused(api: Running, path: str, data: bytes, text: str) -> None:
    """The text gives the reason, and nothing is written."""
    await api.json("PUT", "/v1/kv/forever", data=b"v")
    status, body, _ = await api.ask("PUT", path, data=data)
    assert status == 400
    assert text in body
    assert (await api.ask("GET", "/v1/kv/k"))[0] == 404


async def test_a_stalled_leader_listens_before_it_expires(timed: Running) -> None:
    """Clients could not renew during a stop of 60 s, so it ends no key."""
    assert isinstance(timed.clock, ManualClock)
    await timed.json("PUT", "/v1/kv/k?ttl=1s", data=b"v")
    timed.clock.advance(60)  # nobody looks: the timer will fire late
    timed.server.expiry.keys.timer.wake()
    assert await timed.json("PUT", "/v1/kv/k?renew") is True
    timed.advance(0.9)
    assert not await _gone(timed, "k")


async def test_an_empty_ttl_in_a_transaction_writes_no_lasting_key(timed: Running) -> None:
    """An unset variable of a script gives such a text."""
    body = [{"KV": {"Verb": "set", "Key": "k", "TTL": ""}}]
    assert (await timed.ask("PUT", "/v1/txn", json=body))[0] == 400
    assert "k" not in timed.machine.state.kv.rows
