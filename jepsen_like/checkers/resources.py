"""Checks that memory, file descriptors and disk space of no server or agent keep growing.

The history has notes `resources`. Their value has, for each running host, the `pid` of its process
and each quantity of `GROWTH_MAX`. A host's median in the last quarter of the notes is compared with
that in the second quarter, when caches and backups have filled. Medians ignore the peaks of faults.
"""

import statistics
from collections.abc import Sequence
from typing import Any, Final

from jepsen_like.checkers.verdict import Anomaly, Valid, Verdict
from jepsen_like.history import NEMESIS, Event

RESOURCES: Final = "resources"
#: Fewer notes show no trend.
NOTES_MIN: Final = 60
#: Largest growth between the two quarters. Memory and disk hold the log, which is cut at 64 MiB.
GROWTH_MAX: Final = {"memory_bytes": 64 << 20, "descriptors": 16, "disk_bytes": 128 << 20}


def check_resources(events: Sequence[Event]) -> Verdict | None:
    """Judge the growth of each quantity; return None if the run was too short for that.

    The figures have, for each quantity, the `peak` and the largest `growth` of any host; and the
    longest time for which one process ran, since a restart hides a leak.
    """
    notes = [event for event in events if event.process == NEMESIS and event.f == RESOURCES]
    if len(notes) < NOTES_MIN:
        return None
    quarter = len(notes) // 4
    anomalies = []
    figures: dict[str, Any] = {"process_lifetime_s_max": _lifetime_s_max(notes)}
    for name, limit in GROWTH_MAX.items():
        early, late = _medians(notes[quarter : 2 * quarter], name), _medians(notes[-quarter:], name)
        growth = {host: late[host] - early[host] for host in early if host in late}
        figures[f"{name}_peak"] = max(use[name] for note in notes for use in note.value.values())
        figures[f"{name}_growth"] = max(growth.values(), default=0)
        anomalies += [
            Anomaly("leak", f"{name} of {host} grew from {early[host]} to {late[host]}")
            for host, more in growth.items()
            if more > limit
        ]
    valid = Valid.FALSE if anomalies else Valid.TRUE
    return Verdict(RESOURCES, valid, tuple(anomalies), figures=figures)


def _medians(notes: Sequence[Event], name: str) -> dict[str, int]:
    values: dict[str, list[int]] = {}
    for note in notes:
        for host, use in note.value.items():
            values.setdefault(host, []).append(use[name])
    return {host: statistics.median_low(each) for host, each in values.items()}


def _lifetime_s_max(notes: Sequence[Event]) -> int:
    first_ns: dict[int, int] = {}
    return max(
        (note.time_ns - first_ns.setdefault(use["pid"], note.time_ns)) // 10**9
        for note in notes
        for use in note.value.values()
    )
