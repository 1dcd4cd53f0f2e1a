"""A matrix of runs: many workloads under many nemeses, one run after the other.

Each run is a process of its own, so that a crash of one does not affect the others. Its folder is
WORKLOAD-NEMESIS below the matrix's folder, which also gets matrix.json and index.html after every
run.
"""

import contextlib
import itertools
import shutil
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from random import Random
from types import FrameType
from typing import Final

import msgspec
from rich.console import Console
from rich.live import Live
from rich.table import Table
from rich.text import Text

from jepsen_like import report
from jepsen_like.checkers.verdict import Valid
from jepsen_like.environment.api import Need
from jepsen_like.execute import EXIT_ANOMALY, EXIT_SIGNAL, EXIT_UNKNOWN, EXIT_VALID, Order
from jepsen_like.folder import Folder, NoRun
from jepsen_like.matrix_table import Outcome, fill_in
from jepsen_like.nemeses import FAULTS, datacenters, lasting
from jepsen_like.nemeses.combination import MIXED, NONE, Unable, UnknownName, missing, unknown
from jepsen_like.workloads import WORKLOADS

SHORT_S: Final = 10.0
FULL_S: Final = 30.0
SHORT_NODES: Final = 3
FULL_NODES: Final = 5
SHORT_RATE: Final = 100.0
FULL_RATE: Final = 200.0
#: Workloads for each nemesis of the release matrix that is no partition, at least.
RELEASE_WORKLOADS: Final = 3
#: Time limit of a run beyond its load: start, healing, final operations, checking.
_BEYOND_S_MAX: Final = 600.0
_POLL_S: Final = 0.5
_BETWEEN: Final = "x"  #: as in "registerxkill-leader"

#: Nemeses that test a certain workload best; the short matrix combines the two.
_AFFINITY: Final = {
    "partition-agents": "answers",
    "partition-leader": "register",
    "pause-leader": "register",
    "kill-all": "bank",
    "power-loss-all": "append",
    "kill-leader": "once",
    "partition-flapping": "watch",
    "kill-agent": "mesh",
    "pause-agent": "mesh",
    "cut-agent": "lock-programs",
    "dead-agent": "lock-programs",
    **{name: "mesh" for name, kind in FAULTS.items() if kind.mesh},
    **{name: "datacenters" for name, kind in FAULTS.items() if kind.east},
}


class Cell(msgspec.Struct, frozen=True, order=True):
    """A run of the matrix: a workload under a nemesis."""

    workload: str
    nemesis: str

    @property
    def name(self) -> str:
        """Name of the run's folder."""
        return f"{self.workload}-{self.nemesis}"


def choose(
    lacks: Mapping[Need, str], only: Sequence[str], *, full: bool, release: bool = False
) -> list[Cell]:
    """Return the runs to execute on this machine.

    Args:
        lacks: Capabilities that the machine lacks.
        only: Names of workloads, nemeses or cells ("WORKLOADxNEMESIS"); empty: all.
        full: Every workload with every nemesis; else each workload and each nemesis at least once.
        release: The part of all cells that `for_release` selects.

    Raises:
        UnknownName: A name in `only` does not exist.
        Unable: This machine can't execute any run of a name in `only`.
    """
    nemeses = [NONE, *(name for name in FAULTS if name != NONE), MIXED]
    everything = [
        Cell(workload, nemesis)
        for workload, nemesis in itertools.product(WORKLOADS, nemeses)
        if WORKLOADS[workload].mesh or nemesis not in FAULTS or not FAULTS[nemesis].mesh
        if WORKLOADS[workload].east or nemesis not in FAULTS or not FAULTS[nemesis].east
    ]
    wanted = [_cells_of(name, everything, lacks) for name in only]
    nemeses = [name for name in nemeses if not _why_not(name, lacks)]
    everything = [cell for cell in everything if cell.nemesis in nemeses]
    cells = everything if full else covering(list(WORKLOADS), nemeses)
    if release:
        cells = for_release(everything)
    if not wanted:
        return cells
    named = set().union(*wanted)
    # A cell that is named itself is run even if the short matrix does not contain it.
    exact = {cell for found in wanted if len(found) == 1 for cell in found}
    chosen = [cell for cell in everything if cell in exact or (cell in named and cell in cells)]
    return chosen or sorted(named)


