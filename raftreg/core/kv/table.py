"""The KV table: rows, keys in order, locks, deadlines and tombstones.

A tombstone stores the index at which a key was deleted, so that the index of the key and of its
prefixes does not decrease. Their number is limited. When tombstones are dropped, `floor` rises to
the highest index among them; it then applies to all missing keys.

A key with a TTL has a deadline in cluster time. Deadlines are stored outside of the rows: a renewal
keeps the ModifyIndex and wakes no watcher.

Methods that write a row record it in a `Changes`. The others take its list `undo`, to which they
append the steps that revert the change; None if no rollback is needed.
"""

from collections.abc import Callable, Iterable, Mapping
from functools import partial

from sortedcontainers import SortedList

from raftreg.core.changes import Changes, DeletedTree
from raftreg.core.kv.key_ranges import KeyRange, prefix_range
from raftreg.core.kv.sorted_entries import Selection, SortedEntries
from raftreg.model import KVEntry

#: Approximate memory of an entry besides its key and value.
ENTRY_BYTES = 256
TOMBSTONES_MAX = 65_536
#: Above this number of keys, deleting a prefix raises the floor instead of adding tombstones.
TREE_TOMBSTONES_MAX = 1_024
#: Most keys that one command may expire: a log entry must be applied quickly.
EXPIRED_TOGETHER_MAX = 256

Undo = list[Callable[[], object]]


