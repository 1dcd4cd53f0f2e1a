"""`raftreg config history`, `diff` and `restore`: earlier versions of configuration entries."""

from collections.abc import Mapping
from typing import Any

import click

from raftreg.client.options import Read, segment
from raftreg.core.config.entry_diff import differences
from raftreg.core.config.owners import owner_of, with_owner
from raftreg.errors import Conflict, NotFound
from raftreg_cli.author import with_author
from raftreg_cli.call import Call, reads, with_client
from raftreg_cli.config.batch import summary
from raftreg_cli.config.cut_calls import cuts_calls, try_write, warn
from raftreg_cli.config.diff_text import difference_json, difference_line, when
from raftreg_cli.config.stored import Json, plain
from raftreg_cli.output import columns, printable


@click.command("history")
@click.argument("kind", required=False)
@click.argument("name", required=False)
@reads
@with_client
async def history(call: Call, kind: str | None, name: str | None, read: Read) -> None:
    """List the versions of an entry with time, author, change and message.

    Without KIND and NAME, list the newest changes of all entries. Authors and messages are not
    verified.
    """
    if kind is None:
        await _show_all(call, read)
        return
    if name is None:
        raise click.UsageError("Missing argument 'NAME'.")
    found = await versions_of(call, kind, name, read)
    headers = ("REVISION", "WHEN", "WHO", "CHANGE", "MESSAGE")
    rows = [
        (each["Revision"], when(each), _author(each), _change(each), each["Message"] or "-")
        for each in found
    ]
    call.show(found, columns(headers, rows))


async def _show_all(call: Call, read: Read) -> None:
    """Show the newest changes of all entries."""
    found = await call.get("/v1/mesh/config/versions", **read.params())
    headers = ("REVISION", "WHEN", "WHO", "KIND", "NAME", "CHANGE", "MESSAGE")
    rows = [
        (
            *(each["Revision"], when(each), _author(each), each["Kind"], each["Name"]),
            *(_change(each), each["Message"] or "-"),
        )
        for each in found
    ]
    call.show(found, columns(headers, rows))


@click.command("diff")
@click.argument("kind")
@click.argument("name")
@click.argument("old", required=False, metavar="[REVISION]", type=click.IntRange(min=1))
@click.argument("new", required=False, metavar="[REVISION]", type=click.IntRange(min=1))
@with_client
async def diff(call: Call, kind: str, name: str, old: int | None, new: int | None) -> None:
    """Show the differences between two versions of an entry.

    With one REVISION, compares it with the newest version; without, compares the last two versions.
    """
    known = [each["Revision"] for each in await versions_of(call, kind, name, Read())]
    before = (known[1] if len(known) > 1 else 0) if old is None else old
    after = known[0] if new is None else new
    first, second = [await _body(call, kind, name, revision) for revision in (before, after)]
    found = list(differences(first, second))
    text = "\n".join(printable(difference_line(each)) for each in found)
    data = {"From": before, "To": after, "Diff": text}
    call.show(data | {"Differences": list(map(difference_json, found))}, text or "No difference.")


@click.command("restore")
@click.argument("kind")
@click.argument("name")
@click.argument("revision", type=click.IntRange(min=1))
@click.option(
    "--cas",
    type=click.IntRange(min=0),
    help="Write only if the entry's ModifyIndex is this; 0: only if it does not exist.",
)
@cuts_calls
@with_author
@with_client
async def restore(
    call: Call,
    kind: str,
    name: str,
    revision: int,
    cas: int | None,
    author_headers: Mapping[str, str],
) -> None:
    """Restore an entry to its state at REVISION. If it did not exist then, it is deleted.

    The restored entry must pass the current validation.
    """
    version = {"Kind": kind, "Name": name, "Revision": revision}
    only = {} if cas is None else {"Cas": cas}
    cuts = await try_write(call, [{"Restore": version, **only}], replaces=True)
    path = f"{_path(kind, name)}/restore"
    params = {"revision": revision, "cas": cas}
    response = await call.client.request("PUT", path, params=params, headers=author_headers)
    if response.json() is not True:
        raise Conflict(f"the index of {kind} {name} is not {cas}: read it again")
    shape = {"Kind": kind, "Name": name, "Restored": revision}
    call.show(shape, f"Restored {kind} {name} to revision {revision}.")
    warn(cuts)


async def versions_of(call: Call, kind: str, name: str, read: Read) -> list[dict[str, Any]]:
    """Return the versions of an entry, the newest first.

    Raises:
        NotFound: No version is known.
    """
    found: list[dict[str, Any]] = await call.get(f"{_path(kind, name)}/versions", **read.params())
    if not found:
        raise NotFound(f"there is no {kind} {name}, and no earlier version of it")
    return found


def _path(kind: str, name: str) -> str:
    return f"/v1/mesh/config/{segment(kind)}/{segment(name)}"


async def _body(call: Call, kind: str, name: str, revision: int) -> Json:
    """Return the fields of a version with its owner; empty when the entry did not exist."""
    path = f"{_path(kind, name)}/versions/{revision}"
    entry = ((await call.get(path))["Entry"] if revision else None) or {}
    return with_owner(plain(entry), owner_of(entry))


def _author(version: Mapping[str, Any]) -> str:
    """Return the author of a version, or else the client's address; "-" if both are unknown."""
    return version["Author"] or version["Address"] or "-"


def _change(version: Mapping[str, Any]) -> str:
    """Describe a change, with the revision that it restored if it was a restore."""
    origin = version.get("RestoredFrom")
    if origin is None:
        return summary(version)
    return f"{summary(version)} (restored from {origin or 'none'})"
