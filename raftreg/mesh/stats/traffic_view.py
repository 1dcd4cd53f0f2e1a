"""Recent traffic between services: the reports of all sidecars, summed in time slots.

`raftreg mesh top` and `GET /v1/mesh/traffic` show it. A report counts in the slot in which it
arrived, by the clock of the registry.
"""

from typing import Annotated, Final

from msgspec import Meta as Limits

from raftreg.caches import MIB, Cache
from raftreg.core.config.entries.settings import Settings
from raftreg.mesh.stats.traffic import KEYS_MAX, CodeClass, Report, Sums, Traffic
from raftreg.mesh.stats.traffic_json import TrafficRowJson, milliseconds
from raftreg.mesh.time_slots import TimeSlots

#: For the number of the last report of each agent.
REPORTERS_BYTES_MAX: Final = 4 * MIB


class TrafficSettings(Settings, frozen=True, kw_only=True):
    """Length of the history.

    Attributes:
        slot_s: Length of a time slot.
        slots: Number of slots.
        keys_max: Keys that each slot keeps separately, see `Traffic`.
    """

    slot_s: Annotated[float, Limits(ge=0.1, le=3600)] = 10.0
    slots: Annotated[int, Limits(ge=1, le=1000)] = 6
    keys_max: Annotated[int, Limits(ge=1, le=KEYS_MAX)] = KEYS_MAX


class TrafficView:
    """Traffic of the last time slots.

    Args:
        settings: Length of the history.
    """

    __slots__ = ("_last", "_settings", "_slots")

    def __init__(self, settings: TrafficSettings) -> None:
        self._settings = settings
        self._slots = TimeSlots(settings.slot_s, settings.slots, lambda: Traffic(settings.keys_max))
        self._last = Cache[str, int]("reporters", REPORTERS_BYTES_MAX)

    def add(self, reporter: str, report: Report, now_s: float) -> bool:
        """Add a report, unless it was added before.

        Args:
            reporter: Name of the sidecar process. A new process has a new name, and numbers its
                reports anew.
            report: The decoded report.
            now_s: Monotonic time in seconds.

        Returns:
            Whether the report was new.
        """
        if report.sequence <= self._last.get(reporter, -1):
            return False
        self._last.put(reporter, report.sequence)
        self._slots.present(now_s).merge(report.sums())
        return True

    def cover(self, span_s: float) -> None:
        """Keep the traffic of at least this time, within which all reporters report."""
        self._slots.span_min_s = span_s

    def recent(
        self, now_s: float, rows_max: int = KEYS_MAX, service: str = ""
    ) -> list[TrafficRowJson]:
        """Return the traffic of all slots, the keys with the most calls first.

        Args:
            now_s: Monotonic time in seconds.
            rows_max: Greatest number of rows.
            service: Only calls from and to this service; "": all.
        """
        total = self._total(now_s, service)
        span_s = self._slots.span_s(now_s)
        return [
            _row((key.source, key.destination, key.route, key.code.value), sums, span_s)
            for key, sums in total.largest(rows_max)
        ]

    def edges(
        self, now_s: float, rows_max: int = KEYS_MAX, service: str = ""
    ) -> list[TrafficRowJson]:
        """Return the traffic by pairs of services, with all routes and codes in one row.

        Args:
            now_s: Monotonic time in seconds.
            rows_max: Greatest number of rows.
            service: Only calls from and to this service; "": all.
        """
        whole: dict[tuple[str, str], Sums] = {}
        for key, sums in self._total(now_s, service):
            whole.setdefault((key.source, key.destination), Sums()).merge(sums)
        span_s = self._slots.span_s(now_s)
        rows = [_row((*ends, "", ""), sums, span_s) for ends, sums in whole.items()]
        return sorted(rows, key=lambda row: (-row["Count"], row["Source"], row["Destination"]))[
            :rows_max
        ]

    def passed_shares(self, now_s: float, service: str = "") -> dict[str, float]:
        """Return the share of TCP connections that were not blocked, by called service."""
        whole: dict[str, Sums] = {}
        for traffic in self._slots.all(now_s):
            for key, sums in traffic:
                if key.code is CodeClass.TCP and service in {"", key.destination}:
                    whole.setdefault(key.destination, Sums()).merge(sums)
        return {name: 1 - sums.blocked / sums.calls for name, sums in whole.items() if sums.blocked}

    def _total(self, now_s: float, service: str) -> Traffic:
        total = Traffic(self._settings.keys_max)
        for traffic in self._slots.all(now_s):
            total.merge(
                (key, sums)
                for key, sums in traffic
                if sums.calls and service in {"", key.source, key.destination}
            )
        return total


def _row(names: tuple[str, str, str, str], sums: Sums, span_s: float) -> TrafficRowJson:
    """Return a row for display; `names` are source, destination, route and code."""
    source, destination, route, code = names
    return TrafficRowJson(
        Source=source,
        Destination=destination,
        Route=route,
        Code=code,
        PerSecond=round(sums.calls / span_s, 3),
        Count=sums.calls,
        ErrorShare=round(sums.errors / max(sums.calls, 1), 6),
        Retries=sums.retries,
        P50Ms=milliseconds(sums.latency.quantile_s(0.5)),
        P99Ms=milliseconds(sums.latency.quantile_s(0.99)),
        Denied=sums.denied,
        Limited=sums.limited,
    )
