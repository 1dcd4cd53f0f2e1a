"""Common parts of the scenarios: settings, and measurements of several systems in alternation."""

import asyncio
import contextlib
import enum
import os
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

import msgspec

from bench.cluster import Cluster, cluster
from bench.etcd import EtcdCluster
from bench.failure import BenchFailure
from bench.generator.jobs import DnsJob, Job, Tally, percentile
from bench.machine import OtherLoad
from bench.report import Goal, Row, Times
from bench.systems import Raftreg, System


class RunSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of a benchmark run.

    Attributes:
        directory: Parent of the data directories, whose disk is measured; None: the temporary one.
        quick: Fewer and shorter measurements, as a smoke test.
        say: Prints a line about the progress.
        consul: Consul, to measure in alternation with raftreg; None leaves it out.
        etcd: etcd, likewise, but only in measurements that ask for it.
        earlier: An earlier commit of raftreg, likewise. Then the turns are shorter.
        routes: Scenarios with many inputs measure only those with such a text in their name.
        sizes: `holds` measures only at these sizes; (): at all.
    """

    directory: Path | None
    quick: bool
    say: Callable[[str], None]
    consul: System | None = None
    etcd: System | None = None
    earlier: Raftreg | None = None
    routes: tuple[str, ...] = ()
    sizes: tuple[str, ...] = ()

    @property
    def beside(self) -> tuple[System, ...]:
        """Other systems with raftreg's API, to measure in alternation with it."""
        return tuple(filter(None, (self.consul, self.earlier)))

    @property
    def paired(self) -> bool:
        """True if an earlier commit is the only other system.

        Then there are more turns, and their loads alternate: small differences only show if both
        commits find the machine alike. Beside a peer, each system has its turn to itself, so that
        it pays for its own background work.
        """
        return self.earlier is not None and not (self.consul or self.etcd)

    @property
    def repeats(self) -> int:
        """Number of measurements of a rate."""
        if self.quick:
            return 1
        if self.paired:
            return 9
        return 5 if self.earlier else 3

    @property
    def seconds(self) -> float:
        """Length of one measurement of a rate, in seconds."""
        if self.quick or self.paired:
            return 1.0
        return 0.8 if self.earlier else 3.0


Scenario = Callable[[RunSettings], Awaitable[list[Row]]]


class Line(msgspec.Struct, frozen=True, kw_only=True):
    """A row of the table before the measurement; see `Row`."""

    name: str
    unit: str = "/s"
    more_is_better: bool = True
    goal: Goal | Times | None = None


class Figures(msgspec.Struct, frozen=True):
    """Results of one turn for a line."""

    values: list[float]
    note: str = ""


class Sharing(enum.Enum):
    """How the systems of a measurement share the machine."""

    TURNS = enum.auto()  #: one turn after the other
    BURSTS = enum.auto()  #: their loads alternate within each turn, see `Cluster.turn`
    TOGETHER = enum.auto()  #: their loads run at the same time


class Measurement(msgspec.Struct, frozen=True, kw_only=True):
    """A measurement that is repeated on each system in turn.

    Attributes:
        lines: The rows of its results.
        turn: Measures once, given the cluster and the number of the turn; returns figures by line.
        repeats: Number of turns; None: that of the settings.
        restarts: It ends processes, so the CPU time of the clusters is unknown.
        sharing: How the systems share the machine if the run is `RunSettings.paired`.
        with_etcd: etcd takes part, too.
    """

    lines: tuple[Line, ...]
    turn: Callable[[Cluster, int], Awaitable[Sequence[Figures]]]
    repeats: int | None = None
    restarts: bool = False
    sharing: Sharing = Sharing.TURNS
    with_etcd: bool = False


async def side_by_side(
    settings: RunSettings,
    measurements: Sequence[Measurement],
    *,
    agents: int = 0,
    prepare: Callable[[Cluster], Awaitable[None]] | None = None,
    system: System | None = None,
) -> list[Row]:
    """Measure raftreg and the other systems in alternation, within the same minutes.

    All clusters run all the time. Only one at a time is under load, but see `Sharing`.

    Args:
        settings: Settings of the run.
        measurements: The measurements, in their order.
        agents: Number of agents of each cluster.
        prepare: Fills a cluster before the measurements.
        system: Another form of raftreg to measure.

    Raises:
        BenchFailure: It failed on raftreg or etcd. A failure of Consul is only noted in the row.
    """
    rows: list[Row] = []
    etcd = settings.etcd if any(one.with_etcd for one in measurements) else None
    async with contextlib.AsyncExitStack() as stack:
        clusters: list[Cluster] = []
        for each in filter(None, (system or Raftreg(), *settings.beside, etcd)):
            settings.say(f"starting {each.name}")
            kind = EtcdCluster if each is etcd else Cluster
            try:
                made = await stack.enter_async_context(
                    cluster(settings.directory, agents, system=each, kind=kind)
                )
                if agents and settings.paired:
                    await made.lead_at_agent()
                if prepare is not None:
                    await prepare(made)
            except BenchFailure as error:
                if each is not settings.consul:
                    raise
                settings.say(f"{each.name} failed: {error.message}")
            else:
                clusters.append(made)
        for measurement in measurements:
            rows += await _measure(settings, clusters, measurement)
    return rows


