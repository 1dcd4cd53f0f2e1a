"""Shows that the harness works: each known bug must be detected by its run.

A run is a process of its own, `python -m jepsen_like run --plant BUG …`; its folder has the
verdict. A bug is detected when the run found one of the bug's anomalies, or a process that ended by
itself: raftreg's own invariants stop a server on many bugs of consensus.
"""

import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final

import msgspec
from rich.console import Console
from rich.table import Table

from jepsen_like.checkers.verdict import Valid
from jepsen_like.environment.api import Need
from jepsen_like.environment.capabilities import capabilities, loopback_only
from jepsen_like.folder import Folder, NoRun, Results
from jepsen_like.nemeses import FAULTS
from jepsen_like.nemeses.combination import NONE, missing, parts, unknown
from jepsen_like.planted import BUGS
from jepsen_like.planted.bug import Bug
from jepsen_like.sections import fill_section, table

SEEDS_MAX: Final = 5
CRASH: Final = "crash"
_RUN_S_MAX: Final = 300.0  #: time limit of a run, from building to final operations
_USAGE: Final = 2
_HEAD: Final = ("bug", "what", "workload x nemesis", "caught", "by")


class Attempt(msgspec.Struct, frozen=True):
    """Result of one run with a bug.

    Attributes:
        seed: Its seed.
        caught: The harness detected the bug.
        how: Anomalies that revealed it, or the reason why none did.
    """

    seed: int
    caught: bool
    how: str


def command(bug: Bug, seed: int, out: Path, *, root: bool = True) -> list[str]:
    """Return the command line of the run for a bug."""
    options = (f"{name}={msgspec.json.encode(it).decode()}" for name, it in bug.options.items())
    return [
        *(sys.executable, "-m", "jepsen_like", "run", "--plant", bug.name, "--quiet"),
        *("--workload", bug.workload, "--nemesis", bug.nemesis, "--seed", str(seed)),
        *("--time-limit", f"{bug.time_limit_s:g}", "--rate", f"{bug.rate:g}"),
        *("--concurrency", str(bug.concurrency), "--nodes", str(bug.nodes), "--out", str(out)),
        *(part for option in options for part in ("--option", option)),
        *(() if root else ("--no-root",)),
    ]


def attempt(bug: Bug, seed: int, out: Path, *, root: bool = True) -> Attempt:
    """Run once with a bug; return whether the harness detected it.

    Args:
        bug: The bug.
        seed: Random seed.
        out: Folder of the run; it must not exist.
        root: Use network namespaces and faulty disks if this machine permits them.
    """
    arguments = command(bug, seed, out, root=root)
    try:
        done = subprocess.run(
            arguments, capture_output=True, text=True, timeout=_RUN_S_MAX, check=False
        )
        results = Folder(out).read_results()
    except subprocess.TimeoutExpired:
        return Attempt(seed, caught=False, how=f"the run did not end within {_RUN_S_MAX:g} s")
    except NoRun as error:
        said = (done.stderr or done.stdout).strip().rpartition("\n")[2]
        return Attempt(seed, caught=False, how=f"{error}; {said}")
    return judge(bug, seed, results)


def judge(bug: Bug, seed: int, results: Results) -> Attempt:
    """Return whether the results of a run reveal the bug."""
    found = {anomaly.kind for verdict in results.verdicts for anomaly in verdict.anomalies}
    shown = sorted(found & (bug.kinds | {CRASH}))
    if results.valid is Valid.FALSE and shown:
        return Attempt(seed, caught=True, how=", ".join(shown))
    return Attempt(seed, caught=False, how=f"{results.valid.value}: {results.why}")


def attempts(bug: Bug, folder: Path, *, root: bool) -> Iterator[Attempt]:
    """Run with one seed after the other until the bug is detected, at most `SEEDS_MAX` times."""
    for seed in range(1, SEEDS_MAX + 1):
        done = attempt(bug, seed, folder / f"{bug.name}-{seed}", root=root)
        yield done
        if done.caught:
            return


def lacking(bug: Bug, lacks: dict[Need, str]) -> str | None:
    """Return the reason why this machine can't execute the run of a bug; None if it can."""
    faults = [] if bug.nemesis == NONE else parts(bug.nemesis, FAULTS)
    reasons = (missing(fault, lacks) for fault in faults)
    return next((reason for reason in reasons if reason is not None), None)


def main(names: Sequence[str], *, root: bool = True, document: Path | None = None) -> int:
    """Test the named bugs, or all of them; print a table.

    Args:
        names: Names of bugs; empty: all.
        root: Use network namespaces and faulty disks if this machine permits them.
        document: Its section `planted` gets the table, too.

    Returns:
        0 if all were detected, 1 if one was not or could not be tried, 2 for an unknown name.
    """
    console = Console()
    wrong = [name for name in names if name not in BUGS]
    if wrong:
        console.print(unknown("planted bug", wrong[0], BUGS), markup=False)
        return _USAGE
    lacks = (capabilities() if root else loopback_only("no root")).lacks()
    with tempfile.TemporaryDirectory(prefix="jepsen-prove-") as folder:
        rows = [
            _prove(BUGS[name], Path(folder), lacks, console, root=root) for name in names or BUGS
        ]
    console.print(_table(rows))
    missed = sum(not caught for _, _, caught in rows)
    summary = f"{len(rows) - missed} of {len(rows)} known bugs were caught"
    console.print(summary)
    if document is not None:
        lines = table(_HEAD, [_cells(*row) for row in rows])
        fill_section(document, "planted", "\n".join([*lines, "", f"{summary}.", ""]))
    return 1 if missed else 0


def _prove(
    bug: Bug, folder: Path, lacks: dict[Need, str], console: Console, *, root: bool
) -> tuple[Bug, str, bool]:
    """Run a bug until an attempt catches it.

    Return the bug, a description, and whether it was caught.
    """
    reason = lacking(bug, lacks)
    if reason is not None:
        return bug, f"not tried: {reason}", False
    last = Attempt(0, caught=False, how="no attempt")
    for last in attempts(bug, folder, root=root):
        word = "caught" if last.caught else "missed"
        console.print(f"{bug.name}, seed {last.seed}: {word}: {last.how}", markup=False)
    return bug, f"seed {last.seed}: {last.how}", last.caught


def _table(rows: Iterable[tuple[Bug, str, bool]]) -> Table:
    shown = Table(*_HEAD)
    for bug, how, caught in rows:
        shown.add_row(*_cells(bug, how, caught), style="" if caught else "bold red")
    return shown


def _cells(bug: Bug, how: str, caught: bool) -> tuple[str, ...]:
    return bug.name, bug.what, f"{bug.workload} x {bug.nemesis}", "yes" if caught else "no", how
