"""Slow start: the traffic to a new instance increases gradually.

The formula is Envoy's:
https://www.envoyproxy.io/docs/envoy/latest/intro/arch_overview/upstream/load_balancing/slow_start

    weight' = weight * max(min_weight, (age / window) ^ (1 / aggression))
"""

import math
from collections.abc import Iterable

from raftreg.core.config.entries.mesh_settings import SlowStart
from raftreg.mesh.types import Instance


def slow_start_share(settings: SlowStart, age_s: float) -> float:
    """Return the share of its weight, above 0 and up to 1, that an instance of an age has."""
    if age_s >= settings.window_s:
        return 1.0
    elapsed = max(age_s, 0.0) / settings.window_s
    return max(settings.min_weight, math.pow(elapsed, 1.0 / settings.aggression))


class Ramp:
    """Present share of the weight of each instance in a set.

    Costs one comparison once all instances have their full weight.

    Args:
        settings: Shape of the increase; None: instances have their full weight at once.
    """

    def __init__(self, settings: SlowStart | None) -> None:
        self._settings = settings
        self._warm_at_s = -math.inf

    def update(self, instances: Iterable[Instance]) -> None:
        """Replace the set of instances."""
        if self._settings is not None:
            newest_s = max((each.since_s for each in instances), default=-math.inf)
            self._warm_at_s = newest_s + self._settings.window_s

    def share(self, instance: Instance, now_s: float) -> float:
        """Return the share of its weight that an instance of the set has now."""
        if now_s >= self._warm_at_s or self._settings is None:
            return 1.0
        return slow_start_share(self._settings, now_s - instance.since_s)
