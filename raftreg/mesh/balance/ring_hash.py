"""Hash ring: each instance owns the arcs that end at its points.

Consistent hashing (Karger et al., STOC 1997) with many points for each instance, as in libketama
(https://github.com/RJ/ketama). Ring size and weights follow Envoy's `RingHash`, with one change:
the number of points depends on an instance's own weight. It changes only by powers of two, when the
heaviest instance or a limit requires it. So the points of an instance hardly ever change when
others come and go, and only the keys of those move.
"""

import hashlib
import sys
from array import array
from bisect import bisect_left
from collections.abc import Sequence
from typing import Annotated, Final

from msgspec import Meta as Limits

from raftreg.core.config.entries.settings import MeshConfigError, Settings
from raftreg.mesh.balance.hashing import HashPolicy, check_policies
from raftreg.mesh.types import Instance

#: Least number of points of the heaviest instance. Its share of the keys varies by 1/sqrt(512).
_POINTS: Final = 512
RingSize = Annotated[int, Limits(ge=1, le=8_388_608)]


class RingHashSettings(Settings, frozen=True, kw_only=True, tag="ring-hash"):
    """Settings of the policy `ring_hash`.

    Attributes:
        policies: Parts of a call that are hashed.
        size_min: Least number of points on the ring.
        size_max: Greatest number of points, except that each instance has at least one.
    """

    policies: tuple[HashPolicy, ...] = ()
    size_min: RingSize = 1024
    size_max: RingSize = 131_072

    def __post_init__(self) -> None:
        """Also check the policies, and the two sizes against each other."""
        super().__post_init__()
        check_policies(self.policies)
        if self.size_min > self.size_max:
            raise MeshConfigError(
                f"size_min: must not be above size_max ({self.size_max}), is {self.size_min}"
            )


def points_of(weights: Sequence[int], size_min: int, size_max: int) -> list[int]:
    """Return the number of points of each instance, at least one.

    The heaviest instance has 512 to 1023 points unless a limit requires another number. So no other
    instance affects the points of the rest.

    Args:
        weights: Weight of each instance; at least one.
        size_min: Least number of points on the ring.
        size_max: Greatest number of points.
    """
    exponent = _POINTS.bit_length() - max(weights).bit_length()
    while _ring_size(weights, exponent) < size_min:
        exponent += 1
    while exponent > -max(weights).bit_length() and _ring_size(weights, exponent) > size_max:
        exponent -= 1
    return [_points(weight, exponent) for weight in weights]


def _points(weight: int, exponent: int) -> int:
    """Return weight * 2**exponent, at least 1."""
    return max(1, weight << exponent if exponent >= 0 else weight >> -exponent)


def _ring_size(weights: Sequence[int], exponent: int) -> int:
    return sum(_points(weight, exponent) for weight in weights)


def _hashes(key: str, count: int) -> array[int]:
    """Return the points of an instance. With a greater count, the first points stay the same."""
    points = array("Q", hashlib.shake_128(key.encode("utf-8", "surrogatepass")).digest(8 * count))
    if sys.byteorder == "big":
        points.byteswap()
    return points


class Ring:
    """A hash ring.

    Args:
        size_min: Least number of points.
        size_max: Greatest number of points, except that each instance has at least one.
    """

    def __init__(self, size_min: int, size_max: int) -> None:
        self._bounds = size_min, size_max
        self._instances: Sequence[Instance] = ()
        self._points = array("Q")
        self._owners = array("L")

    def __len__(self) -> int:
        """Return the number of points."""
        return len(self._points)

    def update(self, instances: Sequence[Instance]) -> None:
        """Replace the instances. Their order does not matter."""
        self._instances = sorted(instances, key=lambda each: each.key)
        owner_of: dict[int, int] = {}
        if instances:
            counts = points_of([each.weight for each in self._instances], *self._bounds)
            for owner, (instance, count) in enumerate(zip(self._instances, counts, strict=True)):
                owner_of.update(dict.fromkeys(_hashes(instance.key, count), owner))
        points = sorted(owner_of)
        self._points = array("Q", points)
        self._owners = array("L", [owner_of[point] for point in points])

    def find(self, hashed: int) -> Instance | None:
        """Return the instance with the first point from a hash on; None if the ring is empty."""
        if not self._points:
            return None
        place = bisect_left(self._points, hashed)
        return self._instances[self._owners[place if place < len(self._owners) else 0]]
