"""`python -m bench.rollouts` simulates how often and how soon the judge of rollouts is right.

Calls of a service are drawn at random for both versions, report by report, until there is a
verdict. `RUNS` runs of each case take about five minutes on one core; a seed repeats a run.
"""

from __future__ import annotations

import math
import statistics
from collections.abc import Sequence
from random import Random
from typing import Final

import click
import msgspec
from rich.console import Console
from rich.table import Table

from raftreg.core.config.entries.rollout import RolloutLimits
from raftreg.mesh.histogram import Histogram, upper_bound_s
from raftreg.mesh.rollout.measure import Calls
from raftreg.mesh.rollout.slow_calls import CALLS_MIN, ThresholdTable
from raftreg.mesh.rollout.verdict import Result, StepSums, compare

RUNS: Final = 2000
CALLS_A_REPORT: Final = 480  #: 240 calls a second, and a report every two seconds
MEDIAN_S: Final = 0.012
#: Calls to the new version after which a step without a verdict ends.
CALLS_MAX: Final = 50_000
_FEW: Final = 10


class Service(msgspec.Struct, frozen=True, kw_only=True):
    """How both versions of a service behave.

    Attributes:
        errors: Share of bad calls of the old version.
        more_errors: Further share of bad calls of the new version.
        longer: Relative increase of latency of the new version.
        sigma: Spread of the logarithm of latency.
        outages: A common outage begins in one of so many reports; 0: never.
    """

    errors: float = 0.001
    more_errors: float = 0.0
    longer: float = 0.0
    sigma: float = 0.5
    outages: int = 0


class Run(msgspec.Struct, frozen=True):
    """The end of a simulated step.

    Attributes:
        result: The last verdict.
        calls: Calls to the new version until then.
    """

    result: Result
    calls: int


def binomial(rng: Random, count: int, share: float) -> int:
    """Draw the number of hits among `count` calls, exactly.

    Great numbers are halved by the distribution of the middle one of `count` uniform numbers
    (D. Knuth, The Art of Computer Programming, volume 2, 3.4.1).
    """
    found = 0
    while count * min(share, 1 - share) > _FEW:
        middle = count // 2 + 1
        cut = rng.betavariate(middle, count + 1 - middle)
        if cut <= share:
            found, count, share = found + middle, count - middle, (share - cut) / (1 - cut)
        else:
            count, share = middle - 1, share / cut
    if share > 0.5:
        return found + count - _few(rng, count, 1 - share)
    return found + _few(rng, count, share)


def _few(rng: Random, count: int, share: float) -> int:
    """Draw a small number of hits, by the distances between them."""
    if share <= 0:
        return 0
    found, place, log_miss = 0, 0, math.log1p(-share)
    while True:
        place += 1 + int(math.log(1 - rng.random()) / log_miss)
        if place > count:
            return found
        found += 1


