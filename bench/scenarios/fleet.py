"""Measures fleets of simulated agents: idle, loaded and failing (docs/internals/fleets.md)."""

import os
import resource
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from bench.fleet.events import CHANGES_PER_S, LOGINS_PER_S
from bench.fleet.outcome import Outcome
from bench.fleet.run import Job, outcomes
from bench.fleet.slow_clock import why_unavailable
from bench.measurement import RunSettings
from bench.report import Details, Goal, Row

#: The size in which all events happen.
EVENTS_AT: Final = 5000
#: The events in the other sizes.
_OTHERS: Final = {
    1000: ["idle", "logins"],
    10_000: ["idle", "leader-kill", "servers-restart", "agents-restart"],
}
_QUICK_AT: Final = 100
_SPARE_FILES: Final = 2000  #: of a server, besides one link for each agent
_IDLE_GOALS: Final = {1000: Goal(0.1), 10_000: Goal(0.35)}
_NONE: Final = Goal(0, worst=0)
#: For each event: its description, and the figure that matters most, with its words and its goal.
_ROWS: Final[dict[str, tuple[str, str, str, Goal | None]]] = {
    "changes": (f"{CHANGES_PER_S} changes a second", "p99_s", "at all agents, p99", Goal(1)),
    "logins": (f"{LOGINS_PER_S} logins a second", "p99_s", "answered, p99", None),
    "host-dies": ("a host dies", "gone_s", "out of discovery", Goal(4)),
    "tenth-dies": ("a tenth of the hosts die", "gone_s", "out of discovery", Goal(4)),
    "leader-kill": ("leader killed", "whole_s", "whole again", None),
    "servers-restart": ("all servers restarted", "whole_s", "whole again", None),
    "agents-restart": ("all agents restarted", "whole_s", "whole again", None),
    "cut": ("servers cut off", "whole_s", "whole after its end", None),
    "overload": ("ten times the load", "whole_s", "whole after its end", Goal(15)),
}


async def run(settings: RunSettings) -> list[Row]:
    """Measure each size that the limit of open files allows."""
    if reason := "it compares with no other commit" if settings.earlier else why_unavailable():
        settings.say(f"left out: {reason}")
        return []
    rows: list[Row] = []
    for agents, events in _plan(quick=settings.quick).items():
        load_average = os.getloadavg()[0]
        repeated = [event for event in events for _ in range(settings.repeats)]
        scale = 0.2 if settings.quick else 1.0
        job = Job(agents, repeated, scale, directory=str(settings.directory or ""))
        found = []
        async for outcome in outcomes(job, settings.say):
            settings.say(str(outcome))
            found.append(outcome)
        rows += [row.under(load_average, None) for row in summary(found)]
    return rows


def _plan(*, quick: bool) -> dict[int, list[str]]:
    """Return the events by the size of the fleet."""
    if quick:
        return {_QUICK_AT: ["idle", "changes", "leader-kill"]}
    largest = max(resource.getrlimit(resource.RLIMIT_NOFILE)[0] - _SPARE_FILES, _QUICK_AT)
    plan = {min(agents, largest): events for agents, events in _OTHERS.items()}
    return dict(sorted((plan | {min(EVENTS_AT, largest): ["idle", *_ROWS]}).items()))


def summary(found: Sequence[Outcome]) -> list[Row]:
    """Return the rows for the outcomes of one fleet. The first has all outcomes as its details."""
    events = dict.fromkeys(each.event for each in found)
    rows = [row for event in events for row in _rows([o for o in found if o.event == event])]
    title = f"Fleet of {found[0].agents:,} agents"
    details = Details(title, ("event",), [(str(each),) for each in found])
    return [rows[0].with_details(details), *rows[1:]]


def _rows(runs: Sequence[Outcome]) -> Iterator[Row]:
    """Yield the rows for the runs of one event."""
    event, agents = runs[0].event, runs[0].agents
    note = f"simulator up to {max(run.simulator_lag_s for run in runs):.2f} s late"

    def row(name: str, unit: str, of: Callable[[Outcome], float], goal: Goal | None) -> Row:
        samples = [of(run) for run in runs]
        return Row(
            name=f"{agents:,} agents, {name}", unit=unit, samples=samples, goal=goal, note=note
        )

    if event == "idle":
        yield row("idle: leader", "cores", lambda run: run.leader_cores, _IDLE_GOALS.get(agents))
        return
    name, figure, words, goal = _ROWS[event]
    yield row(f"{name}: {words}", "s", lambda run: run.figures[figure], goal)
    yield row(f"{name}: healthy hosts declared dead", "hosts", lambda run: run.false_deaths, _NONE)
    if event == "overload":
        yield row(f"{name}: elections", "elections", lambda run: run.elections, _NONE)
