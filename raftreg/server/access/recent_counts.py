"""Limits how often something happens in a minute, for routes that anybody can call."""

from collections import Counter
from collections.abc import Callable
from typing import Final

PERIOD_S: Final = 60.0
#: Refused requests of one address in a period, and addresses that are told apart.
REFUSALS_MAX: Final = 10
_ADDRESSES_MAX: Final = 100


class RecentCounts:
    """Counts events by key, from zero in each period.

    Args:
        now: Returns monotonic seconds.
        count_max: Limit of each key.
        keys_max: Number of keys that are told apart.
        shares: Further keys share a count. Otherwise they have no limit.
    """

    def __init__(
        self,
        now: Callable[[], float],
        count_max: int = REFUSALS_MAX,
        keys_max: int = _ADDRESSES_MAX,
        *,
        shares: bool = True,
    ) -> None:
        self._now = now
        self._count_max = count_max
        self._keys_max = keys_max
        self._shares = shares
        self._since_s = now()
        self._counts: Counter[str | None] = Counter()

    def is_full(self, key: str) -> bool:
        """Return whether a key has reached its limit."""
        return self._counts[self._slot(key)] >= self._count_max

    def add(self, key: str) -> bool:
        """Count an event; return False if it is above the limit."""
        slot = self._slot(key)
        self._counts[slot] += self._shares or slot is not None
        return self._counts[slot] <= self._count_max

    def _slot(self, key: str) -> str | None:
        if self._now() - self._since_s >= PERIOD_S:
            self._since_s = self._now()
            self._counts.clear()
        return key if key in self._counts or len(self._counts) < self._keys_max else None
