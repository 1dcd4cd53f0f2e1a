"""Rows of the result table, with goals and the results of other systems."""

import statistics
from collections.abc import Callable, Sequence

import msgspec
from rich.console import Console
from rich.markup import escape
from rich.table import Table

#: Goals are no measurements of a run, so documents lack this column.
_TERMINAL_ONLY = "goal"


class Goal(msgspec.Struct, frozen=True, tag="value"):
    """A goal for the median.

    Attributes:
        value: The goal, in the row's unit.
        worst: Limit for the worst sample; None: no limit.
        whose: System that reached it in the same run; "" for a fixed goal.
    """

    value: float
    worst: float | None = None
    whose: str = ""

    def __str__(self) -> str:
        worst = "" if self.worst is None else f", worst {number(self.worst)}"
        whose = self.whose and f" ({self.whose})"
        return f"{number(self.value)}{worst}{whose}"


class Times(msgspec.Struct, frozen=True, tag="times"):
    """Goal as a multiple of Consul's result in the same run."""

    factor: float

    def __str__(self) -> str:
        return f"{self.factor:.3g} x Consul"


class Details(msgspec.Struct, frozen=True):
    """A table of single results, which is printed before the result table."""

    title: str
    columns: tuple[str, ...]
    rows: list[tuple[str, ...]]


class Row(msgspec.Struct, frozen=True, kw_only=True):
    """A row of the result table: one measurement.

    Attributes:
        name: Name of the measurement.
        unit: Unit of the samples.
        samples: Result of each repetition.
        more_is_better: True for rates, False for times and sizes.
        consul_samples, etcd_samples: Results of these peers, measured in alternation.
        earlier_samples: Results of an earlier commit of raftreg, one for each of `samples`.
        goal: The goal; None without one.
        note: Additional information.
        consul_note, etcd_note: Additional information about the results of these peers.
        load_average: Load average over one minute at the beginning.
        others: Share of the machine's CPU time that other programs used, 0 to 1.
        details: Single results behind the samples; None if the row has none.
    """

    name: str
    unit: str
    samples: list[float]
    more_is_better: bool = False
    consul_samples: list[float] = []
    etcd_samples: list[float] = []
    earlier_samples: list[float] = []
    goal: Goal | Times | None = None
    note: str = ""
    consul_note: str = ""
    etcd_note: str = ""
    load_average: float | None = None
    others: float | None = None
    details: Details | None = None

    def with_details(self, details: Details) -> Row:
        """Return a copy with a table of single results."""
        return msgspec.structs.replace(self, details=details)

    def under(self, load_average: float, others: float | None) -> Row:
        """Return a copy with the load of the machine."""
        return msgspec.structs.replace(self, load_average=load_average, others=others)

    @property
    def median(self) -> float:
        """Median of the samples."""
        return statistics.median(self.samples)

    @property
    def ratio(self) -> float | None:
        """Factor by which raftreg is better than Consul; see `ratio_to`."""
        return self.ratio_to(self.consul_samples)

    def ratio_to(self, samples: Sequence[float]) -> float | None:
        """Return the factor by which raftreg is better; None if a result is missing or zero."""
        theirs, ours = statistics.median(samples or [0.0]), self.median
        if not theirs or not ours:
            return None
        return ours / theirs if self.more_is_better else theirs / ours

    @property
    def reached(self) -> bool | None:
        """True if the goal is reached; None if that is unknown."""
        match self.goal:
            case Goal(value, worst):
                if self.more_is_better:
                    return self.median >= value
                return self.median <= value and (worst is None or max(self.samples) <= worst)
            case Times(factor):
                return None if self.ratio is None else self.ratio >= factor
            case None:
                return None


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """Results of a whole run."""

    machine: dict[str, str]
    load_before: float
    load_after: float
    rows: list[Row]
    consul: str = ""
    etcd: str = ""
    earlier: str = ""

    @property
    def paired(self) -> bool:
        """True if an earlier commit was the only other system."""
        return bool(self.earlier) and not (self.consul or self.etcd)


def number(value: float) -> str:
    """Format a number with about three digits."""
    if abs(value) >= 100:
        return f"{value:,.0f}"
    return f"{value:.1f}" if abs(value) >= 10 else f"{value:.2f}"


def span(samples: Sequence[float]) -> str:
    """Format the range from the smallest to the largest sample."""
    return f"{number(min(samples))} to {number(max(samples))}"


def beside_cells(row: Row, samples: Sequence[float]) -> tuple[str, str]:
    """Format the median of another system, and the factor by which raftreg is better."""
    ratio = row.ratio_to(samples)
    median = number(statistics.median(samples)) if samples else ""
    return median, "" if ratio is None else f"{ratio:.3g}"


def goal_text(row: Row) -> str:
    """Format the goal with its direction."""
    if row.goal is None:
        return ""
    if isinstance(row.goal, Times):
        return str(row.goal)
    return f"{'>=' if row.more_is_better else '<='} {row.goal}"


def notes_text(row: Row) -> str:
    """Join the notes of the row."""
    notes = {"": row.note, "Consul: ": row.consul_note, "etcd: ": row.etcd_note}
    return "; ".join(whose + note for whose, note in notes.items() if note)


def busy_text(row: Row) -> str:
    """Format the load average, and the share of other programs."""
    if row.load_average is None:
        return ""
    others = "" if row.others is None else f", {row.others:.0%}"
    return f"{row.load_average:.1f}{others}"


