"""Rows of access control on their way to agents."""

import msgspec
import pytest

from raftreg.core.access.feed import all_rows, apply_delta, decode_deltas, encode_delta, present_row
from raftreg.core.access.records import (
    ANONYMOUS_ID,
    AclPolicy,
    AclRole,
    AclSettings,
    AclToken,
    Grants,
    Mode,
    hash_secret,
)
from raftreg.core.access.table import AclTable


def table() -> AclTable:
    """Return tables with one row of each kind, and a changed anonymous token."""
    made = AclTable()
    made.put_settings(AclSettings(mode=Mode.ENFORCE))
    made.put_policy(AclPolicy(id="p", name="web", rules='service "web" { policy = "write" }'))
    made.put_role(AclRole(id="r", name="ops", grants=Grants(policies=("p",))))
    made.put_token(AclToken(accessor="t", secret_hash=hash_secret("s"), roles=("r",)))
    anonymous = made.tokens[ANONYMOUS_ID]
    made.put_token(msgspec.structs.replace(anonymous, grants=Grants(policies=("p",))))
    return made


def sent(rows: object) -> bytes:
    """Encode rows as a frame of the feed does."""
    return msgspec.msgpack.encode([encode_delta(row) for row in rows])  # type: ignore[attr-defined]


def same(one: AclTable, other: AclTable) -> bool:
    """Return whether two tables have the same rows."""
    return all(
        getattr(one, name) == getattr(other, name)
        for name in ("settings", "tokens", "policies", "roles")
    )


def test_a_copy_has_the_same_rows() -> None:
    """Also the fixed policies, which are not sent."""
    original, copy = table(), AclTable()
    for delta in decode_deltas(sent(all_rows(original))):
        apply_delta(copy, delta)
    assert same(original, copy)
    found = copy.token_with(hash_secret("s"))
    assert found is not None
    assert found.accessor == "t"


@pytest.mark.parametrize("name", ["token/t", "policy/p", "role/r"])
def test_a_deleted_row_disappears_from_the_copy(name: str) -> None:
    """The deletion of a row that the copy does not have changes nothing."""
    original, copy = table(), table()
    kind, _, row_id = name.partition("/")
    getattr(original, f"remove_{kind}")(row_id)
    delta = present_row(original, name)
    assert delta is not None
    assert delta.topic == ("acl-row", name)
    for _ in range(2):
        for each in decode_deltas(sent([delta])):
            apply_delta(copy, each)
        assert same(original, copy)


def test_a_copy_accepts_rows_in_any_order() -> None:
    """The feed has the present rows of a log entry, in which a name may have changed its owner."""
    original, copy = table(), table()
    for made in (original, copy):
        made.put_policy(AclPolicy(id="q", name="api"))
        made.put_role(AclRole(id="s", name="dev"))
    original.remove_token("t")
    original.put_token(AclToken(accessor="u", secret_hash=hash_secret("s")))
    for kind, make in (("policy", AclPolicy), ("role", AclRole)):
        first, second = {"policy": ("p", "q"), "role": ("r", "s")}[kind]
        put = getattr(original, f"put_{kind}")
        put(make(id=first, name="other"))
        put(make(id=second, name="web" if kind == "policy" else "ops"))
    names = ("token/u", "token/t", "policy/q", "policy/p", "role/s", "role/r")
    for name in names * 2:
        delta = present_row(original, name)
        assert delta is not None
        apply_delta(copy, delta)
    assert same(original, copy)
    for made in (original, copy):
        assert made.token_with(hash_secret("s")) is made.tokens["u"]
        assert made.policy_named("web") is made.policies["q"]
        assert made.role_named("ops") is made.roles["s"]


def test_rows_of_a_later_version_are_left_out() -> None:
    """Others in the same frame are used."""
    known = encode_delta(all_rows(table())[0])
    data = msgspec.msgpack.encode([("auth-method", "x", {"a": 1}), known])
    assert [delta.kind for delta in decode_deltas(data)] == ["settings"]
    assert present_row(AclTable(), "auth-method/x") is None
