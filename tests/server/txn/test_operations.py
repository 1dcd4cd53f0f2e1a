"""The typed decoder of transactions agrees with the general one."""

import json
from base64 import b64encode

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from raftreg.client.cluster import kv_op
from raftreg.core.commands import KVVerb
from raftreg.errors import InvalidRequest, TooLarge
from raftreg.model import KV_VALUE_BYTES_MAX
from raftreg.schema.json import loads
from raftreg.server.txn.operations import key_operations, operations_of

COUNT_MAX = 4

_usual = st.fixed_dictionaries(
    {
        "Verb": st.sampled_from([verb.value for verb in KVVerb]),
        "Key": st.text(min_size=1, max_size=8),
    },
    optional={
        "Value": st.none() | st.binary(max_size=8).map(lambda data: b64encode(data).decode()),
        "Flags": st.integers(0, 2**63 - 1),
        "Index": st.integers(0, 2**63 - 1),
        "Session": st.text(max_size=4),
        "TTL": st.sampled_from([None, "1s", "1.5h", "1m30s"]),
    },
)
#: Names and JSON texts of fields that are invalid or unusual.
ODD_FIELDS = [
    *(("Verb", text) for text in ('"SET"', '""', "null", "1")),
    *(("Key", text) for text in ('""', "null", "0", '"\\ud800"', '"raftreg/rollouts/a"')),
    ("Key", json.dumps("é" * 513)),
    *(
        (name, text)
        for name in ("Flags", "Index")
        for text in ("-1", "-0", "1.0", "1e2", "true", '"1"', "null", str(2**63), str(2**64))
    ),
    *(("Value", text) for text in ("0", "[1]", '"\\/w=="', '"é"', '"YQ==\\n"')),
    ("Value", json.dumps(b64encode(bytes(KV_VALUE_BYTES_MAX + 1)).decode())),
    *(("Session", text) for text in ("null", "1")),
    *(("TTL", text) for text in ('""', '"0"', '"0s"', '"1ms"', '"-1s"', '"10"', "0", "2000000000")),
    *((name, '"other"') for name in ("key", "K_ey", "session", "Ttl", "Namespace")),
]


def _check(data: bytes) -> object:
    """Return the typed decoder's result. If it has one, the general decoder must have the same."""
    typed = key_operations(data, COUNT_MAX)
    if typed is not None:
        assert typed == operations_of(loads(data), "dc1", COUNT_MAX)
    return typed


@given(st.lists(_usual, max_size=COUNT_MAX + 1), st.booleans(), st.booleans())
def test_usual_operations_are_decoded_alike(operations, has_nulls, is_ascii):
    others = dict.fromkeys(("Node", "Service", "Check") if has_nulls else ())
    body = json.dumps([{"KV": each} | others for each in operations], ensure_ascii=is_ascii)
    if _check(body.encode()) is None:
        with pytest.raises((InvalidRequest, TooLarge), match=r"takes no|too many operations"):
            operations_of(loads(body.encode()), "dc1", COUNT_MAX)


@pytest.mark.parametrize("verb", ["set", "get", "delete-tree"])
def test_odd_fields_are_decoded_alike_or_left_to_the_general_decoder(verb):
    for name, text in ODD_FIELDS:
        usual, odd = f'"Verb":"{verb}","Key":"k"', f'"{name}":{text}'
        _check(f'[{{"KV":{{{usual},{odd}}}}}]'.encode())
        _check(f'[{{"KV":{{{odd},{usual}}}}}]'.encode())


@given(st.text("AB/+-_= \n", max_size=9))
@example("====")
@example("A===")
@example("AA=A")
@example("AAAA====")
@example("AA==AAAA")
def test_no_value_passes_that_the_general_decoder_refuses(text):
    _check(json.dumps([{"KV": {"Verb": "set", "Key": "k", "Value": text}}]).encode())


@pytest.mark.parametrize("more", [{"Node": {}}, {"kv": {}}, {"Check": 0}])
def test_an_operation_with_another_member_is_left_to_the_general_decoder(more):
    assert _check(json.dumps([kv_op("set", "k") | more]).encode()) is None


def test_operations_of_the_client_are_usual():
    sent = kv_op("lock", "k", b"v", session="s", flags=2, ttl_s=90)
    assert _check(json.dumps([sent]).encode())
