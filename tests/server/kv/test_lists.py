"""Lists of keys: their encoding in groups, and the bodies that readers share."""

import json
from base64 import b64encode
from unittest.mock import Mock, patch

from hypothesis import given
from hypothesis import strategies as st

from raftreg.core.kv.sorted_entries import SortedEntries
from raftreg.model import KVEntry
from raftreg.schema.json import dumps, pieces
from raftreg.server.kv import json as kv_rows
from raftreg.server.kv import routes
from tests.server.access_rig import MANAGEMENT, by, put_policy, token, turn_on

LIST = "/v1/kv/?recurse"
_entries = st.builds(
    KVEntry,
    key=st.text(min_size=1, max_size=4),
    value=st.binary(max_size=20),
    flags=st.integers(0, 2**64 - 1),
    session=st.sampled_from([None, "s"]),
    ttl_ms=st.sampled_from([0, 90_000]),
)


def _plain(entry):
    return {
        "LockIndex": entry.lock_index,
        "Key": entry.key,
        "Flags": entry.flags,
        "Value": b64encode(entry.value).decode() or None,
        "CreateIndex": entry.create_index,
        "ModifyIndex": entry.modify_index,
        **({"Session": entry.session} if entry.session else {}),
        **({"TTL": "1m30s"} if entry.ttl_ms else {}),
    }


@given(st.lists(_entries, max_size=8), st.integers(1, 60), st.booleans())
def test_groups_have_the_bytes_of_a_plain_list_and_a_limited_size(entries, group_bytes, pretty):
    table = SortedEntries()
    for entry in entries:
        table.put(entry)
    selected = table.select([("", "")])
    plain = dumps(list(map(_plain, selected)), pretty=pretty)
    with patch.object(kv_rows, "GROUP_BYTES", group_bytes):
        assert b"".join(pieces(kv_rows.kv_list_json(selected), pretty=pretty)) == plain
    assert b"".join(pieces(map(kv_rows.kv_json, selected), pretty=pretty)) == plain
    for group in selected.groups(group_bytes):
        assert sum(len(each.key) + len(each.value) for each in group[:-1]) < group_bytes


async def _values(api, **options):
    return {row["Key"]: row["Value"] for row in await api.json("GET", LIST, **options)}


async def test_an_unchanged_list_is_rendered_once_and_shows_each_change(api, monkeypatch):
    monkeypatch.setattr(kv_rows, "kv_json", render := Mock(wraps=kv_rows.kv_json))
    for key in "ab":
        await api.json("PUT", f"/v1/kv/{key}")
    assert await _values(api) == await _values(api) == {"a": None, "b": None}
    assert render.call_count == 2
    await api.json("PUT", "/v1/kv/a", data=b"1")
    assert await _values(api) == {"a": "MQ==", "b": None}
    await api.json("DELETE", "/v1/kv/b")
    assert await _values(api) == {"a": "MQ=="}


async def test_a_long_list_is_not_kept(api, monkeypatch):
    monkeypatch.setattr(kv_rows, "kv_json", render := Mock(wraps=kv_rows.kv_json))
    monkeypatch.setattr(routes, "SHARED_BYTES_MAX", 50)
    await api.json("PUT", "/v1/kv/a")
    assert await _values(api) == await _values(api) == {"a": None}
    assert render.call_count == 2


async def test_a_shared_list_shows_each_token_only_its_keys(api):
    await turn_on(api)
    readers = {key: await token(api, f'key "{key}" {{ policy = "read" }}', key) for key in "ab"}
    both = [{"KV": {"Verb": "set", "Key": key}} for key in "ab"]  # so all lists have one index
    await api.json("PUT", "/v1/txn", data=json.dumps(both), **by(MANAGEMENT))
    for _ in range(2):
        for secret, keys in ((MANAGEMENT, "ab"), (readers["a"], "a"), (readers["b"], "b")):
            _, rows, answer = await api.ask("GET", LIST, **by(secret))
            assert [row["Key"] for row in rows] == list(keys)
            assert ("X-Consul-Results-Filtered-By-ACLs" in answer.headers) == (keys != "ab")
    await put_policy(api, 'key "b" { policy = "read" }', "a")
    assert await _values(api, **by(readers["a"])) == {"b": None}
