"""`raftreg intention`: rules that allow or deny calls between services."""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any
from uuid import UUID

import click

from raftreg.client.options import Read, segment
from raftreg.core.changes import fold
from raftreg.core.config.entries import SERVICE_INTENTIONS
from raftreg.core.config.intentions import caller_text, split_caller
from raftreg.core.datacenters.directory import LOCAL
from raftreg.errors import Conflict, Forbidden, InvalidRequest, NotFound
from raftreg.wording import counted
from raftreg_cli.author import with_author
from raftreg_cli.call import Call, reads, with_client
from raftreg_cli.config.batch import offer_restore
from raftreg_cli.config.cut_calls import cuts_calls, try_write, warn
from raftreg_cli.config.editing import entry_of
from raftreg_cli.harms import harmless
from raftreg_cli.lazy import LazyGroup
from raftreg_cli.output import Output, columns, printable

_PATH = "/v1/connect/intentions"
_HEADERS = ("SOURCE", "DESTINATION", "ACTION", "PRECEDENCE", "DESCRIPTION")
_CALLERS_LEFT_OUT = (
    "Left out: who may act as these sources. That needs `acl` read, a source in this datacenter, "
    "and servers newer than 0.5. Without access control, anybody may."
)


@click.group(cls=LazyGroup)
def intention() -> None:
    """Allow or deny calls between services. `*` stands for all services.

    A SOURCE covers the callers of all datacenters. `peer:west/admin` is only `admin` in the
    datacenter west, and `peer:local/admin` is only that of this datacenter.
    """


@intention.command("create")
@click.argument("source")
@click.argument("destination")
@click.option("--allow/--deny", default=True, help="Allow or deny the calls (default: allow).")
@click.option("--description", default="", help="Description, shown in lists.")
@click.option("--replace", is_flag=True, help="Replace an existing intention.")
@harmless
@with_author
@with_client
async def create(
    call: Call,
    source: str,
    destination: str,
    allow: bool,
    description: str,
    replace: bool,
    author_headers: Mapping[str, str],
) -> None:
    """Allow or deny calls from SOURCE to DESTINATION."""
    pair = {"source": source, "destination": destination}
    known = await call.client.request("GET", f"{_PATH}/exact", params=pair, accept=(200, 404))
    if known.status == 200 and not replace:
        raise Conflict(f"there is an intention {source} => {destination}: use --replace")
    action = "allow" if allow else "deny"
    body = {"Action": action, "Description": description}
    name, peer = split_caller(source)
    cuts = await _try(call, name, peer, destination, **body)
    response = await call.client.request(
        "PUT", f"{_PATH}/exact", params=pair, json=body, headers=author_headers
    )
    done = "Replaced" if known.status == 200 else "Created"
    call.show({**pair, "action": action}, f"{done}: {source} => {destination} ({action})")
    await offer_restore(call, SERVICE_INTENTIONS, destination, response)
    warn(cuts)


async def _try(call: Call, source: str, peer: str, destination: str, **fields: str) -> list[str]:
    """Run `try_write` for the entry with this intention; without fields, for its deletion."""
    entry: dict[str, Any] = {"Kind": SERVICE_INTENTIONS, "Name": destination}
    with suppress(InvalidRequest):  # the write names the invalid argument
        entry |= await entry_of(call, SERVICE_INTENTIONS, destination)
    sources = [
        each
        for each in entry.get("Sources", ())
        if (fold(each["Name"]), fold(each.get("Peer", ""))) != (fold(source), peer)
    ]
    if fields:
        sources.append({"Name": source, "Peer": peer, **fields})
    key = {"Kind": SERVICE_INTENTIONS, "Name": entry["Name"]}
    operation = {"Write": entry | {"Sources": sources}} if sources else {"Delete": key}
    return await try_write(call, [operation])


