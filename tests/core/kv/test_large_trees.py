"""The deletion of a large tree of keys, which may be most of the table or a small part of it."""

import pytest

from raftreg.core.changes import Changes
from raftreg.core.kv.table import TREE_TOMBSTONES_MAX, KVStore
from raftreg.model import KVEntry


@pytest.mark.parametrize("others", [10, 3 * TREE_TOMBSTONES_MAX])
def test_other_keys_keep_their_order_and_a_rollback_restores_all(others: int) -> None:
    kept = [f"other/{n}" for n in reversed(range(others))]
    keys = [kept[0], *(f"tree/{n}" for n in range(TREE_TOMBSTONES_MAX + 1)), *kept[1:]]
    store, changes = KVStore(), Changes(reversible=True)
    store.load(KVEntry(key=key, value=b"") for key in keys)
    store.delete_tree("tree/", 1, changes)
    assert list(store.rows) == kept
    changes.roll_back()
    assert list(store.rows) == keys
    store.delete_tree("tree/", 2, Changes())
    assert list(store.rows) == kept
