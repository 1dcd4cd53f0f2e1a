"""Judges the samples of a run: from the second quarter to the last, nothing may grow.

A quarter of a curve has three levels: its floor, its mean and its peak. A curve's growth is the
median of their growths. A leak raises all three. The phase of a sawtooth moves only the mean, and a
short burst moves no floor. A sum of sawtooth curves has no steady floor or peak, so the levels of
a data directory are the sums of those of its parts.
"""

import enum
import statistics
from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Final

import msgspec

MIB: Final = 1 << 20
GROWTH_MAX: Final = 0.03
#: The phase of an agent's logs moves its small data directory by up to 7 KiB between quarters.
DATA_NOISE_BYTES: Final = 10 << 10
AGENT_BYTES_MAX: Final = 80 * MIB
#: In each quarter, a kind of churn needs this share of the steps of its best quarter.
PACE_MIN: Final = 0.7
FAILED_SHARE_MAX: Final = 0.05
QUARTER_SAMPLES_MIN: Final = 5


class Measure(enum.StrEnum):
    """A quantity that is sampled."""

    MEMORY = "memory"
    DESCRIPTORS = "descriptors"
    SERIES = "series"
    SNAPSHOT = "snapshot"
    DATA = "data"
    HISTORY = "history and backups"
    VERSIONS = "versions of entries"
    CPU = "CPU seconds"

    def text(self, value: float) -> str:
        """Format a value, with its unit."""
        if self in (Measure.DESCRIPTORS, Measure.SERIES, Measure.CPU):
            return f"{value:,.1f}".removesuffix(".0")
        return f"{value / MIB:,.1f} MiB" if value >= MIB else f"{value / 1024:,.0f} KiB"


#: These keep the past on purpose, up to a limit. `SNAPSHOT` and `DATA` leave them out.
BOUNDED: Final = (Measure.HISTORY, Measure.VERSIONS)
JUDGED: Final = tuple(each for each in Measure if each not in (*BOUNDED, Measure.CPU))
#: These move between servers with the leadership and with agents' links, so their sum is judged.
_SUMMED: Final = (Measure.DESCRIPTORS, Measure.SERIES)
#: Values by measure, and by "PROCESS" or "PROCESS/PART".
type Values = dict[Measure, dict[str, float]]


class Sample(msgspec.Struct, frozen=True):
    """The values at one time, and the steps of each kind of churn until then."""

    at_s: float
    values: Values
    done: dict[str, int]
    failed: dict[str, int]

    def totals(self, measure: Measure) -> dict[str, float]:
        """Return the value of each process, as the sum of its parts."""
        totals: dict[str, float] = defaultdict(float)
        for name, value in self.values[measure].items():
            totals[name.partition("/")[0]] += value
        return totals


class Trend(msgspec.Struct, frozen=True):
    """A curve's means in the second and the last quarter, and its growth as a share."""

    measure: Measure
    name: str
    second: float
    last: float
    growth: float


class Verdict(msgspec.Struct, frozen=True):
    """The result of a run; it has passed if there are no faults."""

    trends: list[Trend]
    faults: list[str]


def judge(samples: Sequence[Sample]) -> Verdict:
    """Return the verdict on samples in the order of their time."""
    quarters = [
        [each for each in samples if k < 4 * each.at_s / samples[-1].at_s <= k + 1]
        for k in range(4)
    ]
    if min(map(len, quarters)) < QUARTER_SAMPLES_MIN:
        return Verdict([], [f"a quarter has fewer than {QUARTER_SAMPLES_MIN} samples"])
    trends, faults = [], [*_process_faults(samples), *_churn_faults(quarters)]
    for measure in JUDGED:
        groups = _groups(samples, measure)
        if not groups:
            faults.append(f"{measure}: no samples")
        for name, members in groups.items():
            second, last = (_rows(quarters[k], measure, members) for k in (1, 3))
            if min(len(second), len(last)) < QUARTER_SAMPLES_MIN:
                faults.append(f"{measure} of {name}: too few samples")
                continue
            before, after = _summed_levels(second), _summed_levels(last)
            pairs = zip(before, after, strict=True)
            share = statistics.median((new - old) / max(old, 1) for old, new in pairs)
            trends.append(Trend(measure, name, before[1], after[1], share))
            is_noise = measure is Measure.DATA and share * before[1] <= DATA_NOISE_BYTES
            if share > GROWTH_MAX and not is_noise:
                faults.append(f"{measure} of {name} grew by {share:.1%}")
    return Verdict(trends, faults)


def _summed_levels(rows: Sequence[dict[str, float]]) -> list[float]:
    parts = sorted({part for row in rows for part in row})
    levels = (_levels([row.get(part, 0) for row in rows]) for part in parts)
    return [sum(level) for level in zip(*levels, strict=True)]


def _levels(values: Sequence[float]) -> tuple[float, float, float]:
    """Return the means of the lowest tenth, of all values, and of the highest tenth."""
    ordered, tenth, mean = sorted(values), max(len(values) // 10, 1), statistics.fmean
    return mean(ordered[:tenth]), mean(ordered), mean(ordered[-tenth:])


def names(samples: Sequence[Sample], measure: Measure) -> list[str]:
    """Return the processes that have a value of a measure in any sample."""
    return list(dict.fromkeys(name for each in samples for name in each.totals(measure)))


def _groups(samples: Sequence[Sample], measure: Measure) -> dict[str, list[str]]:
    """Return the judged curves of a measure, each with the processes whose sum it is."""
    groups: dict[str, list[str]] = {}
    for name in names(samples, measure):
        is_summed = measure in _SUMMED and name.startswith("server")
        groups.setdefault("all servers" if is_summed else name, []).append(name)
    return groups


def _rows(
    samples: Sequence[Sample], measure: Measure, members: list[str]
) -> list[dict[str, float]]:
    """Return the sums of some processes by part, for each sample that has all of them."""
    rows: list[dict[str, float]] = []
    for each in samples:
        if each.totals(measure).keys() >= set(members):
            rows.append(defaultdict(float))
            for name, value in each.values[measure].items():
                process, _, part = name.partition("/")
                if process in members:
                    rows[-1][part] += value
    return rows


def _process_faults(samples: Sequence[Sample]) -> Iterator[str]:
    for name in names(samples, Measure.MEMORY):
        if name not in samples[-1].values[Measure.MEMORY]:
            yield f"{name} has ended"
        peak = max(each.values[Measure.MEMORY].get(name, 0) for each in samples)
        if name.startswith("agent") and peak >= AGENT_BYTES_MAX:
            yield f"{name} reached {peak / MIB:.1f} MiB; its limit is {AGENT_BYTES_MAX // MIB} MiB"


def _churn_faults(quarters: Sequence[Sequence[Sample]]) -> Iterator[str]:
    ends = [quarter[-1] for quarter in quarters]
    for kind, failed in ends[-1].failed.items():
        steps = [b - a for a, b in pairwise([0, *(end.done[kind] for end in ends)])]
        if min(steps) <= PACE_MIN * max(steps):
            yield f"{kind}: the churn was not steady; steps in each quarter: {steps}"
        if failed > FAILED_SHARE_MAX * (failed + sum(steps)):
            yield f"{kind}: {failed} of {failed + sum(steps)} steps failed"
