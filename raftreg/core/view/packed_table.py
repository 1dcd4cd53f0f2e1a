"""A table of compressed rows by node, with a bounded cache of the rows that were looked up.

Each row is compressed by itself, so a read or write costs about the same on a node of any size. Its
compression dictionary is an earlier, similar row, which leaves some 40 bytes. An object for each
row or key would triple that. So rows are joined to pages, and the keys of a node are one string of
hashes.
"""

import sys
import zlib
from collections.abc import Callable, Hashable, Iterable, Iterator
from copy import copy
from itertools import chain
from typing import Final, Self

import msgspec
from msgspec.structs import force_setattr, replace

from raftreg.caches import BY_CATALOG, KIB, MIB, Cache
from raftreg.model import Check, ServiceInstance
from raftreg.runtime.steps import Steps

#: The column with the key that is unique on a node.
ID: Final = 0
#: Estimated memory of the cache of one table.
CACHE_BYTES_MAX: Final = BY_CATALOG.limit(256 * KIB, 24 * MIB)
#: Further families share the last dictionary, and compress less well.
DICTIONARIES_MAX: Final = 16_384
_DICTIONARY_BYTES_MAX: Final = 1024
#: Unused dictionaries are dropped when they exceed this share of the used ones.
_UNUSED_SHARE: Final = 1 / 32
#: This and `_WINDOW_BITS` are part of the format of saved views.
PAGE_ROWS: Final = 16
_WINDOW_BITS: Final = 12
#: Memory besides texts: of an unpacked row, of a value in its tags or maps, and of a cache entry.
_ROW_BYTES, _VALUE_BYTES = 600, 48
_ENTRY_BYTES: Final = 250

_encode = msgspec.msgpack.Encoder().encode
_split = msgspec.msgpack.Decoder(list[bytes]).decode


