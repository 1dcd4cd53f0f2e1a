"""`python -m bench.rollouts` simulates whole rollouts: how often and how soon are they undone?

The leader's own code (`Progress`, with its `Judge`) gets the reports of callers, whose calls are
drawn at random. A rollout ends when it is undone, pauses, or reaches 100 %. A seed repeats a run.
"""

import math
import statistics
from collections import Counter
from collections.abc import Sequence
from random import Random
from typing import Final

import click
import msgspec
from msgspec.structs import replace

from raftreg.core.config.entries.rollout import STEPS, Rollout, RolloutLimits, RolloutState
from raftreg.mesh.histogram import BUCKETS, GAMMA, GREATEST_S, LEAST_S, Histogram, upper_bound_s
from raftreg.mesh.rollout.legs import Leg, LegRow
from raftreg.mesh.rollout.machine import after
from raftreg.mesh.rollout.progress import Progress

RUNS: Final = 1000
REPORT_S: Final = 2.0
MEDIAN_S: Final = 0.012
#: Errors in a row after which a caller ejects an instance. If the version has no other instance,
#: its breaker opens instead, and refuses all calls for `OPEN_S`.
EJECTED_AFTER: Final = 5
OPEN_S: Final = 1.0
_FEW: Final = 10
_TENFOLD: Final = round(math.log(10, GAMMA))  # in buckets
_QUANTILES: Final = [statistics.NormalDist().inv_cdf((at + 0.5) / 256) for at in range(256)]


class Version(msgspec.Struct, frozen=True, kw_only=True):
    """Behaviour of a version.

    Attributes:
        instances: Number of its instances, which get equal shares of its calls.
        errors: Share of calls that fail, each independently of the others.
        burst_every_s: Mean time between the bursts of an instance; infinity: there are none.
        burst_s: Length of a burst, in which all calls to the instance fail.
        longer: Relative increase of latency.
        cold_s: Time after its start in which it is ten times slower.
    """

    instances: int
    errors: float = 0.001
    burst_every_s: float = math.inf
    burst_s: float = 0.5
    longer: float = 0.0
    cold_s: float = 0.0


class Case(msgspec.Struct, frozen=True, kw_only=True):
    """A service and its rollout.

    Attributes:
        old, new: Both versions.
        hosts: Standard deviation of the logarithm of an instance's median latency.
        sigma: Standard deviation of the logarithm of latency at one instance.
        outage_every_s: Mean time between outages, in which 60 % of all calls fail for 15 s.
        per_s: Calls a second.
        callers: Hosts that call, and report at different times.
        steps, limits: Settings of the rollout.
    """

    old: Version = Version(instances=8)
    new: Version = Version(instances=2)
    hosts: float = 0.0
    sigma: float = 0.5
    outage_every_s: float = math.inf
    per_s: float = 240.0
    callers: int = 1
    steps: tuple[float, ...] = STEPS
    limits: RolloutLimits = RolloutLimits()


class Run(msgspec.Struct, frozen=True):
    """The end of a simulated rollout.

    Attributes:
        state: Undone, paused, or watching at 100 %.
        reason: Reason for this state.
        calls: Calls to the new version that were judged until then.
        seconds: Time until then.
    """

    state: RolloutState
    reason: str
    calls: int
    seconds: float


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


class _Spells:
    """Spells of a fixed length that begin at random times."""

    def __init__(self, every_s: float, length_s: float, rng: Random) -> None:
        self._every_s, self._length_s, self._rng = every_s, length_s, rng
        self._begins_s: list[float] = []
        self._next_s = self._gap_s()

    def _gap_s(self) -> float:
        return self._every_s * self._rng.expovariate(1)

    def shares(self, until_s: float, longer_s: float = 0.0) -> dict[float, float]:
        """Return the share of a report's time that each spell covers, by its beginning."""
        while self._next_s < until_s:
            self._begins_s = [*self._begins_s[-9:], self._next_s]
            self._next_s += self._gap_s()
        since_s, length_s = until_s - REPORT_S, self._length_s + longer_s
        return {
            begin_s: (min(begin_s + length_s, until_s) - max(begin_s, since_s)) / REPORT_S
            for begin_s in self._begins_s
            if since_s - length_s < begin_s < until_s
        }