def omissions(wanted: Sequence[Cell], lacks: Mapping[Need, str]) -> str:
    """Describe the runs that this machine can't execute, with the reasons; "" if there are none."""
    omitted = [cell.nemesis for cell in wanted if _why_not(cell.nemesis, lacks)]
    if not omitted:
        return ""
    partitions = sum(name.startswith("partition-") for name in omitted)
    needs = Counter(need for name in omitted for need in FAULTS[name].needs if need in lacks)
    reasons = (f"\n  {need.value} faults ({n}): {lacks[need]}" for need, n in needs.items())
    return (
        f"INCOMPLETE: {len(omitted)} of {len(wanted)} runs are omitted, "
        f"{partitions} of them with partitions.{''.join(reasons)}"
    )


def _why_not(nemesis: str, lacks: Mapping[Need, str]) -> str | None:
    return missing(FAULTS[nemesis], lacks) if nemesis in FAULTS else None


def _cells_of(name: str, everything: Sequence[Cell], lacks: Mapping[Need, str]) -> set[Cell]:
    """Return the possible cells that a name selects: a workload, a nemesis, or both together."""
    found = {
        cell
        for cell in everything
        if name in {cell.workload, cell.nemesis, f"{cell.workload}{_BETWEEN}{cell.nemesis}"}
    }
    if not found:
        known = {name for cell in everything for name in (cell.workload, cell.nemesis)}
        raise UnknownName(unknown("workload, nemesis or cell of both", name, known))
    possible = {cell for cell in found if not _why_not(cell.nemesis, lacks)}
    if not possible:
        raise Unable(f"{name} is not possible here: {_why_not(min(found).nemesis, lacks)}")
    return possible


def covering(workloads: Sequence[str], nemeses: Sequence[str]) -> list[Cell]:
    """Return a small set of cells in which each workload and each nemesis occurs, workloads about
    equally often.
    """
    uses: Counter[str] = Counter(dict.fromkeys(workloads, 0))
    cells = []
    for nemesis in nemeses:
        workload = _AFFINITY.get(nemesis, "")
        if workload not in uses:
            workload = min(uses, key=lambda name: uses[name])
        uses[workload] += 1
        cells.append(Cell(workload, nemesis))
    spare = [nemesis for nemesis in nemeses if nemesis != NONE] or list(nemeses)
    unused = [name for name, count in uses.items() if not count]
    return cells + [Cell(w, n) for w, n in zip(unused, itertools.cycle(spare), strict=False)]


def for_release(everything: Sequence[Cell]) -> list[Cell]:
    """Select every workload for each partition, and `RELEASE_WORKLOADS` for each other nemesis.

    Workloads take turns. A nemesis that needs agents also gets all workloads that use agents, and
    one that kills servers gets `mesh`, whose calls must not notice it.
    """
    uses: Counter[str] = Counter()
    cells = []
    for nemesis in dict.fromkeys(cell.nemesis for cell in everything):
        able = [cell.workload for cell in everything if cell.nemesis == nemesis]
        if not nemesis.startswith("partition-"):
            chosen = {name for name in able if _suits(name, nemesis)}
            others = sorted((name for name in able if name not in chosen), key=uses.__getitem__)
            chosen.update(others[: max(1, RELEASE_WORKLOADS - len(chosen))])
            uses.update(chosen)
            able = [name for name in able if name in chosen]
        cells += [Cell(workload, nemesis) for workload in able]
    return cells


def _suits(workload: str, nemesis: str) -> bool:
    with_agents = nemesis in FAULTS and FAULTS[nemesis].agents and WORKLOADS[workload].agents
    kills = workload == "mesh" and nemesis in {"kill-leader", "kill-all"}
    return bool(with_agents) or kills or _AFFINITY.get(nemesis) == workload


