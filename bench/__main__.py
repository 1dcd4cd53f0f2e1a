"""`python -m bench`: measure, print the table, write JSON."""

import asyncio
import os
import signal
import sys
from collections.abc import Callable
from pathlib import Path

import click
import msgspec
from rich.console import Console

from bench import consul, etcd, machine
from bench.documents import Documents
from bench.earlier import Earlier, checked_out
from bench.failure import BenchFailure
from bench.holds.store import SIZES
from bench.measurement import RunSettings
from bench.report import Report, Row, details_markdown, markdown, show
from bench.scenarios import SCENARIOS
from bench.systems import System
from jepsen_like.sections import NoSection
from raftreg.config.descriptors import raise_descriptor_limit
from raftreg.errors import RaftregError

FILE_COLUMNS = 200  #: width of the table if the output is not a terminal


@click.command()
@click.option(
    "--only",
    type=click.Choice(list(SCENARIOS)),
    multiple=True,
    help="Run only this scenario; repeatable.",
)
@click.option("--quick", is_flag=True, help="Few and short measurements, as a smoke test.")
@click.option(
    "--route",
    "routes",
    metavar="TEXT",
    multiple=True,
    help="In operations, holds and busy-host, measure only what has this text in its name; "
    "repeatable.",
)
@click.option(
    "--size",
    "sizes",
    type=click.Choice(list(SIZES)),
    multiple=True,
    help="In the scenario holds, measure only at this size.",
)
@click.option(
    "--json",
    "json_file",
    type=click.Path(dir_okay=False, writable=True, path_type=Path),
    help="Also write the results to this file, as JSON.",
)
@click.option(
    "--dir",
    "directory",
    type=click.Path(file_okay=False, exists=True, path_type=Path),
    help="Parent of the data directories; its disk is measured.",
)
@click.option(
    "--consul",
    "consul_binary",
    metavar="PATH",
    type=click.Path(path_type=Path),
    help="Consul binary to measure in alternation with raftreg. Default: the one on the search "
    "path; without it, Consul is left out.",
)
@click.option(
    "--etcd",
    "etcd_binary",
    metavar="PATH",
    type=click.Path(path_type=Path),
    help="The same for etcd, in the scenarios puts and gets.",
)
@click.option(
    "--against",
    "commit",
    metavar="COMMIT",
    help="Measure this commit in alternation, instead of the peers, and print the changes.",
)
@click.option("--peers", is_flag=True, help="With --against, measure Consul and etcd, too.")
@click.option("--markdown", "as_markdown", is_flag=True, help="Print the table as Markdown.")
@click.option(
    "--into",
    "document",
    type=click.Path(dir_okay=False, exists=True, writable=True, path_type=Path),
    help="Replace the full table in this document.",
)
@click.option(
    "--summary-into",
    "short_document",
    type=click.Path(dir_okay=False, exists=True, writable=True, path_type=Path),
    help="Replace the short tables in this document.",
)
@click.option(
    "--keep-rows",
    is_flag=True,
    help="With --into, keep the document's other rows, also in the short tables.",
)
@click.option(
    "--from",
    "results",
    type=click.Path(dir_okay=False, exists=True, path_type=Path),
    multiple=True,
    help="Measure nothing; print the results that a run wrote with --json. Repeatable: a later "
    "file adds rows, and replaces those of the same name.",
)
def main(  # noqa: PLR0913, PLR0917 - click passes one argument per option
    only: tuple[str, ...],
    quick: bool,
    routes: tuple[str, ...],
    sizes: tuple[str, ...],
    json_file: Path | None,
    directory: Path | None,
    consul_binary: Path | None,
    etcd_binary: Path | None,
    commit: str | None,
    peers: bool,
    as_markdown: bool,
    document: Path | None,
    short_document: Path | None,
    keep_rows: bool,
    results: tuple[Path, ...],
) -> None:
    """Measure three real servers on loopback, with fsync on."""
    notes = Console(stderr=True, highlight=False)
    if keep_rows and document is None:
        raise click.UsageError("--keep-rows needs --into")
    documents = Documents(document, short_document, keep_rows)
    if results:
        _print(_read(results), documents, as_markdown=as_markdown)
        sys.exit(0)
    if "PGO" not in machine.optimizations():
        notes.print(
            "warning: this Python was built without PGO, and is slower than a distribution's"
        )
    earlier = None if commit is None else _earlier(commit)
    with_peers = peers or earlier is None
    names = [name for name in SCENARIOS if not only or name in only]
    before = os.getloadavg()[0]
    run = _Run(notes)
    settings = RunSettings(
        directory=directory,
        quick=quick,
        say=run.say,
        consul=_peer(consul.find, consul_binary, notes) if with_peers else None,
        etcd=_peer(etcd.find, etcd_binary, notes) if with_peers else None,
        earlier=earlier,
        routes=routes,
        sizes=sizes,
    )
    raise_descriptor_limit()  # for the processes that are started, too
    try:
        asyncio.run(run.measure(names, settings))
    except KeyboardInterrupt, asyncio.CancelledError:
        notes.print("interrupted; results so far:")
        run.exit_code = 130
    report = Report(
        machine=machine.describe(directory),
        load_before=before,
        load_after=os.getloadavg()[0],
        rows=run.rows,
        consul="" if settings.consul is None else settings.consul.name,
        etcd="" if settings.etcd is None else settings.etcd.name,
        earlier="" if earlier is None else earlier.name,
    )
    if json_file is not None:
        text = msgspec.json.format(msgspec.json.encode(report), indent=2)
        json_file.write_bytes(text + b"\n")
    if run.rows:
        _print(report, documents, as_markdown=as_markdown)
    sys.exit(run.exit_code)


