"""The entries of the KV store in the order of their keys.

They are held in blocks of several hundred. A `Selection` refers to blocks instead of copying their
entries, and a write copies a block that a selection may refer to. So the size and the index of a
range cost a step for each block, and a selection stays the same while it is read in slices.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from itertools import accumulate, chain
from operator import add, attrgetter
from typing import Final

from raftreg.core.kv.key_ranges import KeyRange, prefix_range
from raftreg.model import KVEntry

#: A longer block is split in two.
BLOCK_MAX: Final = 1_024

_KEYS = attrgetter("keys")
_TEXT_BYTES = attrgetter("text_bytes")
_VALUE = attrgetter("value")
_INDEX = attrgetter("modify_index")


class _Block:
    """Entries with neighbouring keys.

    Attributes:
        is_shared: Something else may refer to the block, so it must not change.
        newest: Highest ModifyIndex; None until it is asked for.
        text_bytes: Length of all keys and values.
    """

    __slots__ = ("entries", "is_shared", "keys", "newest", "text_bytes")

    def __init__(self, keys: list[str], entries: list[KVEntry], text_bytes: int = -1) -> None:
        self.keys = keys
        self.entries = entries
        self.is_shared = False
        self.newest: int | None = None
        if text_bytes < 0:
            text_bytes = sum(map(len, keys)) + sum(map(len, map(_VALUE, entries)))
        self.text_bytes = text_bytes

    def bounds(self, span: KeyRange) -> tuple[int, int]:
        """Return where the keys of a range start and stop."""
        first, end = span
        return bisect_left(self.keys, first), bisect_left(self.keys, end) if end else len(self.keys)

    def part(self, start: int, stop: int | None) -> _Block:
        """Return a new block with some of the entries."""
        return _Block(self.keys[start:stop], self.entries[start:stop])


class Selection:
    """Some entries as they were at one moment, in order. Later writes do not change it."""

    __slots__ = ("_blocks",)

    def __init__(self, blocks: list[_Block]) -> None:
        self._blocks = blocks

    def __iter__(self) -> Iterator[KVEntry]:
        return chain.from_iterable(block.entries for block in self._blocks)

    def __len__(self) -> int:
        return sum(map(len, map(_KEYS, self._blocks)))

    @property
    def text_bytes(self) -> int:
        """Length of all keys and values."""
        return sum(map(_TEXT_BYTES, self._blocks))

    @property
    def ends(self) -> tuple[str, ...]:
        """The first and the last key; empty if there are no entries."""
        return (self._blocks[0].keys[0], self._blocks[-1].keys[-1]) if self._blocks else ()

    def newest(self) -> int:
        """Return the highest ModifyIndex; 0 if there are no entries."""
        index = 0
        for block in self._blocks:
            if block.newest is None:
                block.newest = max(map(_INDEX, block.entries))
            index = max(index, block.newest)
        return index

    def groups(self, text_bytes: int) -> Iterator[list[KVEntry]]:
        """Yield the entries in groups of at most `BLOCK_MAX`; none is empty.

        A group ends with the entry at which its keys and values reach the length `text_bytes`.
        """
        for block in self._blocks:
            entries = block.entries
            sizes = map(add, map(len, block.keys), map(len, map(_VALUE, entries)), strict=True)
            before, start = list(accumulate(sizes, initial=0)), 0
            while start < len(entries):
                stop = bisect_left(before, before[start] + text_bytes, start + 1)
                yield entries[start:stop]
                start = stop

    def names(self, prefix: str = "", separator: str = "") -> Iterator[str]:
        """Return the keys, or their distinct beginnings up to a separator.

        Args:
            prefix: The beginning of all keys. Separators in it do not count.
            separator: Cut each key after the first one; "" cuts nothing.
        """
        if not separator:
            return chain.from_iterable(block.keys for block in self._blocks)
        return self._folders(len(prefix), separator)

    def _folders(self, start: int, separator: str) -> Iterator[str]:
        """Yield the keys cut after a separator. The other keys of a folder are skipped, unread."""
        following = ""
        for block in self._blocks:
            keys = block.keys
            at = bisect_left(keys, following)
            while at < len(keys):
                cut = keys[at].find(separator, start)
                if cut < 0:
                    yield keys[at]
                    at += 1
                    continue
                folder, following = prefix_range(keys[at][: cut + len(separator)])
                yield folder
                if not following:
                    return
                at = bisect_left(keys, following, at)


class SortedEntries:
    """Entries by key, in order."""

    __slots__ = ("_blocks", "_starts")

    def __init__(self) -> None:
        self._blocks = [_Block([], [])]
        #: The lowest key that belongs into each block. Only the first block may be empty.
        self._starts = [""]

    def copy(self) -> SortedEntries:
        """Return the same entries, which later writes do not change."""
        for block in self._blocks:
            block.is_shared = True
        found = SortedEntries()
        found._blocks, found._starts = self._blocks.copy(), self._starts.copy()
        return found

    def select(self, ranges: Iterable[KeyRange]) -> Selection:
        """Return the entries in some ranges."""
        found: list[_Block] = []
        for span in ranges:
            first, last = self._numbers(span)
            blocks = self._blocks[first:last]
            for at in {0, len(blocks) - 1} if blocks else ():
                start, stop = blocks[at].bounds(span)
                if stop - start < len(blocks[at].keys):
                    blocks[at] = blocks[at].part(start, stop)
            found += (block for block in blocks if block.keys)
        for block in found:
            block.is_shared = True
        return Selection(found)

    def put(self, entry: KVEntry) -> None:
        """Add an entry, or replace the one with its key."""
        key = entry.key
        number = bisect_right(self._starts, key) - 1
        block = self._writable(number)
        keys = block.keys
        at = bisect_left(keys, key)
        if at < len(keys) and keys[at] == key:
            block.text_bytes += len(entry.value) - len(block.entries[at].value)
            block.entries[at] = entry
            return
        keys.insert(at, key)
        block.entries.insert(at, entry)
        block.text_bytes += len(key) + len(entry.value)
        if len(keys) > BLOCK_MAX:
            half = len(keys) // 2
            self._blocks[number : number + 1] = (block.part(0, half), block.part(half, None))
            self._starts.insert(number + 1, keys[half])

    def remove(self, key: str) -> None:
        """Remove the entry with a key, which must exist."""
        number = bisect_right(self._starts, key) - 1
        at = bisect_left(self._blocks[number].keys, key)
        self._remove(number, at, at + 1)

    def remove_range(self, span: KeyRange) -> None:
        """Remove all entries in a range."""
        for number in reversed(range(*self._numbers(span))):
            self._remove(number, *self._blocks[number].bounds(span))

    def _remove(self, number: int, start: int, stop: int) -> None:
        """Remove some entries of a block, and the block if these are all."""
        if number and stop - start == len(self._blocks[number].keys):
            del self._blocks[number], self._starts[number]
            return
        block = self._writable(number)
        for entry in block.entries[start:stop]:
            block.text_bytes -= len(entry.key) + len(entry.value)
        del block.keys[start:stop], block.entries[start:stop]

    def _numbers(self, span: KeyRange) -> tuple[int, int]:
        """Return the number of the first block for a range, and that after the last one."""
        first, end = span
        last = bisect_left(self._starts, end) if end else len(self._starts)
        return bisect_right(self._starts, first) - 1, last

    def _writable(self, number: int) -> _Block:
        """Return a block for a change; a copy in its place if it is shared."""
        block = self._blocks[number]
        if block.is_shared:
            block = _Block(block.keys.copy(), block.entries.copy(), block.text_bytes)
            self._blocks[number] = block
        block.newest = None
        return block
