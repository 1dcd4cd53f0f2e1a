"""Formats records as Markdown tables."""

from jepsen_like.figures.figure import Figure
from jepsen_like.figures.record import Record
from jepsen_like.sections import table


def markdown(figure: Figure, record: Record) -> str:
    """Return the table of a figure with its command; it ends with a newline."""
    lines = [f"    {record.command}", ""]
    if not record.rounds:
        return "\n".join([*lines, "Not measured yet.", ""])
    met = {None: "", True: "yes", False: "**no**"}
    rows = [(row.what, row.value, row.goal, met[row.met]) for row in figure.rows(record)]
    lines += table(("what", "result", "goal", "met"), rows)
    lines += ["", _about(figure, record), ""]
    lines += [f"- **lost**: {' '.join(loss.split())}" for loss in record.all_losses[:20]]
    return "\n".join(lines).rstrip("\n") + "\n"


def _about(figure: Figure, record: Record) -> str:
    """Describe machine and completeness of a record, for the text below its table."""
    parts = [f"{name} {value}" for name, value in record.machine.items()]
    loads = ", ".join(f"{load:.1f}" for load in record.load_average)
    text = f"{', '.join(parts)}; load average before: {loads}."
    if record.quick:
        text += (
            " A **quick** run, to see that it works: fewer and smaller than the figure asks for."
        )
    elif not record.complete:
        text += f" **Not finished**: {len(record.rounds)} of {record.wanted} rounds."
    if record.sessions > 1:
        text += f" Measured in {record.sessions} sessions, each on a new cluster."
    return f"{text} All rounds take about {figure.lasts}."
