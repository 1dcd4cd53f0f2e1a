"""Simulates rollouts: how often the same version is undone, and how soon a bad one."""

import asyncio
import statistics
from typing import Final

from bench.measurement import RunSettings
from bench.report import Details, Goal, Row
from bench.rollouts import COLUMNS, SAME, WORSE, cells, share_of, simulate
from raftreg.core.config.entries.rollout import RolloutState

RUNS: Final = 500
UNDONE_PERCENT_MAX: Final = 2.0
#: Twice the calls that a judge needs that takes each call as independent evidence.
CALLS_MAX: Final = {"5 % errors": 160, "5 % errors, first step 50 %": 950}


async def run(settings: RunSettings) -> list[Row]:
    """Simulate all cases. The first row has their table as its details."""
    if settings.earlier:
        settings.say("left out: it compares with no other commit")
        return []
    count, found = 2 if settings.quick else RUNS, {}
    for name, case in (SAME | WORSE).items():
        settings.say(name)
        # In a thread, so that a signal can end the run.
        found[name] = await asyncio.to_thread(simulate, case, count, 1)
    undone = {name: 100 * share_of(RolloutState.UNDONE, found[name]) for name in SAME}
    worst = max(undone, key=lambda name: undone[name])
    table = [cells(name, runs) for name, runs in found.items()]
    rows = [
        Row(
            name="rollouts of the same version that are undone",
            unit="%",
            samples=[undone[worst]],
            goal=Goal(UNDONE_PERCENT_MAX),
            note=worst,
            details=Details(f"{count} simulated rollouts each", COLUMNS, table),
        )
    ]
    for name, calls_max in CALLS_MAX.items():
        calls = [statistics.median(each.calls for each in found[name])]
        goal = Goal(calls_max)
        rows.append(Row(name=f"rollout undone: {name}", unit="calls", samples=calls, goal=goal))
    return rows
