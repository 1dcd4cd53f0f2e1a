"""The KV verbs one by one (the traps that clients fall into)."""

import copy

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftreg.core import reads
from raftreg.core.changes import Changes
from raftreg.core.commands import KVOp, KVVerb, ReapTombstones, SessionDestroy, Txn
from raftreg.core.kv import table as kv_table
from raftreg.core.kv.table import KVStore
from raftreg.model import KVEntry
from tests.core.registry_rig import Registry


def test_cas_with_index_0_creates_only() -> None:
    """The first writer wins, the second is told False and changes nothing."""
    registry = Registry()
    assert registry.kv(KVVerb.CAS, "k", b"one", index=0) is True
    assert registry.kv(KVVerb.CAS, "k", b"two", index=0) is False
    entry = registry.state.kv.rows.get("k")
    assert entry is not None
    assert entry.value == b"one"
    assert registry.kv(KVVerb.CAS, "k", b"two", index=entry.modify_index) is True


def test_a_write_that_changes_nothing_wakes_nobody() -> None:
    """The key keeps its ModifyIndex, and the answer tells it: a client can go on from there."""
    registry = Registry()
    registry.host()
    registry.session("s1")
    for verb, more in (
        (KVVerb.SET, {}),
        (KVVerb.SET, {"flags": 3}),
        (KVVerb.CAS, {"flags": 3}),
        (KVVerb.LOCK, {"session": "s1"}),
        (KVVerb.SET, {"ttl_ms": 5_000}),
    ):
        old = registry.state.kv.rows.get("k")
        index = 0 if old is None else old.modify_index
        first = registry.apply(KVOp(verb=verb, key="k", value=b"v", index=index, **more))
        row = registry.state.kv.rows["k"]
        again = registry.apply(KVOp(verb=verb, key="k", value=b"v", index=first.index, **more))
        assert (again.result, again.topics, again.index) == (True, (), row.modify_index), verb
        assert registry.state.kv.rows["k"] is row
        different = registry.apply(KVOp(verb=KVVerb.SET, key="k", value=b"w"))
        assert different.topics
        assert different.index == registry.state.index == registry.state.kv.rows["k"].modify_index


def test_a_write_that_changes_nothing_gives_another_term() -> None:
    """The TTL of a key counts from its last write."""
    registry = Registry()
    for _ in range(3):
        registry.kv(KVVerb.SET, "k", b"v", ttl_ms=5_000)
        assert registry.state.kv.deadlines["k"] == registry.now_ms + 5_000
        registry.now_ms += 4_000


def test_delete_of_a_missing_key_is_true_with_and_without_cas() -> None:
    """An existing one is deleted at its own index only."""
    registry = Registry()
    assert registry.kv(KVVerb.DELETE, "k") is True
    assert registry.kv(KVVerb.DELETE_CAS, "k", index=9) is True
    registry.kv(KVVerb.SET, "k")
    assert registry.kv(KVVerb.DELETE_CAS, "k", index=0) is False
    assert (
        registry.kv(KVVerb.DELETE_CAS, "k", index=registry.state.kv.rows["k"].modify_index) is True
    )
    assert registry.state.kv.rows.get("k") is None


def test_lock_index_counts_acquisitions_not_writes_of_the_holder() -> None:
    """Another session is told False; a release frees the key and keeps the count."""
    registry = Registry()
    registry.host()
    registry.session("s1")
    registry.session("s2")
    assert registry.kv(KVVerb.LOCK, "k", b"1", session="s1") is True
    assert registry.kv(KVVerb.LOCK, "k", b"2", session="s1") is True
    assert registry.kv(KVVerb.LOCK, "k", b"3", session="s2") is False
    assert registry.state.kv.rows["k"].lock_index == 1
    assert registry.state.kv.rows["k"].value == b"2"
    assert registry.kv(KVVerb.UNLOCK, "k", session="s2") is False
    assert registry.kv(KVVerb.UNLOCK, "k", b"free", session="s1") is True
    assert registry.state.kv.rows["k"].session is None
    assert registry.kv(KVVerb.LOCK, "k", session="s2") is True
    assert registry.state.kv.rows["k"].lock_index == 2


def test_a_plain_write_and_a_delete_pass_a_lock() -> None:
    """Locks are advisory: set keeps the holder, delete removes the key."""
    registry = Registry()
    registry.host()
    registry.session("s1")
    registry.kv(KVVerb.LOCK, "k", session="s1")
    registry.kv(KVVerb.SET, "k", b"new")
    assert registry.state.kv.rows["k"].session == "s1"
    assert registry.kv(KVVerb.DELETE, "k") is True
    assert registry.state.kv.held == {}


def test_lock_and_unlock_name_what_is_wrong_with_the_session() -> None:
    """Consul's texts, status 500."""
    registry = Registry()
    lock = KVOp(verb=KVVerb.LOCK, key="k", session='x"y')
    assert registry.refusal(lock) == 'invalid session "x\\"y"'
    assert registry.refusal(KVOp(verb=KVVerb.LOCK, key="k")) == "missing session"
    assert registry.refusal(KVOp(verb=KVVerb.UNLOCK, key="k")) == "missing session"
    endless = registry.refusal(KVOp(verb=KVVerb.LOCK, key="k", session="x" * 10_000))
    assert len(endless) < 300


