"""Preference for near instances. Farther ones get the calls that the near ones can't take.

Zones are priority levels as in Envoy. A level whose share of healthy instances, times the
overprovisioning factor, is 1 or more takes all calls; what is missing goes to the next level.
https://www.envoyproxy.io/docs/envoy/latest/intro/arch_overview/upstream/load_balancing/priority

A level with few healthy instances is in panic: it uses all its instances, so that the healthy ones
are not overloaded.
https://www.envoyproxy.io/docs/envoy/latest/intro/arch_overview/upstream/load_balancing/panic_threshold
"""

from collections.abc import Sequence
from typing import Annotated, Final

import msgspec
from msgspec import Meta as Limits

from raftreg.core.config.entries.settings import MeshConfigError, Settings

ZONES_MAX: Final = 64
_WHOLE: Final = 1.0 - 1e-9


class Locality(Settings, frozen=True, kw_only=True):
    """Order of zones.

    Attributes:
        zones: The nearest first, usually only the caller's own. All other zones are one last level.
            Empty: all instances are equal.
        overprovisioning: A zone takes all its calls while at least 1/overprovisioning of its
            instances are healthy.
    """

    zones: tuple[str, ...] = ()
    overprovisioning: Annotated[float, Limits(ge=1, le=100)] = 1.4

    def __post_init__(self) -> None:
        """Also check the number and the names of zones."""
        super().__post_init__()
        if len(self.zones) > ZONES_MAX:
            raise MeshConfigError(f"zones: at most {ZONES_MAX}, not {len(self.zones)}")
        if "" in self.zones or len(set(self.zones)) < len(self.zones):
            raise MeshConfigError("zones: must be names, each given once")


class Level(msgspec.Struct, frozen=True):
    """Number of instances of one level.

    Attributes:
        fit: Instances that are healthy and not ejected.
        total: All instances that may get calls.
        out: Further instances, which get no calls even in panic. They lower the level's capacity.
    """

    fit: int
    total: int
    out: int = 0


class Spread(msgspec.Struct, frozen=True):
    """Distribution of calls over levels.

    Attributes:
        loads: Share of the calls for each level. The shares add up to 1, or all are 0 if no level
            can take calls.
        panic: For each level, whether it uses all its instances, healthy or not.
    """

    loads: tuple[float, ...]
    panic: tuple[bool, ...]


def spread(
    levels: Sequence[Level], *, overprovisioning: float = 1.4, panic_threshold: float = 0.5
) -> Spread:
    """Distribute calls over levels, the first levels first.

    A level in panic uses all its instances, healthy or not. No level is in panic while the levels
    together can take all calls. If all levels are in panic, each gets calls in proportion to the
    number of its instances.

    Args:
        levels: From the nearest to the farthest.
        overprovisioning: Factor for the share of healthy instances.
        panic_threshold: Share of healthy instances below which a level is in panic; 0: never.
    """
    health = [
        min(1.0, overprovisioning * lv.fit / (lv.total + lv.out)) if lv.total else 0.0
        for lv in levels
    ]
    together = min(1.0, sum(health))
    panic = [together < _WHOLE and lv.fit < lv.total * panic_threshold for lv in levels]
    present = sum(lv.total for lv in levels)
    if present and all(panic[place] for place, lv in enumerate(levels) if lv.total):
        return Spread(tuple(lv.total / present for lv in levels), tuple(panic))
    return Spread(_fill(health, together), tuple(panic))


def _fill(health: Sequence[float], together: float) -> tuple[float, ...]:
    """Fill the levels in order, each up to its capacity.

    Args:
        health: Capacity of each level as a share of all calls, 0 to 1.
        together: Sum of the capacities, at most 1. If it is less, each level gets more than its
            capacity, in proportion, so that no call is left over.

    Returns:
        Share of the calls for each level; all 0 if there is no capacity.
    """
    loads: list[float] = []
    left = 1.0 if together > 0.0 else 0.0
    for part in health:
        load = min(left, part / together) if left else 0.0
        loads.append(load)
        left -= load
    return tuple(loads)
