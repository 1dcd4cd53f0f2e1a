"""Writes results into the documents: the full table, and the short tables."""

import re
from pathlib import Path

import msgspec

from bench.report import Report, Row, markdown
from bench.summary import summary
from jepsen_like.sections import fill_section

_SECTION = re.compile(r"<!-- bench -->(.*)<!-- /bench -->", re.DOTALL)
#: The results of one run: a paragraph, the two lines of a table's head, and the rows.
_RUN = re.compile(r"((?:^[^|\n].*\n)+\n)(\|.*\n)(\|.*\n)((?:\|.*\n)*)", re.MULTILINE)


class Documents(msgspec.Struct, frozen=True):
    """The documents that get the results.

    Attributes:
        full, short: Files for the full table and for the short tables; None: not written.
        keep_rows: Rows of `full` that the results lack stay there and in the short tables. They
            remain in a table of their own, below the description of their run.
    """

    full: Path | None
    short: Path | None
    keep_rows: bool = False

    def write(self, report: Report) -> None:
        """Replace the tables. Beside peers, an earlier commit is left out.

        Raises:
            NoSection: A document has no place for them.
        """
        if not report.paired:
            report = msgspec.structs.replace(report, earlier="")
        if self.full is not None:
            section = _SECTION.search(self.full.read_text("utf-8")) if self.keep_rows else None
            text, rows = _others(section[1] if section else "", report)
            fill_section(self.full, "bench", f"\n{markdown(report)}\n{text}")
            report = msgspec.structs.replace(report, rows=[*report.rows, *rows])
        if self.short is not None:
            fill_section(self.short, "bench:summary", f"\n{summary(report)}\n")


def _others(section: str, report: Report) -> tuple[str, list[Row]]:
    """Return the tables of a section without the rows of a report, and the medians left in them."""
    measured = {row.name for row in report.rows}
    text, rows = "", []
    for paragraph, head, rule, body in _RUN.findall(section):
        kept = [line for line in body.splitlines(keepends=True) if _cells(line)[0] not in measured]
        if kept:
            text += "".join([paragraph, head, rule, *kept, "\n"])
        rows += [_row(dict(zip(_cells(head), _cells(line), strict=True))) for line in kept]
    return text, rows


def _cells(line: str) -> list[str]:
    return [cell.strip() for cell in re.split(r"(?<!\\)\|", line)[1:-1]]


def _row(cells: dict[str, str]) -> Row:
    """Return a row whose only samples are the medians in its cells."""
    ours, consul, etcd = (
        [float(cells[header].replace(",", ""))] if cells.get(header) else []
        for header in ("median", "Consul", "etcd")
    )
    name, unit = cells["what"], cells["unit"]
    return Row(name=name, unit=unit, samples=ours, consul_samples=consul, etcd_samples=etcd)
