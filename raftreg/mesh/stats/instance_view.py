"""Recent calls by instance, for `GET /v1/mesh/traffic`. Pure."""

from collections.abc import Iterable, Mapping

from raftreg.mesh.stats.instance_calls import LEADER_KEYS_MAX, InstanceCalls, InstanceRow
from raftreg.mesh.stats.traffic_json import InstanceCallsJson
from raftreg.mesh.time_slots import TimeSlots


class InstanceCallsView:
    """Calls of the last time slots.

    Args:
        slot_s: Length of a slot in seconds.
        slots: Number of slots.
    """

    __slots__ = ("_slots",)

    def __init__(self, slot_s: float, slots: int) -> None:
        self._slots = TimeSlots(slot_s, slots, lambda: InstanceCalls(LEADER_KEYS_MAX))

    def add(self, rows: Iterable[InstanceRow], now_s: float) -> None:
        """Add the rows of a report."""
        self._slots.present(now_s).merge(rows)

    def recent(
        self,
        now_s: float,
        rows_max: int,
        service: str = "",
        shares: Mapping[str, float] | None = None,
    ) -> list[InstanceCallsJson]:
        """Return the calls of all slots, the instances with the most calls first.

        Args:
            now_s: Monotonic time in seconds.
            rows_max: Greatest number of rows.
            service: Called service; "": all.
            shares: Share of the calls that have reached the instances, by service, if it is not 1.
                Callers count a TCP connection that the called sidecar closes like any other.
        """
        total = InstanceCalls(LEADER_KEYS_MAX)
        for calls in self._slots.all(now_s):
            total.merge_service(calls, service)
        span_s = self._slots.span_s(now_s)
        rows = sorted(total.rows(), key=lambda row: (-row.calls, row.target, row.instance))
        shares = shares or {}
        return [_json(row, span_s, shares.get(row.service, 1.0)) for row in rows[:rows_max]]


def _json(row: InstanceRow, span_s: float, share: float) -> InstanceCallsJson:
    calls = max(row.calls, 1)
    return InstanceCallsJson(
        Destination=row.service,
        Target=row.target,
        Instance=row.instance,
        PerSecond=round(row.calls * share / span_s, 3),
        Count=round(row.calls * share),
        ErrorShare=round(row.errors / calls, 6),
        MeanMs=round(row.busy_us / calls / 1000, 3),
    )
