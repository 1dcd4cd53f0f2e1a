"""The KV table: rows, keys in order, locks, deadlines and tombstones.

A tombstone stores the index at which a key was deleted, so that the index of the key and of its
prefixes does not decrease. Their number is limited. When tombstones are dropped, `floor` rises to
the highest index among them; it then applies to all missing keys.

A key with a TTL has a deadline in cluster time. Deadlines are stored outside of the rows: a renewal
keeps the ModifyIndex and wakes no watcher.

Methods that write take a list `undo`, to which they append the steps that revert the change; None
if no rollback is needed.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable
from functools import partial

from sortedcontainers import SortedList

from raftreg.model import KVEntry

TOMBSTONES_MAX = 65_536
#: Above this number of keys, deleting a prefix raises the floor instead of adding tombstones.
TREE_TOMBSTONES_MAX = 1_024
#: Most keys that one command may expire: a log entry must be applied quickly.
EXPIRED_TOGETHER_MAX = 256

Undo = list[Callable[[], object]]


def upper_bound(prefix: str) -> str | None:
    """Return the smallest string above all strings with a prefix; None if there is no such string.

    Strings are compared by code point. The result may contain a lone surrogate: only compare with
    it.
    """
    head = prefix.rstrip(chr(sys.maxunicode))
    return head[:-1] + chr(ord(head[-1]) + 1) if head else None


class KVStore:
    """The KV table.

    `raftreg.core.kv` and `raftreg.core.sessions` write to it.

    Attributes:
        rows: Entries by key, in order of creation.
        tombstones: Index of the deletion of missing keys.
        floor: Highest index of a dropped tombstone.
        held: Keys that each session has locked.
        deadlines: Cluster time in milliseconds at which each key with a TTL expires.
    """

    def __init__(self) -> None:
        self.rows: dict[str, KVEntry] = {}
        self.tombstones: dict[str, int] = {}
        self.floor = 0
        self.held: dict[str, set[str]] = {}
        self.deadlines: dict[str, int] = {}
        self._keys: SortedList = SortedList()
        self._tombstone_keys: SortedList = SortedList()
        #: (deadline, key), the earliest deadline first.
        self._by_deadline: SortedList = SortedList()

    def load(
        self,
        entries: Iterable[KVEntry],
        tombstones: dict[str, int],
        floor: int,
        deadlines: dict[str, int] | None = None,
    ) -> None:
        """Replace the whole content."""
        self.rows = {entry.key: entry for entry in entries}
        self.tombstones = tombstones
        self.floor = floor
        self._keys = SortedList(self.rows)
        self._tombstone_keys = SortedList(tombstones)
        self.held = {}
        for entry in self.rows.values():
            if entry.session is not None:
                self.held.setdefault(entry.session, set()).add(entry.key)
        self.deadlines = deadlines or {}
        self._by_deadline = SortedList((at_ms, key) for key, at_ms in self.deadlines.items())

    def __len__(self) -> int:
        return len(self.rows)

    def under(self, prefix: str) -> list[KVEntry]:
        """Return the entries whose keys start with a prefix, in order."""
        rows = self.rows
        bound = upper_bound(prefix)
        return [rows[key] for key in self._keys.irange(prefix, bound, inclusive=(True, False))]

    def tombstones_under(self, prefix: str) -> Iterable[int]:
        """Return the indexes of the tombstones of keys that start with a prefix."""
        return map(self.tombstones.__getitem__, self.deleted_under(prefix))

    def deleted_under(self, prefix: str) -> Iterable[str]:
        """Return the keys with a tombstone that start with a prefix, in order."""
        if not self.tombstones:
            return ()
        keys: Iterable[str] = self._tombstone_keys.irange(
            prefix, upper_bound(prefix), inclusive=(True, False)
        )
        return keys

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

    def put(self, entry: KVEntry, undo: Undo | None, ends_ms: int | None = None) -> None:
        """Write an entry and drop the key's tombstone.

        Args:
            entry: The entry.
            undo: See the module.
            ends_ms: Deadline in cluster time; None keeps the present one, if the entry has a TTL.
        """
        key = entry.key
        old = self.rows.get(key)
        self._record(key, undo)
        self._place(key, old, entry)
        if ends_ms is not None or not entry.ttl_ms:
            self._set_deadline(key, ends_ms)
        if old is None and key in self.tombstones:
            self._set_tombstone(key, None)

    def delete(self, entry: KVEntry, index: int, undo: Undo | None) -> None:
        """Delete an entry and add a tombstone."""
        self._record(entry.key, undo)
        self._place(entry.key, entry, None)
        self._set_deadline(entry.key, None)
        if len(self.tombstones) >= TOMBSTONES_MAX:
            self.forget_tombstones(index, undo)
        self._set_tombstone(entry.key, index)

    def delete_tree(self, prefix: str, index: int, undo: Undo | None) -> int:
        """Delete all entries with a prefix and return their number.

        Above `TREE_TOMBSTONES_MAX` entries the floor rises instead of a tombstone for each.
        """
        entries = self.under(prefix)
        if len(entries) <= TREE_TOMBSTONES_MAX:
            for entry in entries:
                self.delete(entry, index, undo)
            return len(entries)
        self._raise_floor(index, undo)
        first = self._keys.bisect_left(prefix)
        del self._keys[first : first + len(entries)]
        for entry in entries:
            self._record(entry.key, undo)
            del self.rows[entry.key]
            self._hold(entry.key, entry.session, None)
            self._set_deadline(entry.key, None)
        return len(entries)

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
        """Write or delete a row, and update the sorted keys and the locks."""
        if new is None:
            del self.rows[key]
            self._keys.remove(key)
        else:
            self.rows[key] = new
            if old is None:
                self._keys.add(key)
        before = old.session if old is not None else None
        after = new.session if new is not None else None
        if before != after:
            self._hold(key, before, after)

    def _hold(self, key: str, before: str | None, after: str | None) -> None:
        """Record which session holds the lock of a key, before and after; None for no session."""
        if before is not None:
            keys = self.held[before]
            keys.discard(key)
            if not keys:
                del self.held[before]
        if after is not None:
            self.held.setdefault(after, set()).add(key)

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
                return
        elif index is not None:
            self._tombstone_keys.add(key)
        if index is not None:
            self.tombstones[key] = index

    def _adopt_tombstones(self, tombstones: dict[str, int], keys: SortedList) -> None:
        self.tombstones, self._tombstone_keys = tombstones, keys

    def _raise_floor(self, index: int, undo: Undo | None) -> None:
        if undo is not None:
            undo.append(partial(setattr, self, "floor", self.floor))
        self.floor = max(self.floor, index)

    def _revert(self, key: str, entry: KVEntry | None, tombstone: int | None) -> None:
        """Undo a write: restore the former entry and tombstone of a key; None if there was none."""
        self._place(key, self.rows.get(key), entry)
        self._set_tombstone(key, tombstone)
