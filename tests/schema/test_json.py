"""JSON in pieces."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftreg.errors import InvalidRequest, TooLarge
from raftreg.schema import json as encoder
from raftreg.schema.json import Members, dumps, pieces

values = st.recursive(
    st.none() | st.booleans() | st.integers(-9, 9) | st.text(max_size=3),
    lambda inner: (
        st.lists(inner, max_size=4) | st.dictionaries(st.text(max_size=2), inner, max_size=4)
    ),
    max_leaves=20,
)


@given(values, st.integers(0, 3))
def test_pieces_are_the_bytes_of_the_whole(value, short_max):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(encoder, "_SHORT_MAX", short_max)
        patch.setattr(encoder, "_FLAT_MAX", short_max)
        assert b"".join(pieces(value)) == dumps(value)
        indented = json.dumps(value, indent=4, ensure_ascii=False).encode() + b"\n"
        assert b"".join(pieces(value, pretty=True)) == dumps(value, pretty=True) == indented


@pytest.mark.parametrize("pretty", [False, True])
def test_rows_on_demand_may_be_left_out(pretty):
    made = {"a": iter([None, 1, {"c": iter([None])}]), "b": Members(iter([None, ("d", None)]))}
    whole = {"a": [1, {"c": []}], "b": {"d": None}}
    assert b"".join(pieces(made, pretty=pretty)) == dumps(whole, pretty=pretty)


def test_no_piece_has_a_long_list_of_a_row():
    rows = [{"Checks": [{"Output": "x" * 1_000}] * 100}]
    assert max(map(len, pieces(rows))) < 1_100


def test_a_body_of_tiny_values_is_refused():
    assert len(encoder.loads(dumps([0] * (encoder.VALUES_MAX - 1)))) == encoder.VALUES_MAX - 1
    for item in (0, []):
        with pytest.raises(TooLarge, match="more than 65536 values"):
            encoder.loads(dumps({"Checks": [item] * encoder.VALUES_MAX}))


@pytest.mark.parametrize(
    ("body", "reason"),
    [
        ('{\n "é": x}'.encode(), "invalid character at line 2, column 7"),
        (b'{"a": NaN}', "invalid character"),
        (b'{"a": "\\udc00"}', "surrogate"),
        (b'{"a": "\xff"}', "UTF-8"),
        (b"1e999", "out of range"),
        (b"1" * 400, "out of range"),
        (b"1" * 500_000, "out of range"),
        (b"[" * 65 + b"]" * 65, "nested"),
        (b"[" * 5_000 + b"1" * 30 + b"]" * 5_000, "nested"),
        (b"[" * 65_000 + b"]" * 65_000, "nested"),
    ],
    ids=lambda value: value if isinstance(value, str) else f"{len(value)} bytes",
)
def test_a_bad_body_is_refused_with_the_reason(body, reason):
    with pytest.raises(InvalidRequest, match=f"Request decode failed: .*{reason}"):
        encoder.loads(body)


@pytest.mark.parametrize(
    ("number", "kind"), [(2**64 - 1, int), (2**64, float), (-(2**63), int), (-(2**63) - 1, float)]
)
def test_an_integer_that_the_log_cannot_store_becomes_a_float(number, kind):
    (found,) = encoder.loads(b'{"a": [%d]}' % number)["a"]
    assert (found, type(found)) == (kind(number), kind)
