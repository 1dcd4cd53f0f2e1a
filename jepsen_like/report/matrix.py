"""Overview page of a matrix: a table of workloads and nemeses with links to the reports."""

import urllib.parse
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import msgspec

from jepsen_like.checkers.verdict import Valid
from jepsen_like.folder import Folder, NoRun, Results
from jepsen_like.report import formatting
from jepsen_like.report.page import page, put

RUNS_MAX: Final = 2_000
_WORDS: Final = {Valid.TRUE: "valid", Valid.FALSE: "anomaly", Valid.UNKNOWN: "unknown"}


class Cell(msgspec.Struct, frozen=True):
    """A run in the table.

    Attributes:
        valid, word: Its verdict.
        href: Link to its report, or to its folder without a report.
        operations, acknowledged: Numbers of operations.
        acted: Number of faults that are proved to have taken effect.
        why: Reason for the verdict, in a sentence.
        title: Seed and reason.
    """

    valid: Valid
    word: str
    href: str
    operations: int
    acknowledged: int
    acted: int
    why: str
    title: str


def matrix_index(folder: Path) -> Path:
    """Write index.html for the runs in the folders below `folder`, one or two levels down.

    Args:
        folder: Folder with one folder per run. A run without a readable results.json is listed as
            unknown.

    Returns:
        The page's path.

    Raises:
        OSError: The folder can't be read, or the page can't be written.
    """
    cells: dict[tuple[str, str], list[Cell]] = {}
    broken: list[str] = []
    for path in _runs(folder):
        try:
            results = Folder(path).read_results()
        except NoRun as error:
            broken.append(formatting.value(str(error), 400))
            continue
        key = (formatting.value(results.workload, 60), formatting.value(results.nemesis, 60))
        cells.setdefault(key, []).append(_cell(path, folder, results))
    return put(folder / "index.html", _render(folder, cells, broken))


def _runs(folder: Path) -> Iterator[Path]:
    """Yield the folders of runs: those with a run.json or a results.json."""
    found = 0
    for path in sorted(p for p in folder.iterdir() if p.is_dir()):
        candidates = [path] if _is_run(path) else sorted(p for p in path.iterdir() if p.is_dir())
        for candidate in candidates:
            if _is_run(candidate) and found < RUNS_MAX:
                found += 1
                yield candidate


def _is_run(path: Path) -> bool:
    folder = Folder(path)
    return folder.run_json.exists() or folder.results_json.exists()


def _cell(path: Path, folder: Path, results: Results) -> Cell:
    """Return the table cell of a run. It links to the report, or to the folder if there is none."""
    href = urllib.parse.quote(str(path.relative_to(folder)))
    why = formatting.value(results.why, 400)
    return Cell(
        valid=results.valid,
        word=_WORDS[results.valid],
        href=f"{href}/report.html" if Folder(path).report.exists() else f"{href}/",
        operations=results.operations,
        acknowledged=results.acknowledged,
        acted=sum(count.acted for count in results.faults.values()),
        why=why,
        title=f"seed {results.seed}: {why}",
    )


def _render(folder: Path, cells: dict[tuple[str, str], list[Cell]], broken: list[str]) -> str:
    """Return the HTML page."""
    every = [cell for some in cells.values() for cell in some]
    failed = [
        (workload, nemesis, cell)
        for (workload, nemesis), some in sorted(cells.items())
        for cell in some
        if cell.valid is not Valid.TRUE
    ]
    valid = _whole([cell.valid for cell in every], bool(broken))
    return page(
        "matrix.html.j2",
        title=f"Matrix {formatting.value(folder.resolve().name, 80)}",
        valid=valid,
        sentence=_sentence(valid, every),
        summary=(
            f"{formatting.counted(len(every), 'run')}, "
            f"{formatting.counted(sum(c.operations for c in every), 'operation')}, "
            f"{sum(c.acknowledged for c in every):,} acknowledged, "
            f"{formatting.counted(sum(c.acted for c in every), 'fault')} proved to have acted."
        ),
        workloads=sorted({workload for workload, _ in cells}),
        nemeses=sorted({nemesis for _, nemesis in cells}),
        cells=cells,
        failed=failed,
        broken=broken,
    )


def _whole(verdicts: list[Valid], broken: bool) -> Valid:
    if Valid.FALSE in verdicts:
        return Valid.FALSE
    if broken or not verdicts or Valid.UNKNOWN in verdicts:
        return Valid.UNKNOWN
    return Valid.TRUE


def _sentence(valid: Valid, every: list[Cell]) -> str:
    """Return the result of the whole matrix in a few words."""
    anomalous = sum(cell.valid is Valid.FALSE for cell in every)
    match valid:
        case Valid.TRUE:
            return "No anomaly, nothing unknown"
        case Valid.FALSE:
            return f"Anomalies in {formatting.counted(anomalous, 'run')}"
        case Valid.UNKNOWN:
            return "Not all is known, which counts as a failure" if every else "No run is here"
