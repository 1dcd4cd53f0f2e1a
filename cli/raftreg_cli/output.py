"""Output of commands: tables for people, JSON for programs."""

import enum
import os
import sys
import unicodedata
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

import click
import msgspec

if TYPE_CHECKING:
    from rich.table import Table

_NOTHING = "Nothing found."
#: Parameters of commands that select rows by a name.
_SELECTING = frozenset({"accessor", "key", "method", "node", "node_meta", "prefix", "service"})
_STYLES = {
    "passing": "green",
    "warning": "yellow",
    "critical": "bold red",
    "alive": "green",
    "failed": "bold red",
    "leader": "bold cyan",
    "stopped": "bold red",
}


class Output(enum.Enum):
    """Format of the output on stdout."""

    TABLE = "table"
    JSON = "json"


class Columns(msgspec.Struct, frozen=True):
    """A table. Each row has as many cells as there are headers; `empty` is printed without rows."""

    headers: tuple[str, ...]
    rows: tuple[tuple[str, ...], ...]
    empty: str = _NOTHING


#: Advances a progress bar by a number of steps.
Advance = Callable[[int], None]


def columns(headers: Sequence[str], rows: Sequence[Sequence[object]], empty: str = "") -> Columns:
    """Create a table; control characters in its cells are replaced."""
    texts = tuple(tuple(printable(str(cell)) for cell in row) for row in rows)
    return Columns(tuple(headers), texts, empty or _NOTHING)


def coloured() -> bool:
    """Return whether stdout is a terminal and NO_COLOR is not set (https://no-color.org)."""
    return sys.stdout.isatty() and not os.environ.get("NO_COLOR")


def is_watched() -> bool:
    """Return whether stderr is a terminal.

    Only then does the write of a single object make further requests to name what it has replaced.
    """
    return sys.stderr.isatty()


def printable(text: str) -> str:
    """Replace control characters, with which data of the registry could control the terminal."""
    if text.isprintable():
        return text
    return "".join(
        "\N{REPLACEMENT CHARACTER}" if unicodedata.category(c).startswith("C") else c for c in text
    )


def show(output: Output, data: Any, table: Columns | str) -> None:
    """Print the result of a command.

    Args:
        output: Format.
        data: Content for JSON: plain values or structs of a stable shape.
        table: Content for people: a table, or finished lines of text.
    """
    if output is Output.JSON:
        click.echo(json_text(data))
    elif isinstance(table, str):
        click.echo(table)
    else:
        show_columns(table)


def show_line(output: Output, data: Any, text: str) -> None:
    """Print one event of an endless command: a line of text, or JSON on one line."""
    if output is Output.JSON:
        click.echo(msgspec.json.encode(data))
    else:
        click.echo(text)
    sys.stdout.flush()


def json_text(data: Any, *, indent: int = 2) -> str:
    """Return indented JSON. An `indent` of 0 gives one line, with spaces between the items."""
    return msgspec.json.format(msgspec.json.encode(data), indent=indent).decode()


def show_columns(table: Columns) -> None:
    """Print columns: a styled table on a terminal, aligned plain text anywhere else."""
    if not table.rows:
        click.echo(_with_selection(table.empty), err=True)
        return
    lines = list(plain_lines(table))
    if not coloured():
        click.echo("\n".join(lines))
    elif all(map(str.isascii, lines)) and max(map(len, lines)) <= _terminal_columns():
        click.echo("\n".join(plain_lines(table, styled=True)))
    else:  # cells must be folded, or have characters of other widths
        from rich.console import Console  # noqa: PLC0415  # heavy

        Console().print(rich_table(table))


def _with_selection(empty: str) -> str:
    """Add the names that the command line selects to the text for an empty table."""
    context = click.get_current_context(silent=True)
    words = [
        f"{param.opts[0]} {value!r}" if isinstance(param, click.Option) else repr(value)
        for param in (context.command.params if context else ())
        if context and param.name in _SELECTING and (given := context.params[param.name])
        for value in (given if isinstance(given, tuple) else (given,))
    ]
    if not words:
        return empty
    return f"Nothing found for {' '.join(words)}. {empty.removeprefix(_NOTHING)}".rstrip()


def _terminal_columns() -> int:
    try:
        return os.get_terminal_size(sys.stdout.fileno()).columns or 80
    except OSError, ValueError:
        return 80


def plain_lines(table: Columns, *, styled: bool = False) -> Iterator[str]:
    """Yield the lines of a table with aligned columns; cells are never cut off."""
    widths = [
        max(len(row[i]) for row in (table.headers, *table.rows)) for i in range(len(table.headers))
    ]
    for row in (table.headers, *table.rows):
        shown = [_styled(cell, is_header=row is table.headers) for cell in row] if styled else row
        padding = (" " * (width - len(cell)) for cell, width in zip(row, widths, strict=True))
        yield "  ".join(map(str.__add__, shown, padding, strict=True)).rstrip()


def _styled(cell: str, *, is_header: bool) -> str:
    """Return a cell with the escape sequences of its style."""
    if is_header:
        return click.style(cell, bold=True)
    weight, _, colour = _STYLES.get(cell, "").rpartition(" ")
    return click.style(cell, fg=colour, bold=bool(weight) or None) if colour else cell


def rich_table(table: Columns) -> Table:
    """Convert a table for rich; words such as "critical" are coloured."""
    from rich.table import Table  # noqa: PLC0415  # heavy
    from rich.text import Text  # noqa: PLC0415

    result = Table(box=None, header_style="bold", pad_edge=False)
    for header in table.headers:
        result.add_column(header, overflow="fold")
    for row in table.rows:
        result.add_row(*(Text(cell, style=_STYLES.get(cell, "")) for cell in row))
    return result


@contextmanager
def progress(what: str, total: int | None, *, in_bytes: bool = False) -> Iterator[Advance]:
    """Show a progress bar on stderr while a block runs, if stderr is a terminal.

    Args:
        what: Description, for example "importing keys".
        total: Number of steps; None when unknown.
        in_bytes: The steps are bytes.
    """
    if not sys.stderr.isatty():  # older versions of rich print an empty line for a disabled bar
        yield lambda _: None
        return
    from rich import progress as bars  # noqa: PLC0415  # heavy
    from rich.console import Console  # noqa: PLC0415

    counter = bars.DownloadColumn() if in_bytes else bars.MofNCompleteColumn()
    bar = bars.Progress(
        bars.TextColumn("{task.description}"),
        bars.BarColumn(),
        counter,
        console=Console(stderr=True),
        transient=True,
    )
    with bar:
        task = bar.add_task(what, total=total)
        yield lambda steps: bar.update(task, advance=steps)