@intention.command("check")
@click.argument("source")
@click.argument("destination")
@reads
@with_client
async def check(call: Call, source: str, destination: str, read: Read) -> None:
    """Check whether SOURCE may call DESTINATION; exit code 3 if not.

    A SOURCE without `peer:` is that of this datacenter.
    """
    pair = {"source": source, "destination": destination}
    found = await call.get(f"{_PATH}/check", **pair, **read.params())
    if reason := found.get("Reason"):
        raise Forbidden(f"{source} may not call {destination}: {reason}")
    if not found["Allowed"]:
        name, peer = split_caller(source)
        params = {"by": "destination", "name": destination, "peers": "", **read.params()}
        deciding = [
            row
            for row in (await call.get(f"{_PATH}/match", **params))[destination]
            if row["SourceName"] in (name, "*") and row.get("SourcePeer") in (None, peer or LOCAL)
        ][:1]
        for row in deciding:
            if row.get("Permissions"):
                raise Forbidden(
                    f"{source} may send only some requests to {destination}: `raftreg config "
                    f"read service-intentions {row['DestinationName']}` shows which"
                )
        raise Forbidden(f"{source} may not call {destination}")
    if destination != "*":  # a source needs no instance
        await call.warn_if_unregistered(destination, **read.params())
    call.show(found, "Allowed")


@intention.command("list")
@reads
@with_client
async def list_(call: Call, read: Read) -> None:
    """List intentions, highest precedence first."""
    _show(call, await call.get(_PATH, **read.params()))


@intention.command("match")
@click.argument("service")
@click.option("--source", "by", flag_value="source", help="List intentions for calls from SERVICE.")
@click.option(
    "--destination",
    "by",
    flag_value="destination",
    default=True,
    help="List intentions for calls to SERVICE (default).",
)
@reads
@with_client
async def match(call: Call, service: str, by: str, read: Read) -> None:
    """List the intentions for calls to SERVICE, or from it.

    With `acl` read, also list the hosts, grants, people and other tokens that may act as its
    allowed callers.
    """
    params = read.params(peers="", tokens="" if by == "destination" else None)
    found = (await call.get(f"{_PATH}/match", by=by, name=service, **params))[service]
    _show(call, found)
    allowed = {row["SourceName"]: row for row in found if "SourceTokens" in row}
    for source, row in allowed.items() if call.output is not Output.JSON else ():
        count, names = row["SourceTokens"]["Count"], row["SourceTokens"]["Names"]
        more = [f"and {count - len(names):,} more"] * (count > len(names))
        head = (
            f"{counted(count, 'token')} of this datacenter may act as {source}{':' * bool(count)}"
        )
        click.echo("\n" + "\n  ".join(map(printable, (head, *names, *more))))
    is_open = (row.get("Action") != "deny" for row in found)
    if by == "destination" and not allowed and any(is_open):
        click.echo(_CALLERS_LEFT_OUT, err=True)


@intention.command("delete")
@click.argument("source_or_id", metavar="SOURCE|ID")
@click.argument("destination", required=False)
@cuts_calls
@with_author
@with_client
async def delete(
    call: Call, source_or_id: str, destination: str | None, author_headers: Mapping[str, str]
) -> None:
    """Delete an intention by its SOURCE and DESTINATION, or by its ID."""
    if destination is not None:
        path, pair = f"{_PATH}/exact", {"source": source_or_id, "destination": destination}
        what = f"{source_or_id} => {destination}"
    elif _is_id(source_or_id):
        path, pair, what = f"{_PATH}/{segment(source_or_id)}", {}, source_or_id
    else:
        raise click.UsageError("name SOURCE and DESTINATION, or the ID of an intention")
    known = await call.client.request("GET", path, params=pair, accept=(200, 404))
    if known.status == 404:
        raise NotFound(f"there is no intention {what}")
    row = known.json()
    cuts = await _try(call, row["SourceName"], row.get("SourcePeer", ""), row["DestinationName"])
    response = await call.client.request("DELETE", path, params=pair, headers=author_headers)
    call.show({"Deleted": what}, f"Deleted intention {what}.")
    await offer_restore(call, SERVICE_INTENTIONS, row["DestinationName"], response)
    warn(cuts)


def _is_id(text: str) -> bool:
    """Return whether a text is the id of an intention, not the name of a service."""
    try:
        UUID(text)
    except ValueError:
        return False
    return True


def _show(call: Call, found: list[dict[str, Any]]) -> None:
    """Print intentions. One without an action has permissions, which decide for each request."""
    rows = [
        (
            caller_text(row["SourceName"], row.get("SourcePeer", "")),
            row["DestinationName"],
            row.get("Action") or "by request",
            str(row["Precedence"]),
            row.get("Description") or "-",
        )
        for row in found
    ]
    call.show(found, columns(_HEADERS, rows))
