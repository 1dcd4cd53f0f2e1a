"""Finds the slowest paths, and the instances that are lastingly far slower than their peers. Pure.

Peers are the instances of one target, and are compared on one path, so the mix of requests does
not matter. The calls of an instance are cut into *samples* of a least time and a least number of
calls: an instance that the balancer avoids is judged later, but as surely. An instance is slow if
each of its last samples is far slower than the median peer, and Student's t rules out chance.
"""

import math
from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from raftreg.mesh.stats.path_calls import SLOW_S, Durations, PathRow
from raftreg.mesh.stats.traffic import OTHERS
from raftreg.mesh.stats.traffic_json import PathJson, milliseconds

SAMPLE_S: Final = 15.0
SAMPLE_CALLS: Final = 3
#: The first and the last sample may be slow only in part, so a slow minute is not enough.
SAMPLES: Final = 6
#: Factors at which a warning begins and ends. The difference must be `SLOW_S` to begin, too.
FACTOR_BEGINS: Final = 3.0
FACTOR_ENDS: Final = 2.0
T_MIN: Final = 6.0
#: A record ends after this time without a call.
QUIET_S: Final = 120.0
#: Records of all services, and paths of a service. Further paths count as "*".
RECORDS_MAX: Final = 20_000
PATHS_MAX: Final = 50
PATHS_SHOWN: Final = 20


class Slow(NamedTuple):
    """A path of an instance that is slow until `until_s`, with its and its peers' durations."""

    service: str
    instance: str
    path: str
    typical_s: float
    peers_s: float
    until_s: float


class _Record:
    """Calls to one path of one instance: the open sample, and finished ones with their ends."""

    __slots__ = ("began_s", "is_slow", "level_s", "open", "samples", "total", "until_s")

    def __init__(self, now_s: float) -> None:
        self.began_s = self.until_s = now_s
        self.open, self.total = Durations(), Durations()
        self.samples: list[tuple[float, Durations]] = []
        self.level_s = 0.0  # as a peer: also high if it has just become slow
        self.is_slow = False

    def add(self, durations: Durations, now_s: float, pause_s: float) -> None:
        self.open.merge(durations)
        self.until_s = now_s + QUIET_S + pause_s
        if self.open.calls >= SAMPLE_CALLS and now_s - self.began_s >= max(SAMPLE_S, pause_s):
            self.samples = [*self.samples[1 - SAMPLES :], (now_s, self.open)]
            self.total = Durations.total(sample for _, sample in self.samples)
            self.level_s = max(self.total.typical_s, self.open.typical_s)
            self.open, self.began_s = Durations(), now_s

    def is_slower_than(self, peer: _Record) -> bool:
        needed_s, _ = self.samples[0 if self.is_slow else -3]  # the peer needs a later sample
        if self.level_s < SLOW_S or peer.began_s < needed_s:
            return False
        if self.is_slow:
            return self.samples[-1][1].typical_s >= FACTOR_ENDS * peer.total.typical_s
        least_s = max(FACTOR_BEGINS * peer.level_s, peer.level_s + SLOW_S)
        is_far = all(sample.typical_s >= least_s for _, sample in self.samples)
        return is_far and _is_significant(self.total, peer.total)


def _is_significant(slow: Durations, quick: Durations) -> bool:
    """Return whether the means differ by `T_MIN` standard errors, with pooled and own variances."""
    parts = [(max(d.squares / d.calls - d.mean_log**2, 0.0), d.calls) for d in (slow, quick)]
    own = sum(variance / calls for variance, calls in parts)
    pooled = sum(variance * calls for variance, calls in parts) / (slow.calls * quick.calls)
    return slow.mean_log - quick.mean_log >= T_MIN * math.sqrt(max(own, pooled))


#: Records of a path by target and instance.
_Records = dict[tuple[str, str], _Record]


class SlowCalls:
    """The records of all services."""

    def __init__(self) -> None:
        self._services: dict[str, dict[str, _Records]] = {}
        self._room = RECORDS_MAX
        self._found: tuple[Slow, ...] = ()
        self._judged_s = -math.inf

    def present(self, now_s: float) -> list[Slow]:
        """Return the slow paths of instances, the slowest first. Any thread may call this."""
        return [each for each in self._found if now_s < each.until_s]

    def add(self, rows: Iterable[PathRow], now_s: float, pause_s: float) -> None:
        """Count the rows of an agent's report. Its next report comes within `pause_s`."""
        for row in rows:
            paths = self._services.get(row.service, {})
            path = row.path if row.path in paths or len(paths) < PATHS_MAX else OTHERS
            record = paths.get(path, {}).get(key := (row.target, row.instance))
            if record is None and self._room > 0:
                self._room -= 1
                paths = self._services.setdefault(row.service, paths)
                record = paths.setdefault(path, {})[key] = _Record(now_s)
            if record is not None:
                record.add(row.durations, now_s, pause_s)
        if now_s - self._judged_s >= max(SAMPLE_S / 3, pause_s / 2):
            self._judged_s = now_s
            self._found = tuple(sorted(self._judge(now_s), key=lambda each: -each.typical_s))

    def _judge(self, now_s: float) -> Iterator[Slow]:
        """Drop the records that have ended, and yield the slow ones."""
        before, self._services, self._room = self._services, {}, RECORDS_MAX
        for service, paths in before.items():
            for path, records in paths.items():
                if kept := {key: each for key, each in records.items() if now_s < each.until_s}:
                    self._services.setdefault(service, {})[path] = kept
                    self._room -= len(kept)
                    yield from _slow(service, path, kept)

    def paths(self, service: str, now_s: float) -> list[PathJson]:
        """Return the slowest paths of a service, by their slowest instance."""
        rows = []
        for path, records in self._services.get(service, {}).items():
            if parts := [
                (instance, Durations.total((each.total, each.open)))
                for (_, instance), each in records.items()
                if now_s < each.until_s
            ]:
                total = Durations.total(part for _, part in parts)
                instance, slowest = max(parts, key=lambda part: part[1].mean_log)
                rows.append(
                    PathJson(
                        Path=path,
                        Count=total.calls,
                        TypicalMs=milliseconds(total.typical_s),
                        Instance=instance,
                        InstanceMs=milliseconds(slowest.typical_s),
                    )
                )
        return sorted(rows, key=lambda row: -row["InstanceMs"])[:PATHS_SHOWN]


def _slow(service: str, path: str, records: Mapping[tuple[str, str], _Record]) -> Iterator[Slow]:
    """Judge the records of a path, and yield the slow ones."""
    targets: dict[str, list[tuple[str, _Record]]] = {}
    for (target, instance), record in records.items():
        if len(record.samples) == SAMPLES:
            targets.setdefault(target, []).append((instance, record))
    for peers in targets.values():
        peers.sort(key=lambda each: each[1].level_s)
        median = peers[max(len(peers) - 2, 0) // 2][1]  # of the others, for each slower one
        for instance, record in peers:
            record.is_slow = record is not median and record.is_slower_than(median)
            if record.is_slow:
                times_s = record.total.typical_s, median.total.typical_s, record.until_s
                yield Slow(service, instance, path, *times_s)
