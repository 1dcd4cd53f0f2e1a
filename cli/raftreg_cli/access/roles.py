"""`raftreg acl role`."""

import click

from raftreg.client.options import Read
from raftreg_cli.access.grants import change_options, changed, completed, with_grants
from raftreg_cli.access.rows import Row, fetched, holders, report_removed, role_text, summary
from raftreg_cli.call import Call, reads, with_client
from raftreg_cli.harms import harmless
from raftreg_cli.lazy import LazyGroup
from raftreg_cli.output import columns


@click.group(cls=LazyGroup)
def role() -> None:
    """Manage roles: named sets of permissions. ROLE is a name, an id, or an id prefix."""


@role.command("create")
@click.argument("name")
@click.option("--description", default="", help="Purpose of the role.")
@with_grants
@harmless
@with_client
async def create(call: Call, name: str, description: str, grants: Row) -> None:
    """Create a role."""
    body = {"Name": name, "Description": description, **await completed(call, grants)}
    made = await call.client.acl.create_role(body)
    call.show(made, role_text(made))


@role.command("list")
@reads
@with_client
async def list_(call: Call, read: Read) -> None:
    """List all roles."""
    found = await call.client.acl.roles(read=read)
    rows = [(row["Name"], row["ID"], row["Description"], summary(row)) for row in found]
    call.show(found, columns(("NAME", "ID", "DESCRIPTION", "RIGHTS"), rows))


@role.command("read")
@click.argument("role")
@with_client
async def read(call: Call, role: str) -> None:
    """Show a role."""
    row = await fetched(call, "role", role)
    call.show(row, role_text(row))


@role.command("update")
@click.argument("role")
@click.option("--name", help="New name.")
@click.option("--description", help="New description.")
@with_grants
@change_options
@harmless
@with_client
async def update(
    call: Call,
    role: str,
    name: str | None,
    description: str | None,
    grants: Row,
    add: bool,
    only: bool,
) -> None:
    """Change a role.

    Each option that grants permissions replaces the current ones of its kind: --policy replaces all
    policies.
    """
    row = await fetched(call, "role", role)
    body = changed(row, await completed(call, grants), add=add, only=only)
    body["Name"] = name or row["Name"]
    body["Description"] = row["Description"] if description is None else description
    updated = await call.client.acl.update_role(row["ID"], body)
    call.show(updated, role_text(updated))
    report_removed(row, updated)


@role.command("delete")
@click.argument("role")
@harmless
@with_client
async def delete(call: Call, role: str) -> None:
    """Delete a role. Tokens lose its permissions."""
    row = await fetched(call, "role", role)
    linked = await holders(token=lambda: call.client.acl.tokens(role=row["ID"]))
    await call.client.acl.delete_role(row["ID"])
    call.show({"Deleted": row["ID"]}, f"Deleted role {row['Name']}.")
    if linked:
        click.echo(f"Removed from {linked}.", err=True)
