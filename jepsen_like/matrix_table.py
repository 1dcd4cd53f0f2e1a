"""Results of a matrix as a table in a Markdown document."""

from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from jepsen_like.checkers.verdict import Valid
from jepsen_like.folder import Results
from jepsen_like.sections import fill_section, table

_MATRIX: Final = "matrix"
_MARKED: Final = {Valid.FALSE: "**anomaly** ", Valid.UNKNOWN: "**unknown** ", Valid.TRUE: ""}


class Outcome(msgspec.Struct, frozen=True):
    """Result of one run. `results` is None if the run left none; then `why` has the reason."""

    workload: str
    nemesis: str
    folder: str
    results: Results | None
    why: str = ""

    @property
    def valid(self) -> Valid:
        """The verdict; UNKNOWN without results."""
        return Valid.UNKNOWN if self.results is None else self.results.valid

    @property
    def acted(self) -> int:
        """Number of faults that are proved to have taken effect."""
        return 0 if self.results is None else sum(x.acted for x in self.results.faults.values())

    @property
    def figures(self) -> dict[str, Any]:
        """Counts of the workload's checker."""
        verdicts = () if self.results is None else self.results.verdicts
        return next((each.figures for each in verdicts if each.checker == self.workload), {})


def markdown(outcomes: Sequence[Outcome], seed: int) -> str:
    """Return the table for a document: a row per nemesis, a column per workload.

    Each cell has the number of acknowledged operations and of faults that are proved to have taken
    effect. With a single workload, the columns are all counts of its checker.
    """
    workloads = sorted({one.workload for one in outcomes})
    lines = _detailed(outcomes) if len(workloads) == 1 else _crossed(outcomes, workloads)
    counts = Counter(one.valid for one in outcomes)
    operations = sum(one.results.operations for one in outcomes if one.results is not None)
    about = "" if len(workloads) == 1 else " A cell: acknowledged operations, faults that acted."
    lines += [
        "",
        f"{len(outcomes)} runs, {operations} operations, {sum(one.acted for one in outcomes)} "
        f"faults that acted; {counts[Valid.FALSE]} runs with anomalies, {counts[Valid.UNKNOWN]} "
        f"unknown; seed {seed}.{about}",
    ]
    return "\n".join(lines) + "\n"


def _crossed(outcomes: Sequence[Outcome], workloads: Sequence[str]) -> list[str]:
    cells = {(one.nemesis, one.workload): one for one in outcomes}
    rows = [
        [nemesis, *(_brief(cells.get((nemesis, workload))) for workload in workloads)]
        for nemesis in dict.fromkeys(one.nemesis for one in outcomes)
    ]
    return table(["nemesis", *workloads], rows)


def _detailed(outcomes: Sequence[Outcome]) -> list[str]:
    """Return a table of the outcomes with all their figures."""
    names = list(dict.fromkeys(name for one in outcomes for name in one.figures))
    rows = [
        [
            f"{_MARKED[one.valid]}{one.nemesis}",
            str(one.acted),
            *(str(one.figures.get(name, "")) for name in names),
        ]
        for one in outcomes
    ]
    return table(["nemesis", "faults", *(name.replace("_", " ") for name in names)], rows)


def _brief(outcome: Outcome | None) -> str:
    if outcome is None:
        return ""
    if outcome.results is None or outcome.valid is Valid.UNKNOWN:
        return "**unknown**"
    return f"{_MARKED[outcome.valid]}{outcome.results.acknowledged}, {outcome.acted}"


def fill_in(document: Path, outcomes: Sequence[Outcome], seed: int) -> None:
    """Write the table between two marks of a document.

    The marks are `<!-- matrix:WORKLOAD -->` and `<!-- /matrix:WORKLOAD -->` if all runs were of one
    workload, else `<!-- matrix -->` and `<!-- /matrix -->`.

    Raises:
        NoSection: The document lacks the marks.
    """
    workloads = {one.workload for one in outcomes}
    name = _MATRIX if len(workloads) != 1 else f"{_MATRIX}:{workloads.pop()}"
    fill_section(document, name, markdown(outcomes, seed))
