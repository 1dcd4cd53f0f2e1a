"""Measures the CPU time of every operation at two sizes, plain and secured, beside Consul."""

import asyncio
import contextlib
import os
import sys
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence

import msgspec

from bench.failure import BenchFailure
from bench.measurement import RunSettings
from bench.operations.clusters import GROWTH, QUICK, USUAL, filled
from bench.operations.meter import Meter
from bench.operations.operation import Operation
from bench.operations.table import operations
from bench.report import Details, Goal, Row, number
from bench.systems import Raftreg

#: Turns of each operation, and of one that may miss a goal only by noise.
_TURNS, _TURNS_IN_DOUBT = 3, 6
#: An operation gets no further turn after so many CPU seconds for a call on all sites.
_LONG_S = 1.0
_MODES = {"plain": False, "TLS and tokens": True}
OURS, CONSUL, EARLIER = "raftreg", "Consul", "earlier"
_COLUMNS = (
    *("operation", "of", "gap", "µs", f"µs at x{GROWTH}", "growth"),
    *("Consul", f"Consul at x{GROWTH}", "times Consul", "times lookup"),
    *("earlier", f"earlier at x{GROWTH}", ""),
)
#: The command that does little more than start.
_LOOKUP = "raftreg lookup"

#: A system, and the factor of its size.
type Place = tuple[str, int]


class Result(msgspec.Struct):
    """CPU seconds of a call in each turn, and the error that ended the turns at a place."""

    operation: Operation
    samples: defaultdict[Place, list[float]] = msgspec.field(
        default_factory=lambda: defaultdict(list)
    )
    errors: dict[Place, str] = {}

    def cost_s(self, system: str, factor: int) -> float:
        """Return the cheapest turn, since others have met periodic work; 0 if there is none."""
        return min(self.samples.get((system, factor), ()), default=0.0)

    @property
    def growth(self) -> float:
        """Factor by which the larger size costs more; 0 if it is unknown."""
        return _ratio(self.cost_s(OURS, GROWTH), self.cost_s(OURS, 1))

    @property
    def times_consul(self) -> float:
        """The cost as a multiple of Consul's, at the size where that is more; 0 if unknown."""
        return max(_ratio(self.cost_s(OURS, at), self.cost_s(CONSUL, at)) for at in (1, GROWTH))

    @property
    def growth_gap(self) -> float:
        """The growth as a multiple of its goal."""
        return self.growth / self.operation.scope.value

    @property
    def consul_gap(self) -> float:
        """`times_consul` as a multiple of its goal; 0 without one."""
        return _ratio(self.times_consul, self.operation.consul_times or 0.0)

    @property
    def gap(self) -> float:
        """The larger of the gaps. Above 1, the operation misses a goal."""
        return max(self.growth_gap, self.consul_gap)


def _ratio(cost: float, other: float) -> float:
    return cost / other if other else 0.0


async def run(settings: RunSettings) -> list[Row]:
    """Measure the chosen operations. One that fails is a result, not an error."""
    if sys.platform != "linux":
        settings.say("left out: it needs Linux")
        return []
    parts = settings.routes or ("",)
    chosen = [each for each in operations() if any(part in each.name for part in parts)]
    if settings.quick and not settings.routes:
        chosen = [each for each in chosen if each.in_quick]
    if not chosen:
        raise BenchFailure(f"no operation has {' or '.join(parts)} in its name")
    rows: list[Row] = []
    for mode, secured in _MODES.items():
        if settings.quick and not secured:
            continue
        load_average = os.getloadavg()[0]
        async with contextlib.AsyncExitStack() as stack:
            meters = await _start(settings, stack, secured=secured)
            results = []
            for operation in chosen:
                if operation.runs_on(meters[OURS, 1].site):
                    results.append(await _measure(operation, meters, quick=settings.quick))
                    settings.say(f"{mode}: {' | '.join(filter(None, _cells(results[-1])))}")
        rows += [row.under(load_average, None) for row in summary(mode, results)]
    return rows


