"""`raftreg acl policy`."""

import click

from raftreg.client.options import Read
from raftreg_cli import output
from raftreg_cli.access.rows import fetched, holders, policy_text, rules_of
from raftreg_cli.call import Call, reads, with_client
from raftreg_cli.harms import harmless
from raftreg_cli.lazy import LazyGroup
from raftreg_cli.output import columns
from raftreg_cli.values import not_blank

_datacenters = click.option(
    "--datacenter",
    "--valid-datacenter",
    "datacenters",
    type=not_blank,
    multiple=True,
    metavar="NAME",
    help="Datacenter in which it is valid; a new policy is valid in all. Repeatable.",
)
_RULES = "Rules as text, @FILE, or - for stdin."


@click.group(cls=LazyGroup)
def policy() -> None:
    """Manage policies: named sets of rules. POLICY is a name, an id, or an id prefix."""


@policy.command("create")
@click.argument("name")
@click.option("--rules", type=not_blank, metavar="RULES", help=_RULES)
@click.option("--description", default="", help="Purpose of the policy.")
@_datacenters
@harmless
@with_client
async def create(
    call: Call, name: str, rules: str | None, description: str, datacenters: tuple[str, ...]
) -> None:
    """Create a policy."""
    body = {
        "Name": name,
        "Description": description,
        "Rules": rules_of(rules or ""),
        "Datacenters": datacenters,
    }
    made = await call.client.acl.create_policy(body)
    call.show(made, policy_text(made))


@policy.command("list")
@reads
@with_client
async def list_(call: Call, read: Read) -> None:
    """List all policies."""
    found = await call.client.acl.policies(read=read)
    rows = [(row["Name"], row["ID"], row["Description"]) for row in found]
    call.show(found, columns(("NAME", "ID", "DESCRIPTION"), rows))


@policy.command("read")
@click.argument("policy")
@with_client
async def read(call: Call, policy: str) -> None:
    """Show a policy with its rules."""
    row = await fetched(call, "policy", policy)
    call.show(row, policy_text(row))


@policy.command("update")
@click.argument("policy")
@click.option("--name", help="New name.")
@click.option("--rules", type=not_blank, metavar="RULES", help=_RULES)
@click.option("--description", help="New description.")
@_datacenters
@harmless
@with_client
async def update(
    call: Call,
    policy: str,
    name: str | None,
    rules: str | None,
    description: str | None,
    datacenters: tuple[str, ...],
) -> None:
    """Update a policy. Fields that are not given keep their values."""
    row = await fetched(call, "policy", policy)
    given = {
        "Name": name,
        "Rules": None if rules is None else rules_of(rules),
        "Description": description,
        "Datacenters": datacenters or None,
    }
    changes = {field: value for field, value in given.items() if value is not None}
    updated = await call.client.acl.update_policy(row["ID"], {**row, **changes})
    call.show(updated, policy_text(updated))
    if output.is_watched() and row.get("Rules") not in (None, "", updated["Rules"]):
        click.echo(
            f"\nNo history keeps the policy that this has replaced:\n{policy_text(row)}", err=True
        )


@policy.command("delete")
@click.argument("policy")
@harmless
@with_client
async def delete(call: Call, policy: str) -> None:
    """Delete a policy. Tokens and roles lose its permissions."""
    row = await fetched(call, "policy", policy)
    linked = await holders(
        token=lambda: call.client.acl.tokens(policy=row["ID"]),
        role=lambda: call.client.acl.roles(policy=row["ID"]),
    )
    await call.client.acl.delete_policy(row["ID"])
    call.show({"Deleted": row["ID"]}, f"Deleted policy {row['Name']}.")
    if linked:
        click.echo(f"Removed from {linked}.", err=True)
