"""The comparison of keys: random changes on both sides, then the registries are equal."""

from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from hypothesis import given
from hypothesis import strategies as st

from raftreg.client import RegistryClient
from raftreg.core.migration.shared_keys import KeyCopies, SharedKeys
from raftreg.errors import Conflict, Forbidden
from raftreg.model import KVEntry
from raftreg_cli.migration.key_owners import KeyOwners
from raftreg_cli.migration.key_plan import (
    Mark,
    check_movable,
    copies,
    is_same,
    operations,
    selected,
)

OWNERS = SharedKeys(bridge="consul", fence="f", own=("config/",))


def entry(key: str, value: bytes = b"", **fields: Any) -> KVEntry:
    return KVEntry(key=key, value=value, **fields)


entries = st.dictionaries(
    st.sampled_from("abcdefgh"),
    st.builds(
        dict,
        value=st.binary(max_size=2),
        flags=st.integers(0, 1),
        modify_index=st.integers(1, 9),
        lock_index=st.integers(0, 1),
    ),
).map(lambda rows: {key: entry(key, **fields) for key, fields in rows.items()})


@given(entries, entries)
def test_copies_in_raftreg_become_equal_to_consuls_keys(
    source: dict[str, KVEntry], target: dict[str, KVEntry]
) -> None:
    """Values, flags and LockIndex; then there is nothing left to copy."""
    changed = dict(target)
    for part in copies(source, target):
        assert isinstance(part, KeyCopies)
        for row in part.written:
            changed[row.key] = entry(row.key, row.value, flags=row.flags, lock_index=row.lock_index)
        for key in part.deleted:
            del changed[key]
    assert changed.keys() == source.keys()
    assert all(is_same(source[key], changed[key]) for key in source)
    assert not list(copies(source, changed))


@given(entries, entries)
def test_copies_in_consul_become_equal_unless_a_key_has_changed_there(
    source: dict[str, KVEntry], target: dict[str, KVEntry]
) -> None:
    """Each operation names the ModifyIndex of its copy; 0 for a missing one."""
    changed = dict(target)
    for operation in operations(source, target):
        fields = operation["KV"]
        key = fields["Key"]
        assert fields["Index"] == (target[key].modify_index if key in target else 0)
        if fields["Verb"] == "delete-cas":
            del changed[key]
        else:
            changed[key] = source[key]
    assert {k: (e.value, e.flags) for k, e in changed.items()} == {
        k: (e.value, e.flags) for k, e in source.items()
    }
    assert not operations(source, changed)


def test_a_restore_of_raftreg_is_told_from_other_changes_of_the_owners() -> None:
    """In the same cluster its index goes on; in a new one it may be lower."""
    mark = Mark(seen=1, owners=("f", 10))
    cases = [("f", 10), ("g", 20), ("f", 20), ("f", 5), ("e", 5)]
    assert [mark.is_before_restore(*case) for case in cases] == [False, False, True, True, True]
    assert not Mark(seen=1).is_before_restore("f", 20)


def test_only_writes_of_other_programs_are_foreign() -> None:
    """Own ones are known by the mark, also after a restart and by a second bridge."""
    mark = Mark(seen=10, own=(12, 13))
    foreign = {index for index in range(20) if mark.is_foreign(entry("k", modify_index=index), 15)}
    assert foreign == {11, 14, 16, 17, 18, 19}


def test_keys_of_each_owner_are_selected() -> None:
    """Keys of the bridge itself are copied in neither direction."""
    rows = [entry(key) for key in ("config/a", "apps/a", "raftreg/bridge/x")]
    assert list(selected(rows, OWNERS, own=True)) == ["config/a"]
    assert list(selected(rows, OWNERS, own=False)) == ["apps/a"]


@pytest.mark.parametrize(
    ("row", "text"),
    [
        (entry("jobs/a", lock_index=1), "jobs/ has locks (jobs/a): use --locks"),
        (entry("jobs/a", session="3659"), "jobs/a is locked by session 3659"),
        (
            entry("jobs/logo", bytes(700 * 1024)),
            "jobs/logo has 700 KiB, but raftreg takes 512 KiB",
        ),
    ],
)
def test_keys_that_cannot_move_are_named(row: KVEntry, text: str) -> None:
    """Before anything is copied."""
    with pytest.raises(Conflict) as raised:
        check_movable({row.key: row}, "jobs/", with_locks=False)
    assert text in str(raised.value)


async def test_a_token_that_may_not_read_all_keys_is_refused() -> None:
    """Consul leaves the other keys out of its lists: they would be lost."""

    async def deny(request: web.Request) -> web.Response:
        (asked,) = await request.json()
        assert (asked["Access"], asked["Segment"]) == ("write-prefix", "config/")
        return web.json_response([{**asked, "Allow": False}])

    app = web.Application()
    app.router.add_post("/v1/internal/acl/authorize", deny)
    async with (
        TestServer(app, host="127.0.0.1") as server,
        RegistryClient([f"127.0.0.1:{server.port}"], token="") as consul,
    ):
        with pytest.raises(Forbidden, match="may not write all keys below 'config/'"):
            await KeyOwners(consul, consul).check_access("config/")
