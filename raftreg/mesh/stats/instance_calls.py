"""Counts of calls by instance, which show what instance or version is slow or fails.

Attempts are counted: a retry at another instance must not hide a failure. Calls of all callers are
added up, so there are as many rows as instances. They have a mean duration instead of a histogram,
as they are the longest part of a report.
"""

from collections.abc import Iterable
from typing import Final

import msgspec

from raftreg.mesh.events import AttemptEnded
from raftreg.mesh.histogram import COUNT_MAX
from raftreg.mesh.stats.breaker_rows import Count, Name
from raftreg.mesh.stats.traffic import NAME_CHARS_MAX, OTHERS

#: Instances that a proxy, an agent and the leader count separately.
PROXY_KEYS_MAX: Final = 200
AGENT_KEYS_MAX: Final = 1000
LEADER_KEYS_MAX: Final = 10_000
#: Rows in a report, see `InstanceCalls`.
ROWS_MAX: Final = 2 * AGENT_KEYS_MAX + 1

_US_PER_S: Final = 1_000_000
_Key = tuple[str, str, str]


class InstanceRow(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """Calls to one instance since the last report.

    Attributes:
        service: Called service.
        target: Id of the target that the route, split or failover has chosen; "*": several.
        instance: Key of the instance; "*": several.
        calls: Number of attempts.
        errors: Attempts without a response or with a 5xx response.
        busy_us: Sum of the durations until the response began, in microseconds.
    """

    service: Name
    target: Name
    instance: Name
    calls: Count
    errors: Count
    busy_us: Count


class _Counts:
    __slots__ = ("busy_s", "calls", "errors")

    def __init__(self) -> None:
        self.calls = 0
        self.errors = 0
        self.busy_s = 0.0


class InstanceCalls:
    """Counts by called service, target and instance.

    Args:
        keys_max: Instances that are counted separately. The calls to others are counted by target,
            and those to further targets together, under "*".
    """

    __slots__ = ("_counts", "_keys_max")

    def __init__(self, keys_max: int) -> None:
        self._keys_max = keys_max
        self._counts: dict[_Key, _Counts] = {}

    def __bool__(self) -> bool:
        return bool(self._counts)

    def count(self, event: AttemptEnded) -> None:
        """Count an attempt, unless its caller left first or the instance's sidecar blocked it."""
        outcome = event.outcome
        if outcome is not None and outcome.blocked is None:
            key = (event.upstream, event.target, event.instance)
            counts = self._counts.get(key) or self._new(key)
            counts.calls += 1
            counts.errors += outcome.failed
            counts.busy_s += outcome.duration_s

    def merge(self, rows: Iterable[InstanceRow]) -> None:
        """Add the checked rows of a report."""
        for row in rows:
            key = (row.service, row.target, row.instance)
            self._add(key, row.calls, min(row.errors, row.calls), row.busy_us / _US_PER_S)

    def merge_service(self, other: InstanceCalls, service: str) -> None:
        """Add the counts of another object for a called service; "": for all."""
        for key, counts in other._counts.items():
            if service in {"", key[0]}:
                self._add(key, counts.calls, counts.errors, counts.busy_s)

    def rows(self) -> tuple[InstanceRow, ...]:
        """Return the counts as rows of a report. Names are cut to 256 characters."""
        return tuple(
            InstanceRow(
                service=service[:NAME_CHARS_MAX],
                target=target[:NAME_CHARS_MAX],
                instance=instance[:NAME_CHARS_MAX],
                calls=min(counts.calls, COUNT_MAX),
                errors=min(counts.errors, COUNT_MAX),
                busy_us=min(round(counts.busy_s * _US_PER_S), COUNT_MAX),
            )
            for (service, target, instance), counts in self._counts.items()
        )

    def _add(self, key: _Key, calls: int, errors: int, busy_s: float) -> None:
        counts = self._counts.get(key) or self._new(key)
        counts.calls += calls
        counts.errors += errors
        counts.busy_s += busy_s

    def _new(self, key: _Key) -> _Counts:
        """Create the counts of a key; if there are too many, return those that it shares."""
        if len(self._counts) >= self._keys_max:
            key = (key[0], key[1], OTHERS)
        if len(self._counts) >= 2 * self._keys_max and key not in self._counts:
            key = (OTHERS, OTHERS, OTHERS)
        return self._counts.setdefault(key, _Counts())