async def _start(
    settings: RunSettings, stack: contextlib.AsyncExitStack, *, secured: bool
) -> dict[Place, Meter]:
    """Start a cluster of each system at each size. A quick run has only one, small size."""
    systems = {OURS: Raftreg(), CONSUL: settings.consul, EARLIER: settings.earlier}
    sizes = {1: QUICK} if settings.quick else {1: USUAL, GROWTH: USUAL.times(GROWTH)}
    meters = {}
    for name, system in systems.items():
        for factor, size in sizes.items() if system else ():
            assert system is not None
            settings.say(f"filling {system.name} with {size.services:,} services")
            site = filled(settings.directory, system, size, secured=secured)
            meters[name, factor] = Meter(*await stack.enter_async_context(site))
    periods = 1 if settings.quick else 20
    await asyncio.gather(*(each.measure_idle_work(periods) for each in meters.values()))
    return meters


async def _measure(operation: Operation, meters: Mapping[Place, Meter], *, quick: bool) -> Result:
    """Measure at all places in alternation. The first turn only warms up, unless it is long."""
    result = Result(operation)
    last_s: dict[Place, float] = {}
    for turn in range(_TURNS - 1 if operation.is_command else 0, 1 + _TURNS_IN_DOUBT):
        for place, meter in meters.items():
            if operation.runs_on(meter.site) and place not in result.errors:
                try:
                    last_s[place] = await meter.turn(operation, last_s.get(place))
                    result.samples[place].append(last_s[place])
                except BenchFailure as error:
                    result.errors[place] = error.message.partition("\n")[0]
        in_doubt = result.growth_gap > 0.9 or 0.8 < result.consul_gap < 1.3
        if quick or sum(last_s.values()) > _LONG_S or (turn >= _TURNS and not in_doubt):
            break
        if turn == 0:
            result.samples.clear()
    return result


def summary(mode: str, results: Sequence[Result]) -> list[Row]:
    """Return the rows of one mode. The first has all operations as its details, the worst first."""

    def count(name: str, gap: Callable[[Result], float]) -> Row:
        missed = [each for each in results if gap(each) > 1]
        note = f"worst: {max(missed, key=gap).operation.name}" if missed else ""
        samples = [float(len(missed))]
        return Row(
            name=f"{mode}: {name}", unit="operations", samples=samples, goal=Goal(0), note=note
        )

    def has_failed(result: Result) -> float:
        return 2 * any(system == OURS for system, _ in result.errors)

    lookup_s = sum(each.cost_s(OURS, 1) for each in results if each.operation.name == _LOOKUP)
    table = [_cells(each, lookup_s) for each in sorted(results, key=lambda each: -each.gap)]
    title = f"{mode}: CPU time of client and cluster for a call of {len(results)} operations"
    return [
        count("grow more than their goal", lambda each: each.growth_gap).with_details(
            Details(title, _COLUMNS, table)
        ),
        count("cost more than Consul's", lambda each: each.consul_gap),
        count("failed", has_failed),
    ]


def _cells(result: Result, lookup_s: float = 0.0) -> tuple[str, ...]:
    def costs_us(system: str) -> list[float]:
        return [result.cost_s(system, factor) * 1e6 for factor in (1, GROWTH)]

    times_lookup = _ratio(result.cost_s(OURS, 1), lookup_s) if result.operation.is_command else 0
    figures = (
        *(result.gap, *costs_us(OURS), result.growth),
        *(*costs_us(CONSUL), result.times_consul, times_lookup, *costs_us(EARLIER)),
    )
    errors = {system: error for (system, _), error in result.errors.items()}
    return (
        result.operation.name,
        result.operation.scope.name.lower(),
        *(number(each) if each else "" for each in figures),
        "; ".join(f"{system}: {error}" for system, error in errors.items()),
    )
