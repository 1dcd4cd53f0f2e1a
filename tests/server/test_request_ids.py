"""Request ids belong to the token of their request, and their results have a limit."""

import base64

import pytest

from raftreg.core.results import Outcome, TxnItem, TxnResult, encode_outcome
from raftreg.model import KVEntry, Node
from raftreg.raft.snapshots.chunks import snapshot_chunks
from raftreg.raft.storage.snapshots import CHUNK_BYTES_MAX
from raftreg.server.kept_results import result_bytes
from tests.server.access_rig import MANAGEMENT, let_anonymous, token, turn_on


def named(secret="", request_id="p/1/1"):
    """Return the header fields of a request with an id."""
    return {"headers": {"X-Raftreg-Request-Id": request_id, "X-Consul-Token": secret}}


async def test_another_token_does_not_use_up_an_id(api):
    """Each token's own repetition takes effect once."""
    await turn_on(api)
    await let_anonymous(api, 'key_prefix "open/" { policy = "write" }')
    for value in (b"first", b"repeated"):
        await api.json("PUT", "/v1/kv/open/k", data=value, **named())
        await api.json("PUT", "/v1/kv/k", data=value, **named(MANAGEMENT))
    assert [api.machine.state.kv.rows[key].value for key in ("open/k", "k")] == [b"first"] * 2


async def test_another_token_does_not_get_the_result(api):
    """It gets that of its own transaction."""
    await api.register("hidden")
    await turn_on(api)
    narrow = await token(api, 'key_prefix "" { policy = "write" }')
    write = {"KV": {"Verb": "set", "Key": "k"}}
    read = {"Node": {"Verb": "get", "Node": {"Node": "hidden"}}}
    await api.json("PUT", "/v1/txn", json=[read, write], **named(MANAGEMENT))
    own = {"KV": {"Verb": "set", "Key": "own"}}
    answer = await api.json("PUT", "/v1/txn", json=[own], **named(narrow))
    assert [row["KV"]["Key"] for row in answer["Results"]] == ["own"]


async def test_large_results_fit_into_a_snapshot(api):
    """The repetition of a request whose result is forgotten has an unknown outcome."""
    await api.json("PUT", "/v1/kv/large", data=bytes(512 * 1024))

    def transaction(value):
        write = {"KV": {"Verb": "set", "Key": "k", "Value": base64.b64encode(value).decode()}}
        return [write, *[{"KV": {"Verb": "get", "Key": "large"}}] * 15]

    for client in "abc":
        await api.json("PUT", "/v1/txn", json=transaction(b"1"), **named("", f"{client}/1/1"))
    status, _, answer = await api.ask(
        "PUT", "/v1/txn", json=transaction(b"2"), **named("", "a/1/1")
    )
    assert (status, answer.headers["X-Raftreg-Error"]) == (500, "unknown_outcome")
    assert api.machine.state.kv.rows["k"].value == b"1"
    rows = list(api.replica._applied.rows(api.machine.encode_result))
    assert sum(map(len, snapshot_chunks(0, rows, ()))) < CHUNK_BYTES_MAX
    assert api.machine.decode_result(rows[0].results[0][1]).result.code == "unknown_outcome"


LARGEST = 2**64 - 1
KEY = KVEntry(
    key="ü" * 300,
    value=bytes(70_000),
    session="s" * 36,
    **dict.fromkeys(("flags", "lock_index", "create_index", "modify_index", "ttl_ms"), LARGEST),
)


@pytest.mark.parametrize(
    "result",
    [
        True,
        "id",
        TxnResult(ok=False, errors=((0, "x" * 900),)),
        TxnResult(ok=True, results=(TxnItem(kv=KEY),) * 20),
        TxnResult(ok=True, results=(TxnItem(node=Node(name="n", address="a" * 900)),) * 20),
    ],
)
def test_the_size_of_a_result_is_an_upper_bound(result):
    """And near to the real one."""
    outcome = Outcome(LARGEST, result)
    size_bytes = len(encode_outcome(outcome))
    assert size_bytes <= result_bytes(outcome) <= 1.1 * size_bytes + 64
