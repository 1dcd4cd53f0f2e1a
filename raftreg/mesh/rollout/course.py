"""The course of a rollout: calls to both versions over time, for charts. Pure.

The verdict does not depend on it. All calls count, also those that are not judged.
"""

from collections.abc import Iterable
from typing import Final

import msgspec

from raftreg.mesh.histogram import COUNT_MAX, Histogram, from_wire
from raftreg.mesh.rollout.legs import Leg, LegRow

#: Windows of a course. When there are more, each two neighbours become one.
WINDOWS_MAX: Final = 120
#: In the year 2248.
_END_MS_MAX: Final = 1 << 43


class Side(msgspec.Struct, frozen=True, array_like=True):
    """Calls to one version in a window.

    Attributes:
        calls: Number of calls.
        bad: Failed calls; see `LegRow`.
        p50_ms, p90_ms: Durations of the successful calls; 0 without any.
    """

    calls: int
    bad: int
    p50_ms: float
    p90_ms: float

    @property
    def is_valid(self) -> bool:
        """True if the stored numbers can be shown."""
        return 0 <= self.bad <= self.calls <= COUNT_MAX


class Window(msgspec.Struct, frozen=True, array_like=True):
    """Calls to both versions since the end of the window before.

    Attributes:
        end_ms: Wall time at its end.
        share: Percentage of the calls that the rollout gave to the new version at its end.
        old, new: The calls.
    """

    end_ms: int
    share: float
    old: Side
    new: Side

    @property
    def is_valid(self) -> bool:
        """True if the stored numbers can be shown."""
        return 0 <= self.end_ms < _END_MS_MAX and self.old.is_valid and self.new.is_valid


class _Sum:
    """Sum of the calls to one version."""

    def __init__(self) -> None:
        self.calls = self.bad = 0
        self.latency = Histogram()

    def side(self) -> Side:
        """Return the sum as it is stored."""
        p50_ms, p90_ms = (round(1000 * self.latency.quantile_s(each), 2) for each in (0.5, 0.9))
        return Side(self.calls, self.bad, p50_ms, p90_ms)


class WindowCounter:
    """Counts the calls of the present window."""

    def __init__(self) -> None:
        self._sums = {leg: _Sum() for leg in Leg}

    def add(self, rows: Iterable[LegRow]) -> None:
        """Count the calls of a report."""
        for row in rows:
            counted = self._sums[row.leg]
            counted.calls += row.calls
            counted.bad += row.bad
            counted.latency.merge(from_wire(row.latency))

    def close(self, end_ms: int, share: float) -> Window:
        """Return the window, and begin the next one. See `Window` for the arguments."""
        old, new = (self._sums[leg].side() for leg in (Leg.OLD, Leg.NEW))
        self._sums = {leg: _Sum() for leg in Leg}
        return Window(end_ms, share, old, new)


def extended(course: tuple[Window, ...], window: Window) -> tuple[Window, ...]:
    """Return a course with one more window, and at most `WINDOWS_MAX`."""
    if len(course) < WINDOWS_MAX:
        return (*course, window)
    pairs = zip(course[::2], course[1::2], strict=False)
    return (*(_joined(*pair) for pair in pairs), window)


def _joined(first: Window, second: Window) -> Window:
    old, new = _added(first.old, second.old), _added(first.new, second.new)
    return Window(second.end_ms, second.share, old, new)


def _added(first: Side, second: Side) -> Side:
    """Return the calls of two windows. Their durations are means, weighted by successful calls."""
    weights = first.calls - first.bad, second.calls - second.bad
    return Side(
        first.calls + second.calls,
        first.bad + second.bad,
        _mean((first.p50_ms, second.p50_ms), weights),
        _mean((first.p90_ms, second.p90_ms), weights),
    )


def _mean(values: tuple[float, float], weights: tuple[int, int]) -> float:
    total = sum(weights)
    weighted = values[0] * weights[0] + values[1] * weights[1]
    return round(weighted / total, 2) if total else 0.0