class NodeRows(msgspec.Struct, frozen=True, gc=False):
    """The rows of one node.

    Attributes:
        hashes: For each row, a character for each column. They differ between processes.
        pages: msgpack lists of `PAGE_ROWS` rows; the last may have fewer. A row is the number of
            its dictionary (u16), then the deflated msgpack without the node's name.
    """

    hashes: str = ""
    pages: tuple[bytes, ...] = ()

    def data(self, at: int) -> bytes:
        """Return the compressed row at a position."""
        return _split(self.pages[at // PAGE_ROWS])[at % PAGE_ROWS]

    def replaced(self, at: int, hashes: str, data: bytes) -> NodeRows:
        """Return a copy with another row at a position, which may be the one after the last."""
        number, offset = divmod(at, PAGE_ROWS)
        page = _split(self.pages[number]) if number < len(self.pages) else []
        page[offset : offset + 1] = (data,)
        return NodeRows(
            self.hashes[: at * len(hashes)] + hashes + self.hashes[(at + 1) * len(hashes) :],
            (*self.pages[:number], _exact(_encode(page)), *self.pages[number + 1 :]),
        )

    def without(self, at: int, columns: int) -> NodeRows:
        """Return a copy without the row at a position. The last row takes its place."""
        rows = self.replaced(at, self.hashes[-columns:], _split(self.pages[-1])[-1])
        rest = _split(rows.pages[-1])[:-1]
        pages = rows.pages[:-1] + ((_exact(_encode(rest)),) if rest else ())
        return NodeRows(rows.hashes[:-columns], pages)


_NO_ROWS: Final = NodeRows()


class PackedTable[R: ServiceInstance | Check]:
    """Instances or checks. A `copy` is for reading: it has its own cache, and sees no later write.

    Args:
        kind: Type of the rows.
        columns: Up to four functions that return a key of a row. The first is `ID`.
        family: Returns a value that is equal for similar rows.
    """

    def __init__(
        self,
        kind: type[R],
        columns: tuple[Callable[[R], str], ...],
        family: Callable[[R], Hashable],
    ) -> None:
        self.nodes: dict[str, NodeRows] = {}
        self._decode: Callable[[bytes], R] = msgspec.msgpack.Decoder(kind).decode
        self._columns: tuple[Callable[[R], str], ...] = columns
        self._family: Callable[[R], Hashable] = family
        self.dictionaries: list[bytes] = []
        #: Numbers of dictionaries, by the hash of the family.
        self._numbers: dict[int, int] = {}
        #: Number of rows of each dictionary that has any, and the numbers of dropped dictionaries.
        self._uses: dict[int, int] = {}
        self._free: list[int] = []
        #: A copy uses the cache of this table for the nodes that are still equal in both.
        self.original: PackedTable[R] | None = None
        self.clear_cache()

    def __copy__(self) -> Self:
        found = object.__new__(type(self))
        vars(found).update(vars(self), nodes=copy(self.nodes))
        found.clear_cache()
        return found

    def detach(self) -> None:
        """Make a `copy` writable: it no longer shares the dictionaries with its original."""
        self.dictionaries, self._free = self.dictionaries.copy(), self._free.copy()
        self._numbers, self._uses = self._numbers.copy(), self._uses.copy()

    def clear_cache(self) -> None:
        """Drop all unpacked rows."""
        #: Results of `find`.
        self._cache: Cache[tuple[str, int, str], tuple[R, ...]] = Cache("rows", CACHE_BYTES_MAX)
        #: The last row that was too large for that cache. Each check of an instance needs it.
        self._too_large: dict[tuple[str, int, str], tuple[R, ...]] = {}

    def find(self, node: str, column: int, key: str, *, cache: bool) -> tuple[R, ...]:
        """Return the rows of a node that have a key, by id. `cache` keeps them unpacked."""
        if (known := self._cache.get((node, column, key))) is not None:
            return known
        if self._too_large and (known := self._too_large.get((node, column, key))):
            return known
        if self.original is not None and (owner := self._cache_owner(node)) is not self:
            return owner.find(node, column, key, cache=cache)
        return self._collect((node, column, key), self._search(node, column, key), cache=cache)

    def scan(self, node: str, column: int, key: str) -> Steps[tuple[R, ...]]:
        """Do as `find` in a copy, with a step for each row that has to be unpacked."""
        query = node, column, key
        if (known := self._cache_owner(node)._cache.get(query)) is not None:  # noqa: SLF001
            return known
        matches = []
        for match in self._search(node, column, key):
            matches.append(match)
            yield
        return self._cache_owner(node)._collect(query, matches, cache=True)  # noqa: SLF001

    def _cache_owner(self, node: str) -> PackedTable[R]:
        original = self.original
        return original if original and original.nodes.get(node) is self.nodes.get(node) else self

    def _collect(
        self, query: tuple[str, int, str], matches: Iterable[tuple[int, R, bytes]], *, cache: bool
    ) -> tuple[R, ...]:
        """Return the result of `find` from that of `_search`."""
        rows, size_bytes = [], _ENTRY_BYTES + len(query[2])
        for _, row, data in matches:
            rows.append(row)
            size_bytes += _decoded_bytes(row, data)
        found = tuple(sorted(rows, key=self._columns[ID]) if len(rows) > 1 else rows)
        if cache and query not in self._cache:
            self._cache.put(query, found, size_bytes)
            if query[1] == ID and query not in self._cache:
                self._too_large = {query: found}
        return found

    def matching(self, node: str, column: int, key: str) -> Iterator[R]:
        """Unpack the rows of a node that have a key, on demand and in no order."""
        return (row for _, row, _ in self._search(node, column, key))

    def rows(self, node: str) -> Iterator[R]:
        """Unpack all rows of a node, on demand and in no order."""
        pages = map(_split, self.nodes.get(node, _NO_ROWS).pages)
        return (self._unpack(node, data)[0] for page in pages for data in page)

    def _search(self, node: str, column: int, key: str) -> Iterator[tuple[int, R, bytes]]:
        """Yield position, row and encoding of the rows with a key."""
        rows, wanted, offset = self.nodes.get(node, _NO_ROWS), _hash(column, key), -1
        while (offset := rows.hashes.find(wanted, offset + 1)) >= 0:
            at = offset // len(self._columns)
            row, data = self._unpack(node, rows.data(at))
            if self._columns[column](row) == key:
                yield at, row, data

    def put(self, node: str, row_id: str, row: R | None) -> R | None:
        """Write a row, or delete an existing one (None). Return the former row, if any."""
        rows = self.nodes.get(node, _NO_ROWS)
        count = len(rows.hashes) // len(self._columns)
        at, old, _ = next(self._search(node, ID, row_id), (count, None, b""))
        self._evict(node, old)
        self._evict(node, row)
        if row is not None:
            self.nodes[node] = rows.replaced(at, self._hashes(row), self._pack(row))
        elif count > 1:
            self.nodes[node] = rows.without(at, len(self._columns))
        else:
            del self.nodes[node]
        if old is not None:
            self._count(rows.data(at), -1)
        self._drop_unused()
        return old

    def pop(self, node: str) -> Iterator[R]:
        """Delete all rows of a node, and yield them. The caller must read all of them."""
        for page in map(_split, self.nodes.pop(node, _NO_ROWS).pages):
            for data in page:
                row = self._unpack(node, data)[0]
                self._evict(node, row)
                self._count(data, -1)
                yield row
        self._drop_unused()

    def _count(self, data: bytes, by: int) -> int:
        """Change the number of rows with the dictionary of a packed row, and return its number."""
        number = _number(data)
        if uses := self._uses.pop(number, 0) + by:
            self._uses[number] = uses
        return number

    def _drop_unused(self) -> None:
        """Drop the dictionaries without rows, if there are many. Copies keep the former list."""
        if len(self.dictionaries) - len(self._free) <= len(self._uses) * (1 + _UNUSED_SHARE):
            return
        uses, kept = self._uses, range(max(self._uses, default=-1) + 1)
        self.dictionaries = [self.dictionaries[at] if at in uses else b"" for at in kept]
        self._free = [at for at in reversed(kept) if at not in uses]
        self._numbers = {family: at for family, at in self._numbers.items() if at in uses}

    def _evict(self, node: str, row: R | None) -> None:
        """Drop the cached results that a row belongs to."""
        self._too_large = {}
        if row is not None and self._cache:
            for column, key in enumerate(self._columns):
                self._cache.pop((node, column, key(row)))

    def restore(self, node: str, page: bytes) -> list[R]:
        """Append a saved page to the full pages of a node, and return its rows.

        Raises:
            zlib.error, msgspec.DecodeError: The page is invalid.
            IndexError: `dictionaries` lacks that of a row.
        """
        old, rows = self.nodes.get(node, _NO_ROWS), []
        for data in _split(page):
            rows.append(self._unpack(node, data)[0])
            self._numbers[hash(self._family(rows[-1]))] = self._count(data, 1)
        hashes = "".join(map(self._hashes, rows))
        self.nodes[node] = NodeRows(old.hashes + hashes, (*old.pages, page))
        return rows

    def exported(self) -> tuple[list[bytes], Iterator[tuple[str, bytes]]]:
        """Return dictionaries, and pages with their nodes, that have nothing of former rows.

        A dictionary that is no present row may have an erased secret. The first of its rows takes
        its place, and these rows are compressed again.
        """
        old, fresh = self.dictionaries, dict[int, bytes]()
        for rows in self.nodes.values():
            for data in chain.from_iterable(map(_split, rows.pages)):
                number = _number(data)
                if fresh.get(number) != old[number]:
                    row = _inflated(data, old)[:_DICTIONARY_BYTES_MAX]
                    if number not in fresh or row == old[number]:
                        fresh[number] = row
        new = [fresh.get(number, b"") for number in range(len(old))]

        def repacked(data: bytes) -> bytes:
            number = _number(data)
            is_same = new[number] == old[number]
            return data if is_same else _deflated(_inflated(data, old), number, new)

        return new, (
            (node, _encode([*map(repacked, _split(page))]))
            for node, rows in self.nodes.items()
            for page in rows.pages
        )

    def _hashes(self, row: R) -> str:
        return "".join([_hash(column, key(row)) for column, key in enumerate(self._columns)])

    def _pack(self, row: R) -> bytes:
        """Compress and count a row. The first row of a family becomes its dictionary."""
        data, family = _encode(replace(row, node="")), hash(self._family(row))
        if family not in self._numbers:
            at = self._free.pop() if self._free else len(self.dictionaries)
            if at < DICTIONARIES_MAX:
                self._numbers[family] = at
                self.dictionaries[at : at + 1] = [_exact(data[:_DICTIONARY_BYTES_MAX])]
        number = self._numbers.get(family, DICTIONARIES_MAX - 1)
        packed = _deflated(data, number, self.dictionaries)
        self._count(packed, 1)
        return packed

    def _unpack(self, node: str, data: bytes) -> tuple[R, bytes]:
        """Return a row, and its encoding."""
        data = _inflated(data, self.dictionaries)
        row = self._decode(data)
        force_setattr(row, "node", node)
        return row, data


def _decoded_bytes(row: msgspec.Struct, data: bytes) -> int:
    """Estimate the memory of a row. In msgpack, each value starts with a byte that is no UTF-8."""
    text = data.decode(errors="ignore")
    nested = len(data) - len(text.encode()) - 2 * len(row.__struct_fields__)
    return _ROW_BYTES + sys.getsizeof(text) + _VALUE_BYTES * max(nested, 0)


def _number(data: bytes) -> int:
    """Return the number of the dictionary of a packed row."""
    return data[0] << 8 | data[1]


def _deflated(data: bytes, number: int, dictionaries: list[bytes]) -> bytes:
    packer = zlib.compressobj(wbits=-_WINDOW_BITS, memLevel=3, zdict=dictionaries[number])
    return number.to_bytes(2) + packer.compress(data) + packer.flush()


def _inflated(data: bytes, dictionaries: list[bytes]) -> bytes:
    return zlib.decompressobj(-_WINDOW_BITS, dictionaries[_number(data)]).decompress(data[2:])


def _hash(column: int, key: str) -> str:
    return chr(hash(key) & 0xFFFC | column)


def _exact(data: bytes) -> bytes:
    """Return a copy without the spare memory that the encoder leaves behind its result."""
    return bytes(memoryview(data))
