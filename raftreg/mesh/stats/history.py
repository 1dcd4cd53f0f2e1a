"""The last 15 minutes of each service, in steps of 15 seconds: its calls and its health. Pure.

A step that was not watched from its begin to its end is unknown, which is not the same as 0.
"""

import math
from array import array
from collections.abc import Callable, Iterable
from typing import Final, NotRequired, TypedDict

from raftreg.mesh.stats.traffic import OTHERS, CodeClass, Row

STEP_S: Final = 15
STEPS: Final = 60
#: Services with a history of calls, and with one of health. Each takes 1 to 2 KB.
SERVICES_MAX: Final = 10_000
_KEPT: Final = STEPS + 1  # with the present step
_NUMBER_MAX: Final = 2**32 - 1
#: Unit of the sums of durations.
_TICK_NS: Final = 100_000
#: These calls last as long as their connections.
_UNTIMED: Final = (CodeClass.TCP, CodeClass.INFORMATIONAL)

#: The numbers of each step, the oldest first; None for an unknown step.
Series = list[tuple[int, ...] | None]


class PointJson(TypedDict):
    """A step, which begins at `Time`. Numbers that the leader does not know are null.

    `Errors` and `Denied` are part of `Calls`; `Denied` includes the calls that a rate limit has
    refused. `Healthy` is the lowest number of instances that were not critical, with the checks of
    their sidecars. `MeanMs` is the mean duration of the calls, without TCP and WebSockets.
    """

    Time: str
    Calls: int | None
    Errors: int | None
    Denied: int | None
    MeanMs: NotRequired[float | None]
    Healthy: int | None
    Instances: int | None


class HistoryJson(TypedDict):
    """The finished steps of a service, the oldest first."""

    Service: str
    StepSeconds: int
    Points: list[PointJson]


def step_of(now_s: float) -> int:
    """Return the number of the step at a monotonic time."""
    return math.floor(now_s / STEP_S)


class _Ring:
    """The numbers of one service in the last steps.

    Attributes:
        first: First step that is known.
        last: Latest step in `numbers`.
        fill: Numbers of the steps after it.
    """

    __slots__ = ("fill", "first", "last", "numbers")

    def __init__(self, first: int, step: int, width: int) -> None:
        self.first = first
        self.last = step
        self.fill = (0,) * width
        self.numbers = array("I", self.fill * _KEPT)

    def at(self, step: int) -> tuple[int, ...]:
        width = len(self.fill)
        begin = step % _KEPT * width
        return self.fill if step > self.last else tuple(self.numbers[begin : begin + width])

    def put(self, step: int, numbers: Iterable[int]) -> None:
        """Set the numbers of the present step. An earlier step counts as the latest one."""
        for skipped in range(max(self.last + 1, step - STEPS), step):
            self._write(skipped, self.fill)
        self.last = max(self.last, step)
        self._write(self.last, numbers)

    def _write(self, step: int, numbers: Iterable[int]) -> None:
        for at, number in enumerate(numbers, step % _KEPT * len(self.fill)):
            self.numbers[at] = min(number, _NUMBER_MAX)


class _History:
    """Rings by service. A service without one had only zeros, unless there was no room for it.

    Args:
        now_s: Monotonic time from which everything is noted.
        width: Numbers in a step.
    """

    def __init__(self, now_s: float, width: int) -> None:
        self._width = width
        self._rings: dict[str, _Ring] = {}
        #: First step that is known of services without a ring.
        self._first = step_of(now_s) + 1
        #: False: a service without a ring may have other numbers than 0 at any time.
        self._is_complete = True
        self._swept = step_of(now_s)

    def series(self, service: str, now_s: float) -> Series:
        """Return the finished steps of a service."""
        now = step_of(now_s)
        ring = self._rings.get(service) or self._empty(now)
        return [None if step < ring.first else ring.at(step) for step in range(now - STEPS, now)]

    def sweep(self, step: int) -> None:
        """Drop the rings that have only zeros, once in a step."""
        if step > self._swept:
            self._swept = step
            self._rings = {
                name: ring
                for name, ring in self._rings.items()
                if any(ring.fill) or ring.last >= step - STEPS
            }

    def _ring(self, service: str, step: int) -> _Ring | None:
        """Return the ring of a service, or a new one; None if there are too many."""
        self.sweep(step)
        if service not in self._rings:
            if len(self._rings) >= SERVICES_MAX:
                self._first = step + 1
                return None
            self._rings[service] = self._empty(step)
        return self._rings[service]

    def _empty(self, step: int) -> _Ring:
        return _Ring(self._first if self._is_complete else step + 1, step, self._width)


class CallHistory(_History):
    """Calls, errors, blocked calls, timed calls and their time, by called service and step."""

    def __init__(self, now_s: float) -> None:
        super().__init__(now_s, 5)

    def add(self, rows: Iterable[Row], now_s: float) -> None:
        """Add the checked rows of a report."""
        step = step_of(now_s)
        for row in rows:
            name = row.key.destination
            if name != OTHERS and (ring := self._ring(name, step)) is not None:
                calls, errors, blocked, timed, ticks = ring.at(max(step, ring.last))
                blocked += row.denied + row.limited
                if row.key.code not in _UNTIMED:
                    timed, ticks = timed + row.count, ticks + round(row.latency.sum_ns / _TICK_NS)
                ring.put(step, (calls + row.count, errors + row.errors, blocked, timed, ticks))


class HealthHistory(_History):
    """The lowest number of healthy instances, and the last number of all, by service."""

    def __init__(self, now_s: float) -> None:
        super().__init__(now_s, 2)

    def note(self, service: str, healthy: int, instances: int, now_s: float) -> None:
        """Note the numbers of a service, which hold until the next call."""
        step = step_of(now_s)
        ring = self._ring(service, step)
        if ring is None:
            self._is_complete = False
            return
        ring.put(step, (min(ring.at(step)[0], healthy), instances))
        ring.fill = (healthy, instances)


def points(
    calls: Series, health: Series, now_s: float, time: Callable[[float], str]
) -> list[PointJson]:
    """Join the series of a service.

    Args:
        calls: From `CallHistory`.
        health: From `HealthHistory`.
        now_s: Monotonic time of both.
        time: Converts a monotonic time to text.
    """
    first = step_of(now_s) - STEPS
    return [
        PointJson(
            Time=time(step * STEP_S),
            Calls=None if called is None else max(called[0], called[2]),
            Errors=None if called is None else called[1],
            Denied=None if called is None else called[2],
            MeanMs=round(called[4] * _TICK_NS / called[3] / 1e6, 1)
            if called and called[3]
            else None,
            Healthy=None if counted is None else counted[0],
            Instances=None if counted is None else counted[1],
        )
        for step, (called, counted) in enumerate(zip(calls, health, strict=True), first)
    ]
