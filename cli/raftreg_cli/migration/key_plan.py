"""Compares keys of both registries, and plans the changes that make them equal. Pure."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

import msgspec

from raftreg.client.cluster import kv_op
from raftreg.core.migration.shared_keys import RESERVED, KeyCopies, KeyCopy, SharedKeys
from raftreg.errors import Conflict
from raftreg.model import KV_KEY_BYTES_MAX, KV_VALUE_BYTES_MAX, KVEntry
from raftreg_cli.batches import batches

Entries = Mapping[str, KVEntry]

#: Limits of a transaction in Consul: 64 operations, two of which are the bridge's own, and 512 KiB.
OPERATIONS_MAX: Final = 62
OPERATION_BYTES_MAX: Final = 400 * 1024


class Mark(msgspec.Struct, frozen=True, kw_only=True):
    """State of the copies in Consul, stored there under a key.

    Every transaction of a bridge writes it, so only one of several bridges succeeds, and a
    restarted one knows which keys other programs have written.

    Attributes:
        seen: Writes up to this index of Consul are known.
        own: Indexes of earlier transactions of the same round.
        after: ModifyIndex of the mark before. It makes each mark different, because Consul keeps
            the index of a key that is written without a change.
        owners: Fence and ModifyIndex of the owners in raftreg at that time; None: unknown.
    """

    seen: int
    own: tuple[int, ...] = ()
    after: int = 0
    owners: tuple[str, int] | None = None

    def is_before_restore(self, fence: str, index: int) -> bool:
        """Return whether raftreg has been restored since, by the fence and index of its owners.

        A restore gives the owners another index. All other changes also replace the fence.
        """
        if self.owners is None:
            return False
        return index < self.owners[1] or (fence == self.owners[0] and index != self.owners[1])

    def is_foreign(self, entry: KVEntry, last: int) -> bool:
        """Return whether another program has written a copy.

        Args:
            entry: The copy.
            last: ModifyIndex of this mark, which is that of the bridge's last transaction.
        """
        index = entry.modify_index
        return index > self.seen and index != last and index not in self.own


def selected(entries: Iterable[KVEntry], shared: SharedKeys, *, own: bool) -> Entries:
    """Return the entries that belong to raftreg (`own`) or to Consul, by key.

    Keys of raftreg's own functions are left out: they are never copied.
    """
    return {
        entry.key: entry
        for entry in entries
        if shared.is_own(entry.key) is own and not entry.key.startswith(RESERVED)
    }


def check_movable(entries: Entries, prefix: str, *, with_locks: bool) -> None:
    """Check whether raftreg can own these keys of Consul.

    Args:
        entries: The keys.
        prefix: Their prefix, for the text.
        with_locks: All keys move, so locks may be among them, but nobody may hold one.

    Raises:
        Conflict: A key or a value is over raftreg's limits, or a lock is in the way.
    """
    for entry in entries.values():
        if len(entry.value) > KV_VALUE_BYTES_MAX:
            size, limit = len(entry.value) // 1024, KV_VALUE_BYTES_MAX // 1024
            raise Conflict(
                f"{entry.key} has {size} KiB, but raftreg takes {limit} KiB; nothing has moved"
            )
        if len(entry.key.encode()) > KV_KEY_BYTES_MAX:
            raise Conflict(f"the name of {entry.key[:64]}… has over {KV_KEY_BYTES_MAX} bytes")
        if "\ufffd" in entry.key:
            raise Conflict(f"the name of {entry.key[:64]} is not UTF-8: rename the key")
        if entry.session:
            raise Conflict(
                f"{entry.key} is locked by session {entry.session}: stop the programs that hold "
                "locks, switch with --locks, and start them again"
            )
        if entry.lock_index and not with_locks:
            raise Conflict(
                f"{prefix} has locks ({entry.key}): use --locks when all hosts have moved"
            )


def is_same(one: KVEntry | None, other: KVEntry | None) -> bool:
    """Return whether two entries have the same value and flags; None is a missing key."""
    if one is None or other is None:
        return one is other
    return one.value == other.value and one.flags == other.flags


def copies(source: Entries, target: Entries) -> Iterator[KeyCopies]:
    """Yield the changes that make raftreg's copies equal to Consul's keys, in parts."""
    changed = [
        KeyCopy(key=e.key, value=e.value, flags=e.flags, lock_index=e.lock_index)
        for e in source.values()
        if not is_same(e, old := target.get(e.key)) or (old and old.lock_index != e.lock_index)
    ]
    for part in batches(changed, OPERATIONS_MAX):
        yield KeyCopies(written=part)
    for names in batches([key for key in target if key not in source], OPERATIONS_MAX):
        yield KeyCopies(deleted=names)


def operations(source: Entries, target: Entries) -> list[dict[str, Any]]:
    """Return the operations that make Consul's copies equal to raftreg's keys.

    Each fails if its copy has changed since it was read.
    """
    found = []
    for key, entry in source.items():
        old = target.get(key)
        if not is_same(entry, old):
            index = 0 if old is None else old.modify_index
            found.append(kv_op("cas", key, entry.value, index=index, flags=entry.flags))
    found += [
        kv_op("delete-cas", key, index=old.modify_index)
        for key, old in target.items()
        if key not in source
    ]
    return found
