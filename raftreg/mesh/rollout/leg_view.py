"""Recent calls to both versions of services in a rollout, for `raftreg mesh top --legs`. Pure."""

from collections.abc import Iterable

from raftreg.mesh.histogram import from_wire
from raftreg.mesh.rollout.leg_counts import LegCounts
from raftreg.mesh.rollout.legs import LegRow
from raftreg.mesh.stats.traffic_json import LegJson, milliseconds
from raftreg.mesh.time_slots import TimeSlots


class LegView:
    """Calls of the last time slots.

    Args:
        slot_s: Length of a slot in seconds.
        slots: Number of slots.
    """

    __slots__ = ("_slots",)

    def __init__(self, slot_s: float, slots: int) -> None:
        self._slots = TimeSlots(slot_s, slots, LegCounts)

    def add(self, rows: Iterable[LegRow], now_s: float) -> None:
        """Add the rows of a report."""
        self._slots.present(now_s).merge(rows)

    def recent(self, now_s: float, rows_max: int, service: str = "") -> list[LegJson]:
        """Return the calls of all slots by caller, service, route and version.

        Args:
            now_s: Monotonic time in seconds.
            rows_max: Greatest number of rows. Further ones, by name, are left out.
            service: Only calls from and to this service; "": all.
        """
        total = LegCounts()
        for counts in self._slots.all(now_s):
            total.merge(counts.rows())
        span_s = self._slots.span_s(now_s)
        found = (row for row in total.rows() if service in {"", row.caller, row.service})
        rows = sorted(found, key=lambda row: (*row.key[:3], row.leg.value))
        return [_json(row, span_s) for row in rows[:rows_max]]


def _json(row: LegRow, span_s: float) -> LegJson:
    latency = from_wire(row.latency)
    return LegJson(
        Source=row.caller,
        Destination=row.service,
        Route=row.route,
        Leg=row.leg.value,
        PerSecond=round(row.calls / span_s, 3),
        Count=row.calls,
        ErrorShare=round(row.bad / max(row.calls, 1), 6),
        ClientErrorShare=round(row.client_errors / max(row.calls, 1), 6),
        Refused=row.refused,
        P50Ms=milliseconds(latency.quantile_s(0.5)),
        P90Ms=milliseconds(latency.quantile_s(0.9)),
    )
