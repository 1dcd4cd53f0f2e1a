"""States of breakers and bulkheads, which proxies report to the registry.

A proxy has a breaker and a bulkhead for each target that it calls. Unlike counts of calls, a state
replaces the one before: the latest report of a proxy is all that is needed.
"""

from collections.abc import Iterable
from heapq import nsmallest
from typing import Annotated, Final

import msgspec
from msgspec import Meta as Limits

from raftreg.mesh.histogram import COUNT_MAX
from raftreg.mesh.resilience.breaker import State
from raftreg.mesh.stats.traffic import NAME_CHARS_MAX

#: Rows in the report of a proxy, and in that of an agent, which collects those of its host.
PROXY_ROWS_MAX: Final = 100
AGENT_ROWS_MAX: Final = 1000
#: Ejected instances that a row names.
EJECTED_MAX: Final = 10
#: Looking up enum members is slow.
_OPEN: Final = State.OPEN
_HALF_OPEN: Final = State.HALF_OPEN

Name = Annotated[str, Limits(max_length=NAME_CHARS_MAX)]
Count = Annotated[int, Limits(ge=0, le=COUNT_MAX)]


class BreakerRow(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """State of one target, as one proxy sees it.

    Attributes:
        caller: Service of the proxy. The agent sets it.
        service: Service that it calls.
        target: Id of the target.
        state: State of the breaker; None: it is off.
        age_s: Seconds since the breaker closed or, if it is not closed, since it was closed.
        in_flight: Calls in progress.
        waiting: Calls that wait for a place in the bulkhead.
        limit: Limit on the calls in progress.
        instances: Number of instances.
        ejected: Number of instances that get no calls because outlier detection has ejected them
            or their own breakers are open.
        ejected_keys: Keys of these instances, at most `EJECTED_MAX`.
        instance: Id of the calling instance; "": unknown.
    """

    caller: Name = ""
    service: Name
    target: Name
    state: State | None
    age_s: Annotated[float, Limits(ge=0, le=1e9)]
    in_flight: Count
    waiting: Count
    limit: Count
    instances: Count
    ejected: Count
    ejected_keys: Annotated[tuple[Name, ...], Limits(max_length=EJECTED_MAX)] = ()
    instance: Name = ""

    @property
    def is_full(self) -> bool:
        """Return whether the bulkhead has no free place."""
        return self.waiting > 0 or self.in_flight >= self.limit

    @property
    def is_tripped(self) -> bool:
        """Return whether the breaker is open or half-open."""
        return self.state is _OPEN or self.state is _HALF_OPEN


def urgency(row: BreakerRow) -> int:
    """Return 0 for an open breaker, 1 for a half-open one, 2 for a full bulkhead, 3 for ejections.

    4 stands for none of these.
    """
    if row.state is _OPEN:
        return 0
    if row.state is _HALF_OPEN:
        return 1
    if row.is_full:
        return 2
    return 4 if row.ejected == 0 else 3


def rank(row: BreakerRow) -> tuple[int, float, str, str, str]:
    """Return a sort key: by `urgency`, then the fullest bulkhead first."""
    fullness = (row.in_flight + row.waiting) / (row.limit or 1)
    return urgency(row), -fullness, row.caller, row.service, row.target


def worst(rows: Iterable[BreakerRow], count: int) -> tuple[BreakerRow, ...]:
    """Return the first rows by `rank`."""
    return tuple(nsmallest(count, rows, key=rank))
