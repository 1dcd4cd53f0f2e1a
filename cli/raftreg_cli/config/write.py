"""`raftreg config write`: reads entries from files, and writes them."""

import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import click

from raftreg.config.text_files import read_all
from raftreg.errors import Conflict, InvalidRequest, RaftregError
from raftreg.schema.config.body import config_entry
from raftreg.schema.config.files import FILE_BYTES_MAX, FiledEntry, entries_in, read_entries
from raftreg.schema.config.unapplied import named, warnings
from raftreg_cli.author import with_author
from raftreg_cli.call import Call, with_client
from raftreg_cli.config import by_call
from raftreg_cli.config.batch import change_lines, offer_restore, send
from raftreg_cli.config.cut_calls import cuts_calls, try_write, warn
from raftreg_cli.config.entry import only_if, stored_name
from raftreg_cli.output import printable

STDIN = Path("-")


@click.command()
@click.argument("paths", nargs=-1, required=True, type=click.Path(path_type=Path, allow_dash=True))
@click.option(
    "--cas",
    type=click.IntRange(min=0),
    help="Write only if the entry's ModifyIndex is this; 0: only if it does not exist.",
)
@click.option("--check", is_flag=True, help="Only validate, and name calls that would fail.")
@cuts_calls
@with_author
@with_client
async def write(
    call: Call,
    paths: tuple[Path, ...],
    cas: int | None,
    check: bool,
    author_headers: Mapping[str, str],
) -> None:
    """Write the entries in PATHS: files, folders, or - for stdin.

    A file holds an entry as JSON, HCL (as Consul's files) or TOML, or a JSON list of entries. All
    entries take effect or none; their order does not matter. Entries that would break a discovery
    chain are refused, and the error names file and field. So are entries that cut off calls which
    work now, or that drop an allowed source or a site.
    """
    entries = _entries(paths)
    if cas is not None and len(entries) > 1:
        raise click.UsageError("--cas is for a single entry")
    if len(entries) == 1 and not check:
        await _write_one(call, entries[0], cas, author_headers)
    else:
        await _write_all(call, entries, cas, author_headers, check=check)
    for entry in entries:
        with suppress(InvalidRequest):  # a newer server has accepted it
            read = config_entry(entry.body, is_new=False)
            warn([f"{entry.place}: {text}." for text in warnings(read.kind, named(read))])
    for line in await by_call.warnings(call, (entry.body for entry in entries)):
        click.echo(printable(line), err=True)


async def _write_all(
    call: Call,
    entries: Sequence[FiledEntry],
    cas: int | None,
    author_headers: Mapping[str, str],
    check: bool,
) -> None:
    """Write entries in one request, or only validate them."""
    operations = [{"Write": entry.body, **only_if(cas)} for entry in entries]
    places = [entry.place for entry in entries]
    cuts = await try_write(call, operations, replaces=True, only_warns=check)
    response = await send(call, operations, author_headers, places=places, dry_run=check)
    result = response.json()
    done = "Nothing was written." if check else f"Written as revision {result['Revision']}."
    call.show({**result, "Written": not check}, "\n".join([*change_lines(result), done]))
    warn(cuts)


async def _write_one(
    call: Call, entry: FiledEntry, cas: int | None, author_headers: Mapping[str, str]
) -> None:
    """Write an entry by Consul's API."""
    fields = {name.lower(): value for name, value in entry.body.items()}
    kind, name = fields.get("kind"), fields.get("name") or ""
    spelled = await stored_name(call, str(kind), str(name))
    body = {key: spelled if key.lower() == "name" else each for key, each in entry.body.items()}
    cuts = await try_write(call, [{"Write": body, **only_if(cas)}], replaces=True)
    params = {} if cas is None else {"cas": cas}
    try:
        response = await call.client.request(
            "PUT", "/v1/config", params=params, json=entry.body, headers=author_headers
        )
    except RaftregError as error:
        raise type(error)(f"{entry.place}: {error.message}") from error
    if response.json() is not True:
        raise Conflict(f"{entry.place}: the entry's index is not {cas}: read it again")
    call.show({"Kind": kind, "Name": name, "Written": True}, f"Wrote {kind} {name}".rstrip() + ".")
    await offer_restore(call, str(kind), name, response)
    warn(cuts)


def _entries(paths: Sequence[Path]) -> list[FiledEntry]:
    """Read the entries of files, folders and stdin, in the given order."""
    found: list[FiledEntry] = []
    for path in paths:
        if path == STDIN:
            found += entries_in(read_all(sys.stdin.buffer, FILE_BYTES_MAX, "stdin"), "stdin")
        else:
            found += read_entries([path])
    return found
