"""Maglev hashing: a table with a prime number of slots, of which each instance owns an equal share.

D. E. Eisenbud et al., "Maglev: A Fast and Reliable Software Network Load Balancer", NSDI 2016,
section 3.4: each instance has its own order of all slots, and in turn each takes the first free
slot of its order. Shares are more even than on a ring, and look-ups are O(1). When an instance
leaves, a few keys of the others move too. Weights follow Envoy: an instance takes a turn in a round
only when the sum of its weight, relative to the heaviest, has reached the next whole turn.
"""

from array import array
from collections.abc import Iterable, Iterator, Sequence
from itertools import count, cycle
from math import isqrt
from typing import Annotated, Final

from msgspec import Meta as Limits

from raftreg.core.config.entries.settings import MeshConfigError, Settings
from raftreg.digests import blake2b
from raftreg.mesh.balance.hashing import HashPolicy, check_policies
from raftreg.mesh.types import Instance

#: The small table of the paper. With 65 instances of equal weight, shares differ by up to 1/1000.
SLOTS: Final = 65_537


class MaglevSettings(Settings, frozen=True, kw_only=True, tag="maglev"):
    """Settings of the policy `maglev`.

    Attributes:
        policies: Parts of a call that are hashed.
        slots: Size of the table, a prime number. Should be at least 100 times the number of
            instances.
    """

    policies: tuple[HashPolicy, ...] = ()
    slots: Annotated[int, Limits(ge=3, le=5_000_011)] = SLOTS

    def __post_init__(self) -> None:
        """Also check the policies, and that the size is a prime number."""
        super().__post_init__()
        check_policies(self.policies)
        if any(self.slots % divisor == 0 for divisor in range(2, isqrt(self.slots) + 1)):
            raise MeshConfigError(f"slots: must be a prime number, not {self.slots}")


class Maglev:
    """A Maglev table.

    Args:
        slots: Number of slots, a prime number.
    """

    def __init__(self, slots: int = SLOTS) -> None:
        self._slots = slots
        self._instances: Sequence[Instance] = ()
        self._table = array("L")

    def update(self, instances: Sequence[Instance]) -> None:
        """Replace the instances. Their order does not matter.

        With more instances than slots, the last ones in the order of keys own no slot.
        """
        self._instances = sorted(instances, key=lambda each: each.key)
        if self._instances:
            self._table = array("L", populate(self._instances, self._slots))

    def find(self, hashed: int) -> Instance | None:
        """Return the instance of a hash; None if the table is empty."""
        if not self._instances:
            return None
        return self._instances[self._table[hashed % self._slots]]


def offset_and_skip(key: str, slots: int) -> tuple[int, int]:
    """Return the offset and the step that define the order of slots for an instance.

    Slot number j of its order is (offset + j * skip) mod slots. Since the number of slots is prime,
    each slot comes once.
    """
    digest = blake2b(key.encode("utf-8", "surrogatepass"), 16)
    offset = int.from_bytes(digest[:8]) % slots
    return offset, int.from_bytes(digest[8:]) % (slots - 1) + 1


def _walk(offset: int, skip: int, free: bytearray) -> Iterator[int]:
    """Iterate without end over the free slots in the order of an instance.

    The caller clears `free[slot]` for each slot that is taken. At least one slot must be free at
    each step, or the search never ends.

    Args:
        offset: First slot of the order.
        skip: Step of the order.
        free: Whether each slot is free.
    """
    slot, slots = offset, len(free)
    while True:
        if free[slot]:
            yield slot
        slot += skip
        if slot >= slots:
            slot -= slots


def _finish(offset: int, skip: int, free: bytearray, left: Iterable[int]) -> Iterator[int]:
    """Iterate over the last free slots in the order of an instance.

    Faster than `_walk` for few slots, since it sorts only those.

    Args:
        offset: First slot of the order.
        skip: Step of the order.
        free: Whether each slot is free.
        left: Slots that are free now.
    """
    slots = len(free)
    inverse = pow(skip, -1, slots)
    wanted = sorted(left, key=lambda slot: (slot - offset) * inverse % slots)
    return (slot for slot in wanted if free[slot])


def _turns(weights: Sequence[int]) -> Iterator[int]:
    """Iterate without end over the indexes of the instances, in the order of their turns.

    The heaviest instance has a turn in every round, the others in proportion to their weights.
    """
    heaviest = max(weights)
    if min(weights) == heaviest:
        yield from cycle(range(len(weights)))
    had = [0] * len(weights)
    for round_number in count(1):
        for owner, weight in enumerate(weights):
            if round_number * weight >= had[owner] * heaviest:
                had[owner] += 1
                yield owner


def populate(instances: Sequence[Instance], slots: int) -> list[int]:
    """Fill a table. Return the index of the owner of each slot.

    Walking all orders to the end takes slots * ln(slots) steps, most of them for the last slots. So
    when slots / instances are left, each instance sorts the free slots by its own order once.

    Args:
        instances: At least one, in an order that is the same on all hosts.
        slots: Size of the table, a prime number.
    """
    places = [offset_and_skip(each.key, slots) for each in instances]
    free = bytearray(b"\x01") * slots
    orders = [_walk(*place, free) for place in places]
    table = [0] * slots
    few_left_at = slots - slots // len(instances)
    for filled, owner in enumerate(_turns([each.weight for each in instances]), start=1):
        slot = next(orders[owner])
        free[slot] = 0
        table[slot] = owner
        if filled == slots:
            break
        if filled == few_left_at:
            left = [slot for slot, is_free in enumerate(free) if is_free]
            orders = [_finish(*place, free, left) for place in places]
    return table
