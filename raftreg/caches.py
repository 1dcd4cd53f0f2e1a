"""Caches that are limited in bytes, and whose entries expire soon after their last use. Pure.

A cache has two generations. An entry that is stored or used joins the young one. A full cache
evicts from the old one, and `sweep` empties it. Then the young generation becomes the old one. So a
hit is one lookup in a dict, and needs no clock (docs/adr/0054-caches.md).

There is no lock, which a fork or a signal handler could find held. Threads may share a cache whose
values depend only on their keys: a race loses an entry, or miscounts it for one generation.
"""

import gc
import math
import sys
import weakref
from collections import Counter
from collections.abc import Callable, Collection, Hashable, Iterator
from contextlib import contextmanager
from enum import Enum
from functools import wraps
from itertools import islice
from types import FunctionType, MethodType, ModuleType
from typing import Any, Final, cast, overload

KIB: Final = 1 << 10
MIB: Final = 1 << 20
#: Memory of an entry in the tables of its cache.
ENTRY_BYTES: Final = 220
_SAMPLE_ROWS: Final = 4
_ATOMS: Final = frozenset({str, bytes, int, float})
_ABSENT: Final[Any] = object()
_caches: Final[weakref.WeakValueDictionary[int, Cache[Any, Any]]] = weakref.WeakValueDictionary()


class Shared:
    """Base class of the parts of a `Pool`'s values. Entries that refer to them don't count them."""

    __slots__ = ()


_NOT_OWNED: Final = (Shared, type, ModuleType, FunctionType, MethodType, Enum, bool, type(None))


def weigh(*values: object) -> int:
    """Return the memory of values and of all that they refer to, except code, enums and `Shared`.

    It takes about 0.5 µs for each object. Estimate the size of large values, of values that refer
    to the rest of the process, and where misses are frequent (tests/test_cache_sizes.py).
    """
    todo, seen, size_bytes = list(values), set(), 0
    given = {id(each) for each in values if isinstance(each, Shared)}
    for each in todo:
        is_atom = type(each) in _ATOMS
        if id(each) not in seen and (
            is_atom or not isinstance(each, _NOT_OWNED) or id(each) in given
        ):
            seen.add(id(each))
            size_bytes += sys.getsizeof(each) + 8  # the allocator rounds up to 16
            if not is_atom:
                todo += _parts(each)
    return size_bytes


def _parts(value: object) -> list[object]:
    """Return what an object refers to. `gc` omits texts as keys, and structs with `gc=False`."""
    if isinstance(value, dict):
        return [*value, *value.values()]
    return gc.get_referents(value) or [
        getattr(value, name) for name in getattr(value, "__struct_fields__", ())
    ]


