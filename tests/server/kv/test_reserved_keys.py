"""Lists of keys without those of the servers."""

from raftreg.core.kv.reserved_keys import ROLLOUTS, users_ranges
from raftreg.core.kv.table import KVStore
from raftreg.model import KVEntry


def listed(prefix):
    """Return the listed keys of a user and of a rollout, and the index of the last deletion."""
    keys = KVStore()
    rows = [KVEntry(key=name, value=b"") for name in ("a", "z", f"{ROLLOUTS}api")]
    keys.load(rows)
    keys.load_tombstones({"a-old": 2, "z-old": 3, f"{ROLLOUTS}old": 9}, 0)
    ranges = users_ranges(prefix)
    return list(keys.select(ranges).names()), keys.last_deletion(ranges)


def test_only_lists_of_larger_parts_leave_out_the_keys_of_servers():
    assert listed("") == (["a", "z"], 3)
    assert listed("raftreg/") == ([], 0)
    assert listed("a") == (["a"], 2)
    assert listed(ROLLOUTS) == ([f"{ROLLOUTS}api"], 9)
