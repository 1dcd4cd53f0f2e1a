"""Sends every route its most expensive inputs, and measures how long each holds an event loop."""

import os
import sys
from collections import deque
from collections.abc import Callable, Sequence

from bench.failure import BenchFailure
from bench.holds.inputs import inputs
from bench.holds.runner import MEMORY_BYTES_MAX, NO_RESPONSE, Outcome, filled
from bench.holds.store import QUICK, SIZES, Size
from bench.measurement import RunSettings
from bench.report import Details, Goal, Row

HOLD_MS_MAX = 50.0
APPLY_MS_MAX = 100.0
_COLUMNS = ("input", "status", "leader, ms", "follower, ms", "agent, ms", "notes")


async def run(settings: RunSettings) -> list[Row]:
    """Measure at each size. A process that ends and a new leader are results, not errors."""
    if settings.earlier or sys.platform != "linux":
        settings.say("left out: it needs Linux, and compares with no other commit")
        return []
    sizes = {name: SIZES[name] for name in settings.sizes or SIZES}
    rows: list[Row] = []
    for name, size in ({"small": QUICK} if settings.quick else sizes).items():
        load_average = os.getloadavg()[0]
        outcomes = await _measure(settings, name, size)
        rows += [row.under(load_average, None) for row in summary(f"{name} size", outcomes)]
    return rows


async def _measure(settings: RunSettings, name: str, size: Size) -> list[Outcome]:
    """Send the chosen inputs. After one that breaks the cluster, go on with a new cluster."""
    parts = settings.routes or ("",)
    waiting = deque(each for each in inputs(size) if any(part in each.name for part in parts))
    if not waiting:
        raise BenchFailure(f"no input has {' or '.join(parts)} in its name")
    outcomes: list[Outcome] = []
    while waiting:
        settings.say(f"{name} size: filling a cluster for {len(waiting)} inputs")
        async with filled(settings.directory, size) as runner:
            while waiting:
                outcome = await runner.measure(waiting.popleft())
                outcomes.append(outcome)
                if _stands_out(outcome):
                    settings.say(" | ".join(_cells(outcome)))
                if outcome.failure:
                    break
    return outcomes


def summary(size: str, outcomes: Sequence[Outcome]) -> list[Row]:
    """Return the rows of one size. The first has the table of routes as its details."""

    def worst(name: str, unit: str, goal: float, value: Callable[[Outcome], float]) -> Row:
        found = max(outcomes, key=value)
        samples, note = [value(found)], found.request.name
        return Row(name=f"{size}: {name}", unit=unit, samples=samples, goal=Goal(goal), note=note)

    def count(name: str, unit: str, value: Callable[[Outcome], int]) -> Row:
        first = next((f"first: {each.request.name}" for each in outcomes if value(each)), "")
        samples = [float(sum(map(value, outcomes)))]
        return Row(name=f"{size}: {name}", unit=unit, samples=samples, goal=Goal(0), note=first)

    details = Details(f"{size}: {len(outcomes)} inputs", _COLUMNS, _by_route(outcomes))
    return [
        worst("longest hold of a request", "ms", HOLD_MS_MAX, _request_ms).with_details(details),
        worst("longest hold of a follower", "ms", APPLY_MS_MAX, lambda each: each.follower_ms),
        worst("peak memory", "MiB", MEMORY_BYTES_MAX / 2**20, lambda each: each.peak_bytes / 2**20),
        count("increase of the Raft term", "terms", lambda each: each.terms),
        count("inputs that broke the cluster", "inputs", lambda each: bool(each.failure)),
        count("inputs with an unexpected status", "inputs", lambda each: bool(each.wrong)),
    ]


def _request_ms(outcome: Outcome) -> float:
    """Return the longer hold of the leader and the agent."""
    return max(outcome.leader_ms, outcome.agent_ms)


def _stands_out(outcome: Outcome) -> bool:
    """Return whether an input misses any goal."""
    is_slow = _request_ms(outcome) > HOLD_MS_MAX or outcome.follower_ms > APPLY_MS_MAX
    return bool(is_slow or outcome.terms or outcome.wrong or outcome.failure)


def _by_route(outcomes: Sequence[Outcome]) -> list[tuple[str, ...]]:
    """Return the cells of each route's worst input, and of all inputs that miss a goal."""
    worst = {each.request.route: each for each in sorted(outcomes, key=_request_ms)}
    return [
        _cells(each) for each in outcomes if worst[each.request.route] is each or _stands_out(each)
    ]


def _cells(outcome: Outcome) -> tuple[str, ...]:
    holds_ms = (outcome.leader_ms, outcome.follower_ms, outcome.agent_ms)
    notes = (f"term +{outcome.terms}" if outcome.terms else "", outcome.wrong, outcome.failure)
    return (
        outcome.request.name,
        "none" if outcome.status == NO_RESPONSE else str(outcome.status),
        *(f"{each:.0f}" for each in holds_ms),
        "; ".join(filter(None, notes)),
    )
