"""Lists of keys without those of the servers, also for callers that may not see all others."""

from __future__ import annotations

from raftreg.core.access.visible import VisibleKeys
from raftreg.core.kvstore import KVStore
from raftreg.model import KVEntry
from raftreg.server.reserved_keys import ROLLOUTS, users_keys


def store():
    """Return a store with keys of a user, and a key of a rollout; each with a deleted one."""
    found = KVStore()
    names = ("a", "b", f"{ROLLOUTS}api")
    rows = [KVEntry(key=name, value=b"", flags=0, create_index=1, modify_index=1) for name in names]
    found.load(rows, {"a-old": 2, "b-old": 3, f"{ROLLOUTS}old": 9}, 0)
    return found


def listed(keys, prefix=""):
    """Return the listed keys, and the indexes of deletions."""
    return [entry.key for entry in keys.under(prefix)], list(keys.tombstones_under(prefix))


def test_only_lists_of_larger_parts_leave_out_the_keys_of_servers():
    keys = store()
    assert listed(users_keys(keys, "")) == (["a", "b"], [2, 3])
    assert users_keys(keys, "a") is users_keys(keys, ROLLOUTS) is keys


def test_both_kinds_of_hidden_keys_are_left_out():
    hidden = VisibleKeys(users_keys(store(), ""), lambda key: key < "b", lambda key: key < "b")
    assert listed(hidden) == (["a"], [2])