class Simulation:
    """One step of a rollout.

    Args:
        service: Behaviour of both versions.
        share: Share of calls to the new version.
        limits: Limits of the rollout.
        rng: Source of chance.
    """

    def __init__(self, service: Service, share: float, limits: RolloutLimits, rng: Random) -> None:
        self._service = service
        self._share = share
        self._limits = limits
        self._rng = rng
        self._outage_left = 0
        self.sums = StepSums()
        first = Histogram()
        for _ in range(CALLS_MIN):
            first.observe(rng.lognormvariate(math.log(MEDIAN_S), service.sigma))
        table = ThresholdTable()
        table.learn("", first)
        thresholds = table.get("")
        assert thresholds is not None  # enough calls were learned
        self._thresholds_s = [upper_bound_s(each) for each in (thresholds.p50, thresholds.p90)]

    def run(self, calls_max: int, *, stops_at_alike: bool = True) -> Run:
        """Draw reports until there is a verdict, or too many calls to the new version."""
        result = Result.UNCLEAR
        while self.sums.all_errors().new < calls_max:
            self._report()
            result = compare(self.sums).result
            if result is Result.WORSE or (result is Result.ALIKE and stops_at_alike):
                break
        return Run(result, self.sums.all_errors().new)

    def _report(self) -> None:
        """Draw the calls of one report."""
        service, rng, sums = self._service, self._rng, self.sums
        new = binomial(rng, CALLS_A_REPORT, self._share)
        counts = CALLS_A_REPORT - new, new
        if self._outage_left:
            self._outage_left -= 1
        elif service.outages and rng.randrange(service.outages) == 0:
            self._outage_left = rng.randrange(1, 15)
        outage = 0.6 if self._outage_left else 0.0
        shares = service.errors, service.errors + service.more_errors
        bad = [
            binomial(rng, count, min(share + outage, 1.0))
            for count, share in zip(counts, shares, strict=True)
        ]
        errors = sums.outage_errors if outage else sums.errors
        errors.add(
            *(
                Calls(count, hits, hits + self._limits.errors * count)
                for count, hits in zip(counts, bad, strict=True)
            )
        )
        fine = [count - hits for count, hits in zip(counts, bad, strict=True)]
        for measure, threshold_s in zip((sums.p50, sums.p90), self._thresholds_s, strict=True):
            measure.add(self._slow(fine[0], threshold_s, 0), self._slow(fine[1], threshold_s, 1))

    def _slow(self, count: int, threshold_s: float, version: int) -> Calls:
        """Draw the slow calls of a version."""
        median_s = MEDIAN_S * (1 + self._service.longer * version)
        slow = binomial(self._rng, count, self._longer_than(threshold_s, median_s))
        at_limit = self._longer_than(threshold_s, median_s * (1 + self._limits.latency))
        return Calls(count, slow, count * at_limit)

    def _longer_than(self, duration_s: float, median_s: float) -> float:
        distance = math.log(duration_s / median_s) / self._service.sigma
        return 0.5 * math.erfc(distance / math.sqrt(2))


CASES: Final = {
    "same": Service(),
    "same, sigma 1": Service(sigma=1.0),
    "same, common outages": Service(outages=60),
    "+1 % errors": Service(more_errors=0.01),
    "+1 % errors, 1 % before": Service(errors=0.01, more_errors=0.01),
    "+20 % latency": Service(longer=0.2),
    "+40 % latency": Service(longer=0.4),
    "+20 % latency, sigma 1": Service(longer=0.2, sigma=1.0),
    "5 % errors": Service(more_errors=0.049),
}


def limits_at(share: float) -> RolloutLimits:
    """Return the default limits at a share of the new version."""
    return RolloutLimits(latency=0.4 if share < 0.1 else 0.2)


def simulate(service: Service, share: float, runs: int, seed: int, go_on: int = 0) -> list[Run]:
    """Simulate steps until their first verdict; with `go_on`, until "worse" or so many calls."""
    limits = limits_at(share)
    return [
        Simulation(service, share, limits, Random(f"{seed} {number}")).run(
            go_on or CALLS_MAX, stops_at_alike=not go_on
        )
        for number in range(runs)
    ]


def summary(runs: Sequence[Run]) -> tuple[str, ...]:
    """Return the shares of the verdicts, and the calls until "worse" and "alike"."""
    cells = []
    for result in Result:
        calls = [run.calls for run in runs if run.result is result]
        cells.append(f"{len(calls) / len(runs):.2%}")
        if result is not Result.UNCLEAR:
            cells.append(_median(calls))
    return tuple(cells)


def _median(calls: Sequence[int]) -> str:
    """Return the median and the ninth decile."""
    if len(calls) < 2:
        return "-"
    return f"{statistics.median(calls):,.0f} ({statistics.quantiles(calls, n=10)[-1]:,.0f})"


@click.command()
@click.option("--runs", default=RUNS, show_default=True, help="Steps of each case.")
@click.option("--seed", default=1, show_default=True, help="Repeats the same runs.")
@click.option("--go-on", default=0, metavar="CALLS", help='Go on after "alike" for so many calls.')
def main(runs: int, seed: int, go_on: int) -> None:
    """Simulate steps of rollouts, and print the verdicts of the judge."""
    table = Table("new version", "at", "alike", "calls (90 %)", "worse", "calls (90 %)", "unclear")
    for name, service in CASES.items():
        for share in (0.01, 0.5):
            table.add_row(
                name, f"{share:.0%}", *summary(simulate(service, share, runs, seed, go_on))
            )
    Console().print(table)


if __name__ == "__main__":
    main()
