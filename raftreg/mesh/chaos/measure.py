"""Calls to a service as its callers see them, in windows of five seconds. Pure.

Callers report every two seconds (`raftreg.mesh.stats.report_pace` has the exception), and a window
gets what arrives within it. Retries and fallbacks count as callers see them: whether these help is
the question of an experiment. Calls that an intention or a rate limit blocks do not count.
"""

from collections import deque
from collections.abc import Collection
from functools import reduce
from typing import Final

from raftreg.core.changes import fold
from raftreg.core.config.entries.chaos import CallerPoint, ObjectiveSettings, Point
from raftreg.mesh.histogram import Histogram
from raftreg.mesh.stats.instance_calls import InstanceRow
from raftreg.mesh.stats.traffic import Sums
from raftreg.mesh.types import REMOTE_KEY

WINDOW_S: Final = 5.0
#: For the longest experiment, with the minutes before and after it.
WINDOWS_MAX: Final = 150
CALLERS_MAX: Final = 100
INSTANCES_MAX: Final = 200
UPSTREAMS_MAX: Final = 1000
#: Windows by which the objective is judged, and those that must miss it.
JUDGED: Final = 3
MISSED: Final = 2
_OTHERS: Final = "*"
#: Below 1, as an attempt is reported at the begin of its response, and a call at its end.
_NAMED_SHARE: Final = 0.9


class Window:
    """Calls to a service within `WINDOW_S`.

    Attributes:
        number: Time of the window, in units of `WINDOW_S`.
        callers: Number of calls and of errors by caller.
        instances: Number of attempts and of errors by key of the instance.
        latency: Durations of all calls.
    """

    __slots__ = ("callers", "instances", "latency", "number")

    def __init__(self, number: int) -> None:
        self.number = number
        self.callers: dict[str, CallerPoint] = {}
        self.instances: dict[str, CallerPoint] = {}
        self.latency = Histogram()

    def add(self, caller: str, sums: Sums) -> None:
        """Add the calls of a caller. Beyond `CALLERS_MAX` callers they count under "*"."""
        if caller not in self.callers and len(self.callers) >= CALLERS_MAX:
            caller = _OTHERS
        known = self.callers.get(caller, CallerPoint(0, 0))
        passed = sums.count - sums.blocked  # below 0 in the report of the called sidecar
        self.callers[caller] = CallerPoint(known.calls + passed, known.errors + sums.errors)
        if passed > 0:
            self.latency.merge(sums.latency)

    def point(self) -> Point:
        """Return the sums over all callers."""
        found = callers([self]).values()
        return Point(
            sum(each.calls for each in found),
            sum(each.errors for each in found),
            round(self.latency.quantile_s(0.99) * 1000, 1),
        )