class Matrix(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of a matrix, and its execution.

    Attributes:
        cells: Runs, in their order.
        out: Folder of the matrix.
        seed: Random seed; that of each run is derived from it and the names of the cell.
        full: Use the larger defaults for time limit, nodes and rate.
        root: See `Order`.
        resume: Keep the results in `out`; run the cells that have none, or were interrupted.
        time_limit, nodes, rate: Settings of each run; None: the default.
        document: Document that gets the table; see `fill_in`.
        omitted: Text of `omissions`; printed before the runs and after the summary.
    """

    cells: list[Cell]
    out: Path
    seed: int
    full: bool
    root: bool = True
    resume: bool = False
    time_limit: float | None = None
    nodes: int | None = None
    rate: float | None = None
    document: Path | None = None
    omitted: str = ""

    def order(self, cell: Cell) -> Order:
        """Return the order for the run of a cell."""
        lasts = FAULTS.get(cell.nemesis) in (*lasting.FAULTS, *datacenters.FAULTS)
        least_s = lasting.LOAD_S_MIN if lasts else 0.0
        return Order(
            workload=cell.workload,
            nemesis=cell.nemesis,
            out=self.out / cell.name,
            seed=Random(f"{self.seed}/{cell.name}").randrange(2**32),
            time_limit_s=max(least_s, self.time_limit or (FULL_S if self.full else SHORT_S)),
            nodes=self.nodes or (FULL_NODES if self.full else SHORT_NODES),
            rate=self.rate or (FULL_RATE if self.full else SHORT_RATE),
            quiet=True,
            root=self.root,
        )

    def run(self, console: Console) -> int:
        """Execute all runs; return the exit code: 0 only if every run is valid, and none omitted.

        Raises:
            NoRun: The folder is not empty and `resume` is not set.
        """
        if not self.resume and self.out.exists() and any(self.out.iterdir()):
            raise NoRun(f"{self.out} is not empty; --resume goes on in it")
        self.out.mkdir(parents=True, exist_ok=True)
        self._warn(console)
        outcomes: list[Outcome] = []
        with _Interruptible() as interrupt, _table(console, len(self.cells)) as show:
            for cell in self.cells:
                if interrupt.number:
                    break
                show(outcomes, cell)
                outcome = self._kept(cell) or self._run(cell, interrupt)
                outcomes.append(outcome)
                show(outcomes, None)
                self._write(outcomes)
        if self.document is not None:
            fill_in(self.document, outcomes, self.seed)
        return self._conclude(outcomes, interrupt.number, console)

    def _warn(self, console: Console) -> None:
        if self.omitted:
            console.print(Text(self.omitted, style="bold yellow"), soft_wrap=True)

    def _kept(self, cell: Cell) -> Outcome | None:
        """Return the result of an earlier execution; without one, delete the cell's folder.

        An anomaly or an unknown result is kept, too: a run must not be repeated until it passes.
        """
        folder = self.out / cell.name
        if not self.resume or not folder.exists():
            return None
        outcome = _outcome(cell, folder, "")
        if outcome.results is not None and not outcome.results.interrupted:
            return outcome
        shutil.rmtree(folder)
        return None

    def _run(self, cell: Cell, interrupt: _Interruptible) -> Outcome:
        """Execute one run in a process of its own, with its output in a log."""
        order = self.order(cell)
        log = self.out / f"{cell.name}.log"
        with log.open("wb") as output:
            command = [sys.executable, "-m", "jepsen_like", *order.arguments()]
            process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, process_group=0
            )
            code = interrupt.wait(process, order.time_limit_s + _BEYOND_S_MAX)
        said = log.read_text("utf-8", "replace").strip()
        why = said.splitlines()[-1] if said else f"the run ended with exit code {code}"
        return _outcome(cell, order.out, why)

    def _write(self, outcomes: Sequence[Outcome]) -> None:
        text = msgspec.json.format(msgspec.json.encode(outcomes), indent=2)
        (self.out / "matrix.json").write_bytes(text + b"\n")
        report.matrix_index(self.out)

    def _conclude(self, outcomes: Sequence[Outcome], number: int, console: Console) -> int:
        """Print a summary.

        Return the exit code; `number` is that of the signal that ended the matrix, or 0.
        """
        bad = [one for one in outcomes if one.valid is not Valid.TRUE]
        for one in bad:
            why = one.why if one.results is None else one.results.why
            text = f"{one.workload} x {one.nemesis}: {why}"
            console.print(text, style="red", markup=False, soft_wrap=True)
        counts = Counter(one.valid for one in outcomes)
        operations = sum(one.results.operations for one in outcomes if one.results is not None)
        console.print(
            f"{len(outcomes)} of {len(self.cells)} runs, {operations} operations: "
            f"{counts[Valid.TRUE]} valid, {counts[Valid.FALSE]} with anomalies, "
            f"{counts[Valid.UNKNOWN]} unknown; seed {self.seed}; {self.out / 'index.html'}",
            markup=False,
            highlight=False,
            soft_wrap=True,
        )
        self._warn(console)
        if number:
            return EXIT_SIGNAL + number
        if bad:
            return EXIT_ANOMALY
        return EXIT_UNKNOWN if self.omitted else EXIT_VALID


def _outcome(cell: Cell, folder: Path, why: str) -> Outcome:
    try:
        results = Folder(folder).read_results()
    except NoRun as error:
        return Outcome(cell.workload, cell.nemesis, folder.name, None, why or str(error))
    return Outcome(cell.workload, cell.nemesis, folder.name, results, results.why)


class _Interruptible:
    """Passes SIGINT and SIGTERM on to the current run, and remembers the first signal."""

    def __init__(self) -> None:
        self.number = 0
        self._process: subprocess.Popen[bytes] | None = None
        self._before: dict[signal.Signals, object] = {}

    def __enter__(self) -> _Interruptible:
        for number in (signal.SIGINT, signal.SIGTERM):
            self._before[number] = signal.signal(number, self._got)
        return self

    def __exit__(self, *_: object) -> None:
        for number, handler in self._before.items():
            signal.signal(number, handler)  # type: ignore[arg-type]  # what signal.signal gave

    def _got(self, number: int, _frame: FrameType | None) -> None:
        self.number = self.number or number
        if self._process is not None:
            self._process.send_signal(number)

    def wait(self, process: subprocess.Popen[bytes], limit_s: float) -> int:
        """Wait for a run to end; kill it after `limit_s`. Return its exit code."""
        self._process = process
        try:
            return process.wait(limit_s)
        except subprocess.TimeoutExpired:
            process.kill()
            return process.wait()
        finally:
            self._process = None


_Show = Callable[[Sequence[Outcome], Cell | None], None]


@contextlib.contextmanager
def _table(console: Console, total: int) -> Iterator[_Show]:
    """Show a live table on a terminal; elsewhere print a line for each run that has ended."""
    if console.is_terminal:
        with Live(console=console, auto_refresh=False, vertical_overflow="visible") as live:
            yield lambda done, now: live.update(_rows(done, now, total), refresh=True)
        return

    def line(done: Sequence[Outcome], now: Cell | None) -> None:
        if now is None:
            words = (cell.plain for cell in _row(done[-1]))
            text = Text(f"[{len(done)} of {total}] {'  '.join(words)}")
            console.print(text, soft_wrap=True)

    yield line


def _rows(outcomes: Sequence[Outcome], now: Cell | None, total: int) -> Table:
    """Return the table of the outcomes. `now` is the cell that is running."""
    table = Table("workload", "nemesis", "verdict", "operations", "faults", title_justify="left")
    table.title = f"{len(outcomes)} of {total}"
    for outcome in outcomes:
        table.add_row(*_row(outcome))
    if now is not None:
        table.add_row(now.workload, now.nemesis, "running", "", "")
    return table


def _row(outcome: Outcome) -> list[Text]:
    style = {Valid.TRUE: "green", Valid.FALSE: "bold red", Valid.UNKNOWN: "bold yellow"}
    word = {Valid.TRUE: "valid", Valid.FALSE: "ANOMALY", Valid.UNKNOWN: "UNKNOWN"}
    results = outcome.results
    faults = {} if results is None else results.faults
    acted = " ".join(f"{name} {row.acted}/{row.injected}" for name, row in faults.items())
    return [
        Text(outcome.workload),
        Text(outcome.nemesis),
        Text(word[outcome.valid], style=style[outcome.valid]),
        Text("" if results is None else f"{results.acknowledged}/{results.operations} ok"),
        Text(acted),
    ]