class KVStore:
    """The KV table.

    `raftreg.core.kv.writes` and `raftreg.core.sessions.writes` write to it.

    Attributes:
        rows: Entries by key, in order of creation.
        tombstones: Index of the deletion of missing keys.
        floor: Highest index of a dropped tombstone.
        held: Keys that each session has locked.
        deadlines: Cluster time in milliseconds at which each key with a TTL expires.
        size_bytes: Approximate memory of all entries.
        tombstones_bytes: Length of the keys of all tombstones.
        on_hold: Called with a session and the change in the number of its locks.
    """

    def __init__(self) -> None:
        self.rows: dict[str, KVEntry] = {}
        self.tombstones: dict[str, int] = {}
        self.floor = 0
        self.held: dict[str, set[str]] = {}
        self.deadlines: dict[str, int] = {}
        self.size_bytes = 0
        self.tombstones_bytes = 0
        self.on_hold: Callable[[str, int], None] = lambda session, by: None
        self._sorted = SortedEntries()
        self._tombstone_keys: SortedList = SortedList()
        #: (deadline, key), the earliest deadline first.
        self._by_deadline: SortedList = SortedList()

    def load(self, entries: Iterable[KVEntry], deadlines: Mapping[str, int] | None = None) -> None:
        """Add stored entries. `deadlines` has those of the keys with a TTL."""
        for entry in entries:
            self._place(entry.key, self.rows.get(entry.key), entry)
            if deadlines and entry.key in deadlines:
                self._set_deadline(entry.key, deadlines[entry.key])

    def load_tombstones(self, tombstones: dict[str, int], floor: int) -> None:
        """Replace all tombstones."""
        self.floor = floor
        self._adopt_tombstones(tombstones, SortedList(tombstones))

    def __len__(self) -> int:
        return len(self.rows)

    def under(self, prefix: str) -> Selection:
        """Return the entries whose keys start with a prefix."""
        return self._sorted.select((prefix_range(prefix),))

    def select(self, ranges: Iterable[KeyRange]) -> Selection:
        """Return the entries in some ranges."""
        return self._sorted.select(ranges)

    def last_deletion(self, ranges: Iterable[KeyRange]) -> int:
        """Return the highest index of the tombstones in some ranges, and at least `floor`."""
        index = self.floor
        for start, end in ranges if self.tombstones else ():
            keys = self._tombstone_keys.irange(start, end or None, inclusive=(True, False))
            index = max(index, max(map(self.tombstones.__getitem__, keys), default=0))
        return index

    def next_deadline_ms(self) -> int | None:
        """Return the earliest deadline in cluster time; None if no key has a TTL."""
        return self._by_deadline[0][0] if self._by_deadline else None

    def expired(self, now_ms: int, count_max: int) -> list[str]:
        """Return up to `count_max` keys whose deadline has passed, the earliest first."""
        found: list[str] = []
        for at_ms, key in self._by_deadline:
            if at_ms > now_ms or len(found) >= count_max:
                break
            found.append(key)
        return found

    def ttl_rows(self) -> list[tuple[str, int, int]]:
        """Return (key, TTL, deadline) of each key with a TTL, by deadline; times in ms."""
        return [(key, self.rows[key].ttl_ms, at_ms) for at_ms, key in self._by_deadline]

    # -- writes ------------------------------------------------------------------------------

    def put(self, entry: KVEntry, changes: Changes, ends_ms: int | None = None) -> None:
        """Write an entry and drop the key's tombstone.

        Args:
            entry: The entry.
            changes: See the module.
            ends_ms: Deadline in cluster time; None keeps the present one, if the entry has a TTL.
        """
        key = entry.key
        old = self.rows.get(key)
        changes.topics["kv", key] = None
        changes.replaced.append((old, entry))
        self._record(key, changes.undo)
        self._place(key, old, entry)
        if ends_ms is not None or not entry.ttl_ms:
            self._set_deadline(key, ends_ms)
        if old is None and key in self.tombstones:
            self._set_tombstone(key, None)

    def delete(self, entry: KVEntry, index: int, changes: Changes) -> None:
        """Delete an entry and add a tombstone."""
        changes.topics["kv", entry.key] = None
        changes.replaced.append((entry, None))
        self._delete(entry, index, changes.undo)

    def _delete(self, entry: KVEntry, index: int, undo: Undo | None) -> None:
        self._record(entry.key, undo)
        self._place(entry.key, entry, None)
        self._set_deadline(entry.key, None)
        if len(self.tombstones) >= TOMBSTONES_MAX:
            self.forget_tombstones(index, undo)
        self._set_tombstone(entry.key, index)

    def delete_tree(self, prefix: str, index: int, changes: Changes) -> None:
        """Delete all entries with a prefix.

        Above `TREE_TOMBSTONES_MAX` entries the floor rises instead of a tombstone for each.
        """
        entries, undo = self.under(prefix), changes.undo
        if entries:
            changes.topics["kv-tree", prefix] = None
            changes.replaced.append(DeletedTree(prefix, entries))
        if len(entries) <= TREE_TOMBSTONES_MAX:
            for entry in entries:
                self._delete(entry, index, undo)
            return
        self._raise_floor(index, undo)
        self._forget_locks_and_deadlines(prefix, entries, undo)
        if undo is not None:
            undo.append(partial(self._adopt_rows, self.rows, self._sorted, self.size_bytes))
            self._sorted = self._sorted.copy()
        self._sorted.remove_range(prefix_range(prefix))
        self.size_bytes -= _size_bytes(entries)
        if 2 * len(entries) > len(self.rows):  # a dict is slow to empty, and never shrinks
            self.rows = {key: row for key, row in self.rows.items() if not key.startswith(prefix)}
            return
        rows = self.rows = self.rows if undo is None else self.rows.copy()
        for key in entries.names():
            del rows[key]

    def renew(self, key: str, ends_ms: int, undo: Undo | None) -> None:
        """Set a new deadline for a key with a TTL; its entry stays the same."""
        if undo is not None:
            undo.append(partial(self._set_deadline, key, self.deadlines.get(key)))
        self._set_deadline(key, ends_ms)

    def shift_deadlines(self, by_ms: int) -> None:
        """Move all deadlines, after a restore from a cluster with another cluster time."""
        self.deadlines = {key: at_ms + by_ms for key, at_ms in self.deadlines.items()}
        self._by_deadline = SortedList((at_ms, key) for key, at_ms in self.deadlines.items())

    def forget_tombstones(self, up_to_index: int, undo: Undo | None) -> None:
        """Drop the tombstones up to an index, and raise the floor to the highest of them."""
        dropped = {key: at for key, at in self.tombstones.items() if at <= up_to_index}
        if not dropped:
            return
        self._raise_floor(max(dropped.values()), undo)
        kept = {key: at for key, at in self.tombstones.items() if at > up_to_index}
        if undo is not None:
            undo.append(partial(self._adopt_tombstones, self.tombstones, self._tombstone_keys))
        self._adopt_tombstones(kept, SortedList(kept))

    # -- primitives --------------------------------------------------------------------------

    def _record(self, key: str, undo: Undo | None) -> None:
        """Append the steps that restore the present entry, tombstone and deadline of a key."""
        if undo is not None:
            undo.append(partial(self._set_deadline, key, self.deadlines.get(key)))
            undo.append(partial(self._revert, key, self.rows.get(key), self.tombstones.get(key)))

    def _place(self, key: str, old: KVEntry | None, new: KVEntry | None) -> None:
        """Write or delete a row, and update the order, the size and the locks."""
        if new is None:
            del self.rows[key]
            self._sorted.remove(key)
        else:
            self.rows[key] = new
            self._sorted.put(new)
            self.size_bytes += ENTRY_BYTES + len(key) + len(new.value)
        if old is not None:
            self.size_bytes -= ENTRY_BYTES + len(key) + len(old.value)
        before = old.session if old is not None else None
        after = new.session if new is not None else None
        if before != after:
            self._hold(key, before, after)

    def _forget_locks_and_deadlines(self, prefix: str, tree: Selection, undo: Undo | None) -> None:
        """Drop the locks and deadlines of a large tree of keys."""
        for entry in [entry for entry in tree if entry.session] if self.held else ():
            self._hold(entry.key, entry.session, None)
            if undo is not None:
                undo.append(partial(self._hold, entry.key, None, entry.session))
        if not self.deadlines or self.deadlines.keys().isdisjoint(tree.names()):
            return
        if undo is not None:
            undo.append(partial(self._adopt_deadlines, self.deadlines, self._by_deadline))
        kept = [pair for pair in self._by_deadline if not pair[1].startswith(prefix)]
        self._adopt_deadlines({key: at_ms for at_ms, key in kept}, SortedList(kept))

    def _adopt_deadlines(self, deadlines: dict[str, int], by_deadline: SortedList) -> None:
        self.deadlines, self._by_deadline = deadlines, by_deadline

    def _hold(self, key: str, before: str | None, after: str | None) -> None:
        """Record which session holds the lock of a key, before and after; None for no session."""
        if before is not None:
            keys = self.held[before]
            keys.discard(key)
            if not keys:
                del self.held[before]
            self.on_hold(before, -1)
        if after is not None:
            self.held.setdefault(after, set()).add(key)
            self.on_hold(after, 1)

    def _set_deadline(self, key: str, at_ms: int | None) -> None:
        """Set the deadline of a key; None removes it."""
        before = self.deadlines.get(key)
        if before == at_ms:
            return
        if before is not None:
            self._by_deadline.remove((before, key))
            del self.deadlines[key]
        if at_ms is not None:
            self._by_deadline.add((at_ms, key))
            self.deadlines[key] = at_ms

    def _set_tombstone(self, key: str, index: int | None) -> None:
        """Write the tombstone of a key; None removes it."""
        if key in self.tombstones:
            if index is None:
                del self.tombstones[key]
                self._tombstone_keys.remove(key)
                self.tombstones_bytes -= len(key)
                return
        elif index is not None:
            self._tombstone_keys.add(key)
            self.tombstones_bytes += len(key)
        if index is not None:
            self.tombstones[key] = index

    def _adopt_tombstones(self, tombstones: dict[str, int], keys: SortedList) -> None:
        self.tombstones, self._tombstone_keys = tombstones, keys
        self.tombstones_bytes = sum(map(len, tombstones))

    def _raise_floor(self, index: int, undo: Undo | None) -> None:
        if undo is not None:
            undo.append(partial(setattr, self, "floor", self.floor))
        self.floor = max(self.floor, index)

    def _revert(self, key: str, entry: KVEntry | None, tombstone: int | None) -> None:
        """Undo a write: restore the former entry and tombstone of a key; None if there was none."""
        self._place(key, self.rows.get(key), entry)
        self._set_tombstone(key, tombstone)

    def _adopt_rows(self, rows: dict[str, KVEntry], ordered: SortedEntries, size: int) -> None:
        self.rows, self._sorted, self.size_bytes = rows, ordered, size


def _size_bytes(entries: Selection) -> int:
    return ENTRY_BYTES * len(entries) + entries.text_bytes