def test_verbs_that_only_read_and_empty_keys_are_refused_alone() -> None:
    """They are no writes, so the caller erred."""
    registry = Registry()
    assert "transaction only" in registry.refusal(KVOp(verb=KVVerb.GET, key="k"))
    assert registry.refusal(KVOp(verb=KVVerb.SET, key="")) == "Missing key name"


def test_delete_tree_publishes_one_topic_and_nothing_when_empty() -> None:
    """Deleting nothing wakes nobody."""
    registry = Registry()
    registry.kv(KVVerb.SET, "a/1")
    registry.kv(KVVerb.SET, "a/2")
    registry.kv(KVVerb.SET, "b")
    assert registry.apply(KVOp(verb=KVVerb.DELETE_TREE, key="a/")).topics == (("kv-tree", "a/"),)
    assert list(registry.state.kv.rows) == ["b"]
    assert registry.apply(KVOp(verb=KVVerb.DELETE_TREE, key="a/")).topics == ()


def test_reaping_tombstones_lets_no_index_fall() -> None:
    """A watcher of a deleted key or its prefix still sees at least the index of the deletion."""
    registry = Registry()
    registry.kv(KVVerb.SET, "a/1")
    registry.kv(KVVerb.SET, "a/2")
    registry.kv(KVVerb.DELETE, "a/1")
    deleted_at = registry.state.index
    assert registry.run(ReapTombstones(up_to_index=deleted_at - 1)) is True
    assert registry.state.kv.tombstones == {"a/1": deleted_at}
    assert registry.apply(ReapTombstones(up_to_index=deleted_at)).topics == ()
    assert registry.state.kv.tombstones == {}
    assert reads.kv_get(registry.state, "a/1").index == deleted_at
    assert reads.kv_list(registry.state, "a/").index == deleted_at


def test_tombstones_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """Beyond the limit they are forgotten, and no index falls."""
    monkeypatch.setattr(kv_table, "TOMBSTONES_MAX", 3)
    registry = Registry()
    for number in range(5):
        registry.kv(KVVerb.SET, f"k{number}")
        registry.kv(KVVerb.DELETE, f"k{number}")
        assert reads.kv_get(registry.state, f"k{number}").index == registry.state.index
    assert len(registry.state.kv.tombstones) <= 3
    assert reads.kv_get(registry.state, "k0").index >= 3


@pytest.mark.parametrize("fails", [False, True])
def test_a_large_tree_leaves_a_floor_and_rolls_back(
    monkeypatch: pytest.MonkeyPatch, *, fails: bool
) -> None:
    """One deletion of many keys keeps no tombstone a key; undone, everything is as before."""
    monkeypatch.setattr(kv_table, "TREE_TOMBSTONES_MAX", 2)
    registry = Registry()
    registry.host()
    registry.session("s1")
    for number in range(4):
        registry.kv(KVVerb.LOCK, f"a/{number}", session="s1")
    registry.kv(KVVerb.SET, "b")
    kv = registry.state.kv
    before = copy.deepcopy((kv.rows, kv.floor, kv.held))
    operations = [KVOp(verb=KVVerb.DELETE_TREE, key="a/")]
    if fails:
        operations.append(KVOp(verb=KVVerb.GET, key="a/1"))
    result = registry.run(Txn(operations=tuple(operations)))
    if fails:
        assert (kv.rows, kv.floor, kv.held) == before
        assert [entry.key for entry in kv.under("a/")] == ["a/0", "a/1", "a/2", "a/3"]
        return
    assert not isinstance(result, bool | str)
    assert [entry.key for entry in kv.under("")] == list(kv.rows) == ["b"]
    assert kv.tombstones == {}
    assert kv.held == {}
    assert reads.kv_list(registry.state, "a/").index == registry.state.index


def test_keys_are_cut_at_the_first_separator_behind_the_prefix() -> None:
    """Each common start is listed once, with its separator."""
    registry = Registry()
    for key in ("a/b/1", "a/b/2", "a/c", "a/d/e/f", "b"):
        registry.kv(KVVerb.SET, key)
    assert list(registry.state.kv.under("a/").names("a/", "/")) == ["a/b/", "a/c", "a/d/"]
    assert list(registry.state.kv.under("").names("", "/")) == ["a/", "b"]
    assert list(registry.state.kv.under("a/b").names("a/b")) == ["a/b/1", "a/b/2"]


def test_a_deletion_makes_a_second_session_wait_for_no_delay() -> None:
    """Lock delay follows an invalidation, not a release or a delete."""
    registry = Registry()
    registry.host()
    registry.session("s1")
    registry.session("s2")
    registry.kv(KVVerb.LOCK, "k", session="s1")
    registry.kv(KVVerb.DELETE, "k")
    assert registry.kv(KVVerb.LOCK, "k", session="s2") is True
    registry.run(SessionDestroy(id="s2"))
    assert registry.kv(KVVerb.LOCK, "k", session="s1") is False


@given(st.lists(st.text(max_size=3), max_size=20), st.text(max_size=2))
def test_a_prefix_selects_what_startswith_selects(keys: list[str], prefix: str) -> None:
    """Also for prefixes that end in the highest code point."""
    store = KVStore()
    top = chr(0x10FFFF)
    for key in [*keys, prefix, prefix + top, prefix + top + "x", prefix + "a"]:
        store.put(KVEntry(key=key, value=b""), Changes())
    for wanted in (prefix, prefix + top):
        found = [entry.key for entry in store.under(wanted)]
        assert found == sorted(key for key in store.rows if key.startswith(wanted))
    assert len(store) == len(store.rows)