def weigh_rows(rows: Collection[object]) -> int:
    """Estimate the memory of many similar values by an evenly spread sample."""
    sample = [*islice(rows, 0, None, len(rows) // _SAMPLE_ROWS + 1)]
    return weigh(*sample) * len(rows) // max(len(sample), 1)


class Scale:
    """Lets the limits of caches grow with the work of the process.

    They are at their greatest outside of `following`, as at a server.
    """

    def __init__(self) -> None:
        self._factor: Callable[[], float] = lambda: math.inf

    @contextmanager
    def following(self, factor: Callable[[], float]) -> Iterator[None]:
        """Let the limits be a multiple of their least values during a block."""
        self._factor = factor
        try:
            yield
        finally:
            self._factor = lambda: math.inf

    def limit(self, least_bytes: int, greatest_bytes: int) -> Callable[[], int]:
        """Return a limit for a `Cache`."""
        return lambda: int(min(least_bytes * max(self._factor(), 1), greatest_bytes))


#: For caches of rows and answers, and for those of requests and tokens.
BY_CATALOG: Final = Scale()
BY_CLIENTS: Final = Scale()


class Cache[K: Hashable, V]:
    """A mapping that evicts entries which were not used recently.

    Args:
        name: Label of its metric. Caches may share it.
        bytes_max: Limit of its memory, or a function that returns it.
        expires: False for last-known answers, which an outage may need at any time.

    Attributes:
        size_bytes: Memory of all entries.
        recent: The young generation. A hot path may read this dict first, and call `get` next.
    """

    def __init__(
        self, name: str, bytes_max: int | Callable[[], int], *, expires: bool = True
    ) -> None:
        self.name = name
        self.size_bytes = 0
        self.recent: dict[K, V] = {}
        self._limit = bytes_max
        self._expires = expires
        #: Values with their sizes. The last old entry is evicted first.
        self._young: dict[K, tuple[V, int]] = {}
        self._old: dict[K, tuple[V, int]] = {}
        _caches[id(self)] = self

    @property
    def bytes_max(self) -> int:
        """The present limit of `size_bytes`."""
        return self._limit if isinstance(self._limit, int) else self._limit()

    @property
    def held_bytes(self) -> int:
        """The memory for its metric."""
        return self.size_bytes

    def __len__(self) -> int:
        return len(self._young) + len(self._old)

    def __contains__(self, key: K) -> bool:
        return key in self._young or key in self._old

    def items(self) -> list[tuple[K, V]]:
        """Return all entries, in the order of their eviction. That is no use of them."""
        entries = (*reversed(self._old.items()), *self._young.items())
        return [(key, entry[0]) for key, entry in entries]

    @overload
    def get(self, key: K) -> V | None: ...
    @overload
    def get(self, key: K, default: V) -> V: ...
    def get(self, key: K, default: V | None = None) -> V | None:
        """Return the value of a key, which counts as a use."""
        entry = self._young.get(key)
        if entry is None:
            entry = self._old.pop(key, None)
            if entry is None:
                return default
            self._young[key], self.recent[key] = entry, entry[0]
        return entry[0]

    def put(self, key: K, value: V, size_bytes: int | None = None) -> None:
        """Store a value in place of the key's former one, unless it is larger than the cache.

        Args:
            key: The key.
            value: The value.
            size_bytes: Memory of both; None to `weigh` them.
        """
        if key in self._young or key in self._old:
            self.pop(key)
        size_bytes = ENTRY_BYTES + (weigh(key, value) if size_bytes is None else size_bytes)
        others_bytes_max = self.bytes_max - size_bytes
        if others_bytes_max < 0:
            return
        while self.size_bytes > others_bytes_max:
            if not self._evict():
                self._age()
        self._young[key], self.recent[key] = (value, size_bytes), value
        self.size_bytes += size_bytes

    def pop(self, key: K) -> V | None:
        """Remove an entry and return its value; None if there is none."""
        self.recent.pop(key, None)
        entry = self._young.pop(key, None) or self._old.pop(key, None)
        if entry is None:
            return None
        self.size_bytes -= entry[1]
        return entry[0]

    def clear(self) -> None:
        """Remove all entries."""
        self._young = {}
        self._age()

    def expire(self) -> Iterator[None]:
        """Remove the entries that were not used since the last call, with a step for each."""
        if self._expires:
            old = self._old
            while old is self._old and self._evict():
                yield
            if old is self._old:  # or else it has aged between two steps
                self._age()

    def _evict(self) -> bool:
        """Remove an old entry; return False if there is none."""
        try:
            _, (_, size_bytes) = self._old.popitem()
        except KeyError:
            return False
        self.size_bytes -= size_bytes
        return True

    def _age(self) -> None:
        """Replace the old generation by the young one."""
        young, self._young = self._young.copy(), {}  # another thread may still write the original
        self.recent.clear()
        self._old = dict(reversed(young.items()))
        self.size_bytes = sum([entry[1] for entry in young.values()])


class Pool[K: Hashable, V: Shared](Cache[K, V]):
    """A cache of values that entries of other caches refer to. Each exists once, and counts once.

    An evicted value can be found as long as it exists. The users of the values must evict their
    entries while `held_bytes` is above the limit. For the arguments see `Memo`.
    """

    def __init__(
        self, name: str, bytes_max: int, compute: Callable[[K], V], size: Callable[[K, V], int]
    ) -> None:
        super().__init__(name, bytes_max)
        self._compute, self._size = compute, size
        self._alive = weakref.WeakValueDictionary[K, V]()
        self._alive_bytes = Counter[str]()  # finalizers must not refer to the pool

    @property
    def held_bytes(self) -> int:
        """The memory of all values that exist."""
        return self._alive_bytes.total()

    def __getitem__(self, key: K) -> V:
        found = self.get(key) or self._alive.get(key)
        if found is None:
            found = self._alive[key] = self._compute(key)
            self.put(key, found, size_bytes := self._size(key, found))
            self._alive_bytes.update(counted := {self.name: size_bytes + 3 * ENTRY_BYTES})
            weakref.finalize(found, self._alive_bytes.subtract, counted).atexit = False
        return found


class Memo[K: Hashable, V](dict[K, V]):
    """Cached results of a function: `results[key]` calls it unless the result is stored.

    A hit runs no Python code, since this dict is `cache.recent`. That is a reference cycle: do not
    make a memo for each connection.

    Args:
        cache: An empty cache for the results.
        compute: The function. Its exceptions reach the caller, and are not cached.
        size: Returns the memory of a key and its result.
    """

    __slots__ = ("_compute", "_size", "cache")

    def __init__(
        self,
        cache: Cache[K, V],
        compute: Callable[[K], V],
        size: Callable[[K, V], int] = weigh,
    ) -> None:
        self.cache, self._compute, self._size = cache, compute, size
        cache.recent = self

    @property
    def bytes_max(self) -> int:
        """See `Cache.bytes_max`."""
        return self.cache.bytes_max

    def __missing__(self, key: K) -> V:
        found = self.cache.get(key, _ABSENT)
        if found is _ABSENT:
            found = self._compute(key)
            self.cache.put(key, found, self._size(key, found))
        return found


def memo[F: Callable[..., Any]](
    name: str, bytes_max: int, size: Callable[[Any, Any], int] = weigh
) -> Callable[[F], F]:
    """Cache the results of a function with positional arguments, in its attribute `cache`.

    `size` gets the tuple of arguments and the result. For the rest see `Cache`.
    """

    def decorate(function: F) -> F:
        cache = Cache[tuple[Any, ...], Any](name, bytes_max)
        results = Memo(cache, lambda arguments: function(*arguments), size)

        @wraps(function)
        def cached(*arguments: Any) -> Any:
            return results[arguments]

        vars(cached)["cache"] = cache
        return cast(F, cached)

    return decorate


def all_caches() -> list[Cache[Any, Any]]:
    """Return the caches of this process."""
    return [cache for each in _caches.valuerefs() if (cache := each()) is not None]


def sweep() -> Iterator[None]:
    """Remove the entries of all caches that were not used since the last sweep, in short steps."""
    for cache in all_caches():
        yield from cache.expire()


def sizes_bytes() -> Counter[str]:
    """Return the memory of the caches of this process, by name."""
    sizes: Counter[str] = Counter()
    for cache in all_caches():
        sizes[cache.name] += cache.held_bytes
    return sizes
