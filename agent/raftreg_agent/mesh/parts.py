"""Cache of compiled parts, which the configurations of several proxies share. Pure."""

from __future__ import annotations

import hashlib
from collections import OrderedDict
from collections.abc import Callable, Hashable
from typing import Any, Final, Generic, TypeVar

import msgspec

T = TypeVar("T")
PARTS_MAX: Final = 10_000

#: The same content gives the same bytes at every agent.
encode: Final = msgspec.json.Encoder(order="deterministic").encode


class Part(msgspec.Struct, Generic[T], frozen=True):
    """A part of a configuration.

    Attributes:
        value: The content.
        json: The content as JSON.
        digest: Hash of the JSON.
    """

    value: T
    json: msgspec.Raw
    digest: str


def part_of(value: T) -> Part[T]:
    """Create a part from its content."""
    data = encode(value)
    return Part(value, msgspec.Raw(data), digest_of(data))


def digest_of(data: bytes) -> str:
    """Return a short hash."""
    return hashlib.sha256(data).hexdigest()[:24]


class PartCache:
    """Least-recently-used cache of compiled values."""

    def __init__(self) -> None:
        self._made: OrderedDict[Hashable, tuple[object, Any]] = OrderedDict()

    def has(self, key: Hashable, source: object) -> bool:
        """Return whether `get` has a cached value."""
        return key in self._made and self._made[key][0] == source

    def get(self, key: Hashable, source: object, make: Callable[[], T]) -> T:
        """Return the cached value for `key`, or make it.

        Args:
            key: Key of the value.
            source: Source of the value, or its version. The cached value is valid while this is
                equal.
            make: Makes the value.
        """
        kept = self._made.get(key)
        if kept is None or kept[0] != source:
            kept = self._made[key] = (source, make())
            if len(self._made) > PARTS_MAX:
                self._made.popitem(last=False)
        self._made.move_to_end(key)
        found: T = kept[1]
        return found
