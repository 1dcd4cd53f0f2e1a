"""The age of records by cluster time, which a wrong wall clock can't change. Pure."""

from collections.abc import Iterable
from typing import Final

RECORDS_MS: Final = 30 * 86_400_000
VALUES_MS: Final = 72 * 3_600_000
#: One mark is kept for each such stretch of time, so an expiry may be that late.
_VALUES_STEP_MS: Final = 900_000
_RECORDS_STEP_MS: Final = 6 * 3_600_000

#: An index, and a cluster time at which it was applied already. A mark holds for all servers.
Mark = tuple[int, int]


class Ages:
    """Some hundred marks, from which the expired indexes follow."""

    def __init__(self) -> None:
        self._marks: dict[tuple[int, int], Mark] = {}
        self._now_ms = 0

    @property
    def marks(self) -> tuple[Mark, ...]:
        """The marks, to be stored or sent."""
        return tuple(self._marks.values())

    def add(self, marks: Iterable[Mark]) -> None:
        """Add marks, in any order."""
        for mark in marks:
            age_ms = self._now_ms - mark[1]
            step_ms = _VALUES_STEP_MS if age_ms < VALUES_MS else _RECORDS_STEP_MS
            key = (step_ms, mark[1] // step_ms) if age_ms < RECORDS_MS else (0, 0)
            known = self._marks.setdefault(key, mark)
            if (mark[0], known[1]) > (known[0], mark[1]):
                self._marks[key] = mark

    def advance(self, now_ms: int) -> None:
        """Set the cluster time, and drop the marks that are no longer needed."""
        marks, self._marks, self._now_ms = self.marks, {}, now_ms
        self.add(marks)

    def older_than(self, age_ms: int) -> int:
        """Return the index up to which all commands have at least this age; 0 for none."""
        due_ms = self._now_ms - age_ms
        return max((index for index, at_ms in self._marks.values() if at_ms <= due_ms), default=0)
