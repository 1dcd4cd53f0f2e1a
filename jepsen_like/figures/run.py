"""Measures figures one after the other, and saves the results after every round."""

import asyncio
import difflib
import os
import signal
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import click
from rich.console import Console

from jepsen_like.environment import sandbox
from jepsen_like.environment.api import Need
from jepsen_like.environment.capabilities import capabilities
from jepsen_like.environment.hosts import Busy
from jepsen_like.environment.setup import NotReady
from jepsen_like.figures.compaction_kills import CompactionKills
from jepsen_like.figures.divergent import Divergent
from jepsen_like.figures.figure import Figure
from jepsen_like.figures.flips import Flips
from jepsen_like.figures.heal import Heal
from jepsen_like.figures.leader_kills import LeaderKills
from jepsen_like.figures.power_cuts import PowerCuts
from jepsen_like.figures.record import Record, Round, Unreadable, load, machine, save
from jepsen_like.figures.tables import markdown
from jepsen_like.figures.workspace import MeasurementFailed, Workspace
from jepsen_like.sections import NoSection, fill_section

FIGURES: Final[dict[str, Figure]] = {
    figure.name: figure
    for figure in (LeaderKills(), Heal(), Divergent(), PowerCuts(), CompactionKills(), Flips())
}
EXIT_LOSS: Final = 1
EXIT_UNABLE: Final = 3
EXIT_INTERRUPTED: Final = 130
SEED: Final = 20_261_122


def main(
    names: Sequence[str], quick: bool = False, out: Path | None = None, write: Path | None = None
) -> int:
    """Measure figures, print their tables, and save the records in `out`.

    An incomplete record is continued on a new cluster; a complete one is replaced.

    Args:
        names: Figures to measure. Empty: all; with `write` none, and the document gets the saved
            records.
        quick: Few and small rounds, as a smoke test.
        out: Folder of the records; None: jepsen-results/figures.
        write: Document whose tables are updated.

    Returns:
        0; 1 if acknowledged data was lost or damage was not detected; 3 if a figure could not be
        measured completely; 130 after an interruption.

    Raises:
        click.UsageError: A figure does not exist, or the document has no section for it.
    """
    folder = (out or Path("jepsen-results") / "figures").absolute()
    chosen = _chosen(names, measure_all=write is None)
    code = 0
    if chosen:
        if capabilities().missing(Need.NETWORK) is None and not sandbox.inside():
            code = sandbox.enter(_command(chosen, quick, folder))
        else:
            code = _measure_all(chosen, quick, folder)
    if write is not None and not sandbox.inside():
        _write(chosen or list(FIGURES), folder, write, quick)
    return code


def _chosen(names: Sequence[str], *, measure_all: bool) -> list[str]:
    for name in names:
        if name not in FIGURES:
            near = difflib.get_close_matches(name, FIGURES, 3) or sorted(FIGURES)
            raise click.UsageError(f"there is no figure {name!r}; near: {', '.join(near)}")
    return list(dict.fromkeys(names)) or (list(FIGURES) if measure_all else [])


def _command(names: Sequence[str], quick: bool, folder: Path) -> list[str]:
    flags = ["--quick"] if quick else []
    return [sys.executable, "-m", "jepsen_like", "figures", *names, *flags, "--out", str(folder)]


def _measure_all(names: Sequence[str], quick: bool, folder: Path) -> int:
    """Measure figures one after the other.

    Return the worst exit code; an interrupt ends them all.
    """
    console = Console(highlight=False, soft_wrap=True)
    codes = []
    for name in names:
        try:
            codes.append(_measure(FIGURES[name], quick, folder, console))
        except Unreadable as error:
            console.print(f"error: {error}", style="red", markup=False)
            codes.append(EXIT_UNABLE)
        if codes[-1] == EXIT_INTERRUPTED:
            return EXIT_INTERRUPTED
    return EXIT_LOSS if EXIT_LOSS in codes else max(codes)


def _measure(figure: Figure, quick: bool, folder: Path, console: Console) -> int:
    """Continue the record of a figure, or begin a new one, and print its table.

    Return the exit code.
    """
    lacks = [why for need in sorted(figure.needs, key=str) if (why := capabilities().missing(need))]
    if lacks:
        console.print(f"{figure.name}: not possible here: {'; '.join(lacks)}", markup=False)
        return EXIT_UNABLE
    path = _path(folder, figure.name, quick)
    record = _begun(figure, quick, path)
    begins = f"round {len(record.rounds) + 1} of {record.wanted}"
    console.print(f"{figure.name}: {begins}; all take about {figure.lasts}", markup=False)
    why = asyncio.run(_session(figure, record, path, console))
    table = markdown(figure, record)
    path.with_suffix(".md").write_text(table, encoding="utf-8")
    console.print(table, markup=False)
    if record.all_losses:
        return EXIT_LOSS
    if why:
        console.print(f"{figure.name}: {why}", style="red", markup=False)
        return EXIT_INTERRUPTED if why == "interrupted" else EXIT_UNABLE
    return 0


def _path(folder: Path, name: str, quick: bool) -> Path:
    return folder / (f"{name}-quick.json" if quick else f"{name}.json")


def _begun(figure: Figure, quick: bool, path: Path) -> Record:
    """Return the record to continue; a new one if there is none or it is complete."""
    wanted = figure.quick_rounds if quick else figure.rounds
    found = load(path)
    if found is not None and not found.complete and found.wanted == wanted:
        return found
    command = f"python -m jepsen_like figures {figure.name}{' --quick' if quick else ''}"
    return Record(figure.name, quick, wanted, command, machine())


async def _session(figure: Figure, record: Record, path: Path, console: Console) -> str:
    """Execute the missing rounds of a record; return the reason for an early end, or ""."""
    task = asyncio.current_task()
    assert task is not None
    loop = asyncio.get_running_loop()
    for number in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(number, task.cancel)
    record.sessions += 1
    record.load_average.append(round(os.getloadavg()[0], 2))

    def say(text: str) -> None:
        console.print(f"{figure.name}: {text}", markup=False)

    def done(one: Round) -> None:
        record.rounds.append(one)
        save(record, path)
        if line := figure.line(one):
            say(f"{one.number} of {record.wanted}: {line}")
        for loss in one.losses:
            say(f"LOST: {loss}")

    numbers = range(len(record.rounds) + 1, record.wanted + 1)
    with tempfile.TemporaryDirectory(prefix="figures-", dir=sandbox.scratch()) as scratch:
        workspace = Workspace(
            logs=path.with_suffix(".logs") / str(record.sessions),
            scratch=Path(scratch),
            quick=record.quick,
            seed=SEED + record.sessions,
            say=say,
        )
        why = ""
        try:
            record.losses += await figure.measure(workspace, numbers, done)
        except* (MeasurementFailed, NotReady, Busy, OSError) as group:
            why = _first(group)
        except* asyncio.CancelledError:
            why = "interrupted"
        finally:
            save(record, path)
    return why


def _first(group: BaseExceptionGroup[BaseException]) -> str:
    """Return the text of the first error in nested groups."""
    error: BaseException = group
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return str(error)


def _write(names: Sequence[str], folder: Path, document: Path, quick: bool) -> None:
    """Write the tables of all figures that have a record into the document."""
    try:
        for name in names:
            if (record := load(_path(folder, name, quick))) is not None:
                fill_section(document, f"figures:{name}", markdown(FIGURES[name], record))
    except (NoSection, OSError) as error:
        raise click.UsageError(str(error)) from error
