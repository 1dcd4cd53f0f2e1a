"""The command `raftreg bridge import`."""

import click
import msgspec

from raftreg.errors import ConfigurationError, Conflict
from raftreg_cli.harms import harmless
from raftreg_cli.migration.command import Sides, with_both
from raftreg_cli.migration.importing.objects import Kind
from raftreg_cli.migration.importing.plan import plan
from raftreg_cli.migration.importing.registry import check_complete, check_token, read, with_secrets
from raftreg_cli.migration.importing.report import report, text
from raftreg_cli.migration.importing.writes import CONSUL_INDEX, Memory, write
from raftreg_cli.migration.plan import Side


@click.command("import")
@click.option(
    "--write",
    "writes",
    is_flag=True,
    help="Write the objects. Without it, only show the differences.",
)
@click.option(
    "--replace",
    "replaced",
    multiple=True,
    metavar="NAME",
    help="Overwrite this object although it was changed or deleted in raftreg. Repeatable.",
)
@click.option(
    "--delete", "deletes", is_flag=True, help="Delete the objects that were deleted in Consul."
)
@with_both
@harmless
async def import_(sides: Sides, /, writes: bool, replaced: tuple[str, ...], deletes: bool) -> int:
    """Copy tokens, policies, roles, auth methods, configuration, intentions and queries.

    Tokens keep their secrets, so programs need no new ones. You can run it again at any time:
    objects that were changed in raftreg meanwhile are listed, and not overwritten.
    """
    index = (await sides.checked("read"))[Side.CONSUL].index
    for side in Side:
        await check_token(sides.client(side), side)
    client = sides.client(Side.RAFTREG)
    consul = await read(sides.client(Side.CONSUL), Side.CONSUL)
    # Objects would look deleted if the token had been revoked while they were read.
    await check_token(sides.client(Side.CONSUL), Side.CONSUL)
    raftreg = await read(client, Side.RAFTREG)
    if consul.has_access_control and raftreg.has_access_control:
        raftreg = await with_secrets(client, raftreg, consul)
        kinds = list(Kind)
    else:
        kinds = [Kind.ENTRY, Kind.QUERY]
    memory = Memory(client, sides.name)
    imported = await memory.read()
    found = plan(
        {kind: consul.objects[kind] for kind in kinds},
        {kind: raftreg.objects[kind] for kind in kinds},
        imported,
        now_ms=int(client.clock.wall() * 1000),
        replaced=replaced,
    )
    await check_complete(sides.client(Side.CONSUL), found.gone)
    if deletes and found.gone and index < imported.get(CONSUL_INDEX, 0):
        raise Conflict(
            "Consul was restored or replaced since the last import, and may have lost objects: "
            "run the command without --delete first, and read what it lists as gone"
        )
    known = {item.name for item in found.kept} | {each.item.name for each in found.writes}
    if unknown := [name for name in replaced if name not in known]:
        raise ConfigurationError(f"--replace {unknown[0]}: nothing with this name differs")
    shown = report(found, consul, raftreg)
    if writes:
        done = await write(client, found, memory, deletes=deletes)
        await memory.remember(CONSUL_INDEX, index)
        shown = msgspec.structs.replace(shown, written=done)
    sides.call.show(shown, text(shown, found))
    return int(shown.written is not None and bool(shown.written.refused))