class ServiceCalls:
    """The last windows with calls to a service, and the services that it calls."""

    def __init__(self) -> None:
        #: Time of the last report about calls to each other service, by folded name.
        self._upstreams: dict[str, float] = {}
        self._windows: deque[Window] = deque(maxlen=WINDOWS_MAX)
        self.heard_s = float("-inf")

    def add(self, caller: str, sums: Sums, now_s: float) -> None:
        """Add the calls of a caller, which have just arrived."""
        self._present(now_s).add(caller, sums)
        if sums.count > sums.blocked:
            self.heard_s = now_s

    def add_instance(self, row: InstanceRow, now_s: float) -> None:
        """Add the attempts at a local instance. Beyond `INSTANCES_MAX` they count under "*"."""
        if row.instance.startswith(REMOTE_KEY):
            return
        known = self._present(now_s).instances
        key = row.instance if row.instance in known or len(known) < INSTANCES_MAX else _OTHERS
        known[key] = _sum(known.get(key, CallerPoint(0, 0)), CallerPoint(row.calls, row.errors))

    def _present(self, now_s: float) -> Window:
        number = int(now_s // WINDOW_S)
        if not self._windows or self._windows[-1].number != number:
            self._windows.append(Window(number))
        return self._windows[-1]

    def add_upstream(self, name: str, now_s: float) -> None:
        """Note that the service has called another one. Beyond `UPSTREAMS_MAX` it is ignored."""
        if fold(name) in self._upstreams or len(self._upstreams) < UPSTREAMS_MAX:
            self._upstreams[fold(name)] = now_s

    def has_called(self, name: str, now_s: float) -> bool:
        """Return whether the service has called another one in the last minute."""
        return now_s - self._upstreams.get(fold(name), float("-inf")) <= 60

    def between(self, from_s: float, to_s: float) -> list[Window]:
        """Return the windows that lie completely between two times. Those without calls miss."""
        return [
            each
            for each in self._windows
            if from_s <= each.number * WINDOW_S and (each.number + 1) * WINDOW_S <= to_s
        ]

    def seen_s(self, now_s: float) -> float:
        """Return the time with calls in the last minute."""
        return WINDOW_S * len(self.between(now_s - 60 - WINDOW_S, now_s))

    def per_second(self, now_s: float) -> dict[str, float]:
        """Return the rate of calls in the last minute by caller; empty without calls."""
        windows = self.between(now_s - 60 - WINDOW_S, now_s)
        return {
            name: each.calls / (WINDOW_S * len(windows)) for name, each in callers(windows).items()
        }

    def misses(self, objective: ObjectiveSettings, since_s: float, now_s: float) -> bool:
        """Return whether two of the last three windows since a time miss the objective."""
        last = self.between(max(since_s, now_s - (JUDGED + 1) * WINDOW_S), now_s)[-JUDGED:]
        return sum(bool(why_missed(each.point(), objective)) for each in last) >= MISSED

    def last_minute(self, now_s: float) -> Point:
        """Return the sums over the last minute."""
        total = Window(0)
        for each in self.between(now_s - 60 - WINDOW_S, now_s):
            for caller, point in each.callers.items():
                known = total.callers.get(caller, CallerPoint(0, 0))
                total.callers[caller] = _sum(known, point)
            total.latency.merge(each.latency)
        return total.point()


def callers(windows: list[Window]) -> dict[str, CallerPoint]:
    """Add up the calls of each caller."""
    found: dict[str, CallerPoint] = {}
    for window in windows:
        for name, point in window.callers.items():
            found[name] = _sum(found.get(name, CallerPoint(0, 0)), point)
    return {
        name: CallerPoint(max(each.calls, each.errors), each.errors) for name, each in found.items()
    }


def attempts(windows: list[Window], keys: Collection[str] | None) -> CallerPoint | None:
    """Add up the attempts at instances; None if there are none, and some may be missing.

    Envoy and callers without a proxy do not report their instances.

    Args:
        windows: The time.
        keys: Keys of the instances; None: all.
    """
    rows = [row for window in windows for row in window.instances.items()]
    own = [point for key, point in rows if keys is None or key in keys]
    named = sum(point.calls for key, point in rows if key != _OTHERS)
    calls = sum(window.point().calls for window in windows)
    is_complete = named >= _NAMED_SHARE * calls and all(key != _OTHERS for key, _ in rows)
    return reduce(_sum, own, CallerPoint(0, 0)) if own or is_complete else None


def _sum(one: CallerPoint, other: CallerPoint) -> CallerPoint:
    return CallerPoint(one.calls + other.calls, one.errors + other.errors)


def why_missed(point: Point, objective: ObjectiveSettings) -> str:
    """Return how calls miss an objective: "2.3 % errors, 1 % allowed"; "" if they meet it."""
    if not point.calls:
        return ""
    if point.errors / point.calls > objective.error_rate:
        share = 100 * point.errors / point.calls
        return f"{share:.2g} % errors, {100 * objective.error_rate:.2g} % allowed"
    if point.p99_ms > objective.p99_s * 1000:
        return f"p99 {point.p99_ms:.0f} ms, {objective.p99_s * 1000:.0f} ms allowed"
    return ""