class _Run:
    """Executes scenarios one after the other.

    Args:
        notes: Gets progress and errors.
    """

    def __init__(self, notes: Console) -> None:
        self.rows: list[Row] = []
        self.exit_code = 0
        self._notes = notes
        self._where = ""

    def say(self, what: str) -> None:
        """Print a line about the progress."""
        self._notes.print(f"{self._where}: {what}", markup=False, soft_wrap=True)

    async def measure(self, names: list[str], settings: RunSettings) -> None:
        """Execute scenarios; the failure of one does not stop the others."""
        task = asyncio.current_task()
        assert task is not None
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
        for position, name in enumerate(names, 1):
            self._where = f"[{position} of {len(names)}] {name}"
            try:
                self.rows += await SCENARIOS[name](settings)
            except RaftregError as error:
                self._notes.print(
                    f"error: {name}: {error.message}", style="red", markup=False, soft_wrap=True
                )
                self.exit_code = 1


def _earlier(commit: str) -> Earlier:
    """Return the commit to compare with. Its files are removed when the command ends."""
    try:
        return click.get_current_context().with_resource(checked_out(commit))
    except BenchFailure as error:
        raise click.BadParameter(error.message, param_hint="--against") from error


def _peer(
    find: Callable[[Path | None], System], binary: Path | None, notes: Console
) -> System | None:
    """Return a peer to compare with; None if there is none."""
    try:
        found = find(binary)
    except BenchFailure as error:
        notes.print(f"{error.message}, so it is left out", markup=False, soft_wrap=True)
        return None
    notes.print(f"comparing with {found.name}", markup=False)
    return found


def _read(files: tuple[Path, ...]) -> Report:
    """Return the first report, with the rows of all."""
    reports = [msgspec.json.decode(file.read_bytes(), type=Report) for file in files]
    rows = {row.name: row for report in reports for row in report.rows}
    return msgspec.structs.replace(reports[0], rows=[*rows.values()])


def _print(report: Report, documents: Documents, *, as_markdown: bool) -> None:
    """Print the results, and write them into the documents."""
    try:
        documents.write(report)
    except NoSection as error:
        raise click.UsageError(str(error)) from error
    if as_markdown:
        print(details_markdown(report) + markdown(report), end="")
        return
    console = Console()
    show(report, console if console.is_terminal else Console(width=FILE_COLUMNS))


if __name__ == "__main__":
    main()
