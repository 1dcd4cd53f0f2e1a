"""Writes generated tables into a Markdown document."""

from collections.abc import Sequence
from pathlib import Path


class NoSection(Exception):
    """The document lacks the comments around a section."""


def fill_section(document: Path, name: str, text: str) -> None:
    """Replace the lines between `<!-- NAME -->` and `<!-- /NAME -->`.

    Raises:
        NoSection: The document has no such section.
        OSError: The document can't be read or written.
    """
    first, last = f"<!-- {name} -->", f"<!-- /{name} -->"
    before, start, rest = document.read_text("utf-8").partition(first)
    _, end, after = rest.partition(last)
    if not start or not end:
        raise NoSection(f"{document} has no section {first} … {last}")
    document.write_text(f"{before}{start}\n{text}{end}{after}", "utf-8")


def table(head: Sequence[str], rows: Sequence[Sequence[str]]) -> list[str]:
    """Return the lines of a table. The text of a cell stays in its cell."""
    lines = [f"| {' | '.join(map(_cell, row))} |" for row in (head, *rows)]
    return [lines[0], "|---" * len(head) + "|", *lines[1:]]


def _cell(text: str) -> str:
    return " ".join(text.replace("|", "\\|").split())
