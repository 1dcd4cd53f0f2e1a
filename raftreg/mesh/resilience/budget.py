"""Retry budget: a limit on retries in proportion to calls, so that retries do not become the load.

As Finagle's `RetryBudget` (K. Oliver, "Retry Budgets", 2016,
https://finagle.github.io/blog/2016/02/08/retry-budgets/): each call adds a part of a token to a
bucket, and each retry takes one token. Tokens older than the window are dropped. A few retries per
second are free, for callers with little traffic.
"""

import math
from typing import Final

from raftreg.core.config.entries.mesh_settings import BudgetSettings

#: Tokens are counted in thousandths, as sums of whole numbers are exact.
_UNITS: Final = 1000
_SLOTS: Final = 10


class RetryBudget:
    """Budget of one upstream, shared by all calls to it.

    Over the last `window_s` (within a tenth of it) there are never more retries than `ratio * calls
    + per_second_min * window_s`. Each operation is O(1).

    Args:
        settings: Limits.

    Attributes:
        refused: Number of refused retries, for metrics.
    """

    __slots__ = (
        "_balance",
        "_deposit",
        "_reserve",
        "_slot",
        "_slot_s",
        "_slots",
        "_turn_s",
        "refused",
    )

    def __init__(self, settings: BudgetSettings) -> None:
        self._deposit = round(settings.ratio * _UNITS)
        self._reserve = round(settings.per_second_min * settings.window_s * _UNITS)
        self._slot_s = settings.window_s / _SLOTS
        self._slots = [0] * _SLOTS
        self._slot = 0
        self._turn_s = 0.0  #: start of the next slot
        self._balance = self._reserve
        self.refused = 0

    def deposit(self, now_s: float) -> None:
        """Count a new call. Retries are not counted here."""
        if now_s >= self._turn_s:
            self._turn(now_s)
        self._add(self._deposit)

    def withdraw(self, now_s: float) -> bool:
        """Take a retry out of the budget. Return False if the budget is used up."""
        self._turn(now_s)
        if self._balance < _UNITS:
            self.refused += 1
            return False
        self._add(-_UNITS)
        return True

    def _add(self, units: int) -> None:
        self._slots[self._slot % _SLOTS] += units
        self._balance += units

    def _turn(self, now_s: float) -> None:
        """Drop the slots that are older than the window. A time before the last one is ignored."""
        slot = math.floor(now_s / self._slot_s)
        self._turn_s = (slot + 1) * self._slot_s
        if slot <= self._slot:
            return
        for stale in range(max(self._slot + 1, slot - _SLOTS + 1), slot + 1):
            self._balance -= self._slots[stale % _SLOTS]
            self._slots[stale % _SLOTS] = 0
        self._slot = slot
