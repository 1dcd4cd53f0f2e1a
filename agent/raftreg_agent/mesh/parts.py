"""Cache of compiled parts, which the configurations of several proxies share. Pure."""

import hashlib
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from typing import Any, Final
from weakref import WeakValueDictionary

import msgspec

from raftreg.mesh.reach.endpoints import Endpoints

#: Memory of a value with its key, without the endpoints in it.
_VALUE_BYTES: Final = 1500

#: The same content gives the same bytes at every agent.
encode: Final = msgspec.json.Encoder(order="deterministic").encode


class Part[T](msgspec.Struct, frozen=True):
    """A part of a configuration.

    Attributes:
        value: The content.
        json: The content as JSON.
        digest: Hash of the JSON.
    """

    value: T
    json: msgspec.Raw
    digest: str


def part_of[T](value: T) -> Part[T]:
    """Create a part from its content."""
    data = encode(value)
    return Part(value, msgspec.Raw(data), digest_of(data))


def digest_of(data: bytes) -> str:
    """Return a short hash."""
    return hashlib.sha256(data).hexdigest()[:24]


@dataclass(slots=True, weakref_slot=True)
class Made:
    """A compiled value, with the source from which it was made."""

    source: object
    value: Any


class UsedParts:
    """The compiled values of one configuration. A value ends with the last one that uses it.

    Args:
        shared: The values of all configurations.
    """

    def __init__(self, shared: WeakValueDictionary[Hashable, Made]) -> None:
        self._shared = shared
        self._used: dict[int, Made] = {}

    def has(self, key: Hashable, source: object) -> bool:
        """Return whether `get` has a cached value."""
        made = self._find(key)
        return made is not None and made.source == source

    def get[T](self, key: Hashable, source: object, make: Callable[[], T]) -> T:
        """Return the cached value for `key`, or make it.

        Args:
            key: Key of the value.
            source: Source of the value, or its version. The cached value is valid while this is
                equal.
            make: Makes the value.
        """
        made = self._find(key)
        if made is None:
            made = self._shared[key] = Made(source, make())
            self._used[id(made)] = made
        elif made.source != source:
            made.source, made.value = source, make()
        found: T = made.value
        return found

    def _find(self, key: Hashable) -> Made | None:
        if (made := self._shared.get(key)) is not None:
            self._used[id(made)] = made
        return made

    def size_bytes(self) -> int:
        """Estimate the memory of the values, as if no other configuration shared them."""
        values = [made.value for made in self._used.values()]
        return (
            _VALUE_BYTES * len(values)
            + sum(3 * len(each.json) for each in values if isinstance(each, Part))
            + sum(each.size_bytes for each in values if isinstance(each, Endpoints))
        )