class _Instances:
    """The instances of a version, which answer calls."""

    def __init__(self, leg: Leg, version: Version, case: Case, rng: Random) -> None:
        self._leg, self._version, self._rng = leg, version, rng
        self._bursts = _Spells(version.burst_every_s / version.instances, version.burst_s, rng)
        #: Errors so far, by caller and beginning of the burst.
        self._errors: Counter[tuple[str, float]] = Counter()
        usual = math.log(MEDIAN_S * (1 + version.longer) / LEAST_S)
        medians = [rng.gauss(usual, case.hosts) for _ in range(version.instances)]
        logs = sorted(median + case.sigma * each for median in medians for each in _QUANTILES)
        #: Turns a random byte into the bucket of a duration, which is far cheaper than a draw.
        self._buckets = bytes(
            min(math.ceil(each / math.log(GAMMA)), BUCKETS - 1)
            for each in logs[version.instances // 2 :: version.instances]
        )

    def row(self, caller: str, calls: int, until_s: float, outage: float) -> LegRow:
        """Draw the results of a caller's calls in the report that ends at `until_s`."""
        bad = binomial(self._rng, calls, min(self._version.errors + outage, 1.0))
        instances = self._version.instances
        opens = instances == 1 and calls * self._version.burst_s / REPORT_S >= EJECTED_AFTER
        for begin_s, share in self._bursts.shares(until_s, opens * OPEN_S).items():
            errors = binomial(self._rng, calls - bad, min(share / instances, 1.0))
            if instances > 1:
                errors = min(errors, EJECTED_AFTER - self._errors[caller, begin_s])
                self._errors[caller, begin_s] += errors
            bad += errors
        latency = Histogram()
        latency.counts = Counter(self._rng.randbytes(calls - bad).translate(self._buckets))
        if until_s < self._version.cold_s:
            latency.counts = {at + _TENFOLD: count for at, count in latency.counts.items()}
        if latency.counts:
            longest_s = min(upper_bound_s(max(latency.counts)), GREATEST_S)
            latency.sum_ns = latency.max_ns = int(longest_s * 1e9)
        return LegRow(
            caller=caller,
            service="api",
            route="/",
            leg=self._leg,
            calls=calls,
            bad=bad,
            refused=0,
            client_errors=0,
            latency=latency.to_wire(),
        )


def run(case: Case, rng: Random) -> Run:
    """Simulate a rollout."""
    old, new = _Instances(Leg.OLD, case.old, case, rng), _Instances(Leg.NEW, case.new, case, rng)
    outages = _Spells(case.outage_every_s, 15.0, rng)
    ages_s = {f"web-{number}": rng.uniform(0, REPORT_S) for number in range(case.callers)}
    rollout = Rollout(
        number=1, state=RolloutState.JUDGING, new="v2", steps=case.steps, limits=case.limits
    )
    now_s, judged = 0.0, 0
    progress = Progress(rollout, None, now_s)
    instances = frozenset(map(str, range(case.new.instances)))
    progress.see_instances(instances, instances, now_s, case.old.instances)
    while rollout.state is RolloutState.JUDGING:
        now_s += REPORT_S
        for caller, age_s in ages_s.items():
            until_s = now_s - age_s
            calls = int(case.per_s * REPORT_S / case.callers + rng.random())
            to_new = binomial(rng, calls, rollout.share / 100)
            outage = 0.6 * min(sum(outages.shares(until_s).values()), 1.0)
            rows = (
                old.row(caller, calls - to_new, until_s, outage),
                new.row(caller, to_new, until_s, outage),
            )
            progress.add(caller, rows, now_s)
        if (decision := progress.decide(now_s)) is not None:
            judged += progress.record.sums.all_errors().new
            rollout = after(rollout, decision.event, decision.reason, 0)
            progress.follow(rollout, now_s)
    return Run(rollout.state, rollout.reason, judged, now_s)


def simulate(case: Case, runs: int, seed: int) -> list[Run]:
    """Simulate rollouts."""
    return [run(case, Random(f"{seed} {number}")) for number in range(runs)]


def share_of(state: RolloutState, runs: Sequence[Run]) -> float:
    """Return the share of the rollouts that have ended in a state."""
    return sum(each.state is state for each in runs) / len(runs)


def _bursts(new: int = 2, old: int = 8) -> Case:
    """Return equal versions whose errors come in bursts: half a second in ten minutes."""
    version = Version(instances=old, errors=0.0, burst_every_s=600.0)
    return Case(old=version, new=replace(version, instances=new))


def _worse(case: Case, **changed: float) -> Case:
    """Return a case with a changed new version."""
    return replace(case, new=replace(case.new, **changed))


_HALF: Final = Case(steps=(50.0, 100.0))
_QUIET: Final = replace(_bursts(), hosts=0.1, per_s=10.0, steps=(25.0, 50.0, 100.0))
_PAIR: Final = replace(_bursts(1, 1), hosts=0.1)

#: Both versions are the same.
SAME: Final = {
    "same: independent errors": Case(),
    "same: outages of both versions": Case(outage_every_s=120.0),
    "same: bursts": _bursts(),
    "same: bursts, 6 callers": replace(_bursts(), callers=6),
    "same: cold start": _worse(Case(), cold_s=25.0),
    "same: hosts 5 %": Case(hosts=0.05),
    "same: hosts 10 %": Case(hosts=0.1),
    "same: bursts, hosts 10 %, 6 callers": replace(_bursts(), hosts=0.1, callers=6),
    "same: bursts, hosts 10 %, 1 + 3 instances": replace(_bursts(1, 3), hosts=0.1),
    "same: bursts, hosts 10 %, 1 + 1 instances": _PAIR,
    "same: bursts, hosts 10 %, 10 calls a second": _QUIET,
}
#: The new version is worse, though not always by more than the limits.
WORSE: Final = {
    "5 % errors": _worse(Case(), errors=0.05),
    "5 % errors, first step 50 %": _worse(_HALF, errors=0.05),
    "5 % errors, 10 calls a second": _worse(_QUIET, errors=0.05),
    "5 % errors in bursts of 0.5 s": _worse(Case(), burst_every_s=10.0),
    "5 % errors in bursts of 5 s": _worse(Case(), burst_every_s=100.0, burst_s=5.0),
    "all calls fail": _worse(Case(), errors=1.0),
    "2 % errors": _worse(Case(), errors=0.02),
    "0.6 % errors": _worse(Case(), errors=0.006),
    "10 % slower": _worse(Case(), longer=0.1),
    "30 % slower": _worse(Case(), longer=0.3),
    "50 % slower, hosts 10 %": _worse(Case(hosts=0.1), longer=0.5),
    "50 % slower, hosts 10 %, 1 + 1 instances": _worse(_PAIR, longer=0.5),
}
COLUMNS: Final = ("case", "undone", "paused", "calls until undone", "seconds until 100 %")


def cells(name: str, runs: Sequence[Run]) -> tuple[str, ...]:
    """Return a row of the table; see `COLUMNS`."""
    return (
        name,
        f"{100 * share_of(RolloutState.UNDONE, runs):.1f} %",
        f"{100 * share_of(RolloutState.PAUSED, runs):.1f} %",
        _median([each.calls for each in runs if each.state is RolloutState.UNDONE], len(runs)),
        _median([each.seconds for each in runs if each.state is RolloutState.WATCHING], len(runs)),
    )


def _median(values: Sequence[float], runs: int) -> str:
    """Return the median and the ninth decile; "" if less than a tenth of the runs have a value."""
    if len(values) < max(runs / 10, 2):
        return ""
    return f"{statistics.median(values):,.0f} ({statistics.quantiles(values, n=10)[-1]:,.0f})"


@click.command()
@click.option("--runs", default=RUNS, show_default=True, help="Rollouts of each case.")
@click.option("--seed", default=1, show_default=True, help="Repeats the same runs.")
@click.option("--only", default="", metavar="TEXT", help="Only cases with this text in their name.")
def main(runs: int, seed: int, only: str) -> None:
    """Simulate rollouts, and print how they end, as a table in Markdown."""
    click.echo(f"| {' | '.join(COLUMNS)} |\n|{'---|' * len(COLUMNS)}")
    for name, case in (SAME | WORSE).items():
        if only in name:
            click.echo(f"| {' | '.join(cells(name, simulate(case, runs, seed)))} |")


if __name__ == "__main__":
    main()
