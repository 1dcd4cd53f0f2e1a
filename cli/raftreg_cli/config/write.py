"""`raftreg config write`: its options, and the reading of its files."""

import functools
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import click

from raftreg.config.text_files import read_all
from raftreg.core.config.entries import ENTRIES_MAX, SERVICE_SPLITTER
from raftreg.errors import Conflict
from raftreg.schema.config.files import FILE_BYTES_MAX, FiledEntry, entries_in, parsed, read_entries
from raftreg.schema.config.unapplied import named, warnings
from raftreg_cli.author import with_author
from raftreg_cli.call import Call, with_client
from raftreg_cli.config import by_call
from raftreg_cli.config.cut_calls import cuts_calls, warn
from raftreg_cli.config.names import service_name
from raftreg_cli.config.plan import Rules, key_of
from raftreg_cli.config.run import Run
from raftreg_cli.config.stored import cluster_id
from raftreg_cli.output import printable, show

STDIN: Final = Path("-")


def _not_empty(ctx: click.Context, param: click.Parameter, value: str | None) -> str:
    if value == "":  # an unset variable of a script must not turn a guard off
        raise click.BadParameter("it is empty", ctx, param)
    return value or ""


def _or_offline(command: Callable[..., None]) -> Callable[..., None]:
    """Add `--offline`, with which the command needs no client."""

    @click.option("--offline", is_flag=True, help="Only validate the files, without a cluster.")
    @functools.wraps(command)
    def run(*, offline: bool, **options: Any) -> None:
        if not offline:
            return command(**options)
        if options["exit_code"] or options["reviewed"] or options["cluster"]:
            raise click.UsageError("--exit-code, --plan and --cluster need a cluster")
        from raftreg_cli.config.offline import validate  # noqa: PLC0415  # the compiler of chains

        files = _entries(options["paths"])
        validate(files)
        _warn_of_ignored(FiledEntry(it.place, named(parsed(it, is_new=False))) for it in files)
        text = f"All entries are valid: {len(files):,}."
        return show(options["output"], {"Entries": len(files), "Written": False}, text)

    return run


@click.command()
@click.argument("paths", nargs=-1, required=True, type=click.Path(path_type=Path, allow_dash=True))
@click.option("--check", is_flag=True, help="Only show the plan. It needs only read permission.")
@click.option("--exit-code", is_flag=True, help="With --check: exit with 1 if anything differs.")
@click.option("--owner", metavar="NAME", callback=_not_empty, help="Mark the entries as NAME's.")
@click.option("--prune", is_flag=True, help="Delete the owner's entries that the files lack.")
@click.option("--take-over", is_flag=True, help="Also write entries that have another owner.")
@click.option(
    "--plan",
    "reviewed",
    metavar="HASH",
    callback=_not_empty,
    help="Exit with 5 unless the plan has this hash. --yes then accepts only its harms.",
)
@click.option(
    "--cluster", metavar="ID", callback=_not_empty, help="Exit with 5 at any other cluster."
)
@click.option(
    "--cas",
    type=click.IntRange(min=0),
    help="Write only if the entry's ModifyIndex is this; 0: only if it does not exist.",
)
@cuts_calls
@_or_offline
@with_author
@with_client
async def write(  # noqa: PLR0913 (options)
    call: Call,
    *,
    paths: tuple[Path, ...],
    check: bool,
    exit_code: bool,
    owner: str,
    prune: bool,
    take_over: bool,
    reviewed: str,
    cluster: str,
    cas: int | None,
    author_headers: Mapping[str, str],
) -> int:
    """Write the entries in PATHS: files, folders, or - for stdin.

    A file holds an entry as JSON, HCL (as Consul's files) or TOML, or a JSON list of entries. The
    command shows the values that differ, and writes all changes or none. Rollouts keep their
    subsets and weights, unless you write a single splitter without --owner. Entries that would
    break a discovery chain are refused, and the error names file and field. So are entries that cut
    off calls which work now, or that drop an allowed source or a site.
    """
    if prune and not owner:
        raise click.UsageError("--prune needs --owner: it deletes only the entries of that owner")
    if exit_code and not check:
        raise click.UsageError("--exit-code needs --check")
    files = _entries(paths)
    # Whoever writes one splitter by hand means its weights, as with `mesh split`.
    is_split = [key_of(each)[0] for each in files[:2]] == [SERVICE_SPLITTER]
    keeps_rollouts = bool(owner) or not is_split or paths[0].is_dir()
    rules = Rules(owner and service_name(owner, "--owner"), prune, take_over, keeps_rollouts, cas)
    if cas is not None and (len(files) > 1 or prune):
        raise click.UsageError("--cas is for a single entry")
    if cluster and (actual := await cluster_id(call)) != cluster:
        raise Conflict(f"this is cluster {actual or 'unknown'}, not {cluster}. Nothing was written")
    run = Run(call, files, rules, is_brief=len(files) == 1 and not (check or prune))
    plan = await run.run(reviewed, None if check else author_headers)
    # The unchanged entries of a folder would repeat their warnings in each plan.
    noted = plan.changes if len(files) == 1 else plan.writes
    changed = [FiledEntry(it.place, it.operation()["Write"]) for it in noted if it.place]
    _warn_of_ignored(changed)
    for line in await by_call.warnings(call, (each.body for each in changed)) if changed else ():
        click.echo(printable(line), err=True)
    return int(exit_code and bool(plan.writes))


def _warn_of_ignored(files: Iterable[FiledEntry]) -> None:
    """Name the settings that have no effect, in entries that are parsed already."""
    for filed in files:
        warn(f"{filed.place}: {text}." for text in warnings(filed.body["Kind"], filed.body))


def _entries(paths: Sequence[Path]) -> list[FiledEntry]:
    """Read the entries of files, folders and stdin, in the given order."""
    found: list[FiledEntry] = []
    for path in paths:
        if path == STDIN:
            found += entries_in(read_all(sys.stdin.buffer, FILE_BYTES_MAX, "stdin"), "stdin")
        else:
            found += read_entries([path], ENTRIES_MAX)
    return found
