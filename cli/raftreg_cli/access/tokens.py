"""`raftreg acl token`."""

from typing import Any

import click

from raftreg.client.options import Read
from raftreg.durations import format_duration
from raftreg.errors import InvalidRequest
from raftreg.runtime.clock import new_id
from raftreg_cli.access.grants import change_options, changed, completed, with_grants
from raftreg_cli.access.rows import (
    Row,
    fetched,
    find_each,
    is_id,
    links,
    report_removed,
    summary,
    templated_policies,
    token_text,
)
from raftreg_cli.call import Call, reads, with_client
from raftreg_cli.commands.token import grace_option, grace_text
from raftreg_cli.durations import DURATION
from raftreg_cli.harms import harmless
from raftreg_cli.lazy import LazyGroup
from raftreg_cli.output import columns
from raftreg_cli.values import not_blank

_SHOWN_ONCE = "The SecretID can only be read for five minutes: only a hash of it is stored."
_roles = click.option(
    "--role",
    "--role-name",
    "--role-id",
    "roles",
    multiple=True,
    metavar="ROLE",
    help="Name or id of a role. Repeatable.",
)
_id = click.argument("accessor", metavar="ID")


@click.group(cls=LazyGroup)
def token() -> None:
    """Manage tokens. ID is an AccessorID, or its first characters."""


@token.command("create")
@click.option("--description", default="", help="Purpose of the token, for lists and denials.")
@with_grants
@_roles
@click.option(
    "--expires-ttl",
    type=not_blank,
    metavar="DURATION",
    help="Time after which it expires, as in 24h.",
)
@click.option("--local", is_flag=True, help="Mark it as a token of this datacenter.")
@click.option("--accessor", default="", metavar="UUID", help="AccessorID; default: a random one.")
@click.option("--lookups", is_flag=True, help="Also allow reading all services, nodes and queries.")
@click.option("--secret-only", is_flag=True, help="Print only the SecretID, as for a token file.")
@harmless
@with_client
async def create(  # noqa: PLR0913 (options of the command)
    call: Call,
    *,
    description: str,
    grants: Row,
    roles: tuple[str, ...],
    expires_ttl: str | None,
    local: bool,
    accessor: str,
    lookups: bool,
    secret_only: bool,
) -> None:
    """Create a token and show its SecretID, which programs send as X-Consul-Token.

    A program's token replaces the look-up token of its host. To find services, the program needs
    --lookups or --service-identity. raftreg reads the output as a token file; other programs need
    --secret-only.
    """
    if lookups:
        grants.setdefault("TemplatedPolicies", []).extend(templated_policies(("dns",)))
    body: dict[str, Any] = {
        "Description": description,
        "AccessorID": accessor,
        "Local": local,
        "ExpirationTTL": expires_ttl or "0s",
        "Roles": links(roles),
        **await completed(call, grants),
    }
    made = await call.client.acl.create_token(body)
    if secret_only:
        call.show(made, made["SecretID"])
    else:
        _show_new(call, made)


@token.command("clone")
@_id
@click.option("--description", default="", help="Purpose of the new token.")
@harmless
@with_client
async def clone(call: Call, accessor: str, description: str) -> None:
    """Create a token with the permissions of another one."""
    row = await fetched(call, "token", accessor)
    _show_new(call, await call.client.acl.clone_token(row["AccessorID"], description))


@token.command("rotate")
@_id
@grace_option
@harmless
@with_client
async def rotate(call: Call, accessor: str, grace_s: float) -> None:
    """Give a token that was made by hand a new SecretID, and print it. All else stays.

    For a host, a person or a grant, use `raftreg token rotate`.
    """
    accessor, secret = (await fetched(call, "token", accessor))["AccessorID"], new_id()
    if accessor == (await call.client.acl.own_token())["AccessorID"]:  # a kill would lock us out
        raise InvalidRequest(
            "this command sends that token itself: run `raftreg token rotate --token-file FILE`"
        )
    await call.client.acl.rotate_token(accessor, secret, grace_s)
    call.show({"AccessorID": accessor, "SecretID": secret}, secret)
    click.echo(f"This secret can't be read again. {grace_text(grace_s)}", err=True)


def _show_new(call: Call, made: Row) -> None:
    call.show(made, token_text(made))
    click.echo(_SHOWN_ONCE, err=True)


@token.command("list")
@click.option(
    "--method", type=not_blank, help="Only the tokens of this auth method, with their subjects."
)
@click.option(
    "--unused",
    "unused_s",
    type=DURATION,
    help="Only tokens of logins without a use for this time, as in 7d. Uses are recorded daily.",
)
@reads
@with_client
async def list_(call: Call, method: str | None, unused_s: float | None, read: Read) -> None:
    """List all tokens."""
    unused = None if unused_s is None else format_duration(unused_s)
    found = await call.get("/v1/acl/tokens", **read.params(authmethod=method, unused=unused))
    names = ["AccessorID", "Description"]
    if method or unused:
        names.insert(1, "Subject")
    rows = [(*(row.get(name, "") for name in names), summary(row)) for row in found]
    call.show(found, columns((*map(str.upper, names), "RIGHTS"), rows))


@token.command("read")
@click.argument("accessor", metavar="[ID]", default="")
@with_client
async def read(call: Call, accessor: str) -> None:
    """Show a token; without ID the one that this command uses."""
    row = await (fetched(call, "token", accessor) if accessor else call.client.acl.own_token())
    call.show(row, token_text(row))


@token.command("update")
@_id
@click.option("--description", help="New description.")
@with_grants
@_roles
@change_options
@harmless
@with_client
async def update(
    call: Call,
    accessor: str,
    description: str | None,
    grants: Row,
    roles: tuple[str, ...],
    add: bool,
    only: bool,
) -> None:
    """Change the permissions or the description of a token.

    Each option that grants permissions replaces the current ones of its kind: --policy replaces all
    policies.
    """
    row = await fetched(call, "token", accessor)
    given = await completed(call, {**grants, **({"Roles": links(roles)} if roles else {})})
    body = changed(row, given, add=add, only=only)
    body["Description"] = row["Description"] if description is None else description
    updated = await call.client.acl.update_token(row["AccessorID"], body)
    call.show(updated, token_text(updated))
    report_removed(row, updated)


@token.command("delete")
@click.argument("accessors", metavar="ID...", nargs=-1, required=True)
@harmless
@with_client
async def delete(call: Call, accessors: tuple[str, ...]) -> None:
    """Delete tokens. Requests with them are refused at once."""
    if all(map(is_id, accessors)):
        found = [await fetched(call, "token", each) for each in accessors]
    else:
        found = list(find_each(await call.client.acl.tokens(), accessors, "token"))
    for row in found:
        await call.client.acl.delete_token(row["AccessorID"])
    ids = [row["AccessorID"] for row in found]
    call.show({"Deleted": ids}, "\n".join(f"Deleted token {each}." for each in ids))
