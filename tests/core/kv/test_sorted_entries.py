"""Entries in blocks, and ranges of keys, against a plain dict."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftreg.core.access.rights import Level, Resource, Rights, Rule
from raftreg.core.commands import KVOp, KVVerb, Txn
from raftreg.core.kv import sorted_entries
from raftreg.core.kv import table as kv_table
from raftreg.core.kv import writes as kv
from raftreg.core.kv.key_ranges import gaps, prefix_range, within
from raftreg.core.kv.sorted_entries import SortedEntries
from raftreg.core.kv.table import KVStore
from raftreg.model import KVEntry
from tests.core.registry_rig import Registry

TOP = chr(0x10FFFF)
names = st.text(f"ab/\0\ud7ff\ue000{TOP}", max_size=3)
steps = st.tuples(st.sampled_from(["put", "put", "put", "remove", "cut", "select"]), names)


def covered(ranges, key):
    return any(start <= key and (not end or key < end) for start, end in ranges)


def folder(key, prefix):
    at = key.find("/", len(prefix))
    return key if at < 0 else key[: at + 1]


@given(st.lists(steps, max_size=60))
def test_a_selection_is_what_a_dict_held_at_that_moment(script):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sorted_entries, "BLOCK_MAX", 3)
        entries, model, taken = SortedEntries(), {}, []
        for index, (verb, key) in enumerate([*script, ("select", "")], 1):
            if verb == "put":
                model[key] = KVEntry(key=key, value=b"x" * index, modify_index=index)
                entries.put(model[key])
            elif verb == "remove" and model.pop(key, None):
                entries.remove(key)
            elif verb == "cut":
                model = {name: row for name, row in model.items() if not name.startswith(key)}
                entries.remove_range(prefix_range(key))
            else:
                wanted = [model[name] for name in sorted(model) if name.startswith(key)]
                taken.append((key, entries.select([prefix_range(key)]), wanted))
                assert taken[-1][1].newest() == max((r.modify_index for r in wanted), default=0)
    for prefix, found, wanted in taken:
        assert (list(found), len(found)) == (wanted, len(wanted))
        assert found.text_bytes == sum(len(row.key) + len(row.value) for row in wanted)
        folders = dict.fromkeys(folder(row.key, prefix) for row in wanted)
        assert list(found.names(prefix, "/")) == list(folders)


@given(
    st.lists(st.tuples(names, st.booleans(), st.sampled_from(Level)), max_size=6),
    st.sampled_from([Level.DENY, Level.WRITE]),
    names,
    st.lists(names, min_size=10, max_size=30),
)
def test_readable_ranges_hold_exactly_the_readable_keys(rules, default, prefix, keys):
    rights = Rights([Rule(Resource.KEY, *rule) for rule in rules], default)
    ranges = within(rights.readable_keys, prefix_range(prefix))
    for key in (*keys, *(prefix + key for key in keys), *(rule[0] for rule in rules)):
        wanted = key.startswith(prefix) and rights.allows(Resource.KEY, key, Level.READ)
        assert (covered(ranges, key), covered(gaps(ranges), key)) == (wanted, not wanted)
    "".join(end for _, end in ranges).encode()  # the log can hold them


def test_the_keys_of_a_folder_are_skipped():
    looks = []

    class Key(str):
        __slots__ = ()

        def find(self, *where):
            looks.append(self)
            return super().find(*where)

    store = KVStore()
    store.load(KVEntry(key=Key(f"{n % 3}/{n}"), value=b"") for n in range(6_000))
    assert list(store.under("").names("", "/")) == ["0/", "1/", "2/"]
    assert len(looks) == 3


@pytest.mark.parametrize("fails", [False, True])
def test_a_large_tree_takes_its_size_and_deadlines_with_it(monkeypatch, fails):
    monkeypatch.setattr(kv_table, "TREE_TOMBSTONES_MAX", 2)
    registry = Registry()
    store = registry.state.kv

    def figures():
        return store.size_bytes, dict(store.deadlines), store.ttl_rows(), list(store.under(""))

    registry.run(KVOp(verb=KVVerb.SET, key="b", value=b"1", ttl_ms=60_000))
    without = figures()
    for number in range(5):
        registry.run(KVOp(verb=KVVerb.SET, key=f"a/{number}", value=b"22", ttl_ms=30_000))
    whole = figures()
    verbs = [KVVerb.DELETE_TREE, KVVerb.GET if fails else KVVerb.GET_TREE]
    registry.run(Txn(operations=tuple(KVOp(verb=verb, key="a/") for verb in verbs)))
    assert figures() == (whole if fails else without)


def test_tombstones_of_long_keys_are_bounded_in_bytes(monkeypatch):
    monkeypatch.setattr(kv, "TOMBSTONES_BYTES_MAX", 10_000)
    registry = Registry()
    for number in range(50):
        for verb in (KVVerb.SET, KVVerb.DELETE):
            registry.kv(verb, f"{number:01000}")
        store = registry.state.kv
        assert store.tombstones_bytes == sum(map(len, store.tombstones)) <= 11_000
        assert store.last_deletion([("", "")]) == registry.state.index