async def alone_in_turn(
    settings: RunSettings,
    line: Line,
    turns: int,
    one_turn: Callable[[RunSettings, System], Awaitable[Figures]],
) -> list[Row]:
    """Measure systems in alternation when each turn starts its own cluster.

    Raises:
        BenchFailure: It failed on raftreg. A failure of Consul is only noted in the row.
    """
    taken = _Taken(settings, (Raftreg(), *settings.beside))
    load_average = os.getloadavg()[0]
    for turn in range(turns):
        for system in taken.systems:
            settings.say(f"{line.name}: {system.name}, {turn + 1} of {turns}")
            await taken.take(system, _one(one_turn(settings, system)))
    return taken.rows((line,), load_average, None)


async def _one(figures: Awaitable[Figures]) -> Sequence[Figures]:
    return [await figures]


async def _measure(
    settings: RunSettings, clusters: list[Cluster], measurement: Measurement
) -> list[Row]:
    """Measure all systems in turns, so that a change of the machine's load affects them alike."""
    turns = measurement.repeats or settings.repeats
    watch = OtherLoad(lambda: sum(one.all_cpu_s() for one in clusters))
    measured = [one for one in clusters if measurement.with_etcd or one.system is not settings.etcd]
    taken = _Taken(settings, tuple(one.system for one in measured))
    sharing = measurement.sharing if settings.paired else Sharing.TURNS
    lock = asyncio.Lock() if sharing is Sharing.BURSTS else None
    for one in clusters:
        one.turn = lock
    for turn in range(turns):
        ordered = measured[::-1] if turn % 2 else measured  # no system is always first
        for group in [[one] for one in ordered] if sharing is Sharing.TURNS else [ordered]:
            names = " and ".join(one.system.name for one in group)
            settings.say(f"{measurement.lines[0].name}: {names}, {turn + 1} of {turns}")
            await asyncio.gather(
                *(taken.take(one.system, measurement.turn(one, turn)) for one in group)
            )
    others = None if measurement.restarts else watch.share()
    return taken.rows(measurement.lines, watch.load_average, others)


class _Taken:
    """Results of all turns, by system; the first system is raftreg."""

    def __init__(self, settings: RunSettings, systems: tuple[System, ...]) -> None:
        self._settings = settings
        self.systems = systems
        self._turns: dict[str, list[Sequence[Figures]]] = {one.name: [] for one in systems}
        self._troubles: dict[str, str] = {}

    async def take(self, system: System, turn: Awaitable[Sequence[Figures]]) -> None:
        """Await a turn and store its result. A failure of Consul is only noted."""
        try:
            self._turns[system.name].append(await turn)
        except BenchFailure as error:
            if system is not self._settings.consul:
                raise
            self._troubles[system.name] = error.message.partition("\n")[0]
            self._settings.say(f"{system.name} failed: {error.message}")

    def rows(self, lines: tuple[Line, ...], load_average: float, others: float | None) -> list[Row]:
        """Return a row for each line."""
        return [self._row(line, i).under(load_average, others) for i, line in enumerate(lines)]

    def _row(self, line: Line, position: int) -> Row:
        """Return the row of a line: our figures beside those of the other measured systems."""
        settings = self._settings
        ours, consul, etcd, earlier = (
            _joined(self._turns.get(system.name, []) if system else [], position)
            for system in (self.systems[0], settings.consul, settings.etcd, settings.earlier)
        )
        return Row(
            name=line.name,
            unit=line.unit,
            samples=ours.values,
            more_is_better=line.more_is_better,
            consul_samples=consul.values,
            etcd_samples=etcd.values,
            earlier_samples=earlier.values,
            goal=line.goal,
            note=ours.note,
            consul_note="; ".join(filter(None, [consul.note, *self._troubles.values()])),
            etcd_note=etcd.note,
        )


def _joined(turns: list[Sequence[Figures]], position: int) -> Figures:
    """Return the results of all turns for a line, with the note of the median turn."""
    figures = [turn[position] for turn in turns if turn[position].values]
    if not figures:
        return Figures([])
    ordered = sorted(figures, key=lambda one: sum(one.values))
    return Figures([v for one in figures for v in one.values], ordered[len(ordered) // 2].note)


def rate(tally: Tally, cpu_s: float | None = None) -> Figures:
    """Return responses per second, with latency and CPU time per response in the note."""
    note = f"p50 {tally.p50_ms:.1f} ms, p99 {tally.p99_ms:.1f} ms"
    if cpu_s is not None and tally.answers_total:
        note += f", {cpu_s / tally.answers_total * 1e6:.0f} µs of CPU each"
    return Figures([tally.per_s], note)


async def timed(servers: Cluster, name: str, job: Job | DnsJob) -> tuple[Tally, float]:
    """Send a load; return its result and the CPU seconds that process `name` used for it."""
    before_s = servers.cpu_s(name)
    tally = await servers.load(job)
    return tally, servers.cpu_s(name) - before_s


def milliseconds(sorted_s: list[float], share: float) -> float:
    """Return a percentile of sorted seconds, in milliseconds."""
    return percentile(sorted_s, share) * 1000