_CHANGE_COLUMNS = (
    ("what", "left"),
    ("now", "right"),
    ("earlier", "right"),
    ("unit", "left"),
    ("better is", "left"),
    ("change", "right"),
    ("middle half of the turns", "right"),
)


def _beside(report: Report) -> dict[str, Callable[[Row], list[float]]]:
    """Return the headers of the other systems in the table, each with its samples of a row."""
    systems: dict[str, Callable[[Row], list[float]]] = {}
    if report.earlier:
        systems["earlier"] = lambda row: row.earlier_samples
    systems["Consul"] = lambda row: row.consul_samples
    if any(row.etcd_samples for row in report.rows):
        systems["etcd"] = lambda row: row.etcd_samples
    return systems


def _columns(report: Report) -> list[tuple[str, str]]:
    """Return the headers of the table, each with its alignment."""
    return [
        ("what", "left"),
        ("median", "right"),
        ("min to max", "right"),
        ("unit", "left"),
        ("goal", "right"),
        *((header, "right") for name in _beside(report) for header in (name, "times better")),
        ("load, others", "right"),
        ("", "left"),
    ]


def _cells(report: Report, row: Row) -> list[str]:
    """Return the cells of a row, in the order of `_columns`."""
    return [
        row.name,
        number(row.median),
        span(row.samples),
        row.unit,
        goal_text(row),
        *(cell for samples in _beside(report).values() for cell in beside_cells(row, samples(row))),
        busy_text(row),
        notes_text(row),
    ]


def change_cells(row: Row) -> tuple[str, ...]:
    """Return the cells of a row that was also measured with an earlier commit.

    The change is the median of the ratios of neighbouring turns, since the speed of a machine
    drifts. It is left out if an earlier sample is not positive.
    """
    pairs = list(zip(row.samples, row.earlier_samples, strict=True))
    change = middle_half = ""
    if all(before > 0 for _, before in pairs):
        changes = sorted(now / before - 1 for now, before in pairs)
        change = f"{statistics.median(changes):+.1%}"
        if quarter := len(changes) // 4:
            middle_half = f"{changes[quarter]:+.1%} to {changes[-1 - quarter]:+.1%}"
    earlier = number(statistics.median(row.earlier_samples))
    better = "more" if row.more_is_better else "less"
    return row.name, number(row.median), earlier, row.unit, better, change, middle_half


def _table(report: Report) -> tuple[Sequence[tuple[str, str]], list[tuple[Row, list[str]]]]:
    """Return the columns, and the rows with their cells.

    A run beside nothing but an earlier commit shows only the rows that both commits have.
    """
    if not report.paired:
        return _columns(report), [(row, _cells(report, row)) for row in report.rows]
    compared = [msgspec.structs.replace(row, goal=None) for row in report.rows]
    return _CHANGE_COLUMNS, [
        (row, list(change_cells(row))) for row in compared if row.earlier_samples
    ]


def heading(report: Report) -> str:
    """Return the text above the table: machine, the other systems, load."""
    machine = ", ".join(f"{key} {value}" for key, value in report.machine.items())
    peers = [f"Consul: {report.consul or 'none'}", f"etcd: {report.etcd or 'none'}"]
    lines = [
        machine,
        *([f"earlier: {report.earlier}"] if report.earlier else []),
        *([] if report.paired else [", ".join(peers)]),
        f"load average before {report.load_before:.1f}, after {report.load_after:.1f}",
    ]
    return "\n".join(lines)


def show(report: Report, console: Console) -> None:
    """Print the details and the table on a terminal."""
    for details in filter(None, (row.details for row in report.rows)):
        table = Table(*details.columns, title=details.title)
        for texts in details.rows:
            table.add_row(*map(escape, texts))
        console.print(table)
    console.print(heading(report), markup=False)
    table = Table(title="three servers on loopback, fsync on, load from another process")
    columns, rows = _table(report)
    for name, justify in columns:
        table.add_column(name, justify="right" if justify == "right" else "left")
    for row, plain in rows:
        cells = [escape(cell) for cell in plain]
        cells[1] = f"[{_style(row)}]{cells[1]}[/]"
        table.add_row(*cells)
    console.print(table)


def markdown(report: Report) -> str:
    """Return the table as Markdown."""
    columns, rows = _table(report)
    kept = [at for at, (name, _) in enumerate(columns) if name != _TERMINAL_ONLY]
    lines = [
        "| " + " | ".join(columns[at][0] or "notes" for at in kept) + " |",
        "|" + "|".join("---:" if columns[at][1] == "right" else "---" for at in kept) + "|",
    ]
    for _, cells in rows:
        lines.append("| " + " | ".join(cells[at].replace("|", "\\|") for at in kept) + " |")
    text = heading(report).replace("\n", "  \n")
    return f"{text}\n\n" + "\n".join(lines) + "\n"


def details_markdown(report: Report) -> str:
    """Return the details of all rows as Markdown; "" if no row has any."""
    lines: list[str] = []
    for details in filter(None, (row.details for row in report.rows)):
        rows = [details.columns, ("---",) * len(details.columns), *details.rows]
        cells = (" | ".join(cell.replace("|", "\\|") for cell in row) for row in rows)
        lines += [details.title, "", *(f"| {each} |" for each in cells), ""]
    return "".join(f"{line}\n" for line in lines)


def _style(row: Row) -> str:
    if row.reached is None:
        return "bold"
    return "bold green" if row.reached else "bold red"
