"""`raftreg config`: configuration entries."""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import click

from raftreg.client.options import Read, segment
from raftreg.core.config.entries import KINDS
from raftreg.core.config.owners import owner_of
from raftreg.errors import Conflict, Forbidden, InvalidRequest
from raftreg_cli.author import with_author
from raftreg_cli.call import Call, in_datacenter, reads, with_client
from raftreg_cli.config.batch import offer_restore
from raftreg_cli.config.cut_calls import cuts_calls, try_write, warn
from raftreg_cli.config.editing import entry_of
from raftreg_cli.lazy import LazyGroup
from raftreg_cli.output import columns, json_text


@click.group(
    "config",
    cls=LazyGroup,
    found_at={
        "diff": "raftreg_cli.config.history:diff",
        "export": "raftreg_cli.config.export:export",
        "history": "raftreg_cli.config.history:history",
        "restore": "raftreg_cli.config.history:restore",
        "write": "raftreg_cli.config.write:write",
    },
)
def config() -> None:
    """Manage configuration entries: defaults, routes, splits, resolvers, intentions."""


def only_if(cas: int | None) -> dict[str, int]:
    """Return the condition of an operation."""
    return {} if cas is None else {"Cas": cas}


async def stored_name(call: Call, kind: str, name: str) -> str:
    """Return a name as its entry has it. Consul's routes ignore letter case; a trial does not."""
    with suppress(Forbidden, InvalidRequest):
        return str((await entry_of(call, kind, name)).get("Name", name))
    return name


@config.command("read")
@click.argument("kind")
@click.argument("name")
@reads
@in_datacenter
@with_client
async def read(call: Call, kind: str, name: str, read: Read) -> None:
    """Show an entry as JSON; exit code 4 when it does not exist."""
    found = await call.get(_path(kind, name), **read.params())
    call.show(found, json_text(found))


@config.command("list")
@click.argument("kind", required=False)
@reads
@in_datacenter
@with_client
async def list_(call: Call, kind: str | None, read: Read) -> None:
    """List the entries of a KIND, such as service-defaults; without it, all with their owners."""
    found: list[dict[str, Any]] = []
    for each in KINDS if kind is None else (kind,):
        found += await call.get(f"/v1/config/{segment(each)}", **read.params())
    headers: tuple[str, ...] = ("NAME", "INDEX", "FIELDS")
    rows = [[entry["Name"], str(entry["ModifyIndex"]), _summary(entry)] for entry in found]
    if kind is None:
        headers = ("KIND", "NAME", "OWNER", "INDEX")
        rows = [[it["Kind"], it["Name"], owner_of(it) or "-", it["ModifyIndex"]] for it in found]
    call.show(found, columns(headers, rows))


@config.command("delete")
@click.argument("kind")
@click.argument("name")
@click.option(
    "--cas", type=click.IntRange(min=0), help="Delete only if the entry's ModifyIndex is this."
)
@cuts_calls
@with_author
@with_client
async def delete(
    call: Call, kind: str, name: str, cas: int | None, author_headers: Mapping[str, str]
) -> None:
    """Delete an entry. Fails if other entries need it, or if calls would lose their TLS."""
    await call.warn_if_missing(_path(kind, name), f"{kind} {name!r} to delete")
    key = {"Kind": kind, "Name": await stored_name(call, kind, name)}
    cuts = await try_write(call, [{"Delete": key, **only_if(cas)}], replaces=True)
    params = {} if cas is None else {"cas": cas}
    response = await call.client.request(
        "DELETE", _path(kind, name), params=params, headers=author_headers
    )
    if response.json() is False:
        raise Conflict(f"the index of {kind} {name} is not {cas}: read it again")
    call.show({"Kind": kind, "Name": name, "Deleted": True}, f"Deleted {kind} {name}.")
    await offer_restore(call, kind, name, response)
    warn(cuts)


def _path(kind: str, name: str) -> str:
    return f"/v1/config/{segment(kind)}/{segment(name)}"


def _summary(entry: dict[str, Any]) -> str:
    """Return the names of an entry's fields."""
    own = {"Kind", "Name", "Meta", "CreateIndex", "ModifyIndex"}
    return ",".join(name for name, value in entry.items() if name not in own and value) or "-"
