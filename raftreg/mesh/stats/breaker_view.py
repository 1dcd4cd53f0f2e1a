"""Breakers and bulkheads of all proxies, for `GET /v1/mesh/breakers`. Pure."""

from collections import Counter
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from typing import Literal, NotRequired, TypedDict

from raftreg.mesh.resilience.breaker import State
from raftreg.mesh.stats.breaker_table import KnownRow, worst
from raftreg.mesh.stats.traffic import OTHERS


class BreakerCountJson(TypedDict):
    """Number of proxies of a service whose breakers for a target have each state.

    `Full` is the number of those with a full bulkhead, whatever the state of the breaker. Rows
    beyond the limit are summed under the name `*`.
    """

    Source: str
    Destination: str
    Target: str
    Open: int
    HalfOpen: int
    Closed: int
    Full: int


class BreakerJson(TypedDict):
    """Breaker and bulkhead of one proxy for one target.

    `Node` is the host of the proxy, and `SourceInstance` the id of its instance; "": unknown.

    `State` is "" if the breaker is off. `Since` is
    the time at which the breaker closed or, if it is not closed, stopped being closed. Of `Limit`
    places in the bulkhead `InFlight` are taken, and `Waiting` calls wait for one. Of `Instances`,
    `Ejected` get no calls from this proxy; `EjectedInstances` names at most ten of them.
    """

    Source: str
    Node: str
    SourceInstance: NotRequired[str]
    Destination: str
    Target: str
    State: Literal["open", "half-open", "closed", ""]
    Since: str
    InFlight: int
    Waiting: int
    Limit: int
    Instances: int
    Ejected: int
    EjectedInstances: list[str]


class BreakersJson(TypedDict):
    """Breakers of the mesh, the worst first: `Edges` by caller and target, `Rows` also by proxy."""

    Edges: list[BreakerCountJson]
    Rows: list[BreakerJson]


def breakers_json(rows: Sequence[KnownRow], unix_offset_s: float, rows_max: int) -> BreakersJson:
    """Return the JSON of all known rows.

    Args:
        rows: The rows, in any order.
        unix_offset_s: Difference between Unix time and the monotonic time of the rows.
        rows_max: Greatest number of rows of each kind.
    """
    return BreakersJson(
        Edges=_counts(rows, rows_max),
        Rows=[_row(each, unix_offset_s) for each in worst(rows, rows_max)],
    )


def _row(known: KnownRow, unix_offset_s: float) -> BreakerJson:
    row = known.row
    since = datetime.fromtimestamp(round(known.since_s + unix_offset_s), UTC)
    return BreakerJson(
        Source=row.caller,
        Node=known.node,
        SourceInstance=row.instance,
        Destination=row.service,
        Target=row.target,
        State="" if row.state is None else row.state.value,
        Since=since.isoformat(),
        InFlight=row.in_flight,
        Waiting=row.waiting,
        Limit=row.limit,
        Instances=row.instances,
        Ejected=row.ejected,
        EjectedInstances=list(row.ejected_keys),
    )


def _counts(rows: Iterable[KnownRow], rows_max: int) -> list[BreakerCountJson]:
    """Count breakers by caller, service and target. Those beyond `rows_max` become one row."""
    found: dict[tuple[str, str, str], Counter[State | str]] = {}
    for row in (known.row for known in rows):
        names = (row.caller, row.service, row.target)
        counts = found.get(names)
        if counts is None:
            counts = found[names] = Counter()
        counts[row.state or ""] += 1
        if row.is_full:
            counts["full"] += 1
    ranked = sorted(found.items(), key=_worst_first)
    shown = [_count(names, counts) for names, counts in ranked[:rows_max]]
    if others := [counts for _, counts in ranked[rows_max:]]:
        shown.append(_count((OTHERS, OTHERS, OTHERS), sum(others, Counter())))
    return shown


def _worst_first(item: tuple[tuple[str, str, str], Counter[State | str]]) -> tuple[object, ...]:
    names, counts = item
    return -counts[State.OPEN], -counts[State.HALF_OPEN], -counts["full"], names


def _count(names: tuple[str, str, str], counts: Counter[State | str]) -> BreakerCountJson:
    return BreakerCountJson(
        Source=names[0],
        Destination=names[1],
        Target=names[2],
        Open=counts[State.OPEN],
        HalfOpen=counts[State.HALF_OPEN],
        Closed=counts[State.CLOSED],
        Full=counts["full"],
    )
