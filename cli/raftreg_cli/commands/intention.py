"""`raftreg intention`: rules that allow or deny calls between services."""

from collections.abc import Mapping
from typing import Any
from uuid import UUID

import click

from raftreg.client.options import Read, segment
from raftreg.core.config.intentions import caller_text, split_caller
from raftreg.core.datacenters.directory import LOCAL
from raftreg.errors import Conflict, Forbidden, NotFound
from raftreg_cli.author import with_author
from raftreg_cli.call import Call, reads, with_client
from raftreg_cli.config.batch import offer_restore
from raftreg_cli.config.cut_calls import warn_of_write
from raftreg_cli.lazy import LazyGroup
from raftreg_cli.output import columns

_PATH = "/v1/connect/intentions"
_HEADERS = ("SOURCE", "DESTINATION", "ACTION", "PRECEDENCE", "DESCRIPTION")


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
    if not replace:
        known = await call.client.request("GET", f"{_PATH}/exact", params=pair, accept=(200, 404))
        if known.status == 200:
            raise Conflict(f"there is an intention {source} => {destination}: use --replace")
    action = "allow" if allow else "deny"
    body = {"Action": action, "Description": description}
    if peer := split_caller(source)[1]:
        body["SourcePeer"] = peer  # a server of 0.4 refuses this, but ignores `peer:`
    response = await call.client.request(
        "PUT", f"{_PATH}/exact", params=pair, json=body, headers=author_headers
    )
    call.show({**pair, "action": action}, f"Created: {source} => {destination} ({action})")
    await offer_restore(call, "service-intentions", destination, response)
    await warn_of_write(call, response)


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
    """List the intentions for calls to SERVICE, or from it."""
    found = await call.get(f"{_PATH}/match", by=by, name=service, peers="", **read.params())
    _show(call, found[service])


@intention.command("delete")
@click.argument("source_or_id", metavar="SOURCE|ID")
@click.argument("destination", required=False)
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
    # A server of 0.4 ignores `peer:`, and finds the intention for all datacenters.
    if known.status == 404 or known.json().get("SourcePeer", "") != split_caller(source_or_id)[1]:
        raise NotFound(f"there is no intention {what}")
    response = await call.client.request("DELETE", path, params=pair, headers=author_headers)
    call.show({"Deleted": what}, f"Deleted intention {what}.")
    await offer_restore(call, "service-intentions", known.json()["DestinationName"], response)
    await warn_of_write(call, response)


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
